import socket
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from altair_client import Client

from harness import FaultProxy, serve, wait_for


@pytest.fixture
def start_impaired(port):
    def start():
        proxy = stack.enter_context(serve(FaultProxy(port)))
        proxy.rewrite = lambda data: (
            data.replace(b"\r\n", b"\r\naltair-impaired: true\r\n", 1) if data.startswith(b"HTTP/") else data
        )
        return proxy

    with ExitStack() as stack:
        yield start


@pytest.fixture
def hung_url():
    with socket.create_server(("127.0.0.1", 0)) as hung:
        yield f"http://127.0.0.1:{hung.getsockname()[1]}"


def test_concurrent_error_responses_move_the_client_once(start_impaired, proxy, url):
    traffic = []
    proxy.drops = traffic.append
    with Client([start_impaired().url, start_impaired().url, proxy.url, url]) as client:
        with ThreadPoolExecutor() as executor:
            calls = [executor.submit(client.request, "GET", "/topics/missing") for _ in range(4)]
        assert {call.exception().status for call in calls} == {404}
        wait_for(lambda: client.metrics().failovers)
        client.request("GET", "/brokers")
        assert b"GET /api/v1/brokers" in b"".join(traffic)
        assert (client.metrics().failovers, client.metrics().retries) == (1, 0)


def test_the_client_stays_without_a_healthy_alternative(start_impaired, hung_url):
    other, traffic = start_impaired(), []
    other.drops = traffic.append
    with Client([start_impaired().url, other.url, hung_url]) as client:
        for _ in range(20):
            client.request("GET", "/brokers")
            wait_for(lambda: traffic)
        assert (b"".join(traffic).count(b"GET /"), client.metrics().failovers) == (1, 0)


def test_a_worker_moves_past_a_hung_address_and_keeps_its_lease(start_impaired, hung_url, url, client, queue):
    client.produce(queue, "a")
    stop = threading.Event()

    def handle(_):
        stop.set()
        wait_for(lambda: worker.metrics().failovers)

    with Client([start_impaired().url, hung_url, url]) as worker:
        worker.work(queue, handle, stop=stop)
        assert (worker.metrics().failovers, worker.metrics().request_errors) == (1, 0)
    wait_for(lambda: client.request("GET", f"/queues/{queue}")["lag_records"] == 0)
