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
from harness.wait import RETRY_TIMEOUT_SECS, UnavailableError, eventually, require

TARGET_DIR = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve()
KAFKA_DIR = TARGET_DIR / "kafka"
ADDED_BROKER = len(BROKERS) + 1

Roles = dict[str, int]
"""The brokers by their roles C, X and Y. `faulty` repeats one of them."""
Measurements = dict[str, int]


class FleetCluster(Cluster, ABC):
    """Three brokers behind a firewall."""

    COPY_TIMEOUT_SECS = 900

    def __init__(self, logs: Path, base_ports: dict[str, int], peer_listeners: list[str]) -> None:
        """Prepare the brokers and the firewall."""
        super().__init__(logs=logs, base_ports=base_ports)
        self.definitions = load_definitions(next(KAFKA_DIR.glob("java/4/libraries/kafka-clients-*.jar")))
        self.driver_environment: dict[str, str] = {}
        """The credentials of the drivers that start from now on."""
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

    @abstractmethod
    def add_broker(self) -> None:
        """Start ADDED_BROKER, and wait until it has its share of the replicas."""

    @abstractmethod
    def remove_broker(self) -> None:
        """Move the replicas off ADDED_BROKER, and stop it."""

    @abstractmethod
    def compare_replicas(self) -> None:
        """Fail if the replicas of a partition differ."""

    def identity_prefix(self, broker: Broker) -> list[str]:
        """Return the start of a command whose connections the firewall attributes to this broker."""
        return ["setpriv", f"--regid={GROUP_ID_BASE + broker.number}", "--clear-groups"]

    def wait_for_health(self, timeout_secs: float = RETRY_TIMEOUT_SECS) -> None:
        """Wait until all brokers are alive and all replicas are in sync."""

        def attempt() -> None:
            if exited := self.processes.keys() - self.running():
                raise RuntimeError(f"the brokers {sorted(exited)} have exited")
            self.require_health()

        eventually(attempt, timeout_secs=timeout_secs, backoff_secs=0.5)

    def wait_until_balanced(self) -> None:
        """Wait until the cluster is healthy, and every partition has its preferred leader."""
        self.wait_for_health()
        eventually(self.require_preferred_leaders, backoff_secs=1)

    def require_preferred_leaders(self) -> None:
        """Require that the first replica of each partition leads it."""
        for topic in self.request(self.gateway, "Metadata", 7, Topics=None)["Topics"]:
            for found in topic["Partitions"]:
                require(found["LeaderId"] == found["ReplicaNodes"][0], f"{topic['Name']} has {found}")

    def count_written_bytes(self, broker: int) -> int:
        """Return the bytes that a broker has written to files since its start."""
        counters = Path(f"/proc/{self.processes[broker].pid}/io").read_text().split()
        return int(counters[counters.index("write_bytes:") + 1])

    def connect(self, broker: int, timeout_secs: float = 10) -> closing[Connection]:
        """Open a Kafka connection."""
        connection = Connection(f"127.0.0.1:{self.broker(broker).ports['kafka']}", self.definitions, self.tls)
        if password := self.environment.get("ALTAIR_PASSWORD"):
            connection.authenticate(f"admin:{password}")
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
