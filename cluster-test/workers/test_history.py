"""Tests that the checker accepts redeliveries and detects each kind of violation."""

import unittest

from history import find_violation, parse


def complete(*jobs: int) -> str:
    """Return the output of a driver that processes these jobs one after another."""
    return "".join(f"start {job} 1\nend {job} 1\n" for job in jobs)


class HistoryTest(unittest.TestCase):
    """Checks histories of three jobs with one key, and one job without a key."""

    def test_only_valid_histories_pass(self) -> None:
        """Each history gets its expected result."""
        for output, expected in [
            (complete(0, 3, 1, 2), None),
            (complete(3, 0, 1, 0, 1, 2), None),
            ("start 0 1\nkilled 0 0\n" + complete(0, 1, 2, 3), None),
            ("", "job 2 is lost"),
            (complete(0, 1, 2) + "start 3 1\n", "job 3 is lost"),
            (complete(0, 2, 1, 3), "job 2 overtook job 1"),
            (complete(0, 1, 0, 2, 3), "job 2 overtook job 1"),
            ("start 0 1\nkilled 0 0\n" + complete(1, 2, 3), "job 1 overtook job 0"),
            ("start 0 1\n" + complete(0, 1, 2, 3), "job 0 started while job 0 with the same key was running"),
        ]:
            with self.subTest(output):
                self.assertEqual(find_violation(["a", "a", "a", None], parse(output)), expected)
