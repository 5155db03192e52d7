"""Clients that request a backlog over every protocol, and read it far more slowly than it is sent.

They use plain sockets, because client libraries read ahead into buffers of their own.
"""

import itertools
import json
import socket
import struct
import threading
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from types import TracebackType
from typing import Self, override

from altair.v1 import broker_pb2, queue_pb2
from google.protobuf.message import Message

from harness.cluster import Broker

TOPIC, PARTITIONS, QUEUE, TABLE, KEY = "backlog", 12, "backlog-jobs", "large-values", "key"
MAX_BYTES = 16 << 20
READ_BYTES, READ_INTERVAL_SECS = 4096, 0.1
PIPELINED_REQUESTS = 20
MAX_WINDOW = (1 << 31) - 1
FRAME_HEADER_BYTES = 9
DATA, HEADERS, SETTINGS, PING, WINDOW_UPDATE = 0, 1, 4, 6, 8
ACK, END_STREAM, END_HEADERS = 1, 1, 4


class Stream:
    """The client's side of a connection with one request, whose response never ends."""

    def __init__(self, request: bytes) -> None:
        """Prepare the request."""
        self.request = request

    def start(self) -> bytes:
        """Return the first bytes to send."""
        return self.request

    def respond(self, received: bytes) -> bytes:
        """Return what to send after these bytes have arrived."""
        return b""


class PipelinedRequests(Stream):
    """Repeats its request whenever it has read all responses so far."""

    @override
    def start(self) -> bytes:
        return self.request * PIPELINED_REQUESTS

    @override
    def respond(self, received: bytes) -> bytes:
        return self.request if len(received) < READ_BYTES else b""


class GrpcCalls(Stream):
    """Repeats each call when it has ended. The windows are so large that only TCP slows the broker."""

    def __init__(self, method: str, request: Message, concurrency: int) -> None:
        """Prepare the headers and the message of a call."""
        super().__init__(struct.pack(">BI", 0, request.ByteSize()) + request.SerializeToString())
        fields = {
            ":method": "POST",
            ":scheme": "http",
            ":path": f"/altair.v1.{method}",
            ":authority": "localhost",
            "content-type": "application/grpc",
        }
        self.headers = b"".join(
            bytes([0, len(name)]) + name.encode() + bytes([len(value)]) + value.encode()
            for name, value in fields.items()
        )
        self.concurrency, self.stream_ids, self.unparsed = concurrency, itertools.count(1, 2), bytearray()

    def call(self) -> bytes:
        """Return the frames of another call."""
        stream = next(self.stream_ids)
        return frame(HEADERS, END_HEADERS, stream, self.headers) + frame(
            DATA, END_STREAM, stream, self.request
        )

    @override
    def start(self) -> bytes:
        windows = frame(SETTINGS, 0, 0, struct.pack(">HI", 4, MAX_WINDOW))
        windows += frame(WINDOW_UPDATE, 0, 0, (1 << 30).to_bytes(4))
        calls = b"".join(self.call() for _ in range(self.concurrency))
        return b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + windows + calls

    @override
    def respond(self, received: bytes) -> bytes:
        self.unparsed += received
        response = b""
        while len(self.unparsed) >= (end := FRAME_HEADER_BYTES + int.from_bytes(self.unparsed[:3])):
            kind, flags = self.unparsed[3:5]
            if kind == PING:
                response += frame(PING, ACK, 0, bytes(self.unparsed[FRAME_HEADER_BYTES:end]))
            elif kind == HEADERS and flags & END_STREAM:
                response += self.call()
            del self.unparsed[:end]
        return response


def frame(kind: int, flags: int, stream: int, payload: bytes) -> bytes:
    """Return an HTTP/2 frame."""
    return len(payload).to_bytes(3) + struct.pack(">BBI", kind, flags, stream) + payload


def kafka_fetch() -> bytes:
    """Return a Fetch request of version 4 for the start of every partition."""
    partitions = b"".join(struct.pack(">iqi", index, 0, MAX_BYTES) for index in range(PARTITIONS))
    header = struct.pack(">hhih", 1, 4, 1, -1)
    limits = struct.pack(">iiiib", -1, 500, 1, MAX_BYTES, 0)
    topics = struct.pack(">ih", 1, len(TOPIC)) + TOPIC.encode() + struct.pack(">i", PARTITIONS) + partitions
    request = header + limits + topics
    return struct.pack(">i", len(request)) + request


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


