"""Tests the default names of indexes."""

import unittest

from shoal_client._queries import _default_name


class IndexNames(unittest.TestCase):
    def test_a_default_name_is_that_of_the_command_line(self) -> None:
        self.assertEqual(_default_name("a/b", ["名"], False), "ab-_35d9293c")
        self.assertEqual(_default_name("orders", ["state", "placed"], False), "orders-state-placed")
