"""The interface through which a sequence sends requests to one broker."""

import secrets
from collections.abc import Callable, Collection
from contextlib import ExitStack
from dataclasses import dataclass
from io import BytesIO
from random import Random
from typing import Any
from uuid import UUID

from harness.kafka.codec import Codec
from harness.kafka.connection import TIMEOUT_SECONDS, Connection
from harness.kafka.definitions import Definition, Message
from harness.kafka.records import build_batch
from harness.wait import UnavailableError, eventually, require
from normalizer import Normalizer, reduce_response, select_version
from transcript import Step, Transcript, to_json

RETRIABLE = frozenset(
    {
        "COORDINATOR_LOAD_IN_PROGRESS",
        "COORDINATOR_NOT_AVAILABLE",
        "NOT_COORDINATOR",
        "CONCURRENT_TRANSACTIONS",
    }
    | {"NOT_LEADER_OR_FOLLOWER", "LEADER_NOT_AVAILABLE"}
)
# Kafka responds to these before its broker has applied the change.
CONTROLLER_APIS = {
    *(
        "CreateTopics",
        "DeleteTopics",
        "CreatePartitions",
        "AlterConfigs",
        "IncrementalAlterConfigs",
        "CreateAcls",
    ),
    *("DeleteAcls", "AlterClientQuotas", "AlterUserScramCredentials", "AlterPartitionReassignments"),
}


@dataclass(frozen=True)
class Target:
    address: str
    is_kafka: bool
    definitions: dict[str, Definition]
    versions: dict[str, range]  # The versions that both brokers support.
    wait_seconds: float = TIMEOUT_SECONDS
    credentials: str | None = None


@dataclass(frozen=True)
class PendingRequest:
    api: str
    request: Message
    version: int
    connection: Connection


def error_codes(value: Any) -> set[str]:
    """Returns the error codes at all levels of a response, including `NONE`."""
    if isinstance(value, dict):
        return {item for name, item in value.items() if name.endswith("ErrorCode")} | error_codes(
            list(value.values())
        )
    return {code for item in value for code in error_codes(item)} if isinstance(value, list) else set()


def succeeded(response: Message) -> bool:
    return error_codes(response) <= {"NONE"}


