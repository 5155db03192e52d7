"""Tests the worker's Python interface. The conformance suite covers the guarantees of all workers."""

import asyncio
import pickle
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from altair_client import AltairError, AsyncClient, Client, Record, Reject, Retry
from altair_client._worker.scheduler import DONE, RELEASE, JobScheduler

from harness import TIMEOUT, wait_for


def remaining(client, queue):
    body = {"max": 100, "in_order": True, "wait": "1s"}
    messages = wait_for(lambda: client.request("POST", f"/queues/{queue}/receive", body)["messages"])
    return [int(message["value"]) for message in messages]


def test_a_worker_on_another_thread_keeps_key_order_across_failures(client, proxy, queue, caplog):
    client.produce_batch(queue, [Record(n, key=str(n % 3)) for n in range(300)])
    failures = {50: OSError("\udcff" * 2000), 100: Retry(0.01), 150: Reject("no dead-letter topic")}
    failures[200] = Retry(2**40)
    handled, stop = [], threading.Event()

    def handle(message):
        number = pickle.loads(pickle.dumps(message)).json()
        if number in failures:
            raise failures.pop(number)
        handled.append(number)
        if len(handled) == 300:
            stop.set()

    proxy.drop_once(b'"done"')
    with ThreadPoolExecutor() as executor:
        executor.submit(Client(proxy.url).work, queue, handle, concurrency=4, stop=stop).result()
    assert sorted(handled, key=lambda n: n % 3) == sorted(range(300), key=lambda n: n % 3)
    wait_for(lambda: client.request("GET", f"/queues/{queue}")["lag_records"] == 0)
    assert "at most 7 days" in caplog.text, "the delay must not invalidate the whole request"


def test_a_lost_acknowledgement_is_retried_before_later_ones(client, proxy, queue):
    client.produce_batch(queue, map(Record, range(3)))
    requests, stop = [], threading.Event()

    def drop_first_acknowledgement(data):
        if b'"done":[' not in data:
            return False
        requests.append(data)
        return len(requests) == 1 and stop.wait(TIMEOUT)

    def handle(message):
        wait_for(lambda: message.offset == 0 or requests)
        if message.offset == 2:
            stop.set()

    proxy.drops = drop_first_acknowledgement
    Client(proxy.url).work(queue, handle, stop=stop)
    assert f'"done":["{queue}/0@0:'.encode() in requests[1]


def test_a_job_whose_lease_expired_is_released_instead_of_started():
    runs = []
    scheduler = JobScheduler(1, 0, runs.append, lambda: None)
    scheduler.add([{}], 1, lease=0, is_keyed=False)
    assert scheduler.start_next(runs[0]) is None
    assert [job.outcome for job in scheduler.finished] == [RELEASE]


def test_a_handler_learns_that_its_lease_cannot_be_renewed(client, proxy, queue):
    def handle(message):
        proxy.drops = lambda data: True
        was_lost = wait_for(lambda: message.lease_lost)
        proxy.drops = lambda data: False
        sys.exit(f"lost: {was_lost}")

    client.produce(queue, 0)
    with pytest.raises(SystemExit, match="lost: True"):
        Client(proxy.url).work(queue, handle, lease=1)


def test_a_handler_whose_body_did_not_run_acknowledges_nothing(client, queue):
    client.produce(queue, 0)
    for handler in (lambda message: asyncio.sleep(0), lambda message: (yield)):
        with pytest.raises(TypeError, match="AsyncClient"):
            client.work(queue, handler, prefetch=0)
    assert remaining(client, queue) == [0]


def test_an_unknown_queue_is_fatal(url):
    with pytest.raises(AltairError, check=lambda error: error.status == 404):
        asyncio.run(AsyncClient(url).work("missing", asyncio.sleep))


@pytest.mark.parametrize("cancellations", [1, 2])
def test_only_a_second_cancellation_interrupts_a_handler(client, url, queue, cancellations):
    client.produce_batch(queue, [Record(n, key="k") for n in range(3)])
    started, proceed, handled = asyncio.Event(), asyncio.Event(), []

    async def handle(message):
        started.set()
        await proceed.wait()
        handled.append(message.json())

    async def work():
        task = asyncio.create_task(AsyncClient(url).work(queue, handle, concurrency=3))
        await started.wait()
        for _ in range(cancellations):
            task.cancel()
            await asyncio.sleep(0)
        proceed.set()
        await asyncio.wait([task], timeout=TIMEOUT)
        assert task.cancelled()
        assert len(asyncio.all_tasks()) == 1

    asyncio.run(work())
    assert handled == ([0] if cancellations == 1 else [])
    if cancellations == 1:
        assert remaining(client, queue) == [1, 2]


def test_a_redelivered_key_waits_for_the_handler_that_it_supersedes():
    runs = []
    scheduler = JobScheduler(4, 0, runs.append, lambda: None)
    documents = [{"topic": "t", "partition": 0, "key": ""}] * 4
    old = scheduler.add(documents, 4, 3600, is_keyed=True)
    assert scheduler.start_next(runs[0]) is old[0]
    assert scheduler.capacity() == 3
    new = scheduler.add(documents, 4, 3600, is_keyed=True)
    assert old[0].is_lost() and len(runs) == 1
    assert [(job, job.outcome) for job in scheduler.finished] == [(job, RELEASE) for job in old[1:]]
    scheduler.finish(old[0], DONE)
    assert scheduler.start_next(runs[0]) is None
    assert scheduler.start_next(runs[1]) is new[0]
