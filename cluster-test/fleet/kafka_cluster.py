"""Apache Kafka as the fleet's cluster."""

import os
import signal
import subprocess
from collections.abc import Callable
from pathlib import Path

from clients import ClientSpec
from fleet_cluster import ADDED_BROKER, KAFKA_DIR, FleetCluster
from harness.cluster import BROKERS, Broker
from harness.oracle import JAVA_OPTIONS, ORACLE
from harness.wait import require, wait_until

# The oracle script determines the first two.
BASE_PORTS = {"kafka": 19091, "controller": 19191, "peer": 19291}
ENVIRONMENT = {
    "KAFKA_LIBRARIES": str(KAFKA_DIR / "oracle/libraries"),
    "JAVA_OPTIONS": f"{JAVA_OPTIONS} -Dlog4j2.level=INFO",
    "PORT": str(BASE_PORTS["kafka"] + 1),
    "BROKERS": str(len(BROKERS)),
}


class KafkaCluster(FleetCluster):
    """Nodes that are both broker and controller, with a listener for each kind of traffic."""

    def __init__(self, logs: Path, settings: dict[str, str]) -> None:
        """Prepare the nodes."""
        super().__init__(logs, BASE_PORTS, ["controller", "peer"])
        subprocess.run([ORACLE, self.directory, "install"], env=os.environ | ENVIRONMENT, check=True)
        self.settings = dict(settings)
        for broker in self.brokers:
            self._configure(broker)

    def _configure(self, broker: Broker) -> None:
        listeners = ",".join(f"{name.upper()}://127.0.0.1:{port}" for name, port in broker.ports.items())
        properties = {
            "process.roles": "broker,controller" if "controller" in broker.ports else "broker",
            "listeners": listeners,
            "advertised.listeners": listeners,
            "listener.security.protocol.map": "KAFKA:PLAINTEXT,CONTROLLER:PLAINTEXT,PEER:PLAINTEXT",
            "inter.broker.listener.name": "PEER",
            "min.insync.replicas": "2",
        }
        lines = "\n".join(f"{key}={value}" for key, value in (properties | self.settings).items())
        broker.environment = ENVIRONMENT | {"BROKER_PROPERTIES": lines}
        broker.directory = self.directory / f"data{broker.number}"

    def add_broker(self) -> None:
        """Start a node that is no controller, and give it a replica of three in four partitions."""
        del self.broker(ADDED_BROKER).ports["controller"]
        self._configure(self.broker(ADDED_BROKER))
        self.start(ADDED_BROKER)
        self.wait_for_health()
        self._reassign(
            lambda index, replicas: [
                ADDED_BROKER if position == index % ADDED_BROKER else broker
                for position, broker in enumerate(replicas)
            ]
        )

    def remove_broker(self) -> None:
        """Return each of its replicas to the broker that has none of that partition."""
        self._reassign(
            lambda _, replicas: [
                min(set(BROKERS) - set(replicas)) if broker == ADDED_BROKER else broker for broker in replicas
            ]
        )
        self.stop(signal.SIGTERM, ADDED_BROKER)
        self.kill(ADDED_BROKER)

    def _reassign(self, place: Callable[[int, list[int]], list[int]]) -> None:
        topics = []
        for topic in self.request(self.gateway, "Metadata", 7, Topics=None)["Topics"]:
            replicas = {found["PartitionIndex"]: found["ReplicaNodes"] for found in topic["Partitions"]}
            moves = [
                {"PartitionIndex": index, "Replicas": place(index, old)} for index, old in replicas.items()
            ]
            topics.append({"Name": topic["Name"], "Partitions": moves})
        response = self.request(self.gateway, "AlterPartitionReassignments", 0, Topics=topics)
        outcomes = [response, *(found for topic in response["Responses"] for found in topic["Partitions"])]
        require(all(outcome["ErrorCode"] == "NONE" for outcome in outcomes), f"reassignment: {response}")

        def has_finished() -> bool:
            pending = self.request(self.gateway, "ListPartitionReassignments", 0, Topics=None)
            return pending["ErrorCode"] == "NONE" and not pending["Topics"]

        wait_until(
            "the replicas have moved", has_finished, timeout_secs=self.COPY_TIMEOUT_SECS, backoff_secs=1
        )

    def compare_replicas(self) -> None:
        """Do nothing, because Kafka's brokers have no such check."""

    def require_preferred_leaders(self) -> None:
        """Request the election first."""
        self.elect_preferred_leaders()
        super().require_preferred_leaders()

    def command(self, broker: Broker) -> list[str]:
        """Return the command that runs a node."""
        return [*self.identity_prefix(broker), str(ORACLE), str(self.directory), "serve", str(broker.number)]

    def require_health(self) -> None:
        """Require that every node lists all brokers, and all replicas as in sync."""
        for broker in BROKERS:
            metadata = self.request(broker, "Metadata", 7, Topics=None)
            require(
                len(metadata["Brokers"]) == len(self.processes),
                f"broker {broker} lists {metadata['Brokers']}",
            )
            for topic in metadata["Topics"]:
                for partition in topic["Partitions"]:
                    require(len(partition["IsrNodes"]) == self.count, f"{topic['Name']} has {partition}")

    def find_controller(self) -> int:
        """Return the leader of the metadata quorum. Kafka's Metadata response names a random broker."""
        topics = [{"TopicName": "__cluster_metadata", "Partitions": [{"PartitionIndex": 0}]}]
        response = self.request(self.gateway, "DescribeQuorum", 0, Topics=topics)
        require(response["ErrorCode"] == "NONE", f"DescribeQuorum: {response}")
        quorum = response["Topics"][0]["Partitions"][0]
        require(quorum["ErrorCode"] == "NONE", f"DescribeQuorum: {response}")
        return int(quorum["LeaderId"])

    def elect_preferred_leaders(self) -> None:
        """Request the election, which Kafka otherwise holds only every five minutes."""
        self.request(self.gateway, "ElectLeaders", 1, TopicPartitions=None)

    def prepare_client(self, name: str, spec: ClientSpec) -> None:
        """Do nothing, because Kafka serves the records of earlier rounds at almost no cost."""
