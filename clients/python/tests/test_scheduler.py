"""Tests the orders of events that a broker cannot be made to produce on demand. The clock is simulated."""

import pytest

from altair_client._worker import jobs, scheduler
from altair_client._worker.jobs import QueueBuffer
from altair_client._worker.outcome import DONE, RELEASE, Outcome

LAST = {"last_attempt": True}
KEYED = {"topic": "t", "partition": 0, "key": ""}


class Worker:
    """Plays the receivers, handlers and settlers of the queues `high` and `low`, which start out empty."""

    def __init__(self, concurrency):
        self.now, self.wakeups = 1000.0, 0
        self.high, self.low = QueueBuffer("high"), QueueBuffer("low")
        self.scheduler = scheduler.JobScheduler(
            [self.high, self.low], concurrency, 100, self.wake, lambda: None
        )
        self.high.record_response(is_full=False)

    def wake(self):
        self.wakeups += 1

    def receive(self, queue, *documents, requested=1000, lease=3600):
        return self.scheduler.add(queue, list(documents), requested, lease, is_keyed=True)

    def capacity(self, queue):
        return self.scheduler.plan_receive(queue, is_keyed=False)[0]

    def start(self):
        """Return the jobs that the woken handlers start."""
        started = []
        while self.wakeups:
            self.wakeups -= 1
            started += filter(None, [self.scheduler.start_next()])
        return started

    def finish(self, job):
        self.scheduler.finish(job, DONE)
        self.wake()

    def settle(self):
        finished = [*self.high.finished, *self.low.finished]
        self.high.finished.clear()
        self.low.finished.clear()
        self.scheduler.confirm(finished)
        return {job: job.outcome for job in finished}

    def advance(self, seconds):
        self.now += seconds
        self.scheduler.tick()


@pytest.fixture
def create(monkeypatch):
    def create(concurrency):
        worker = Worker(concurrency)
        for module in (jobs, scheduler):
            monkeypatch.setattr(module, "monotonic", lambda: worker.now)
        return worker

    return create


def test_a_job_whose_lease_expired_is_released_instead_of_started(create):
    worker = create(1)
    (job,) = worker.receive(worker.high, {}, lease=0)
    assert worker.start() == []
    assert worker.settle() == {job: RELEASE}


def test_a_redelivered_key_waits_for_the_handler_that_it_supersedes(create):
    worker = create(4)
    old = worker.receive(worker.high, *[KEYED] * 4)
    assert worker.start() == old[:1]
    assert worker.capacity(worker.high) == 3
    new = worker.receive(worker.high, *[KEYED] * 4)
    assert old[0].is_lost() and worker.start() == []
    assert worker.settle() == dict.fromkeys(old[1:], RELEASE)
    worker.finish(old[0])
    assert worker.start() == new[:1]


def test_a_last_attempt_goes_first_and_is_separated_from_unconfirmed_outcomes(create):
    worker = create(1)
    first, prefetched = worker.receive(worker.high, {}, {})
    assert worker.start() == [first]
    (last,) = worker.receive(worker.low, LAST)
    worker.finish(first)
    assert worker.start() == []
    assert worker.settle() == {first: DONE}
    assert worker.start() == [last]
    worker.finish(last)
    assert worker.start() == [], "a crash of the next job would dead-letter the finished one"
    assert worker.settle() == {last: DONE}
    assert worker.start() == [prefetched]


def test_the_waits_for_outcomes_around_a_last_attempt_are_bounded(create):
    worker = create(1)
    worker.receive(worker.high, {})
    worker.finish(*worker.start())
    (last,) = worker.receive(worker.high, LAST)
    worker.advance(1.5)
    assert worker.start() == []
    worker.advance(0.5)
    assert worker.start() == [last]
    worker.finish(last)
    worker.advance(2)
    assert worker.receive(worker.high, {}) == worker.start()


@pytest.mark.parametrize("is_long", [False, True])
def test_receiving_resumes_when_a_last_attempt_is_confirmed_or_after_a_second(create, is_long):
    worker = create(2)
    worker.receive(worker.low, LAST)
    (last,) = worker.start()
    assert worker.capacity(worker.high) == 0
    if is_long:
        worker.advance(1)
    else:
        worker.finish(last)
        assert worker.capacity(worker.high) == 0
        worker.settle()
    assert worker.capacity(worker.high) > 0


def test_a_second_last_attempt_is_released_until_the_first_is_confirmed(create):
    worker = create(4)
    first, same_response = worker.receive(worker.high, LAST, LAST)
    assert worker.settle() == {same_response: Outcome("release", delay=5)}
    assert worker.start() == [first]
    worker.finish(first)
    other_queue = worker.receive(worker.low, KEYED | LAST, KEYED)
    assert worker.settle() == {first: DONE} | dict.fromkeys(other_queue, Outcome("release", delay=5))
    assert (worker.start(), worker.capacity(worker.high)) == ([], 0)
    worker.advance(1)
    assert worker.capacity(worker.high) == 4
    assert worker.receive(worker.high, LAST) == worker.start()


def test_a_last_attempt_without_a_free_handler_is_released(create):
    worker = create(1)
    worker.receive(worker.high, {})
    (running,) = worker.start()
    (last,) = worker.receive(worker.low, LAST)
    worker.advance(1)
    assert worker.settle() == {last: RELEASE}
    worker.finish(running)
    assert (worker.start(), worker.capacity(worker.high)) == ([], 0)
    worker.advance(1)
    assert worker.capacity(worker.high) == 1


def test_an_overdue_job_keeps_its_handler_and_its_key(create):
    worker, failure = create(2), Outcome("failed", reason="too slow")
    hung, follower = worker.receive(worker.high, KEYED, KEYED)
    worker.start()
    worker.now += 60
    assert worker.scheduler.fail_overdue(60, failure) == [hung]
    assert worker.settle() == {hung: failure, follower: RELEASE}
    assert hung.is_lost() and worker.capacity(worker.high) == 1
    (retry,) = worker.receive(worker.high, KEYED | LAST)
    assert worker.receive(worker.high, {}, {})[:1] == worker.start()
    worker.advance(1)
    assert worker.settle()[retry].delay > 1, "an immediate release would return to this worker"
    (retry,) = worker.receive(worker.high, KEYED | LAST)
    worker.finish(hung)
    assert (worker.start(), worker.settle()) == ([retry], {})


@pytest.mark.parametrize(("seconds", "prefetches"), [(0.001, True), (0.5, False)])
def test_only_fast_handlers_prefetch(create, seconds, prefetches):
    worker = create(1)
    for _ in range(5):
        count = worker.capacity(worker.high)
        worker.receive(worker.high, *[{}] * count, requested=count)
        while started := worker.start():
            worker.now += seconds
            worker.finish(*started)
    assert (worker.capacity(worker.high) > 1) == prefetches
    assert worker.scheduler.plan_receive(worker.high, is_keyed=True)[1] == prefetches


@pytest.mark.parametrize("event", ["response", "error", "timeout"])
def test_a_handler_waits_briefly_for_a_higher_queue_with_a_backlog(create, event):
    worker = create(1)
    worker.receive(worker.high, {}, requested=1)
    expected = worker.receive(worker.low, {})
    worker.finish(*worker.start())
    assert (worker.start(), worker.capacity(worker.low)) == ([], 0)
    if event == "response":
        expected = worker.receive(worker.high, {})
    elif event == "error":
        worker.scheduler.skip_queue(worker.high)
    else:
        worker.advance(0.1)
    assert worker.start() == expected
