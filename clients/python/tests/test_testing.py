import asyncio
import sys
import threading

import pytest

from altair_client import Reject, Retry
from altair_client.testing import Outcome, run_handler, run_handler_async


def run_async(handler, value, **options):
    async def handle(message):
        await asyncio.sleep(0)
        return handler(message)

    return asyncio.run(run_handler_async(handle, value, **options))


def throw(error):
    raise error


@pytest.mark.parametrize("run", [run_handler, run_async])
def test_results_are_classified_as_by_a_worker(run):
    error = KeyError("cakes")
    assert run(lambda message: False, 1) == Outcome("done")
    assert run(lambda message: throw(Retry("30s")), 1) == Outcome("release", delay=30)
    assert run(lambda message: Retry(0), 1) == Outcome("release", delay=0)
    assert run(lambda message: throw(Reject("no")), 1) == Outcome("rejected", reason="no")
    assert run(lambda message: throw(error), 1) == Outcome("failed", reason="KeyError: 'cakes'", error=error)
    assert run(lambda message: sys.exit(0), 1).reason == "SystemExit: 0"
    messages = []
    run(messages.append, 1, queue="q", attempt=3, last_attempt=True, lease_lost=True)
    run(messages.append, 1)
    states = [(m.queue, m.attempt, m.last_attempt, m.lease_lost) for m in messages]
    assert states == [("q", 3, True, True), ("test", 1, False, False)]


def test_a_message_equals_the_one_that_a_broker_delivers(client, queue):
    headers = {"text": "é", "utf8": b"a", "binary": b"\xff", "null": None}
    values = [{"é": [1.5, None]}, "text", "", b"\xff", b"bytes", None, False, 0]
    keys = ["7", b"7", b"\xfe", None, "", "a", "b", "c"]
    delivered, built, stop = [], [], threading.Event()
    for value, key in zip(values, keys, strict=True):
        client.produce(queue, value, key=key, headers=headers)
        run_handler(built.append, value, key=key, headers=headers, topic=queue, queue=queue)
    client.work(queue, lambda m: (delivered.append(m), len(delivered) == 8 and stop.set()), stop=stop)
    delivered.sort(key=lambda message: message.offset)
    for name in ("value", "key", "headers", "topic", "queue", "last_attempt"):
        assert [getattr(m, name) for m in built] == [getattr(m, name) for m in delivered]


def test_mistakes_in_a_test_raise():
    for message, call in {
        "run_handler_async": lambda: run_handler(lambda message: asyncio.sleep(0), 1),
        "does not yield": lambda: run_async(lambda message: (yield), 1),
        "only argument": lambda: run_handler(lambda: None, 1),
        "unknown option": lambda: run_handler(print, 1, atempt=2),
        "attempt must be": lambda: run_handler(print, 1, attempt=0),
        "str or bytes": lambda: run_handler(print, 1, key=7),
        "JSON": lambda: run_handler(print, object()),
    }.items():
        with pytest.raises((TypeError, ValueError), match=message):
            call()
