"""Altair as the fleet's cluster."""

import json
import re
import subprocess
from pathlib import Path
from urllib.request import urlopen

from clients import TOPICS, ClientSpec
from fleet_cluster import ADDED_BROKER, FleetCluster
from harness.cluster import BASE_PORTS, BROKERS, ROOT, Broker
from harness.wait import TIMEOUT_SECS, eventually, require, wait_until

SMALL_BROKER_SETTINGS = {
    "node.worker_threads": "1",
    "storage.wal_pool_files": "1",
    "storage.wal_file_bytes": "32MiB",
}
"""For a cluster without a background load, which then starts faster."""


class AltairCluster(FleetCluster):
    """Brokers with the default failure detection."""

    def __init__(self, logs: Path, binaries: list[Path], settings: dict[str, str]) -> None:
        """Prepare one broker for each binary."""
        super().__init__(logs, BASE_PORTS, ["peer"])
        del self.settings["node.worker_threads"]
        self.settings |= settings
        self.binary = binaries[-1]
        for broker, binary in zip(self.brokers, binaries, strict=True):
            broker.binary = binary

    def use_last_release(self) -> None:
        """Make the brokers start with the newest released binary."""
        commit = (ROOT / "cluster-test/releases").read_text().split()[-1]
        binary = subprocess.check_output([ROOT / "cluster-test/released-broker", commit], text=True)
        for broker in self.brokers:
            broker.binary = Path(binary.strip())

    def administer(self, *arguments: str) -> str:
        """Run a command of the CLI that is built into the broker, and return its output."""
        options = [f"--addr={self.addresses('grpc')}", f"--timeout={self.COPY_TIMEOUT_SECS}s"]
        result = subprocess.run([self.binary, "cli", *options, *arguments], capture_output=True, text=True)
        if result.returncode != 0:
            raise RuntimeError(f"{' '.join(arguments)}: {result.stdout}{result.stderr}")
        return result.stdout

    def add_broker(self) -> None:
        """Follow docs/operations.md."""
        seeds = {"cluster.seeds": self.addresses("peer"), "cluster.bootstrap_expect": self.count}
        self.broker(ADDED_BROKER).settings |= seeds
        self.start(ADDED_BROKER)
        self.administer("cluster", "health", "--wait", f"--brokers={ADDED_BROKER}")
        self.administer("cluster", "rebalance", "--wait")

    def remove_broker(self) -> None:
        """Follow docs/operations.md."""
        self.administer("broker", "remove", str(ADDED_BROKER), "--yes", "--wait")
        self.processes[ADDED_BROKER].wait(TIMEOUT_SECS)
        self.kill(ADDED_BROKER)

    def compare_replicas(self) -> None:
        """Run a scrub, which must not even find anything to repair."""
        findings = json.loads(self.administer("cluster", "scrub", "--output=json"))["findings"]
        require(not findings, f"the scrub has found {findings}")

    def wait_for_copied_bytes(self, broker: int, count: int) -> None:
        """Wait until a broker's backlog has shrunk by this many bytes, and is not empty."""
        url, backlogs = f"http://127.0.0.1:{self.broker(broker).ports['http']}/metrics", []

        def has_copied() -> bool:
            with urlopen(url, timeout=TIMEOUT_SECS) as response:
                found = re.search(rb"\naltair_catch_up_remaining_bytes (\d+)", response.read())
            backlogs.append(int(found[1]) if found else 0)
            return 0 < backlogs[-1] <= max(backlogs) - count

        wait_until(
            "the broker copies, which needs --load large", has_copied, backoff_secs=0.5, retry_on=(OSError,)
        )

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
