"""Background Kafka producers and consumers with configurable behavior."""

import itertools
import time
from collections.abc import Callable, Iterator

from confluent_kafka import Consumer, KafkaException, Message, Producer

from background_threads import BackgroundThreads
from harness.cluster import Cluster

Handler = Callable[[Message], None]
Settings = dict[str, str | int | float | bool]


def unique_keys() -> Iterator[str | None]:
    """Return an endless sequence of distinct keys."""
    return map(str, itertools.count())


def produce(
    cluster: Cluster,
    threads: BackgroundThreads,
    topic: str,
    rate: Callable[[], float],
    keys: Iterator[str | None] | None = None,
    size: int = 100,
    partition: int = -1,
    settings: Settings | None = None,
) -> None:
    """Produce records in the background. `rate` returns the current records per second."""

    def write() -> None:
        defaults: Settings = {"bootstrap.servers": cluster.addresses("kafka"), "client.id": topic}
        producer = Producer({**defaults, **(settings or {})})
        key_source, value = keys or unique_keys(), b"x" * size
        while not threads.stopped.wait(0.1):
            for _ in range(max(1, round(rate() / 10))):
                if len(producer) < 50_000:
                    producer.produce(topic, value, next(key_source), partition=partition)
            producer.poll(0)
        producer.purge()

    threads.spawn(write)


def consume(
    cluster: Cluster,
    threads: BackgroundThreads,
    group: str,
    topic: str,
    handle: Handler = lambda message: None,
    client_id: str = "worker",
    commits: bool = True,
    lifetime_s: float = 1e9,
    settings: Settings | None = None,
) -> None:
    """Consume as a group member in the background, restarting after `lifetime_s` or a handler error."""

    def run_session() -> None:
        defaults: Settings = {
            "bootstrap.servers": cluster.addresses("kafka"),
            "group.id": group,
            "client.id": client_id,
            "auto.offset.reset": "earliest",
            "enable.auto.commit": False,
            "session.timeout.ms": 6000,
            "heartbeat.interval.ms": 500,
            **(settings or {}),
        }
        consumer = Consumer(defaults)
        consumer.subscribe([topic])
        deadline, last_commit = time.monotonic() + lifetime_s, time.monotonic()
        try:
            while not threads.stopped.is_set() and time.monotonic() < deadline:
                message = consumer.poll(0.2)
                if message is None or message.error():
                    continue
                handle(message)
                if commits and time.monotonic() - last_commit > 0.5:
                    consumer.commit(asynchronous=False)
                    last_commit = time.monotonic()
        except ValueError, KafkaException:
            # The handler raised an error, or a Kafka call failed. Restart after a short backoff.
            threads.stopped.wait(0.2)
        finally:
            consumer.close()

    def run() -> None:
        while not threads.stopped.is_set():
            run_session()

    threads.spawn(run)


def sleeping_handler(seconds: float) -> Handler:
    """Return a handler that takes `seconds` per record."""
    return lambda message: time.sleep(seconds)
