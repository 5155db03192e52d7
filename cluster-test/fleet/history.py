"""Accounts for the records of one client. Times are monotonic seconds."""

import math
import threading
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass


@dataclass(frozen=True)
class Record:
    """A record that a client has to write or to receive."""

    value: str
    partition: int
    sent_at: float
    due_at: float
    """When the client begins to wait: a producer at the send, and a consumer at the acknowledgement."""


@dataclass(frozen=True)
class Timeline:
    """The phases of one round."""

    injected_at: float
    healed_at: float
    cutoff: float
    """Records that are due after this time belong to the next round."""
    ended_at: float


@dataclass
class ClientResult:
    """The experience of one client in one round."""

    records: int
    wait_secs_by_partition: dict[int, float]
    """The longest wait of a record that was due before healing, even if that wait ended afterwards."""
    wait_after_healing_secs: float
    errors: dict[str, int]
    lost: list[str]
    duplicated: int
    aborted_but_visible: list[str]
    reordered: list[str]
    """The acknowledged records that are stored before their predecessor in the partition."""

    @property
    def wait_secs(self) -> float:
        """The longest wait on any partition."""
        return max(self.wait_secs_by_partition.values(), default=0)


class History:
    """The expected records and the events of a client. It is thread-safe."""

    def __init__(self, partitions: Sequence[int]) -> None:
        """Track a client that uses these partitions."""
        self.partitions = partitions
        self._lock = threading.Lock()
        self._records: list[Record] = []
        self._done_at: dict[str, float] = {}
        self._failures: dict[str, str] = {}
        self._errors: Counter[str] = Counter()
        self._redeliveries = 0

    def expect(self, record: Record) -> None:
        """Add a record, in the order of its partition. A consumer may have received it already."""
        with self._lock:
            self._records.append(record)

    def observe(self, event: str, detail: str, now: float) -> None:
        """Add an event of the drivers' protocol."""
        with self._lock:
            if event == "error":
                self._errors[detail] += 1
            elif event != "done":
                self._failures[detail] = event
            elif detail in self._done_at:
                self._redeliveries += 1
            else:
                self._done_at[detail] = now

    @property
    def has_ended(self) -> bool:
        """Whether the client has reported a fatal error in this round."""
        with self._lock:
            return "fatal" in self._errors

    @property
    def errors(self) -> dict[str, int]:
        """The errors of this round, with their counts."""
        with self._lock:
            return dict(self._errors)

    def forget_acknowledged(self, *, is_producer: bool) -> None:
        """Accept the loss of all records that have been acknowledged so far. A consumer expects no others."""
        with self._lock:
            self._records = [r for r in self._records if is_producer and r.value not in self._done_at]

    def count_done(self, since: float) -> Counter[int]:
        """Count the records that were sent since this time and are done, by partition."""
        with self._lock:
            return Counter(
                r.partition for r in self._records if r.sent_at >= since and r.value in self._done_at
            )

    def list_stalled_partitions(self, since: float) -> list[int]:
        """Return the partitions on which no record that was sent since this time is done."""
        return sorted(set(self.partitions) - self.count_done(since).keys())

    def list_pending_partitions(self, cutoff: float) -> list[int]:
        """Return the partitions with a record that was due by this time and has no outcome."""
        with self._lock:
            undone = [r for r in self._records if r.due_at <= cutoff and r.value not in self._done_at]
            return sorted({r.partition for r in undone if r.value not in self._failures})

    def finish_round(self, timeline: Timeline, stored: Counter[str] | None) -> ClientResult:
        """Evaluate and remove a round's records. A producer's `stored` counts the values in log order."""
        with self._lock:
            during, after = self._measure_waits(timeline)
            values = [r.value for r in self._records if r.due_at <= timeline.cutoff]
            done = [value for value in values if self._done_at.get(value, math.inf) <= timeline.ended_at]
            if stored is None:
                lost, duplicated, visible = sorted(set(values) - set(done)), self._redeliveries, []
            else:
                lost = [value for value in done if not stored[value]]
                duplicated = sum(max(stored[value] - 1, 0) for value in values)
                visible = [v for v in values if stored[v] and self._failures.get(v) == "aborted"]
            errors, reordered = dict(self._errors), self._find_reordered(set(done), stored or Counter())
            result = ClientResult(len(done), during, after, errors, lost, duplicated, visible, reordered)
            self._records = [r for r in self._records if r.due_at > timeline.cutoff]
            self._errors, self._redeliveries = Counter(), 0
            return result

    def _find_reordered(self, done: set[str], stored: Counter[str]) -> list[str]:
        positions = {value: position for position, value in enumerate(stored) if value in done}
        previous, reordered = dict.fromkeys(self.partitions, -1), []
        for record in self._records:
            if (position := positions.get(record.value)) is not None:
                if position < previous[record.partition]:
                    reordered.append(record.value)
                previous[record.partition] = position
        return reordered

    def _measure_waits(self, timeline: Timeline) -> tuple[dict[int, float], float]:
        during, after = dict.fromkeys(self.partitions, 0.0), 0.0
        next_success = dict.fromkeys(self.partitions, timeline.ended_at)
        for record in reversed(self._records):
            end = self._done_at.get(record.value, timeline.ended_at)
            next_success[record.partition] = min(next_success[record.partition], end)
            # Otherwise, a producer whose writes fail at once would seem not to wait.
            if record.value in self._failures:
                end = next_success[record.partition]
            wait = round(end - max(record.due_at, timeline.injected_at), 3)
            if record.due_at < timeline.healed_at:
                during[record.partition] = max(during[record.partition], wait)
            elif record.due_at <= timeline.cutoff:
                after = max(after, wait)
        return during, after
