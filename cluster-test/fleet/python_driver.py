"""Runs the fleet's clients of librdkafka or of the Python SDK. driver.py describes the protocol.

Usage: python_driver.py librdkafka|python-sdk
"""

import asyncio
import logging
import os
import ssl
import sys
import threading
from collections.abc import Callable
from contextlib import closing
from functools import partial
from typing import Any

from altair_client import AltairError, AsyncClient, Message
from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, Producer, TopicPartition

from clients import PARTITIONS

CA, USER, PASSWORD = map(os.environ.get, ("FLEET_CA", "FLEET_USER", "FLEET_PASSWORD"))
OWN_OFFSETS: dict[str, dict[int, int]] = {}
"""An application's database: the next offsets by consumer and partition, without leader epochs."""


def report(event: str, name: str, detail: str) -> None:
    """Print an event with one write, so that the lines of different threads do not mix."""
    os.write(sys.stdout.fileno(), f"{event} {name} {detail}\n".encode())


class LibrdkafkaClient:
    """A producer or a consumer, which a thread polls."""

    def __init__(self, name: str, role: str, topic: str, addresses: str) -> None:
        """Start the client."""
        self.name, self.topic, self.is_running = name, topic, True
        self.settings: dict[str, Any] = {"bootstrap.servers": addresses, "error_cb": self._report_error}
        if CA:
            self.settings |= {
                "security.protocol": "SASL_SSL",
                "ssl.ca.location": CA,
                "sasl.mechanism": "SCRAM-SHA-256",
                "sasl.username": USER,
                "sasl.password": PASSWORD,
            }
        if contexts := os.environ.get("LIBRDKAFKA_DEBUG"):
            self.settings |= {"debug": contexts, "client.id": name}
        poll: Callable[[], None] = partial(self._consume, role)
        if role == "producer":
            self.producer, poll = Producer(self.settings), self._serve_callbacks
        threading.Thread(target=poll, daemon=True).start()

    def send(self, partition: int, value: str) -> None:
        """Start to write a record."""
        on_delivery = partial(self._report_delivery, value)
        self.producer.produce(self.topic, value, partition=partition, on_delivery=on_delivery)

    def stop(self) -> None:
        """Close the client in the background."""
        self.is_running = False

    def _serve_callbacks(self) -> None:
        while self.is_running:
            self.producer.poll(0.5)
        # The error callback forms a reference cycle, which would keep the connections open.
        del self.producer

    def _consume(self, role: str) -> None:
        settings = self.settings | {"group.id": self.name, "auto.offset.reset": "earliest"}
        offsets = OWN_OFFSETS.setdefault(self.name, dict.fromkeys(PARTITIONS, OFFSET_BEGINNING))
        with closing(Consumer(settings | {"enable.auto.commit": role == "group"})) as consumer:
            if role == "group":
                consumer.subscribe([self.topic])
            else:
                consumer.assign([TopicPartition(self.topic, *position) for position in offsets.items()])
            while self.is_running:
                if (record := consumer.poll(0.5)) is None:
                    continue
                if error := record.error():
                    self._report_error(error)
                else:
                    report("done", self.name, (record.value() or b"").decode())
                    offsets[record.partition() or 0] = (record.offset() or 0) + 1

    def _report_delivery(self, value: str, error: KafkaError | None, _: object) -> None:
        if error:
            self._report_error(error)
        report("failed" if error else "done", self.name, value)

    def _report_error(self, error: KafkaError) -> None:
        logging.error("%s %s", self.name, error)
        report("error", self.name, error.name())


class SdkClient:
    """A producer, a queue worker or a subscription, which runs as a task."""

    def __init__(self, name: str, role: str, topic: str, addresses: str) -> None:
        """Start the client."""
        self.name, self.topic = name, topic
        tls = ssl.create_default_context(cafile=CA) if CA else None
        self.client = AsyncClient(addresses.split(","), user=USER, password=PASSWORD, tls=tls)
        self.task = asyncio.create_task(self._run(role))
        self.writes: set[asyncio.Task[None]] = set()

    def send(self, partition: int, value: str) -> None:
        """Start to write a record."""
        write = asyncio.create_task(self._write(partition, value))
        self.writes.add(write)
        write.add_done_callback(self.writes.discard)

    def stop(self) -> None:
        """Close the client in the background."""
        self.task.cancel()

    async def _run(self, role: str) -> None:
        try:
            async with self.client:
                if role == "worker":
                    await self.client.work(self.name, self._handle, handle_signals=False)
                elif role == "subscription":
                    async with self.client.subscribe([self.topic], group=self.name) as subscription:
                        async for message in subscription:
                            await self._handle(message)
                else:
                    await asyncio.Event().wait()
        except Exception as error:
            self._report_error(error)
            report("error", self.name, "fatal")

    async def _handle(self, message: Message) -> None:
        report("done", self.name, (message.value or b"").decode())

    async def _write(self, partition: int, value: str) -> None:
        try:
            await self.client.produce(self.topic, value, partition=partition)
            report("done", self.name, value)
        except AltairError as error:
            self._report_error(error)
            report("failed", self.name, value)

    def _report_error(self, error: Exception) -> None:
        logging.error("%s %s", self.name, error)
        report("error", self.name, getattr(error, "code", "") or type(error).__name__)


async def main() -> None:
    """Carry out commands until stdin is closed."""
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(message)s")
    start = LibrdkafkaClient if sys.argv[1] == "librdkafka" else SdkClient
    clients: dict[str, LibrdkafkaClient | SdkClient] = {}
    while line := await asyncio.to_thread(sys.stdin.readline):
        match line.split():
            case ["start", name, role, topic, addresses]:
                clients[name] = start(name, role, topic, addresses)
            case ["send", name, partition, value]:
                clients[name].send(int(partition), value)
            case ["stop", name]:
                clients.pop(name).stop()


if __name__ == "__main__":
    asyncio.run(main())
