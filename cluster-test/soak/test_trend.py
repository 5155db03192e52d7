"""Tests the verdict on series with one sample for each minute of an hour."""

import unittest
from collections.abc import Callable

from trend import TOLERANCES, Trend


def is_level(value_at: Callable[[int], float], quantity: str = "memory_mib") -> bool:
    """Judge a function of the minute."""
    return Trend.from_series(quantity, [value_at(minute) for minute in range(60)]).is_level


class TrendTest(unittest.TestCase):
    """Leaks fail, and the shapes of bounded resources pass."""

    def test_bounded_series_pass(self) -> None:
        """A constant, a cache that fills, a sawtooth, a late burst and a pause are not leaks."""
        self.assertTrue(is_level(lambda _: 100))
        self.assertTrue(is_level(lambda minute: 50 + 3 * min(minute, 30)))
        self.assertTrue(is_level(lambda minute: 100 + 10 * (minute % 7)))
        self.assertTrue(is_level(lambda minute: 300 if 50 < minute < 56 else 100))
        self.assertTrue(is_level(lambda minute: 70 if 30 <= minute < 45 else 100))

    def test_rising_series_fail(self) -> None:
        """A leak fails even if it is slow, begins late, or follows a peak at startup."""
        self.assertFalse(is_level(lambda minute: 60 + 0.7 * minute))
        self.assertFalse(is_level(lambda minute: 100 + 2 * max(minute - 40, 0)))
        self.assertFalse(is_level(lambda minute: 400 if minute < 15 else 60 + minute))
        self.assertFalse(is_level(lambda minute: 60 + 1.5 * minute + 3 * (minute % 7)))

    def test_no_tolerance_hides_proportional_growth(self) -> None:
        """A quantity that grows with the age of the cluster fails."""
        for quantity in TOLERANCES:
            self.assertFalse(is_level(lambda minute: 5 * minute, quantity), quantity)

    def test_short_series_is_rejected(self) -> None:
        """Missing samples are not a pass."""
        self.assertRaises(ValueError, Trend.from_series, "files", [1.0] * 7)
