"""Gives a cluster the data, the partitions and the traffic that make an operation expensive."""

import json
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from fleet_cluster import KAFKA_DIR, FleetCluster, Measurements
from harness.wait import TIMEOUT_SECS

RECORD_BYTES = 1000


@dataclass(frozen=True)
class BackgroundLoad:
    """A topic with one franz-go producer and consumer."""

    partitions: int
    stored_bytes: int
    records_per_second: int

    def fill(self, cluster: FleetCluster) -> None:
        """Create the topic, and write at least `stored_bytes` to it."""
        command, written_bytes = self._command(cluster, "-warmup=0s", "-for=3s", "-linger=50ms"), 0
        while written_bytes < self.stored_bytes:
            report = json.loads(subprocess.check_output(command).splitlines()[-1])
            written_bytes += report["records"] * RECORD_BYTES
        cluster.wait_until_balanced()

    @contextmanager
    def running(self, cluster: FleetCluster, measurements: Measurements) -> Iterator[None]:
        """Write and read at a fixed rate. Fails if a client reports an error, or a record count is wrong."""
        rate = f"-rate={self.records_per_second}"
        command = self._command(
            cluster, rate, "-operation", "-for=24h", "-warmup=5s", "-linger=10ms", "-consumers=1"
        )
        pipe = subprocess.PIPE
        with subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=pipe, text=True) as process:
            try:
                if "measuring\n" not in (process.stdout or []):
                    raise RuntimeError(f"the background load has not started: {process.communicate()[1]}")
                yield
                output, errors = process.communicate(timeout=TIMEOUT_SECS)
            finally:
                process.kill()
        if process.returncode != 0:
            raise RuntimeError(f"the background load has failed: {errors}")
        report = json.loads(output)
        measurements.update({f"load_{name}": round(report[name]) for name in ("p50_ms", "p99_ms", "max_ms")})

    def _command(self, cluster: FleetCluster, *options: str) -> list[str]:
        topic = [f"-partitions={self.partitions}", f"-size={RECORD_BYTES}"]
        return [str(KAFKA_DIR / "go/load"), f"-brokers={cluster.addresses('kafka')}", *topic, *options]


LOADS = {
    "large": BackgroundLoad(partitions=12, stored_bytes=5 << 30, records_per_second=25_000),
    "small": BackgroundLoad(partitions=1000, stored_bytes=10 << 20, records_per_second=200),
    "small-busy": BackgroundLoad(partitions=1000, stored_bytes=10 << 20, records_per_second=1000),
}
