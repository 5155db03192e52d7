"""Tests that waiting hides no failure."""

import unittest
from unittest.mock import Mock

from harness.wait import UnavailableError, eventually, wait_until


class WaitTest(unittest.TestCase):
    """Tests of `eventually` and `wait_until`."""

    def test_only_retriable_errors_are_retried(self) -> None:
        """A failed assertion ends the wait, even if the next attempt would succeed."""
        action = Mock(side_effect=[UnavailableError, OSError, 0, AssertionError, 1])
        self.assertEqual(eventually(action, backoff_secs=0, retry_on=(OSError,)), 0)
        self.assertRaises(AssertionError, eventually, action)

    def test_timeout_names_the_condition(self) -> None:
        """A condition that stays false is an error."""
        with self.assertRaisesRegex(UnavailableError, "until the list has an item"):
            wait_until("the list has an item", len, [], timeout_secs=0.01)
