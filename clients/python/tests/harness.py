"""Starts real brokers, and a TCP proxy that injects faults. ALTAIR is the path of the broker binary."""

import os
import random
import select
import socket
import socketserver
import subprocess
import threading
import time
from contextlib import closing, contextmanager, suppress
from http.client import HTTPConnection
from pathlib import Path

BINARY = os.getenv("ALTAIR") or str(Path(__file__).parents[3] / "target/debug/altair")
TIMEOUT = 120


def wait_for(condition):
    deadline = time.monotonic() + TIMEOUT
    while not (result := condition()):
        assert time.monotonic() < deadline, "timed out"
        time.sleep(0.05)
    return result


@contextmanager
def reserve_ports(count):
    """Follow the protocol in broker/local/src/supervise/port_reservation.rs."""
    for first in random.sample(range(10_300, 13_000, 10), 270):
        with socket.socket(type=socket.SOCK_DGRAM) as lock:
            try:
                lock.bind(("127.0.0.1", first))
                for port in range(first, first + count):
                    socket.create_server(("127.0.0.1", port)).close()
            except OSError:
                continue
            yield range(first, first + count)
            return


@contextmanager
def start_broker(directory, *settings):
    """Yield the port of each listener."""
    with reserve_ports(4) as ports:
        listeners = dict(zip(("http", "grpc", "peer", "kafka"), ports, strict=True))
        settings += tuple(f"{name}.addr=127.0.0.1:{port}" for name, port in listeners.items())
        settings += (f"storage.data_dir={directory}", "storage.mode=memory", "telemetry.log_level=warn")
        with subprocess.Popen([BINARY, "serve", *(f"--set={setting}" for setting in settings)]) as broker:
            try:
                wait_for(lambda: broker.poll() is not None or is_ready(ports[0]))
                assert broker.poll() is None, "the broker failed to start"
                yield listeners
            finally:
                broker.kill()


def is_ready(port):
    with suppress(OSError), closing(HTTPConnection("127.0.0.1", port)) as connection:
        connection.request("GET", "/health/ready")
        return connection.getresponse().status == 200


@contextmanager
def serve(server):
    with server:
        threading.Thread(target=server.serve_forever, args=[0.02], daemon=True).start()
        try:
            yield server
        finally:
            server.shutdown()


class FaultProxy(socketserver.ThreadingTCPServer):
    """Closes a connection instead of forwarding data for which `drops` returns true."""

    daemon_threads = True

    def __init__(self, broker_port):
        super().__init__(("127.0.0.1", 0), None)
        self.broker_port = broker_port
        self.url = f"http://127.0.0.1:{self.server_address[1]}"
        self.drops = lambda data: False
        self.rewrite = lambda data: data

    def drop_once(self, marker, then=lambda: None):
        def drops(data):
            if marker in data:
                self.drops = lambda data: False
                then()
                return True
            return False

        self.drops = drops

    def finish_request(self, client, _):
        with suppress(OSError), socket.create_connection(("127.0.0.1", self.broker_port)) as broker:
            while True:
                source = select.select([client, broker], [], [])[0][0]
                if not (data := source.recv(1 << 16)) or self.drops(data):
                    return
                (broker if source is client else client).sendall(self.rewrite(data))
