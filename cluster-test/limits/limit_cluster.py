"""A cluster that the cases fill, and that is then restarted and has its brokers replaced."""

import http.client
import json
import math
import re
import signal
import tempfile
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import Any

from grpc_client import GrpcClient
from harness.cluster import BASE_PORTS, Cluster, Document
from harness.wait import RETRY_TIMEOUT_SECS, eventually, require
from kafka_client import KafkaClient, RejectedError

MIB = 1 << 20
# Replacing 10,000 replicas takes minutes, and three times as long on a busy machine.
RECOVERY_TIMEOUT_SECS = 2_400

Steps = Iterator[None]
"""A case fills the state to a limit, yields once, verifies the state, and goes beyond the limit."""


@contextmanager
def rejected(pattern: str) -> Iterator[None]:
    """Expects a permanent error that matches a regular expression."""
    try:
        yield
    except RejectedError as error:
        assert re.search(pattern, str(error)), f"expected an error with {pattern!r}"
    else:
        raise AssertionError(f"the request succeeded, but should fail with {pattern!r}")


def assert_equal(actual: object, expected: object) -> None:
    assert actual == expected, f"expected {expected!r:.300}, but got {actual!r:.300}"


class LimitCluster(Cluster):
    def __init__(self, binary: Path, directory: Path, logs: Path, jar: Path, scale: float) -> None:
        super().__init__(binary=binary, directory=directory, logs=logs, base_ports=BASE_PORTS)
        self.kafka, self.grpc, self.scale = KafkaClient(jar), GrpcClient(), scale
        self.gateway = 3
        self.settings = {
            "cluster.seeds": self.addresses("peer"),
            "cluster.rebalance": "false",
            "cluster.bootstrap_expect": "3",
            "kafka.auto_create": "false",
            "groups.session_timeout_ms": "30m",
            # Brokers that compete for the CPU must not declare each other dead.
            "peer.beat_ms": "300ms",
            "peer.dead_ms": "3s",
        }

    def scaled(self, limit: int) -> int:
        return round(limit * self.scale)

    def exchange(
        self, method: str, path: str, body: Document | None = None, broker: int = 3
    ) -> tuple[int, str]:
        """Sends one HTTP request, and returns the status and the body."""
        path, payload = (
            path if path[0] == "/" else f"/api/v1/{path}",
            None if body is None else json.dumps(body).encode(),
        )
        with closing(
            http.client.HTTPConnection("127.0.0.1", 8080 + broker, RETRY_TIMEOUT_SECS)
        ) as connection:
            # The broker can reject a request before it has read the body.
            with suppress(BrokenPipeError, ConnectionResetError):
                connection.request(method, path, payload, {"Content-Type": "application/json"})
            response = connection.getresponse()
            return response.status, response.read().decode()

    def rest(self, method: str, path: str, **body: Any) -> Any:
        """Sends a request until it succeeds or fails permanently."""

        def attempt() -> Any:
            status, text = self.exchange(method, path, body or None)
            require(status < 500 and status != 429, f"{path}: {text}")
            if status >= 300:
                raise RejectedError(f"{status}: {text}")
            return json.loads(text)

        return eventually(attempt)

    def list_all(self, resource: str) -> list[Document]:
        page = self.rest("GET", f"{resource}?limit=1000")
        items: list[Document] = page[resource]
        while page.get("next"):
            page = self.rest("GET", f"{resource}?limit=1000&after={page['next']}")
            items += page[resource]
        return items

    def metric(self, name: str, broker: int = 3) -> list[float]:
        """Returns the value of each series."""
        text = self.exchange("GET", "/metrics", broker=broker)[1]
        return [float(value) for value in re.findall(rf"(?m)^{name}(?:{{.*}})? (\S+)$", text)]

    def create_topic(self, name: str, partitions: int = 1, replicas: int = 3, **config: str) -> str:
        config["retention_ms"] = "none"
        self.create(
            "topics",
            {"name": name, "partitions": partitions, "replication_factor": replicas, "config": config},
        )
        return name

    def wait_until_recovered(self) -> None:
        """Waits until all brokers are ready, all replicas are in sync, and the metadata has three voters."""
        # The status of a large cluster is expensive, so polling gets a small share of the time.
        # The backoff is limited, because it can add to the measured time.
        eventually(
            self.require_recovery,
            timeout_secs=RECOVERY_TIMEOUT_SECS,
            backoff_secs=lambda waited, duration: min(max(1, 0.05 * waited), 0.1 + 20 * duration),
        )

    def require_recovery(self) -> None:
        assert_equal(self.running(), list(self.processes))
        for broker in self.processes:
            status, response = self.send(broker, "/health/ready?catch_up=false")
            require(status == 200, f"broker {broker} is not ready: {response}")
            view = self.send(broker, "cluster")[1]
            for problem in ("leaderless", "without_majority", "under_replicated"):
                require(view.get(problem) == [], f"{problem}: {view.get('reasons')}")
            roles = [other["metadata_role"] for other in view["brokers"] if other["state"] == "alive"]
            require(len(roles) == len(self.processes) and roles.count("voter") >= 3, f"roles: {roles}")
            require(view["feature_level"] == view["feature_level_max"], "the feature level is not final")
        running = [job for job in self.call("jobs")["jobs"] if job["state"] == "running"]
        require(not running, f"running jobs: {running}")

    def snapshot_metadata(self) -> int:
        """Makes every broker write a snapshot with all of the current metadata, and returns its size."""
        version = max(self.send(broker, "cluster")[1]["metadata_version"] for broker in self.processes)
        # A snapshot is due once the log has outgrown the previous one. This command changes nothing else.
        resources = [{"kind": "subject", "name": f"{number:0500}"} for number in range(1000)]

        def attempt() -> int:
            sizes, is_current = [0], True
            for broker in self.processes:
                indexes = [0]
                for file in self.directory.glob(f"{broker}/metadata/*.snap"):
                    with suppress(FileNotFoundError):
                        sizes.append(file.stat().st_size)
                        indexes.append(int(file.stem))
                is_current &= max(indexes) >= version
            for _ in range(0 if is_current else math.ceil((max(sizes) - 16_384) / (4 * MIB))):
                self.grpc.call("Provisioning.ReleaseResources", owner="padding", resources=resources)
            require(is_current, f"a broker has no snapshot of metadata version {version}")
            return max(sizes)

        return eventually(attempt)

    def restart(self) -> str:
        self.stop(signal.SIGTERM, *self.processes)
        assert_equal({process.returncode for process in self.processes.values()}, {0})
        return self.measure_start(*self.processes)

    def replace(self, broker: int) -> str:
        self.stop(signal.SIGTERM, broker)
        # A new disk has no recently deleted inodes, which ext4 without a journal scans for every new file.
        (self.directory / str(broker)).rename(tempfile.mkdtemp(prefix="lost-", dir=self.directory))
        return self.measure_start(broker)

    def measure_start(self, *brokers: int) -> str:
        """Starts brokers, and describes the time until recovery and each broker's peak RSS."""
        for broker in self.running():
            Path(f"/proc/{self.processes[broker].pid}/clear_refs").write_text("5")  # Resets VmHWM.
        started = time.monotonic()
        self.start(*brokers)
        self.wait_until_recovered()
        statuses = "".join(
            Path(f"/proc/{process.pid}/status").read_text() for process in self.processes.values()
        )
        peaks = ", ".join(str(int(kib) >> 10) for kib in re.findall(r"VmHWM:\s*(\d+)", statuses))
        return f"{time.monotonic() - started:.1f} s, peak memory by broker {peaks} MiB"
