"""Brokers of Altair or Kafka, each on its own volume."""

import shutil
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from clients import KAFKA_LIBRARIES
from delays import delay_packets
from harness.cluster import BASE_PORTS, Broker, Cluster
from harness.oracle import JAVA_OPTIONS, ORACLE
from harness.wait import TIMEOUT_SECS, wait_until
from sandbox import DIE_WITH_PARENT, cleaning_up, create_directory, run, spawn
from volume import KIB, DeviceCounters, Limits, Volume
from wal import ZeroedFileCounter

DEMOTION = "this broker is slow and gives up its leaderships"
KAFKA_FIRST_PORT = 19092
KAFKA_PROPERTIES = [
    "min.insync.replicas=2",
    "authorizer.class.name=",
    # By default, a compaction starts up to 15 seconds after it is due.
    "log.cleaner.backoff.ms=500",
]
IDLE_BYTES_PER_SECOND = 512 * KIB
"""More than an idle broker of either system writes, and much less than any background work."""


@dataclass(frozen=True)
class Setup:
    """The conditions under which both systems run."""

    count: int
    volume_gib: int | None
    """Without a size, the brokers share the disk of TMPDIR."""
    idle_secs: float
    limits: Limits | None = None
    delays_packets: bool = False
    kept_logs: Path | None = None
    """A directory that receives the brokers' logs when they stop."""


@dataclass
class Brokers:
    """A running cluster."""

    setup: Setup
    addresses: str
    data_directories: list[Path]
    volumes: list[Volume]
    processes: Callable[[], Mapping[int, subprocess.Popen[Any]]]
    """Returns the latest process of each broker."""
    start: Callable[[int], None]
    altair: Cluster | None = None
    zeroed_files: list[ZeroedFileCounter] = field(default_factory=list)
    stored_bytes: dict[str, int] = field(default_factory=dict)
    """The bytes of the values in each topic, of which every broker has a replica."""

    def wait_for_health(self) -> None:
        """Wait until Altair reports that all brokers are alive and all replicas are in sync."""
        if self.altair:
            self.altair.wait_for_health()

    def erase(self, number: int) -> None:
        """Shut a broker down, and empty its data directory."""
        process = self.processes()[number]
        process.send_signal(signal.SIGTERM)
        process.wait(TIMEOUT_SECS)
        run("find", self.data_directories[number - 1], "-mindepth", "1", "-delete")

    def list_demotions(self) -> list[str]:
        """Return the log lines with which Altair's brokers have reported that they are slow, by time."""
        logs = {number: self.altair.log(number) for number in self.processes()} if self.altair else {}
        lines = ((line, number) for number, log in logs.items() for line in log.splitlines())
        return sorted(f"{line} (broker {number})" for line, number in lines if DEMOTION in line)

    def read_counters(self) -> DeviceCounters:
        """Return the sum of the devices' counters."""
        return sum((volume.read_counters() for volume in self.volumes), DeviceCounters())

    def read_zeroed_bytes(self) -> int:
        """Return the bytes of all WAL files that were filled with zeros."""
        return sum(counter.total_bytes for counter in self.zeroed_files)

    def sync(self) -> None:
        """Write the dirty pages of all volumes in parallel."""
        with cleaning_up() as cleanup:
            processes = [spawn(cleanup, ["sync", "--file-system", path]) for path in self.data_directories]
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
    """Run Altair with default settings, except that it purges a deleted topic at once and can tier topics."""
    with preparing_volumes(setup, "") as (cleanup, directory, paths, volumes):
        zeroed_files = [ZeroedFileCounter(cleanup, volume.path) for volume in volumes]
        cluster = AltairCluster(setup.count, directory=directory, base_ports=BASE_PORTS)
        remote_storage = f"file://{create_directory(cleanup)}"
        cluster.settings = {
            "topics.delete_retention_ms": "1s",
            "remote_storage.url": remote_storage,
        } | settings
        for broker in cluster.brokers:
            cleanup.callback(cluster.kill, broker.number)
            cluster.start(broker.number)
        for broker in cluster.brokers:
            wait_for_listener(broker.ports["kafka"], cluster.processes[broker.number].poll)
        cluster.wait_for_health()
        addresses = cluster.addresses("kafka")
        yield Brokers(
            setup, addresses, paths, volumes, lambda: cluster.processes, cluster.start, cluster, zeroed_files
        )


@contextmanager
def running_kafka(setup: Setup) -> Iterator[Brokers]:
    """Run Kafka, which does not fsync records."""
    environment = {
        "KAFKA_LIBRARIES": str(KAFKA_LIBRARIES),
        "JAVA_OPTIONS": JAVA_OPTIONS,
        "BROKER_PROPERTIES": "\n".join(KAFKA_PROPERTIES),
    }
    with preparing_volumes(setup, "data") as (cleanup, directory, paths, volumes):
        # The first command fixes the ports, which the brokers would otherwise race to do.
        run("env", f"BROKERS={setup.count}", f"PORT={KAFKA_FIRST_PORT}", ORACLE, directory, "kill")
        ports = range(KAFKA_FIRST_PORT, KAFKA_FIRST_PORT + setup.count)
        processes: dict[int, subprocess.Popen[str]] = {}

        def start(number: int) -> None:
            with (directory / f"{number}.log").open("a") as log:
                processes[number] = spawn(
                    cleanup, [ORACLE, directory, "serve", str(number)], environment, log
                )

        for number in range(1, setup.count + 1):
            start(number)
        for port, process in zip(ports, processes.values(), strict=True):
            wait_for_listener(port, process.poll)
        addresses = ",".join(f"127.0.0.1:{port}" for port in ports)
        yield Brokers(setup, addresses, paths, volumes, lambda: processes, start)


@contextmanager
def preparing_volumes(
    setup: Setup, prefix: str
) -> Iterator[tuple[ExitStack, Path, list[Path], list[Volume]]]:
    """Mount a volume per broker in a new directory. After an error, print the end of the brokers' logs."""
    with cleaning_up() as cleanup:
        directory = create_directory(cleanup)
        paths = [directory / f"{prefix}{number}" for number in range(1, setup.count + 1)]
        size = setup.volume_gib
        volumes = [Volume(cleanup, path, size, setup.limits) for path in paths] if size else []
        if setup.delays_packets:
            delay_packets(cleanup)
        try:
            yield cleanup, directory, paths, volumes
        except Exception:
            for log in sorted(directory.glob("*.log")):
                print(f"== {log.name}\n{log.read_text(errors='replace')[-2000:]}", file=sys.stderr)
            raise
        finally:
            if setup.kept_logs:
                setup.kept_logs.mkdir(parents=True, exist_ok=True)
                for log in directory.glob("*.log"):
                    shutil.copy(log, setup.kept_logs)


def wait_for_listener(port: int, read_exit_code: Callable[[], int | None]) -> None:
    """Wait until a broker accepts connections, and fail at once if it has exited."""

    def is_listening() -> bool:
        if (code := read_exit_code()) is not None:
            raise RuntimeError(f"a broker exited with code {code}")
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    wait_until(f"a broker listens on port {port}", is_listening)
