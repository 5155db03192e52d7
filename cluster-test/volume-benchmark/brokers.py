"""Brokers of Altair or Kafka, each on its own volume."""

import socket
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path

from clients import KAFKA_LIBRARIES
from harness.cluster import BASE_PORTS, Broker, Cluster
from harness.oracle import JAVA_OPTIONS, ORACLE
from harness.wait import TIMEOUT_SECS, wait_until
from sandbox import DIE_WITH_PARENT, cleaning_up, create_directory, run, spawn
from throttle import Limits, limit_devices
from volume import KIB, DeviceCounters, Volume
from wal import ZeroedFileCounter

KAFKA_FIRST_PORT = 19092
IDLE_BYTES_PER_SECOND = 512 * KIB
"""More than an idle broker of either system writes, and much less than any background work."""


@dataclass(frozen=True)
class Setup:
    """The conditions under which both systems run."""

    count: int
    volume_gib: int
    idle_secs: float
    limits: Limits | None = None
    environment: dict[str, str] = field(default_factory=dict)


@dataclass
class Brokers:
    """A running cluster."""

    setup: Setup
    addresses: str
    volumes: list[Volume]
    zeroed_files: list[ZeroedFileCounter] = field(default_factory=list)
    wait_for_health: Callable[[], None] = lambda: None
    stored_bytes: dict[str, int] = field(default_factory=dict)
    """The bytes of the values in each topic, of which every broker has a replica."""

    def read_counters(self) -> DeviceCounters:
        """Return the sum of the devices' counters."""
        return sum((volume.read_counters() for volume in self.volumes), DeviceCounters())

    def read_zeroed_bytes(self) -> int:
        """Return the bytes of all WAL files that were filled with zeros."""
        return sum(counter.total_bytes for counter in self.zeroed_files)

    def sync(self) -> None:
        """Write the dirty pages of all volumes in parallel."""
        with cleaning_up() as cleanup:
            processes = [spawn(cleanup, ["sync", "--file-system", volume.path]) for volume in self.volumes]
            if any(process.wait() for process in processes):
                raise RuntimeError("a volume could not be synced; the disk of TMPDIR may be full")

    def wait_until_idle(self) -> None:
        """Wait until the devices have been nearly idle for a while, so that deferred work is counted."""
        deadline, secs = time.monotonic() + TIMEOUT_SECS, self.setup.idle_secs
        while time.monotonic() < deadline:
            before = self.read_counters()
            time.sleep(secs)
            self.sync()
            used = self.read_counters() - before
            if used.read_bytes + used.written_bytes <= IDLE_BYTES_PER_SECOND * secs * len(self.volumes):
                return
        raise RuntimeError(f"the volumes are still busy after {TIMEOUT_SECS} s without a load")


class AltairCluster(Cluster):
    """A cluster whose brokers cannot outlive this process."""

    def command(self, broker: Broker) -> list[str]:
        """Return the command that runs a broker."""
        return [*DIE_WITH_PARENT, *super().command(broker)]


@contextmanager
def running_altair(setup: Setup, settings: dict[str, str]) -> Iterator[Brokers]:
    """Run Altair with default settings, except that it purges a deleted topic at once."""
    with preparing_volumes(setup, "") as (cleanup, directory, volumes):
        zeroed_files = [ZeroedFileCounter(cleanup, volume.path) for volume in volumes]
        cluster = AltairCluster(setup.count, directory=directory, base_ports=BASE_PORTS)
        cluster.settings = {"topics.delete_retention_ms": "1s"} | settings
        for broker in cluster.brokers:
            broker.environment = setup.environment
            cleanup.callback(cluster.kill, broker.number)
            cluster.start(broker.number)
        for broker in cluster.brokers:
            wait_for_listener(broker.ports["kafka"], cluster.processes[broker.number].poll)
        cluster.wait_for_health()
        yield Brokers(setup, cluster.addresses("kafka"), volumes, zeroed_files, cluster.wait_for_health)


@contextmanager
def running_kafka(setup: Setup) -> Iterator[Brokers]:
    """Run Kafka, which does not fsync records."""
    environment = setup.environment | {
        "KAFKA_LIBRARIES": str(KAFKA_LIBRARIES),
        "JAVA_OPTIONS": JAVA_OPTIONS,
        "BROKER_PROPERTIES": "min.insync.replicas=2\nauthorizer.class.name=",
    }
    with preparing_volumes(setup, "data") as (cleanup, directory, volumes):
        # The first command fixes the ports, which the brokers would otherwise race to do.
        run("env", f"BROKERS={setup.count}", f"PORT={KAFKA_FIRST_PORT}", ORACLE, directory, "kill")
        ports = range(KAFKA_FIRST_PORT, KAFKA_FIRST_PORT + setup.count)
        processes = []
        for number in range(1, setup.count + 1):
            with (directory / f"{number}.log").open("a") as log:
                processes.append(spawn(cleanup, [ORACLE, directory, "serve", str(number)], environment, log))
        for port, process in zip(ports, processes, strict=True):
            wait_for_listener(port, process.poll)
        yield Brokers(setup, ",".join(f"127.0.0.1:{port}" for port in ports), volumes)


@contextmanager
def preparing_volumes(setup: Setup, prefix: str) -> Iterator[tuple[ExitStack, Path, list[Volume]]]:
    """Mount a volume per broker in a new directory. After an error, print the end of the brokers' logs."""
    with cleaning_up() as cleanup:
        directory = create_directory(cleanup)
        paths = [directory / f"{prefix}{number}" for number in range(1, setup.count + 1)]
        volumes = [Volume(cleanup, path, setup.volume_gib) for path in paths]
        if setup.limits:
            limit_devices(cleanup, [volume.device_number for volume in volumes], setup.limits)
        try:
            yield cleanup, directory, volumes
        except Exception:
            for log in sorted(directory.glob("*.log")):
                print(f"== {log.name}\n{log.read_text(errors='replace')[-2000:]}", file=sys.stderr)
            raise


def wait_for_listener(port: int, read_exit_code: Callable[[], int | None]) -> None:
    """Wait until a broker accepts connections, and fail at once if it has exited."""

    def is_listening() -> bool:
        if (code := read_exit_code()) is not None:
            raise RuntimeError(f"a broker exited with code {code}")
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    wait_until(f"a broker listens on port {port}", is_listening)
