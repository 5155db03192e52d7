"""Tests of the accounting for waits, and for lost and duplicated records."""

import unittest
from collections import Counter

from history import History, Record, Timeline

TIMELINE = Timeline(injected_at=10, healed_at=30, cutoff=40, ended_at=45)


def build_history(*rows: tuple[str, int, float, str, float]) -> History:
    """Build a history from each record's value, partition, time of sending, event and time of the event."""
    history = History([0, 1])
    for value, partition, sent_at, event, time in rows:
        history.expect(Record(value, partition, sent_at, sent_at))
        if event:
            history.observe(event, value, time)
    return history


class HistoryTest(unittest.TestCase):
    """Evaluates constructed histories."""

    def test_waits_are_measured_by_partition_and_phase(self) -> None:
        """The time before the fault does not count."""
        history = build_history(("a", 0, 1, "done", 11), ("b", 1, 12, "done", 32), ("c", 0, 31, "done", 34))
        result = history.finish_round(TIMELINE, Counter("abc"))
        self.assertEqual((result.wait_secs_by_partition, result.wait_after_healing_secs), ({0: 1, 1: 20}, 3))

    def test_failed_write_waits_for_the_next_success(self) -> None:
        """A success on another partition does not end the wait."""
        history = build_history(
            ("a", 0, 11, "failed", 11), ("b", 1, 12, "done", 12), ("c", 0, 19, "done", 20)
        )
        self.assertEqual(history.finish_round(TIMELINE, Counter("bc")).wait_secs, 9)

    def test_consumer_waits_from_the_acknowledgement(self) -> None:
        """A record can also arrive before its acknowledgement."""
        history = History([0, 1])
        for value, partition, received_at in [("a", 0, 22), ("b", 1, 19)]:
            history.observe("done", value, received_at)
            history.expect(Record(value, partition, sent_at=11, due_at=20))
        self.assertEqual(history.finish_round(TIMELINE, None).wait_secs_by_partition, {0: 2, 1: 0})

    def test_progress_needs_a_new_record_on_every_partition(self) -> None:
        """Neither an old record nor a failure is progress."""
        history = build_history(("a", 0, 9, "done", 21), ("b", 0, 20, "failed", 21), ("c", 1, 20, "done", 21))
        self.assertEqual(history.list_stalled_partitions(20), [0])
        self.assertEqual(history.list_pending_partitions(20), [])

    def test_producer_is_compared_with_the_log(self) -> None:
        """A failed write may or may not be stored."""
        events = {"a": "done", "b": "done", "c": "failed", "d": "failed", "e": "aborted", "f": "aborted"}
        history = build_history(*((value, 0, 11, event, 12) for value, event in events.items()))
        result = history.finish_round(TIMELINE, Counter("bbbce"))
        self.assertEqual((result.lost, result.duplicated, result.aborted_but_visible), (["a"], 2, ["e"]))

    def test_order_is_checked_within_each_partition(self) -> None:
        """A failed write may be stored after later ones."""
        rows = [("a", 0, "done"), ("b", 1, "failed"), ("c", 0, "done"), ("d", 1, "done")]
        for log, expected in [("dacb", []), ("cabd", ["c"])]:
            history = build_history(*((value, partition, 11, event, 12) for value, partition, event in rows))
            self.assertEqual(history.finish_round(TIMELINE, Counter(log)).reordered, expected)

    def test_only_earlier_acknowledgements_are_forgotten(self) -> None:
        """A write that is sent before a recovery and acknowledged after it must be stored."""
        history = build_history(("a", 0, 8, "done", 8), ("b", 0, 9, "", 0))
        history.forget_acknowledged(is_producer=True)
        history.observe("done", "b", 12)
        self.assertEqual(history.finish_round(TIMELINE, Counter()).lost, ["b"])

    def test_consumer_events_count_in_one_round(self) -> None:
        """A record after the cutoff is left for the next round."""
        history = build_history(("a", 0, 11, "", 0), ("b", 0, 12, "done", 12), ("c", 1, 41, "", 0))
        history.observe("done", "b", 13)
        history.observe("error", "timeout", 13)
        self.assertEqual(history.list_pending_partitions(TIMELINE.cutoff), [0])
        first = history.finish_round(TIMELINE, None)
        second = history.finish_round(Timeline(50, 60, 70, 80), None)
        self.assertEqual((first.lost, first.duplicated, first.errors), (["a"], 1, {"timeout": 1}))
        self.assertEqual((second.lost, second.duplicated, second.errors), (["c"], 0, {}))
