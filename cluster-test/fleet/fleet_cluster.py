"""The operations that the fleet needs from both Altair and Apache Kafka."""

import os
from abc import ABC, abstractmethod
from contextlib import closing
from pathlib import Path

from clients import PARTITIONS, TOPICS, ClientSpec
from firewall import GROUP_ID_BASE, Firewall
from harness.cluster import BROKERS, ROOT, Broker, Cluster, Document
from harness.kafka.connection import Connection
from harness.kafka.definitions import load_definitions
from harness.wait import UnavailableError, eventually, require

TARGET_DIR = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve()
KAFKA_DIR = TARGET_DIR / "kafka"


class FleetCluster(Cluster, ABC):
    """Three brokers behind a firewall."""

    def __init__(self, logs: Path, base_ports: dict[str, int], peer_listeners: list[str]) -> None:
        """Prepare the brokers and the firewall."""
        super().__init__(logs=logs, base_ports=base_ports)
        self.definitions = load_definitions(next(KAFKA_DIR.glob("java/4/libraries/kafka-clients-*.jar")))
        self.firewall = Firewall(
            {broker.number: [broker.ports[name] for name in peer_listeners] for broker in self.brokers}
        )

    @abstractmethod
    def find_controller(self) -> int:
        """Return the leader of the metadata quorum."""

    @abstractmethod
    def elect_preferred_leaders(self) -> None:
        """Request that each broker leads one partition of each topic again."""

    @abstractmethod
    def prepare_client(self, name: str, spec: ClientSpec) -> None:
        """Create the resources of a client, while the cluster is healthy."""

    def identity_prefix(self, broker: Broker) -> list[str]:
        """Return the start of a command whose connections the firewall attributes to this broker."""
        return ["setpriv", f"--regid={GROUP_ID_BASE + broker.number}", "--clear-groups"]

    def wait_for_health(self) -> None:
        """Wait until all brokers are alive and all replicas are in sync."""

        def attempt() -> None:
            if exited := self.processes.keys() - self.running():
                raise RuntimeError(f"the brokers {sorted(exited)} have exited")
            self.require_health()

        eventually(attempt, backoff_secs=0.5)

    def connect(self, broker: int, timeout_secs: float = 10) -> closing[Connection]:
        """Open a Kafka connection."""
        connection = Connection(f"127.0.0.1:{self.broker(broker).ports['kafka']}", self.definitions)
        connection.socket.settimeout(timeout_secs)
        return closing(connection)

    def request(self, broker: int, api: str, version: int, **fields: object) -> Document:
        """Send a Kafka request."""
        try:
            with self.connect(broker) as connection:
                return connection.call(api, fields, version)
        except OSError as error:
            raise UnavailableError(f"{api} on broker {broker}: {error}") from error

    def create_topics(self) -> None:
        """Create the topics that do not exist."""
        topics = [{"Name": name, "NumPartitions": len(PARTITIONS), "ReplicationFactor": 3} for name in TOPICS]
        for topic in self.request(self.gateway, "CreateTopics", 4, Topics=topics)["Topics"]:
            require(topic["ErrorCode"] in ("NONE", "TOPIC_ALREADY_EXISTS"), f"CreateTopics: {topic}")

    def find_leaders(self) -> dict[str, list[int]]:
        """Return the leaders of each topic, in the order of its partitions."""
        leaders = {}
        for topic in self.request(self.gateway, "Metadata", 7, Topics=[{"Name": t} for t in TOPICS])[
            "Topics"
        ]:
            found = {partition["PartitionIndex"]: partition["LeaderId"] for partition in topic["Partitions"]}
            leaders[topic["Name"]] = [found.get(partition, -1) for partition in PARTITIONS]
        return leaders

    def require_spread_leaders(self) -> dict[str, list[int]]:
        """Require that every broker leads a partition of each topic, and request it if not."""
        leaders = self.find_leaders()
        if any(set(brokers) != set(BROKERS) for brokers in leaders.values()):
            self.elect_preferred_leaders()
            raise UnavailableError(f"not every broker leads a partition of each topic: {leaders}")
        return leaders
