"""Producers and consumers that behave as it is wanted."""

import itertools
import time
from collections.abc import Callable, Iterator

from confluent_kafka import Consumer, KafkaException, Message, Producer

from cluster import Cluster, Work

Handler = Callable[[Message], None]
Settings = dict[str, str | int | float | bool]


def numbers() -> Iterator[str | None]:
    """Keys of which none comes twice."""
    return map(str, itertools.count())


def produce(
    cluster: Cluster,
    work: Work,
    topic: str,
    rate: Callable[[], float],
    keys: Iterator[str | None] | None = None,
    size: int = 100,
    partition: int = -1,
    settings: Settings | None = None,
) -> None:
    """Write records at a rate that may change."""

    def write() -> None:
        known: Settings = {"bootstrap.servers": cluster.addresses("kafka"), "client.id": topic}
        producer = Producer({**known, **(settings or {})})
        own, value = keys or numbers(), b"x" * size
        while not work.over.wait(0.1):
            for _ in range(max(1, round(rate() / 10))):
                if len(producer) < 50_000:
                    producer.produce(topic, value, next(own), partition=partition)
            producer.poll(0)
        producer.purge()

    work.begin(write)


def consume(
    cluster: Cluster,
    work: Work,
    group: str,
    topic: str,
    handle: Handler = lambda message: None,
    client: str = "worker",
    commits: bool = True,
    lives: float = 1e9,
    settings: Settings | None = None,
) -> None:
    """Read as a member of a group; it dies after so many seconds, or with its handler, and comes again."""

    def live() -> None:
        known: Settings = {
            "bootstrap.servers": cluster.addresses("kafka"),
            "group.id": group,
            "client.id": client,
            "auto.offset.reset": "earliest",
            "enable.auto.commit": False,
            "session.timeout.ms": 6000,
            "heartbeat.interval.ms": 500,
            **(settings or {}),
        }
        consumer = Consumer(known)
        consumer.subscribe([topic])
        until, committed = time.monotonic() + lives, time.monotonic()
        try:
            while not work.over.is_set() and time.monotonic() < until:
                message = consumer.poll(0.2)
                if message is None or message.error():
                    continue
                handle(message)
                if commits and time.monotonic() - committed > 0.5:
                    consumer.commit(asynchronous=False)
                    committed = time.monotonic()
        except (ValueError, KafkaException):
            # The handler, or the cluster.
            work.over.wait(0.2)
        finally:
            consumer.close()

    def run() -> None:
        while not work.over.is_set():
            live()

    work.begin(run)


def sleeps(seconds: float) -> Handler:
    """Take so long for each record."""
    return lambda message: time.sleep(seconds)
