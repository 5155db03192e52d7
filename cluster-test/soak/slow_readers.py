"""Clients that request a backlog over every protocol, and read it far more slowly than it is sent.

They use plain sockets, because client libraries read ahead into buffers of their own.
"""

import json
import socket
import struct
import threading
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from types import TracebackType
from typing import Self

from altair.v1 import broker_pb2, queue_pb2
from google.protobuf.message import Message

from harness.cluster import Broker

TOPIC, PARTITIONS, QUEUE, TABLE, KEY = "backlog", 12, "backlog-jobs", "large-values", "key"
MAX_BYTES = 16 << 20
READ_BYTES, READ_INTERVAL_SECS = 4096, 0.1
PIPELINED_REQUESTS = 20
MAX_WINDOW = (1 << 31) - 1


def kafka_fetches() -> bytes:
    """Return Fetch requests of version 4 for the start of every partition."""
    partitions = b"".join(struct.pack(">iqi", index, 0, MAX_BYTES) for index in range(PARTITIONS))
    header = struct.pack(">hhih", 1, 4, 1, -1)
    limits = struct.pack(">iiiib", -1, 500, 1, MAX_BYTES, 0)
    topics = struct.pack(">ih", 1, len(TOPIC)) + TOPIC.encode() + struct.pack(">i", PARTITIONS) + partitions
    frame = header + limits + topics
    return (struct.pack(">i", len(frame)) + frame) * PIPELINED_REQUESTS


def grpc_calls(method: str, request: Message, streams: int) -> bytes:
    """Return an HTTP/2 connection's first bytes. Its windows are so large that only TCP slows the broker."""

    def frame(kind: int, flags: int, stream: int, payload: bytes) -> bytes:
        return len(payload).to_bytes(3) + struct.pack(">BBI", kind, flags, stream) + payload

    fields = {
        ":method": "POST",
        ":scheme": "http",
        ":path": f"/altair.v1.{method}",
        ":authority": "localhost",
        "content-type": "application/grpc",
    }
    headers = b"".join(
        bytes([0, len(name)]) + name.encode() + bytes([len(value)]) + value.encode()
        for name, value in fields.items()
    )
    message = struct.pack(">BI", 0, request.ByteSize()) + request.SerializeToString()
    settings = frame(4, 0, 0, struct.pack(">HI", 4, MAX_WINDOW)) + frame(8, 0, 0, (1 << 30).to_bytes(4))
    calls = (
        frame(1, 4, stream, headers) + frame(0, 1, stream, message) for stream in range(1, 2 * streams, 2)
    )
    return b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + settings + b"".join(calls)


def grpc_fetch(partitions: list[int]) -> broker_pb2.FetchRequest:
    """Return a request for the start of these partitions."""
    items = [broker_pb2.PartitionFetch(topic=TOPIC, partition=p, max_bytes=MAX_BYTES) for p in partitions]
    return broker_pb2.FetchRequest(partitions=items, max_bytes=MAX_BYTES, gaps=True)


def http_request(target: str, *headers: str, body: object = None) -> bytes:
    """Return a GET request, or a POST request if there is a body."""
    text = "" if body is None else json.dumps(body)
    if text:
        headers += ("Content-Type: application/json", f"Content-Length: {len(text)}")
    head = [f"{'POST' if text else 'GET'} {target} HTTP/1.1", "Host: localhost", *headers]
    return ("\r\n".join(head) + "\r\n\r\n" + text).encode()


def requests_by_kind(led_partitions: list[int]) -> dict[str, tuple[str, bytes]]:
    """Return the listener and the requests of each kind of reader."""
    messages = f"/api/v1/topics/{TOPIC}/messages?from=earliest"
    receive = queue_pb2.ReceiveRequest(queue=QUEUE, max_records=5000, max_bytes=MAX_BYTES, wait_ms=1000)
    http_receive = http_request(f"/api/v1/queues/{QUEUE}/receive", body={"max": 5000, "wait": "1s"})
    upgrade = ("Connection: Upgrade", "Upgrade: websocket", "Sec-WebSocket-Version: 13")
    return {
        "Kafka": ("kafka", kafka_fetches()),
        "gRPC fetch": ("grpc", grpc_calls("Broker/Fetch", grpc_fetch(led_partitions), 4)),
        "gRPC stream": ("grpc", grpc_calls("Broker/FetchStream", grpc_fetch(led_partitions), 1)),
        "gRPC receive": ("grpc", grpc_calls("Queues/Receive", receive, 2)),
        "HTTP page": ("http", http_request(f"{messages}&limit=10000") * PIPELINED_REQUESTS),
        "HTTP receive": ("http", http_receive * PIPELINED_REQUESTS),
        "HTTP key": ("http", http_request(f"/api/v1/topics/{TABLE}/keys/{KEY}") * PIPELINED_REQUESTS),
        "NDJSON": ("http", http_request(messages, "Accept: application/x-ndjson")),
        "SSE": ("http", http_request(messages, "Accept: text/event-stream")),
        "WebSocket": (
            "http",
            http_request(
                f"/ws/v1/consume?topic={TOPIC}&from=earliest", *upgrade, f"Sec-WebSocket-Key: {'A' * 22}=="
            ),
        ),
    }


class SlowReaders:
    """As a context manager, keeps `count` readers of each kind connected to one broker."""

    def __init__(
        self, broker: Broker, led_partitions: list[int], count: int, kinds: tuple[str, ...] = ()
    ) -> None:
        """Prepare the readers, by default of all kinds. Those that the broker disconnects connect again."""
        self.broker, self.requests = broker, requests_by_kind(led_partitions)
        self.kinds = [*(kinds or self.requests)] * count
        self.read_bytes: Counter[str] = Counter()
        self.connections: Counter[str] = Counter()
        self.stopped = threading.Event()
        self.thread = threading.Thread(target=self.run)

    def __enter__(self) -> Self:
        """Start reading."""
        self.thread.start()
        return self

    def __exit__(
        self, exc_type: type[BaseException] | None, exc: BaseException | None, traceback: TracebackType | None
    ) -> None:
        """Disconnect all readers."""
        self.stopped.set()
        self.thread.join()

    def have_read(self, min_bytes: int) -> Callable[[], bool]:
        """Return the condition that the readers of every kind have received this much together."""
        return lambda: all(self.read_bytes[kind] >= min_bytes for kind in {*self.kinds})

    def connect(self, kind: str) -> socket.socket:
        """Send the requests. If the broker is down, the first read fails."""
        listener, requests = self.requests[kind]
        connection = socket.socket()
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 64 << 10)
        with suppress(ConnectionError):
            connection.connect(("127.0.0.1", self.broker.ports[listener]))
            connection.sendall(requests)
        connection.setblocking(False)
        self.connections[kind] += 1
        return connection

    def run(self) -> None:
        """Read a little from every connection in each round."""
        connections = [self.connect(kind) for kind in self.kinds]
        while not self.stopped.wait(READ_INTERVAL_SECS):
            for index, kind in enumerate(self.kinds):
                try:
                    received = len(connections[index].recv(READ_BYTES))
                except BlockingIOError:
                    continue
                except OSError:
                    received = 0
                self.read_bytes[kind] += received
                if received == 0:
                    connections[index].close()
                    connections[index] = self.connect(kind)
        for connection in connections:
            connection.close()
