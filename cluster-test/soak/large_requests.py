"""Clients that each write one large request over their own connection, until the broker accepts it."""

import base64
import http.client
import json
import logging
import queue
import socket
import struct
from collections.abc import Callable
from contextlib import ExitStack, closing

import grpc
from altair.v1 import broker_pb2, broker_pb2_grpc, common_pb2
from confluent_kafka import KafkaError, Producer

from harness.cluster import Broker
from harness.wait import RETRY_TIMEOUT_SECS, require
from slow_readers import http_request

TOPIC = "large-requests"
MAX_BATCH_BYTES = 11 << 20
RETRIABLE = (OSError, http.client.HTTPException, grpc.RpcError)
GRPC_OPTIONS = [("grpc.enable_http_proxy", 0), ("grpc.use_local_subchannel_pool", 1)]


class LargeRequests:
    """Each writer leaves its connection open, because an idle one must not keep its buffers."""

    def __init__(self, broker: Broker, request_bytes: int, connections: ExitStack) -> None:
        """Prepare requests for the broker that leads the topic's only partition."""
        self.ports, self.connections = broker.ports, connections
        self.value = "x" * request_bytes
        record = common_pb2.Record(value=self.value.encode())
        partition = broker_pb2.PartitionProduce(topic=TOPIC, partition=0, records=[record])
        self.grpc_request = broker_pb2.ProduceRequest(partitions=[partition])
        self.http_body = json.dumps({"topic": TOPIC, "messages": [{"value": self.value}]}).encode()
        message = json.dumps({"produce": {"topic": TOPIC, "value": self.value}, "id": 1}).encode()
        # A masking key of zero leaves the payload unchanged.
        self.websocket_frame = struct.pack(">BBQI", 0x81, 0xFF, len(message), 0) + message

    def writers(self) -> list[Callable[[], None]]:
        """Return one function per protocol. A rejection raises UnavailableError or one of RETRIABLE."""
        return [self.kafka, self.grpc_unary, self.grpc_stream, self.http, self.websocket]

    def kafka(self) -> None:
        """Write with librdkafka."""
        errors: list[KafkaError | None] = []
        settings = {
            "bootstrap.servers": f"127.0.0.1:{self.ports['kafka']}",
            "message.max.bytes": MAX_BATCH_BYTES,
        }
        producer = Producer(settings | {"logger": logging.getLogger("kafka")})
        self.connections.callback(producer.purge)
        producer.produce(TOPIC, self.value, on_delivery=lambda error, _: errors.append(error))
        producer.flush(RETRY_TIMEOUT_SECS)
        require(errors == [None], f"Kafka: {errors}")

    def grpc_stub(self, attempt: ExitStack) -> broker_pb2_grpc.BrokerStub:
        """Open a new connection."""
        channel = grpc.insecure_channel(f"127.0.0.1:{self.ports['grpc']}", GRPC_OPTIONS)
        return broker_pb2_grpc.BrokerStub(attempt.enter_context(channel))

    def grpc_unary(self) -> None:
        """Write with `Produce`."""
        with ExitStack() as attempt:
            result = self.grpc_stub(attempt).Produce(self.grpc_request, RETRY_TIMEOUT_SECS).results[0]
            require(not result.HasField("error"), f"Produce: {result}")
            self.connections.push(attempt.pop_all())

    def grpc_stream(self) -> None:
        """Write with `ProduceStream`."""
        with ExitStack() as attempt:
            requests: queue.Queue[broker_pb2.ProduceRequest | None] = queue.Queue()
            requests.put(self.grpc_request)
            responses = self.grpc_stub(attempt).ProduceStream(iter(requests.get, None))
            attempt.callback(requests.put, None)
            attempt.callback(responses.cancel)
            result = next(responses).results[0]
            require(not result.HasField("error"), f"ProduceStream: {result}")
            self.connections.push(attempt.pop_all())

    def http(self) -> None:
        """Write with the REST API."""
        with ExitStack() as attempt:
            connection = http.client.HTTPConnection("127.0.0.1", self.ports["http"], RETRY_TIMEOUT_SECS)
            attempt.enter_context(closing(connection))
            connection.request(
                "POST", "/api/v1/messages/batch", self.http_body, {"Content-Type": "application/json"}
            )
            document = json.load(connection.getresponse())
            require(document.get("results", [{}])[0].get("offset") is not None, f"HTTP: {document}")
            self.connections.push(attempt.pop_all())

    def websocket(self) -> None:
        """Write over a WebSocket. It subscribes to a pattern that matches no topic."""
        key = f"Sec-WebSocket-Key: {base64.b64encode(bytes(16)).decode()}"
        upgrade = ("Connection: Upgrade", "Upgrade: websocket", "Sec-WebSocket-Version: 13", key)
        with ExitStack() as attempt:
            connection = socket.create_connection(("127.0.0.1", self.ports["http"]), RETRY_TIMEOUT_SECS)
            attempt.enter_context(connection).sendall(http_request("/ws/v1/consume?pattern=none.*", *upgrade))
            require(connection.recv(4096).startswith(b"HTTP/1.1 101"), "the WebSocket was rejected")
            connection.sendall(self.websocket_frame)
            received = b""
            while b'"produced"' not in received:
                received += (chunk := connection.recv(4096))
                require(chunk and b'"error"' not in received, f"WebSocket: {received!r}")
            self.connections.push(attempt.pop_all())
