"""Tests that share a broker, with a separate topic for each test."""

from collections.abc import Iterator
from contextlib import closing
from uuid import uuid4

import pytest
from altair_client import Client
from altair_container import run_container
from altair_dev import run_dev_cluster
from confluent_kafka import Consumer


@pytest.fixture(scope="session", params=[run_dev_cluster, run_container])
def broker(request: pytest.FixtureRequest) -> Iterator[dict[str, str]]:
    """Start one broker for all tests."""
    with request.param() as addresses:
        yield addresses


def test_kafka_consumer_receives_order(broker: dict[str, str]) -> None:
    """A Kafka client reads a record that the SDK wrote."""
    topic = f"orders-{uuid4()}"
    with Client(broker["http"]) as client:
        client.create_topic(topic, partitions=1)
        client.produce(topic, "cake")

    config = {"bootstrap.servers": broker["kafka"], "group.id": topic, "auto.offset.reset": "earliest"}
    with closing(Consumer(config)) as consumer:
        consumer.subscribe([topic])
        message = consumer.poll(timeout=60)
        assert message is not None
        assert message.value() == b"cake"
