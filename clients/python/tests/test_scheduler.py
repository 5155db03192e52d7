"""Tests the orders of events that a broker cannot be made to produce on demand. The clock is simulated."""

import asyncio
import itertools
import json
import re
from unittest.mock import MagicMock

import pytest

from altair_client import AltairError
from altair_client._worker import jobs, scheduler
from altair_client._worker.jobs import QueueBuffer
from altair_client._worker.outcome import DONE, RELEASE, Outcome
from altair_client._worker.receiver import Receiver
from altair_client._worker.settler import Settler

KEYED = {"key": ""}
OLD, NEW = {"offset": 0, "lease": "old"}, {"offset": 0, "lease": "new"}


class Worker:
    """Plays the receivers, handlers and settlers of the queues `high` and `low`, which start out empty."""

    def __init__(self, concurrency):
        self.now, self.wakeups = 1000.0, 0
        self.offsets, self.plans = itertools.count(1), {}
        self.high, self.low = QueueBuffer("high"), QueueBuffer("low")
        self.scheduler = scheduler.JobScheduler(
            [self.high, self.low], concurrency, 100, self.wake, lambda: None, time_limit=60
        )
        self.high.record_response(is_full=False)

    def wake(self):
        self.wakeups += 1

    def request(self, queue):
        """Return the state of the request that is due, if any."""
        plan = self.plans[queue] = self.scheduler.plan_receive(queue, is_keyed=False)
        return plan and plan.state

    def receive(self, queue, *documents, requested=1000, lease=3600, **response):
        plan = self.plans.pop(queue, None) or scheduler.ReceivePlan("working", "", requested, False)
        defaults = {"topic": "t", "partition": 0, "timestamp_ms": 1}
        response["messages"] = [defaults | {"offset": next(self.offsets)} | each for each in documents]
        return self.scheduler.add(queue, response, plan, lease, is_keyed=True)

    def exchange(self, queue, state, *documents, **response):
        assert self.request(queue) == state
        return self.receive(queue, *documents, **response)

    def capacity(self, queue):
        plan = self.scheduler.plan_receive(queue, is_keyed=False)
        return plan.max_count if plan else 0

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


def test_a_suspect_is_requested_only_after_all_outcomes_are_confirmed(create):
    worker = create(1)
    assert worker.request(worker.low) == "working"
    first, prefetched = worker.receive(worker.high, {}, {})
    assert worker.start() == [first]
    worker.receive(worker.low, isolate_ms=60_000)
    for queue in (worker.high, worker.low):
        worker.exchange(queue, "isolating")
        assert worker.request(queue) is None
    worker.finish(first)
    worker.settle()
    assert (worker.request(worker.low), worker.start()) == (None, [prefetched])
    worker.advance(1)
    worker.request(worker.high)
    status = worker.plans[worker.high].status
    assert re.fullmatch(r"id=[\w.-]+-\d+-[0-9a-f]{8}, state=isolating, oldest_job_ms=1000", status)
    worker.finish(prefetched)
    worker.exchange(worker.low, "isolating")
    worker.settle()
    (suspect,) = worker.exchange(worker.low, "empty", {}, isolate_ms=60_000)
    assert worker.start() == [suspect], "the higher queue must not delay the suspect"


@pytest.mark.parametrize("ending", ["no suspect", "error", "timeout"])
def test_an_isolation_covers_all_queues_and_does_not_end_during_an_empty_request(create, ending):
    worker = create(2)
    assert worker.request(worker.low) == "working"
    worker.exchange(worker.high, "working", isolate_ms=2000)
    worker.exchange(worker.high, "isolating")
    worker.receive(worker.low, isolate_ms=60_000)
    assert worker.request(worker.high) == "empty"
    worker.advance(5)
    worker.exchange(worker.low, "isolating")
    if ending == "no suspect":
        worker.receive(worker.high)
    elif ending == "error":
        worker.scheduler.skip_queue(worker.high)
    else:
        worker.receive(worker.high, {}, isolate_ms=2000)
        worker.start()
        worker.advance(1)
        worker.exchange(worker.high, "isolating")
        worker.advance(1)
    assert worker.request(worker.high) == "working"


@pytest.mark.parametrize(("concurrency", "state", "age"), [(1, "isolating", 0), (2, "empty", 60_000)])
def test_an_overdue_job_counts_only_in_the_request_for_a_suspect(create, concurrency, state, age):
    worker = create(concurrency)
    worker.request(worker.low)
    worker.receive(worker.high, {})
    worker.start()
    worker.advance(60)
    worker.scheduler.fail_overdue(60, Outcome("failed"))
    worker.settle()
    worker.receive(worker.low, isolate_ms=1000)
    worker.request(worker.low)
    assert worker.plans[worker.low].status.endswith(f"state={state}, oldest_job_ms={age}")


