"""Tests signals, forks and interpreter exit, each in its own process."""

import subprocess
import sys
from textwrap import dedent

import pytest

from harness import TIMEOUT

PRELUDE = """
import asyncio, atexit, gc, logging, os, signal, sys, threading, time
from altair_client import AsyncClient, Client
signal.signal(signal.SIGINT, signal.default_int_handler)
url, queue = sys.argv[1:]
client = Client(url, timeout=120)
client.produce(queue, 0)
"""


@pytest.fixture
def run(port, queue):
    def run(script, warnings=()):
        command = [sys.executable, "-Wignore::DeprecationWarning", "-c", PRELUDE + dedent(script)]
        command += [f"http://localhost:{port}", queue]
        result = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT)
        logged = [line.split(",")[0] for line in result.stderr.splitlines()]
        assert (result.returncode, logged) == (0, [*warnings]), result.stderr
        return result.stdout.split()

    return run


def test_a_client_survives_a_fork_and_exits_cleanly_without_close(run):
    script = """
        messages = iter(client.subscribe(queue, start="earliest"))
        next(messages)
        if os.fork() == 0:
            client.produce(queue, "child")
            del client, messages
            gc.collect()
            sys.exit()
        os.wait()
        client.produce(queue, "parent")
        asyncio.run(AsyncClient(url).produce(queue, "async"))
        print(*(next(messages).text() for _ in range(3)))
        atexit.register(lambda: print(Client(url).produce(queue, "at exit").offset))
    """
    assert run(script) == ["child", "parent", "async", "4"]


def test_ctrl_c_finishes_the_handler_and_a_second_one_does_not(run):
    script = """
        def finish(message):
            os.kill(os.getpid(), signal.SIGINT)
            print("finished")
        client.work(queue, finish, prefetch=0)
        assert signal.getsignal(signal.SIGINT) is signal.default_int_handler

        logging.getLogger("altair_client").setLevel("ERROR")  # Abandoning a message logs a warning.
        terminated = threading.Event()
        signal.signal(signal.SIGTERM, lambda *_: terminated.set())
        def hang(message):
            os.kill(os.getpid(), signal.SIGTERM)
            terminated.wait()
            print(message.json())
            os.kill(os.getpid(), signal.SIGINT)
            time.sleep(3600)
        client.produce(queue, 1)
        try:
            client.work(queue, hang)
        except KeyboardInterrupt:
            print("interrupted")
    """
    assert run(script) == ["finished", "1", "interrupted"]


def test_ctrl_c_stops_every_async_worker_and_sigterm_ends_the_child_of_a_handler(run):
    script = """
        async def handle(message):
            if os.fork() == 0:
                signal.raise_signal(signal.SIGTERM)
                os._exit(0)
            print(os.waitstatus_to_exitcode(os.wait()[1]))
            signal.raise_signal(signal.SIGINT)
        async def main():
            await asyncio.gather(*(AsyncClient(url).work(queue, handle) for _ in range(2)))
        asyncio.run(main())
        assert signal.getsignal(signal.SIGTERM) is signal.SIG_DFL
    """
    assert run(script, ["another queue worker runs in this process"]) == ["-15"]
