"""Apache Kafka as the fleet's cluster."""

import os
import subprocess
from pathlib import Path

from clients import ClientSpec
from fleet_cluster import KAFKA_DIR, FleetCluster
from harness.cluster import BROKERS, ROOT, Broker
from harness.wait import require

ORACLE = str(ROOT / "cluster-test/kafka/oracle")
# The oracle script determines the first two.
BASE_PORTS = {"kafka": 19091, "controller": 19191, "peer": 19291}
ENVIRONMENT = {
    "KAFKA_LIBRARIES": str(KAFKA_DIR / "oracle/libraries"),
    "JAVA_OPTIONS": "-Xmx512m -XX:+UseSerialGC -XX:TieredStopAtLevel=1 -Dlog4j2.level=INFO",
    "PORT": str(BASE_PORTS["kafka"] + 1),
    "BROKERS": str(len(BROKERS)),
}


class KafkaCluster(FleetCluster):
    """Nodes that are both broker and controller, with a listener for each kind of traffic."""

    def __init__(self, logs: Path, settings: dict[str, str]) -> None:
        """Prepare the nodes."""
        super().__init__(logs, BASE_PORTS, ["controller", "peer"])
        subprocess.run([ORACLE, self.directory, "install"], env=os.environ | ENVIRONMENT, check=True)
        for broker in self.brokers:
            listeners = ",".join(f"{name.upper()}://127.0.0.1:{port}" for name, port in broker.ports.items())
            properties = {
                "listeners": listeners,
                "advertised.listeners": listeners,
                "listener.security.protocol.map": "KAFKA:PLAINTEXT,CONTROLLER:PLAINTEXT,PEER:PLAINTEXT",
                "inter.broker.listener.name": "PEER",
                "min.insync.replicas": "2",
            }
            lines = "\n".join(f"{key}={value}" for key, value in (properties | settings).items())
            broker.environment = ENVIRONMENT | {"BROKER_PROPERTIES": lines}

    def command(self, broker: Broker) -> list[str]:
        """Return the command that runs a node."""
        return [*self.identity_prefix(broker), ORACLE, str(self.directory), "serve", str(broker.number)]

    def require_health(self) -> None:
        """Require that every node lists all brokers, and all replicas as in sync."""
        for broker in BROKERS:
            metadata = self.request(broker, "Metadata", 7, Topics=None)
            require(len(metadata["Brokers"]) == self.count, f"broker {broker} lists {metadata['Brokers']}")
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
