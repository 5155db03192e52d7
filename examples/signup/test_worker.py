"""Tests the handler without a broker."""

import unittest

from altair_client.testing import run_handler
from worker import handle


class WelcomeTest(unittest.TestCase):
    """Checks how the worker settles a welcome email."""

    def test_a_busy_server_gets_a_second_attempt(self) -> None:
        """The job is released for a second, and then succeeds."""
        job = {"email": "ada@busy.example"}
        outcome = run_handler(handle, job, queue="welcome")
        self.assertEqual((outcome.action, outcome.delay), ("release", 1))
        self.assertEqual(run_handler(handle, job, queue="welcome", attempt=2).action, "done")

    def test_an_unknown_mailbox_is_rejected(self) -> None:
        """A retry could not succeed."""
        outcome = run_handler(handle, {"email": "ada@unknown.example"}, queue="welcome")
        self.assertEqual((outcome.action, outcome.reason), ("rejected", "no such mailbox"))