def readers_by_kind(led_partitions: list[int]) -> dict[str, tuple[str, Callable[[], Stream]]]:
    """Return the listener of each kind of reader, and the function that creates one."""
    messages, fetch = f"/api/v1/topics/{TOPIC}/messages?from=earliest", grpc_fetch(led_partitions)
    receive = queue_pb2.ReceiveRequest(queue=QUEUE, max_records=5000, max_bytes=MAX_BYTES, wait_ms=1000)
    http_receive = http_request(f"/api/v1/queues/{QUEUE}/receive", body={"max": 5000, "wait": "1s"})
    upgrade = ("Connection: Upgrade", "Upgrade: websocket", "Sec-WebSocket-Version: 13")
    websocket = http_request(
        f"/ws/v1/consume?topic={TOPIC}&from=earliest", *upgrade, f"Sec-WebSocket-Key: {'A' * 22}=="
    )
    return {
        "Kafka": ("kafka", partial(PipelinedRequests, kafka_fetch())),
        "gRPC fetch": ("grpc", partial(GrpcCalls, "Broker/Fetch", fetch, 4)),
        "gRPC stream": ("grpc", partial(GrpcCalls, "Broker/FetchStream", fetch, 1)),
        "gRPC receive": ("grpc", partial(GrpcCalls, "Queues/Receive", receive, 2)),
        "HTTP page": ("http", partial(PipelinedRequests, http_request(f"{messages}&limit=10000"))),
        "HTTP receive": ("http", partial(PipelinedRequests, http_receive)),
        "HTTP key": ("http", partial(PipelinedRequests, http_request(f"/api/v1/topics/{TABLE}/keys/{KEY}"))),
        "NDJSON": ("http", partial(Stream, http_request(messages, "Accept: application/x-ndjson"))),
        "SSE": ("http", partial(Stream, http_request(messages, "Accept: text/event-stream"))),
        "WebSocket": ("http", partial(Stream, websocket)),
    }


class SlowReaders:
    """As a context manager, keeps `count` readers of each kind connected to one broker."""

    def __init__(
        self, broker: Broker, led_partitions: list[int], count: int, kinds: tuple[str, ...] = ()
    ) -> None:
        """Prepare the readers, by default of all kinds. Those that the broker disconnects connect again."""
        self.broker, self.readers = broker, readers_by_kind(led_partitions)
        self.kinds = [*(kinds or self.readers)] * count
        self.bytes_per_read = READ_BYTES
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
        if exc:
            print(f"  bytes that the slow readers got: {dict(self.read_bytes)}")

    def speed_up(self) -> None:
        """Read a batch in seconds. Readers take turns, and one round of them all would take half an hour."""
        self.bytes_per_read = 16 * READ_BYTES

    def have_read(self, min_bytes: int) -> Callable[[], bool]:
        """Return the condition that the readers of every kind have received this much together."""
        return lambda: all(self.read_bytes[kind] >= min_bytes for kind in {*self.kinds})

    def connect(self, kind: str) -> tuple[socket.socket, Stream]:
        """Send the requests. If the broker is down, the first read fails."""
        listener, create_reader = self.readers[kind]
        connection, reader = socket.socket(), create_reader()
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 64 << 10)
        with suppress(ConnectionError):
            connection.connect(("127.0.0.1", self.broker.ports[listener]))
            connection.sendall(reader.start())
        connection.setblocking(False)
        self.connections[kind] += 1
        return connection, reader

    def run(self) -> None:
        """Read a little from every connection in each round."""
        connections = [self.connect(kind) for kind in self.kinds]
        while not self.stopped.wait(READ_INTERVAL_SECS):
            for index, kind in enumerate(self.kinds):
                connection, reader = connections[index]
                try:
                    received = connection.recv(self.bytes_per_read)
                    connection.sendall(reader.respond(received))
                except BlockingIOError:
                    continue
                except OSError:
                    received = b""
                # An empty response or an error is shorter.
                if len(received) >= READ_BYTES:
                    self.read_bytes[kind] += len(received)
                elif not received:
                    connection.close()
                    connections[index] = self.connect(kind)
        for connection, _ in connections:
            connection.close()
