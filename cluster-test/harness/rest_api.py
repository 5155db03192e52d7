"""Topics, records and queues over HTTP."""

import json
import urllib.error
import urllib.request
import uuid
from collections.abc import Sequence

from harness.cluster import Cluster, Document
from harness.wait import TIMEOUT_SECS, wait_until

BATCH_SIZE = 1000


class RestApi:
    """A client for the HTTP API that shares no code with the SDKs under test."""

    def __init__(self, cluster: Cluster) -> None:
        """Use the cluster's running brokers and its credentials."""
        self.cluster = cluster

    def address(self) -> str:
        """Return the HTTP address of a running broker."""
        return next(f"127.0.0.1:{broker.ports['http']}" for broker in self.cluster.brokers if broker.process)

    def call(
        self, method: str, path: str, extra_headers: dict[str, str] | None = None, /, **body: object
    ) -> Document:
        """Send a request, and repeat it while the broker reports a retriable error."""
        headers = self.cluster.http_headers() | {"Idempotency-Key": str(uuid.uuid4())}
        headers |= extra_headers or {}
        url = f"{self.cluster.http_scheme}{self.address()}/api/v1/{path}"
        data = json.dumps(body).encode() if body else None
        request = urllib.request.Request(url, data, headers, method=method)
        document: Document = {}

        def send() -> bool:
            try:
                with urllib.request.urlopen(
                    request, timeout=TIMEOUT_SECS, context=self.cluster.tls
                ) as response:
                    document.update(json.loads(response.read() or "{}"))
                    return bool(response.status != 207)
            except urllib.error.HTTPError as error:
                problem = json.load(error)
                if problem["retriable"]:
                    return False
                raise RuntimeError(f"{method} {path}: {problem['detail']}; {problem['hint']}") from None

        wait_until(f"{method} {path} succeeds", send)
        return document

    def create_topic(self, name: str, partitions: int = 1, replicas: int = 1) -> None:
        """Create a topic. With one replica, not even an overloaded machine causes a leader change."""
        self.call("POST", "topics", name=name, partitions=partitions, replication_factor=replicas)

    def produce(self, topic: str, values: Sequence[Document]) -> None:
        """Write JSON values in order. The field `key` is also the record's key."""
        for first in range(0, len(values), BATCH_SIZE):
            messages = [
                {"key": value.get("key"), "value": value} for value in values[first : first + BATCH_SIZE]
            ]
            self.call("POST", "messages/batch", topic=topic, messages=messages)

    def wait_for_queue(self, queue: str, **expected: int) -> None:
        """Wait until the queue's description has these values."""
        wait_until(
            f"{queue} has {expected}", lambda: expected.items() <= self.call("GET", f"queues/{queue}").items()
        )

    def read(self, topic: str) -> list[Document]:
        """Return the first page of a topic's records, with their headers by name."""
        messages: list[Document] = self.call("GET", f"topics/{topic}/messages")["messages"]
        for message in messages:
            message["headers"] = {header["key"]: header["value"] for header in message["headers"]}
        return messages
