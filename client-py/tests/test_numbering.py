"""Tests that a busy client brings few sessions into a key, and uses no number twice."""

import random
import time
import unittest
from unittest import mock

from shoal_client._cluster import numbering
from shoal_client._cluster.numbering import Numbering, Session


class Service:
    def __init__(self) -> None:
        self.numbering = Numbering()
        self.sessions_count = 0
        #: The last number of each key in each session, as the nodes know it.
        self.stored: dict[str, dict[str, int]] = {}

    def write(self, path: str) -> Session:
        while not (reserved := self.numbering.reserve(path)):
            self.sessions_count += 1
            self.numbering.session = Session(f"s{self.sessions_count}", time.time())
        session, number = reserved
        known = self.stored.setdefault(path, {})
        assert number == known.get(session.name, 0) + 1, f"{path} got {number} after {known}"
        known[session.name] = number
        return session


@mock.patch.multiple(numbering, SESSION_KEYS_MAX=20, KEPT_KEYS_MAX=10)
class NumberingTest(unittest.TestCase):
    def test_new_keys_bring_no_further_sessions_into_the_keys_that_are_written_again(self) -> None:
        service = Service()
        for index in range(10_000):
            service.write(f"new/{index}")
            if index % 3 == 0:
                service.write("busy")
            if index % 50 == 0:
                service.write("rare")
        self.assertGreater(service.sessions_count, 400)
        self.assertEqual([len(service.stored[path]) for path in ("busy", "rare")], [1, 2])

    def test_a_key_that_leaves_its_session_takes_no_other_key_along(self) -> None:
        service = Service()
        for _ in range(300):
            service.write("busy")
            service.numbering.leave(service.write("failing"), "failing")
        self.assertEqual(len(service.stored["busy"]), 2)

    def test_no_number_is_used_twice_or_left_out_when_more_keys_repeat_than_are_kept(self) -> None:
        service = Service()
        dice = random.Random(1)
        for _ in range(20_000):
            path = str(dice.randrange(60))
            session = service.write(path)
            if dice.random() < 0.02:
                service.numbering.leave(session, path)
        self.assertGreater(service.sessions_count, 100)
