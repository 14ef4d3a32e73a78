"""Tests that values are encoded faithfully, or refused."""

import copy
import datetime
import unittest
from decimal import Decimal
from typing import Any

from shoal_client import ShoalError, atomic
from shoal_client._data import decode_json, encode_json


class Encoding(unittest.TestCase):
    def test_what_is_not_json_is_refused_at_any_depth(self) -> None:
        for wrong in (
            {1: "a", "1": "b"},
            {None: 1},
            {True: 1},
            float("nan"),
            float("inf"),
            {1},
            b"",
            datetime.date.min,
        ):
            for value in (wrong, {"a": [({"b": wrong},)]}):
                with self.assertRaises(ShoalError) as raised:
                    encode_json(value)
                self.assertEqual(raised.exception.code, "value")

    def test_a_number_that_was_read_is_written_with_all_its_digits(self) -> None:
        text = b'{"a":[0.1,12345678901234567890.123456789,1e999,1E-999,123456789012345678901234567890]}'
        self.assertEqual(encode_json(copy.deepcopy(decode_json(text))), text)

    def test_a_lone_surrogate_that_was_read_is_written_back(self) -> None:
        text = r'{"\udc00":["é😀\ud83d","\\\ud800"]}'.encode()
        self.assertEqual(encode_json(decode_json(text)), text)

    def test_marks_are_removed_from_the_text_and_stay_in_the_value(self) -> None:
        value = {"a": 1, "b": {"c": atomic({"d": 1})}, "e": (0, [atomic(2)]), "f": atomic(None)}
        before = copy.deepcopy(value)
        self.assertEqual(encode_json(value), b'{"a":1,"b":{"c":{"d":1}},"e":[0,[2]],"f":null}')
        self.assertEqual(value, before)

    def test_a_value_that_contains_itself_is_refused(self) -> None:
        value: dict[str, Any] = {}
        value["a"] = [value]
        self.assertRaisesRegex(ShoalError, "value", encode_json, value)

    def test_an_integer_of_any_length_is_read_and_a_broken_text_is_not(self) -> None:
        digits = "7" * 5000
        self.assertEqual(decode_json(f"[1,{digits}]"), [1, Decimal(digits)])
        self.assertRaises(ValueError, decode_json, f"[1,{digits}")
