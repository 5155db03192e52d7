"""Tests the worker's Python interface. The conformance suite covers the guarantees of all workers."""

import asyncio
import pickle
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from altair_client import AltairError, AsyncClient, Client, Record, Reject, Retry
from altair_client._worker import queue_worker
from altair_client._worker.isolation import WorkerCounter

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


def test_only_concurrent_workers_cause_a_warning_and_only_one(client, queue, caplog, monkeypatch):
    monkeypatch.setattr(queue_worker, "_workers", WorkerCounter())
    stopped, stop = threading.Event(), threading.Event()
    stopped.set()

    def run_two_workers():
        for _ in range(2):
            client.work(queue, print, stop=stopped)
        return caplog.text.count("another queue worker")

    counts = [run_two_workers()]
    client.produce(queue, 1)
    client.work(queue, lambda _: (counts.append(run_two_workers()), stop.set()), stop=stop)
    assert counts == [0, 1]


def test_a_failure_names_its_location(client, queue):
    stop = threading.Event()

    def handle(message):
        return stop.set() or {}["vat_rate"]

    client.produce(queue, 1)
    client.work(queue, handle, stop=stop)
    (job,) = client.request("GET", f"/queues/{queue}/jobs")["jobs"]
    line = handle.__code__.co_firstlineno + 1
    assert f"KeyError: 'vat_rate'\n  at handle (test_worker.py:{line})" in job.values()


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


def test_a_worker_whose_handlers_all_hang_ends_with_an_error(client, queue, caplog, monkeypatch):
    monkeypatch.setattr(queue_worker, "_HUNG_HANDLERS_TIMEOUT", 0.3)
    client.produce_batch(queue, map(Record, range(2)))
    messages, proceed = [], threading.Event()
    with pytest.raises(RuntimeError, match="every handler is still running"):
        client.work(queue, lambda m: (messages.append(m), proceed.wait()), concurrency=2, time_limit=0.05)
    assert [message.lease_lost for message in messages] == [True, True]
    assert f"{queue}/0@1>: time limit of 50ms exceeded" in caplog.text
    proceed.set()
    assert sorted(remaining(client, queue)) == [0, 1]


def test_a_result_after_the_time_limit_fails_even_before_the_next_tick(client, queue, monkeypatch):
    monkeypatch.setattr(queue_worker.QueueWorker, "_enforce_time_limit", lambda *arguments: None)
    client.produce(queue, 0)
    stop = threading.Event()
    client.work(queue, lambda message: (time.sleep(0.02), stop.set()), time_limit=0.01, stop=stop)
    assert client.request("GET", f"/queues/{queue}")["lag_records"] == 1


def test_the_time_limit_cancels_only_its_handler_and_a_stop_does_not_wait_for_one(client, url, queue):
    client.produce(queue, 0)
    stop, proceed, events = asyncio.Event(), asyncio.Event(), []

    async def handle(message):
        events.append(getattr(asyncio.current_task(), "cancelling", int)())
        try:
            await proceed.wait()
        except asyncio.CancelledError:
            events.append(message.lease_lost)
        if len(events) == 4:
            stop.set()
            await proceed.wait()

    async def work():
        await AsyncClient(url).work(queue, handle, time_limit="50ms", stop=stop)
        proceed.set()

    asyncio.run(work())
    assert events == [0, True, 0, True]
    assert remaining(client, queue) == [0], "a result after the time limit must be ignored"


def test_a_message_names_its_queue_and_every_queue_must_exist(client, queue):
    client.request("POST", "/queues", {"name": f"{queue}-low", "topics": [queue]})
    client.produce(queue, 0)
    names, stop = [], threading.Event()

    def handle(message):
        names.append(pickle.loads(pickle.dumps(message)).queue)
        if len(names) == 2:
            stop.set()

    client.work((queue, f"{queue}-low"), handle, stop=stop)
    assert sorted(names) == [queue, f"{queue}-low"]
    with pytest.raises(AltairError, match="missing"):
        client.work([queue, "missing"], handle)


@pytest.mark.parametrize(("code", "status"), [(None, 1), (0, 1), (3, 3)])
def test_an_exit_in_a_handler_is_logged_and_is_not_a_success(client, queue, caplog, code, status):
    client.produce(queue, 0)
    with pytest.raises(SystemExit, check=lambda error: error.code == status):
        client.work(queue, lambda message: sys.exit(code))
    assert f"{queue}/0@0" in caplog.text and "Traceback" in caplog.text
