"""Three brokers with a memory limit, and the measurements of their resources."""

import http.client
import os
import re
import signal
import subprocess
import time
from collections import Counter
from contextlib import closing, suppress
from pathlib import Path

from harness.cluster import BASE_PORTS, SLOW_FAILURE_DETECTION, Broker, Cluster
from harness.wait import UnavailableError, eventually, require

MIB = 1 << 20
MEMORY_LIMIT = 512 * MIB


class LimitedCluster(Cluster):
    """Runs in the namespaces and cgroups that `with_memory_limit` prepares. Caches have default sizes."""

    def __init__(self, bin_dir: Path, directory: Path, logs: Path) -> None:
        """Prepare a cluster without starting a broker."""
        super().__init__(binary=bin_dir / "altair", directory=directory, logs=logs, base_ports=BASE_PORTS)
        subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
        self.bin_dir = bin_dir
        self.settings = SLOW_FAILURE_DETECTION | {
            "node.worker_threads": "2",
            "groups.initial_rebalance_delay_ms": "0s",
            # With the defaults, these would take hours or days to reach their steady state.
            "storage.wal_file_bytes": "32MiB",
            "storage.wal_pool_files": "1",
            "topics.delete_retention_ms": "10s",
            "groups.offset_retention_ms": "2m",
        }

    def command(self, broker: Broker) -> list[str]:
        """Run each broker in its cgroup."""
        command = super().command(broker)
        if cgroup := os.environ.get("SOAK_CGROUP"):
            return [
                "sh",
                "-ec",
                'echo $$ >"$0"; exec "$@"',
                f"{cgroup}/{broker.number}/cgroup.procs",
                *command,
            ]
        return command

    def require_cli(self, *arguments: str, lines: str = "") -> None:
        """Run the CLI, which uses the Rust SDK and gRPC."""
        command = [str(self.bin_dir / "altair-cli"), "--addr=127.0.0.1:7401", *arguments]
        result = subprocess.run(command, input=lines, capture_output=True, text=True)
        require(result.returncode == 0, f"{arguments}: {result.stderr}")

    def request_text(self, broker: int, method: str, path: str) -> str:
        """Send a request without a body, and return the response. A missing resource counts as deleted."""
        try:
            with closing(http.client.HTTPConnection("127.0.0.1", 8080 + broker, timeout=30)) as connection:
                connection.request(method, path)
                response = connection.getresponse()
                text = response.read().decode()
        except (OSError, http.client.HTTPException) as error:
            raise UnavailableError(f"{path} on broker {broker}: {error}") from error
        require(response.status < 300 or (method, response.status) == ("DELETE", 404), f"{path}: {text}")
        return text

    def delete(self, path: str) -> None:
        """Delete a resource."""
        eventually(lambda: self.request_text(self.gateway, "DELETE", f"/api/v1/{path}"))

    def process_file(self, broker: int, name: str) -> Path:
        """Return a path in the broker's directory in /proc."""
        status = self.processes[broker].poll()
        assert status is None, f"broker {broker} exited with status {status}"
        return Path(f"/proc/{self.processes[broker].pid}/{name}")

    def process_counter(self, broker: int, file: str, name: str) -> int:
        """Return a named number of a file in /proc."""
        return int(self.process_file(broker, file).read_text().partition(f"{name}:")[2].split()[0])

    def cpu_secs(self, broker: int) -> float:
        """Return the CPU time of a broker since its start."""
        fields = self.process_file(broker, "stat").read_text().rpartition(")")[2].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")

    def measure(self, broker: int) -> dict[str, float]:
        """Return a broker's current use of each resource."""
        peak = self.process_counter(broker, "status", "VmHWM") * 1024
        assert peak <= MEMORY_LIMIT, f"broker {broker} has used {peak // MIB} MiB"
        text = eventually(lambda: self.request_text(broker, "GET", "/metrics"))
        (self.logs / f"{broker}.metrics").write_text(text)
        series = dict(line.rsplit(" ", 1) for line in text.splitlines() if line and line[0] != "#")
        limit = float(series["altair_memory_limit_bytes"])
        assert limit == MEMORY_LIMIT, f"broker {broker} has a memory limit of {limit} bytes"
        files, blocks_by_inode = 0, {}
        files_by_kind: Counter[str] = Counter()
        for parent, directories, names in os.walk(self.directory / str(broker)):
            # The 256 shard directories are created on demand, and stay.
            files += len(names) + (0 if parent.endswith("/groups") else len(directories))
            for name in names:
                files_by_kind["files:" + re.sub(r"\b[0-9a-f]{8,}\b|\d+", "N", name)] += 1
                with suppress(FileNotFoundError):
                    status = Path(parent, name).stat()
                    blocks_by_inode[status.st_ino] = status.st_blocks
        memory_kib = sum(self.process_counter(broker, "status", name) for name in ("RssAnon", "VmSwap"))
        components = {
            name.split('"')[1] + "_mib": float(value) / MIB
            for name, value in series.items()
            if name.startswith("altair_memory_component_bytes{")
        }
        return {
            **files_by_kind,
            **components,
            "explained_mib": sum(components.values()),
            "memory_mib": memory_kib / 1024,
            "peak_memory_mib": peak / MIB,
            "open_files": len(os.listdir(self.process_file(broker, "fd"))),
            "files": files,
            "disk_mib": sum(blocks_by_inode.values()) * 512 / MIB,
            "metric_series": len(series),
            "cpu_secs": self.cpu_secs(broker),
        }

    def evict_page_cache(self) -> None:
        """Make the brokers read their data from the disk."""
        for path in self.directory.rglob("*"):
            with suppress(FileNotFoundError, IsADirectoryError), path.open("rb") as file:
                os.fdatasync(file.fileno())
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)

    def restart(self, broker: int) -> dict[str, float]:
        """Kill and start a broker, and return the cost of its recovery."""
        assert broker in self.running(), f"broker {broker} exited"
        self.stop(signal.SIGKILL, broker)
        started = time.monotonic()
        self.start(broker)
        eventually(lambda: self.request_text(broker, "GET", "/health/ready"))
        return {
            "restart_secs": time.monotonic() - started,
            "restart_cpu_secs": self.cpu_secs(broker),
            "restart_read_mib": self.process_counter(broker, "io", "rchar") / MIB,
        }