def test_an_unprotected_last_attempt_displaces_prefetched_jobs_and_a_second_one(create):
    worker = create(4)
    (prefetched,) = worker.receive(worker.high, {})
    (first,) = worker.receive(worker.low, {"last_attempt": True})
    (second,) = worker.receive(worker.high, {"last_attempt": True})
    assert worker.settle() == {prefetched: RELEASE, second: Outcome("release", delay=5)}
    assert (worker.capacity(worker.high), worker.start()) == (0, [first])
    worker.finish(first)
    worker.settle()
    assert worker.capacity(worker.high) > 0


def test_the_quick_responses_of_an_isolation_cause_no_failover(create):
    worker, requests = create(2), []

    async def send(request, *_):
        body = json.loads(request.body)
        requests.append((request.headers["altair-worker"].split(", ")[1], body["max"], body["wait"]))
        worker.scheduler.is_stopping = len(requests) == 2
        return {"messages": []} | ({"isolate_ms": 1000} if len(requests) == 1 else {})

    pool = MagicMock(send=send)
    receiver = Receiver(pool, MagicMock(), worker.scheduler, worker.high, asyncio.Event())
    asyncio.run(receiver.run(3600, is_keyed=False, decode=False, has_lower_queues=False, on_received=list))
    assert requests == [("state=working", 2, "1000ms"), ("state=empty", 1, "0ms")]
    pool.fail_over.assert_not_called()


def test_a_running_job_adopts_the_lease_of_its_redelivery_despite_a_late_refusal(create):
    worker, requests = create(2), []
    worker.receive(worker.high, OLD, lease=10)
    (job,) = worker.start()

    async def send(request, *_):
        requests.append(json.loads(request.body))
        if len(requests) == 2:
            raise EOFError
        assert (worker.receive(worker.high, NEW), worker.start()) == ([], [])
        worker.advance(10)
        worker.finish(job)
        raise AltairError({"code": "ALT-8102", "definite": True})

    settler = Settler(MagicMock(send=send), "", 3600, worker.scheduler, worker.high, pytest.fail)
    settler.unsettled.add(job)
    with pytest.raises(EOFError):
        asyncio.run(settler.run(asyncio.Event()))
    assert (requests[0]["extend"], requests[1], job.is_lost()) == (["old"], {"done": ["new"]}, False)


def test_a_redelivery_waits_for_a_handler_that_has_lost_its_lease(create):
    worker = create(2)
    worker.receive(worker.high, OLD, lease=10)
    (old,) = worker.start()
    worker.advance(10)
    (new,) = worker.receive(worker.high, NEW)
    assert worker.start() == []
    worker.finish(old)
    assert (worker.start(), old.document["lease"]) == ([new], "old")


def test_a_redelivery_replaces_only_the_same_prefetched_record(create):
    worker = create(4)
    (old,) = worker.receive(worker.high, OLD)
    others = worker.receive(worker.high, NEW, NEW | {"timestamp_ms": 2}) + worker.receive(worker.low, NEW)
    assert (worker.start(), worker.settle()) == (others, {old: RELEASE})


@pytest.mark.parametrize("delivery", ["ordinary", "suspect", "last_attempt"])
def test_an_overdue_record_fails_again_once_per_time_limit(create, delivery):
    worker = create(2)
    worker.receive(worker.high, KEYED | OLD)
    worker.start()
    worker.now += 60
    worker.scheduler.fail_overdue(60, Outcome("failed"))
    worker.settle()
    failure = Outcome("failed", reason="the handler still runs after its time limit")
    for wait, offset, fails in [(59, 0, False), (0, 0, True), (58, 0, False), (0, 99, False), (0, 0, True)]:
        worker.now += wait
        document = KEYED | {"offset": offset, "last_attempt": delivery == "last_attempt"}
        isolate_ms = 1000 if delivery == "suspect" else None
        first, follower = worker.receive(worker.high, document, KEYED, isolate_ms=isolate_ms)
        worker.advance(1)
        outcomes = worker.settle()
        assert (outcomes[first] == failure, outcomes[follower] == failure) == (fails, False)
        assert (worker.start(), worker.high.waiting) == ([], 0)


def test_an_overdue_job_keeps_its_handler_and_its_key(create):
    worker, failure = create(2), Outcome("failed", reason="too slow")
    hung, follower = worker.receive(worker.high, KEYED, KEYED)
    worker.start()
    worker.now += 60
    assert worker.scheduler.fail_overdue(60, failure) == [hung]
    assert worker.settle() == {hung: failure, follower: RELEASE}
    assert hung.is_lost() and worker.capacity(worker.high) == 1
    (retry,) = worker.receive(worker.high, KEYED)
    assert worker.receive(worker.high, {}, {})[:1] == worker.start()
    worker.advance(1)
    assert worker.settle()[retry].delay > 1, "an immediate release would return to this worker"
    (retry,) = worker.receive(worker.high, KEYED)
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
    assert worker.scheduler.plan_receive(worker.high, is_keyed=True).in_order == prefetches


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
