"""Adapts the number of prefetched jobs to the speed of the handlers."""

from math import inf

_TARGET_WAIT = 0.1
# A handler that takes this long gains little from saving a round trip.
_SLOW_HANDLER_TIME = 0.25
_MAX_RUN_TIME = 0.5


class PrefetchWindow:
    """Doubles while handlers wait for jobs, and halves while jobs wait for handlers."""

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._handler_time = inf
        self._last_slow_response = 0.0
        self.size = 0

    def grow(self) -> None:
        if self._handler_time <= _SLOW_HANDLER_TIME:
            self.size = min(max(1, 2 * self.size), self._limit)

    def record_start(self, received_at: float, now: float) -> None:
        if received_at > self._last_slow_response and now - received_at > _TARGET_WAIT:
            self._last_slow_response = received_at
            self.size //= 2

    def record_finish(self, seconds: float) -> None:
        average = self._handler_time
        self._handler_time = seconds if average == inf else average + (seconds - average) / 4
        if self._handler_time > _SLOW_HANDLER_TIME:
            self.size = 0

    def max_run_length(self) -> int:
        """Return how many jobs of one key can start, one after another, before they become stale."""
        return max(1, int(_MAX_RUN_TIME / max(self._handler_time, 1e-6)))