class Session:
    def __init__(self, target: Target, seed: str) -> None:
        self.target = target
        self.rng = Random(seed)
        self.prefix = f"d{secrets.token_hex(4)}-"
        self.transcript: Transcript = []
        self.cleanup = ExitStack()
        self._normalizer = Normalizer(self.prefix)
        self.connection = self._connect()
        self.cleanup.callback(self._delete_resources)

    def name(self, suffix: str) -> str:
        """Returns a unique name. Topics and empty groups with such names are deleted afterwards."""
        return self.prefix + suffix

    def pick[T](self, *choices: T) -> T:
        return choices[int(self.rng.random() * len(choices))]

    def chance(self, probability: float) -> bool:
        return self.rng.random() < probability

    def supports(self, api: str, version: int = 0) -> bool:
        return any(supported >= version for supported in self.target.versions[api])

    def version(self, api: str, lowest: int = 0, highest: int = 99) -> int:
        """Picks a version that both brokers support."""
        return self.pick(*(version for version in self.target.versions[api] if lowest <= version <= highest))

    def call(
        self,
        api: str,
        request: Message,
        version: int | None = None,
        *,
        until: Callable[[Message], object] = lambda _: True,
        retry: Collection[str] = RETRIABLE,
    ) -> Message:
        """Sends a request without recording it, by default in the latest common version.

        Repeats it until the response has no error in `retry` and satisfies `until`.
        """
        chosen = self._resolve_version(api, version)
        response: Message = {}

        def attempt() -> object:
            nonlocal response
            try:
                response = self.connection.call(api, request, chosen)
            except ConnectionError:
                self.connection, response = self._connect(), {"ErrorCode": "DISCONNECTED"}
                return True
            return error_codes(response).isdisjoint(retry) and until(response)

        try:
            self.wait_until(attempt)
        except (TimeoutError, UnavailableError) as error:
            raise TimeoutError(f"{api} v{chosen} {request}: the last response was {response}") from error
        if api in CONTROLLER_APIS and "NONE" in error_codes(response) and not request.get("ValidateOnly"):
            self.await_metadata()
        return response

    def send(
        self,
        api: str,
        request: Message,
        version: int | None = None,
        *,
        until: Callable[[Message], object] = lambda _: True,
        retry: Collection[str] = RETRIABLE,
        **options: Any,
    ) -> Message:
        """Combines `call` and `record`, and returns the raw response."""
        version = self._resolve_version(api, version)
        return self.record(
            api, request, version, self.call(api, request, version, until=until, retry=retry), **options
        )

    def start(self, api: str, request: Message, version: int | None = None) -> PendingRequest:
        """Sends a request that blocks, such as JoinGroup, on a connection of its own."""
        pending = PendingRequest(api, request, self._resolve_version(api, version), self._connect())
        pending.connection.write(api, request, pending.version)
        return pending

    def finish(self, pending: PendingRequest, **options: Any) -> Message:
        response = pending.connection.read(pending.api, pending.version)
        return self.record(pending.api, pending.request, pending.version, response, **options)

    def record(
        self,
        api: str,
        request: Message,
        version: int,
        response: Message,
        *,
        view: Callable[[Message], Any] = lambda response: response,
        ignore: Collection[str] = (),
        keep: Collection[str] = (),
        ordered: bool = False,
    ) -> Message:
        """Adds an exchange to the transcript.

        `view` selects the part of the response to compare. `ignore` names fields to omit from the request
        and the response, `keep` names fields to compare even next to an error, and `ordered` compares the
        order of arrays.
        """
        sent = reduce_response(
            select_version(self.target.definitions[f"{api}Request"].fields, request, version), ignore, ()
        )
        label = f"{api} v{version} {to_json(self._normalizer.normalize(sent, ordered=True))}"
        visible = response if response.get("ErrorCode") == "DISCONNECTED" else view(response)
        self.observe(label, reduce_response(visible, ignore, keep), ordered=ordered)
        return response

    def observe(self, label: str, value: Any, *, ordered: bool = False) -> None:
        """Adds a computed value to the transcript."""
        self.transcript.append(
            Step(label.replace(self.prefix, "~"), self._normalizer.normalize(value, ordered=ordered))
        )

    def wait_until(self, condition: Callable[[], object]) -> None:
        eventually(
            lambda: require(condition(), "the condition was not met"),
            timeout_secs=self.target.wait_seconds,
            backoff_secs=lambda waited, _: min(0.005 + waited, 0.2),
        )

    def await_metadata(self) -> None:
        """Waits until Kafka's broker has applied all committed metadata. Altair does that before it responds.

        The broker publishes one metadata image at a time. Once the second of two later changes is visible,
        all of its components have therefore received the image with the first.
        """
        if self.target.is_kafka:
            self._change_barrier_quota(remove=False)
            self._change_barrier_quota(remove=True)

    def create_topic(
        self, suffix: str, partitions: int = 1, configs: dict[str, str] | None = None
    ) -> tuple[str, UUID]:
        """Creates a topic without recording it, waits for its leaders, and returns its name and ID."""
        name = self.name(suffix)
        settings = [
            {"Name": key, "Value": value} for key, value in ({"retention.ms": "-1"} | (configs or {})).items()
        ]
        topic = {"Name": name, "NumPartitions": partitions, "ReplicationFactor": 1, "Configs": settings}
        response = self.call("CreateTopics", {"Topics": [topic]})
        assert succeeded(response), response
        self.await_leaders(name)
        return name, response["Topics"][0]["TopicId"]

    def await_leaders(self, topic: str) -> None:
        """Waits until each partition has a leader that is in the metadata and serves requests."""
        request = {"Topics": [{"Name": topic}], "AllowAutoTopicCreation": False}
        partitions = self.call("Metadata", request, until=succeeded)["Topics"][0]["Partitions"]
        ends = [{"PartitionIndex": index, "Timestamp": -1} for index in range(len(partitions))]
        self.call(
            "ListOffsets",
            {"ReplicaId": -1, "Topics": [{"Name": topic, "Partitions": ends}]},
            7,
            until=succeeded,
        )

    def produce(self, topic: str, partition: int, values: list[bytes]) -> None:
        """Appends one batch without recording it."""
        data = [{"Name": topic, "PartitionData": [{"Index": partition, "Records": build_batch(values)}]}]
        response = self.call("Produce", {"Acks": -1, "TimeoutMs": 60_000, "TopicData": data}, 9)
        assert succeeded(response), response

    def encode_embedded(self, name: str, message: Message, version: int) -> bytes:
        """Encodes a message with a version prefix, such as `ConsumerProtocolSubscription`."""
        return version.to_bytes(2) + Codec(self.target.definitions[name], version).encode(message)

    def decode_embedded(self, name: str, data: bytes) -> Message:
        return Codec(self.target.definitions[name], int.from_bytes(data[:2])).decode(BytesIO(data[2:]))

    def _resolve_version(self, api: str, version: int | None) -> int:
        if not self.supports(api):
            raise ValueError(f"Altair does not support {api}")
        return self.target.versions[api][-1] if version is None else version

    def _connect(self) -> Connection:
        connection = Connection(self.target.address, self.target.definitions)
        self.cleanup.callback(connection.close)
        if self.target.credentials:
            connection.authenticate(self.target.credentials)
        return connection

    def _change_barrier_quota(self, *, remove: bool) -> None:
        client = f"barrier-{self.prefix[:-1]}"
        change = {"Key": "consumer_byte_rate", "Value": 1e9, "Remove": remove}
        entry = {"Entity": [{"EntityType": "client-id", "EntityName": client}], "Ops": [change]}
        self.connection.call("AlterClientQuotas", {"Entries": [entry]}, 1)
        query = {"Components": [{"EntityType": "client-id", "Match": client}]}
        self.call("DescribeClientQuotas", query, until=lambda response: bool(response["Entries"]) != remove)

    def _delete_resources(self) -> None:
        call = self._connect().call
        groups = [group["GroupId"] for group in call("ListGroups", {}, 0)["Groups"]]
        if own := [group for group in groups if self.prefix in group]:
            call("DeleteGroups", {"GroupsNames": own}, 2)
        topics = [topic["Name"] for topic in call("Metadata", {"Topics": None}, 1)["Topics"]]
        if own := [topic for topic in topics if self.prefix in topic]:
            call("DeleteTopics", {"TopicNames": own, "TimeoutMs": 60_000}, 5)
