"""Sends Kafka requests to the right broker, many at a time, and retries transient errors."""

from collections.abc import Iterable
from contextlib import ExitStack, closing
from itertools import islice
from pathlib import Path
from typing import Any

from harness.kafka.connection import Connection
from harness.kafka.definitions import Message, load_definitions
from harness.wait import eventually, require

CONNECTIONS = 100
GROUP_RESOURCE = 32
# Other APIs use the newest version. These identify topics by name, keep producer epochs, or respond briefly.
VERSIONS = {
    "CreateTopics": 4,
    "Produce": 9,
    "Fetch": 12,
    "OffsetCommit": 8,
    "OffsetFetch": 7,
    "AddPartitionsToTxn": 3,
    "TxnOffsetCommit": 3,
    "EndTxn": 3,
}
TRANSIENT_ERRORS = {
    "BROKER_NOT_AVAILABLE",
    "CONCURRENT_TRANSACTIONS",
    "COORDINATOR_LOAD_IN_PROGRESS",
    "COORDINATOR_NOT_AVAILABLE",
    "LEADER_NOT_AVAILABLE",
    "NOT_COORDINATOR",
    "NOT_ENOUGH_REPLICAS",
    "NOT_ENOUGH_REPLICAS_AFTER_APPEND",
    "NOT_LEADER_OR_FOLLOWER",
    "OFFSET_NOT_AVAILABLE",
    "REQUEST_TIMED_OUT",
    "THROTTLING_QUOTA_EXCEEDED",
    "UNKNOWN_TOPIC_OR_PARTITION",
    "UNSTABLE_OFFSET_COMMIT",
}


class RejectedError(Exception):
    """A broker responded with a permanent error."""


def check_errors(message: Message) -> Message:
    """Raises the first error at any level of a response."""
    for name, value in message.items():
        if name.endswith("ErrorCode") and value != "NONE":
            error = f"{value}: {message.get('ErrorMessage')}"
            require(value not in TRANSIENT_ERRORS, error)
            raise RejectedError(error)
        if isinstance(value, list) and value and isinstance(value[0], dict):
            for item in value:
                check_errors(item)
    return message


def produce_request(topic: str, batches: bytes, transactional_id: str | None = None) -> Message:
    data = [{"Name": topic, "PartitionData": [{"Records": batches}]}]
    return {"TransactionalId": transactional_id, "Acks": -1, "TimeoutMs": 50_000, "TopicData": data}


class KafkaClient:
    def __init__(self, jar: Path) -> None:
        self.definitions = load_definitions(jar)

    def connect(self, broker: int) -> closing[Connection]:
        return closing(Connection(f"127.0.0.1:{9090 + broker}", self.definitions))

    def locate(self, topic: str | None) -> int:
        """Returns the leader of the topic's first partition, or the coordinator."""
        with self.connect(1) as connection:
            if topic is None:
                return int(check_errors(connection.call("FindCoordinator", {"Key": "any"}, 3))["NodeId"])
            response = check_errors(connection.call("Metadata", {"Topics": [{"Name": topic}]}, 9))
            return int(response["Topics"][0]["Partitions"][0]["LeaderId"])

    def call_all(self, api: str, requests: Iterable[Message], leader_of: str | None = None) -> list[Message]:
        """Sends the requests concurrently, and returns the responses in the same order."""
        version = VERSIONS.get(api, self.definitions[f"{api}Request"].versions[-1])
        remaining, unanswered, responses = iter(requests), list[Message](), list[Message]()
        connections: list[Connection] = []

        def send_unanswered() -> None:
            if not connections:
                stack.close()
                broker = self.locate(leader_of)
                connections.extend(stack.enter_context(self.connect(broker)) for _ in window)
            # A failure leaves no connections, so that the next attempt locates the broker again.
            active, connections[:] = connections[:], []
            for connection, request in zip(active, unanswered, strict=False):
                connection.write(api, request, version)
            for response in [connection.read(api, version) for connection in active[: len(unanswered)]]:
                responses.append(check_errors(response))
                del unanswered[0]
            connections[:] = active

        with ExitStack() as stack:
            while window := list(islice(remaining, CONNECTIONS)):
                unanswered.extend(window)
                eventually(send_unanswered)
        return responses

    def call(self, api: str, leader_of: str | None = None, **request: Any) -> Message:
        return self.call_all(api, [request], leader_of)[0]

    def produce(self, topic: str, batches: bytes, transactional_id: str | None = None) -> int:
        """Returns the offset of the first record."""
        response = self.call("Produce", topic, **produce_request(topic, batches, transactional_id))
        return int(response["Responses"][0]["PartitionResponses"][0]["BaseOffset"])

    def fetch(self, topic: str, offset: int, max_bytes: int = 1) -> Message:
        """Reads at least one batch with `read_committed`."""
        topics = [{"Topic": topic, "Partitions": [{"FetchOffset": offset, "PartitionMaxBytes": max_bytes}]}]

        def attempt() -> Message:
            response = self.call("Fetch", topic, IsolationLevel=1, Topics=topics)
            partition: Message = response["Responses"][0]["Partitions"][0]
            require(partition["Records"], f"{topic} has no stable record at offset {offset}")
            return partition

        return eventually(attempt)

    def configure_groups(self, groups: Iterable[str], name: str, value: str) -> None:
        resource = {"ResourceType": GROUP_RESOURCE, "Configs": [{"Name": name, "Value": value}]}
        self.call_all(
            "IncrementalAlterConfigs",
            ({"Resources": [resource | {"ResourceName": group}]} for group in groups),
        )

    def describe_groups(self, groups: Iterable[str], name: str) -> list[str]:
        """Returns the value of one setting for each group, with a single request."""
        resource = {"ResourceType": GROUP_RESOURCE, "ConfigurationKeys": [name]}
        response = self.call(
            "DescribeConfigs", Resources=[resource | {"ResourceName": group} for group in groups]
        )
        return [result["Configs"][0]["Value"] for result in response["Results"]]
