"""Tests that values are encoded faithfully, or refused."""

import copy
import datetime
import unittest

from shoal_client import ShoalError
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
