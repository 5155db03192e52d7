"""Broker processes in their own network namespace, so that every copy of a cluster has the same addresses."""

import ctypes
import os
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from harness.cluster import BASE_PORTS, SLOW_FAILURE_DETECTION, Broker, Cluster, Document
from harness.wait import require

PASSWORD = "only-for-this-test"
CLONE_NEWNET = 0x40000000


def copy_tree(source: Path, target: Path) -> None:
    """Copy a directory with its hard links. Blocks of zeros become holes."""
    subprocess.run(["cp", "-aT", "--sparse=always", source, target], check=True)


class IsolatedCluster(Cluster):
    """The directory holds one data directory per broker, remote storage and, if encrypted, the root key."""

    def __init__(self, binary: Path, directory: Path, logs: Path) -> None:
        """Prepare a cluster without starting a broker."""
        super().__init__(binary=binary, directory=directory, logs=logs, base_ports=BASE_PORTS)
        self.keys_file = directory / "disk.keys"
        self.environment = {"ALTAIR_USER": "admin", "ALTAIR_PASSWORD": PASSWORD}
        self.settings = {
            "node.worker_threads": "1",
            "cluster.rebalance": "false",
            "storage.wal_file_bytes": "32MiB",
            # Segments then link to the workload's large records.
            "storage.write_once_bytes": "4KiB",
            "storage.key_index_cache_bytes": "1KiB",
            **SLOW_FAILURE_DETECTION,
            "remote_storage.url": "file:///proc/self/cwd/remote",
            "security.enabled": "true",
            "security.admin.password": PASSWORD,
        }

    def broker_settings(self, broker: Broker) -> Document:
        """Add the root key, if there is one."""
        keys = {"encryption.keys_file": self.keys_file} if self.keys_file.exists() else {}
        return super().broker_settings(broker) | keys

    def save(self, target: Path) -> None:
        """Copy the files as a simultaneous crash of all running brokers would leave them."""
        with self.paused():
            copy_tree(self.directory, target)

    def load(self, source: Path) -> None:
        """Copy saved files, which include remote storage, and make this cluster the owner of its objects."""
        copy_tree(source, self.directory)
        # `cluster confirm-ownership` does the same, but needs a cluster that works.
        for marker in self.directory.glob("remote/*/directory-markers/*"):
            marker.unlink()

    @contextmanager
    def paused(self) -> Iterator[None]:
        """Suspend all running brokers."""
        pids = [self.processes[broker].pid for broker in self.running()]
        for pid in pids:
            os.kill(pid, signal.SIGSTOP)
        for pid in pids:
            os.waitpid(pid, os.WUNTRACED)
        yield
        for pid in pids:
            os.kill(pid, signal.SIGCONT)

    def altair(self, *arguments: str | Path) -> str:
        """Run a subcommand of the binary and return its output."""
        login = {"ALTAIR_ADDR": "127.0.0.1:7401"} | self.environment
        environment = os.environ | (login if arguments[0] == "cli" else {})
        result = subprocess.run([self.binary, *arguments], env=environment, capture_output=True, text=True)
        require(result.returncode == 0, f"{arguments}: {result.stderr}")
        return result.stdout

    def problems(self, broker: int) -> str:
        """Return the messages of a broker's components that are not healthy."""
        components = self.send(broker, "/health")[1].get("components", {}).values()
        return "; ".join(part["message"] for part in components if part["status"] != "healthy")


@contextmanager
def isolated_cluster(binary: Path, logs: Path) -> Iterator[IsolatedCluster]:
    """Move the calling thread to a new network namespace, and provide a cluster with an empty directory."""
    if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWNET) != 0:
        raise OSError(ctypes.get_errno(), "cannot create a network namespace")
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    shutil.rmtree(logs, ignore_errors=True)
    logs.mkdir(parents=True)
    with tempfile.TemporaryDirectory() as directory:
        cluster = IsolatedCluster(binary, Path(directory), logs)
        try:
            yield cluster
        finally:
            cluster.stop(signal.SIGKILL, *cluster.running())
