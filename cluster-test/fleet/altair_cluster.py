"""Altair as the fleet's cluster."""

from pathlib import Path

from clients import TOPICS, ClientSpec
from fleet_cluster import FleetCluster
from harness.cluster import BASE_PORTS, BROKERS, Broker
from harness.wait import eventually, require


class AltairCluster(FleetCluster):
    """Brokers with the default failure detection, and a small write-ahead log."""

    def __init__(self, logs: Path, binaries: list[Path], settings: dict[str, str]) -> None:
        """Prepare one broker for each binary."""
        super().__init__(logs, BASE_PORTS, ["peer"])
        self.settings |= {"storage.wal_pool_files": 1, "storage.wal_file_bytes": "32MiB", **settings}
        for broker, binary in zip(self.brokers, binaries, strict=True):
            broker.binary = binary

    def command(self, broker: Broker) -> list[str]:
        """Return the command that runs a broker."""
        return [*self.identity_prefix(broker), *super().command(broker)]

    def find_controller(self) -> int:
        """Return the leader of the metadata quorum."""
        controller: int = self.call("cluster")["controller_id"]
        require(controller in BROKERS, "there is no controller")
        return controller

    def elect_preferred_leaders(self) -> None:
        """Spread the preferred leaders if necessary. Altair returns the leaderships to them by itself."""
        for topic in TOPICS:
            partitions = self.call(f"topics/{topic}")["partitions"]
            if {partition["preferred_leader"] for partition in partitions} != set(BROKERS):
                for index in range(len(partitions)):
                    brokers = BROKERS[index:] + BROKERS[:index]
                    job = {"order": "move", "topic": topic, "partition": index, "brokers": brokers}
                    self.send(self.gateway, "jobs", job)

    def prepare_client(self, name: str, spec: ClientSpec) -> None:
        """Create a queue or a group at the end of the topic, so that it skips the earlier rounds."""
        if spec.role == "worker":
            self.create("queues", {"name": name, "topics": [spec.topic], "from": "latest"})
        elif spec.role in ("group", "subscription") and not spec.is_reused:
            offsets = [
                {"topic": spec.topic, "partition": found["partition"], "offset": found["high_watermark"] or 0}
                for found in eventually(lambda: self.call(f"topics/{spec.topic}"))["partitions"]
            ]
            self.create(f"groups/{name}/offsets", {"offsets": offsets})
