import uuid

import pytest

from altair_client import Client

from harness import TIMEOUT, FaultProxy, serve, start_broker


@pytest.fixture(scope="session")
def ports(tmp_path_factory):
    with start_broker(tmp_path_factory.mktemp("broker"), "push.allow=127.0.0.1") as ports:
        yield ports


@pytest.fixture
def port(ports):
    return ports["http"]


@pytest.fixture
def url(port):
    return f"http://127.0.0.1:{port}"


@pytest.fixture
def client(url):
    with Client(url, timeout=TIMEOUT) as client:
        yield client


@pytest.fixture
def proxy(port):
    with serve(FaultProxy(port)) as proxy:
        yield proxy


@pytest.fixture
def topic(client):
    client.create_topic(name := uuid.uuid4().hex, partitions=1)
    return name


@pytest.fixture
def table(client):
    config = {"cleanup_policy": "compact", "key_index": "true"}
    client.create_topic(name := uuid.uuid4().hex, partitions=2, config=config)
    return name


@pytest.fixture
def queue(client, topic):
    """Create a keyed queue with the name of its topic. Its leases outlast a test."""
    settings = {"mode": "keyed-queue", "lease": "1h", "backoff": "10ms..10ms"}
    client.request("POST", "/queues", {"name": topic, "topics": [topic], **settings})
    return topic
