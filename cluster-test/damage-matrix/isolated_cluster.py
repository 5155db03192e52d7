"""Broker processes in their own network namespace, so that every copy of a cluster has the same addresses."""

import base64
import ctypes
import http.client
import json
import os
import shutil
import signal
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import Any, TypeVar

Document = dict[str, Any]
T = TypeVar("T")

BROKERS = (1, 2, 3)
TIMEOUT_SECS = 180
PASSWORD = "only-for-this-test"
CLONE_NEWNET = 0x40000000


class UnavailableError(Exception):
    """A request failed or a condition does not hold yet."""


def require(condition: object, problem: str) -> None:
    """Make `eventually` try again unless the condition holds."""
    if not condition:
        raise UnavailableError(problem)


def eventually(action: Callable[[], T]) -> T:
    """Repeat an action while it raises UnavailableError, until the timeout."""
    deadline, backoff = time.monotonic() + TIMEOUT_SECS, 0.1
    while time.monotonic() < deadline:
        with suppress(UnavailableError):
            return action()
        time.sleep(backoff)
        backoff = min(backoff * 1.3, 2)
    return action()


def copy_tree(source: Path, target: Path) -> None:
    """Copy a directory with its hard links. Blocks of zeros become holes."""
    subprocess.run(["cp", "-aT", "--sparse=always", source, target], check=True)


class Cluster:
    """The directory holds one data directory per broker, remote storage and, if encrypted, the root key."""

    def __init__(self, binary: Path, directory: Path, logs: Path) -> None:
        """Prepare a cluster without starting a broker."""
        self.binary, self.directory, self.logs = binary, directory, logs
        self.keys_file = directory / "disk.keys"
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        self.gateway = 1
        """The broker that receives requests by default."""
        self.settings = {
            "node.worker_threads": "1",
            "cluster.rebalance": "false",
            "storage.wal_file_bytes": "32MiB",
            "storage.key_index_cache_bytes": "1KiB",
            # Brokers that compete for the CPU must not declare each other dead.
            "peer.beat_ms": "300ms",
            "peer.dead_ms": "2s",
            "remote_storage.url": "file:///proc/self/cwd/remote",
            # Each cell copies the data directories together with their remote storage.
            "remote_storage.protect_copies": "false",
            "security.enabled": "true",
            "security.clear_passwords": "true",
            "security.admin.password": PASSWORD,
        }

    def start(self, *brokers: int) -> None:
        """Start brokers. One that is not in BROKERS forms a cluster of its own."""
        for broker in brokers:
            settings = self.settings | {"node.id": str(broker), "storage.data_dir": str(broker)}
            for listener, port in {"grpc": 7400, "peer": 7500, "http": 8080, "kafka": 9090}.items():
                settings[f"{listener}.addr"] = f"127.0.0.1:{port + broker}"
            if broker in BROKERS:
                settings["cluster.seeds"] = ",".join(f"127.0.0.1:{7500 + seed}" for seed in BROKERS)
                settings["cluster.bootstrap_expect"] = str(len(BROKERS))
            if self.keys_file.exists():
                settings["encryption.keys_file"] = str(self.keys_file)
            command = [
                str(self.binary),
                "serve",
                *(f"--set={key}={value}" for key, value in settings.items()),
            ]
            with (self.logs / f"{broker}.log").open("ab") as log:
                self.processes[broker] = subprocess.Popen(command, cwd=self.directory, stdout=log, stderr=log)

    def stop(self, how: signal.Signals, *brokers: int) -> None:
        """Signal brokers and wait until they have exited."""
        for broker in brokers:
            self.processes[broker].send_signal(how)
        for broker in brokers:
            self.processes[broker].wait(TIMEOUT_SECS)

    def running(self) -> list[int]:
        """Return the brokers whose processes have not exited."""
        return [broker for broker, process in self.processes.items() if process.poll() is None]

    def save(self, target: Path) -> None:
        """Copy the files as a simultaneous crash of all running brokers would leave them."""
        with self.paused():
            copy_tree(self.directory, target)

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

    def log(self, broker: int) -> str:
        """Return everything that a broker has logged."""
        return (self.logs / f"{broker}.log").read_text(errors="replace")

    def run(self, *arguments: str | Path) -> str:
        """Run a subcommand of the binary and return its output."""
        login = {"ALTAIR_ADDR": "127.0.0.1:7401", "ALTAIR_USER": "admin", "ALTAIR_PASSWORD": PASSWORD}
        environment = os.environ | (login if arguments[0] == "cli" else {})
        result = subprocess.run([self.binary, *arguments], env=environment, capture_output=True, text=True)
        require(result.returncode == 0, f"{arguments}: {result.stderr}")
        return result.stdout

    def send(
        self, broker: int, path: str, body: Document | None = None, headers: dict[str, str] | None = None
    ) -> tuple[int, Document]:
        """Send a GET request, or a POST request if there is a body. Return the status and the response."""
        credentials = base64.b64encode(f"admin:{PASSWORD}".encode()).decode()
        headers = {"Authorization": f"Basic {credentials}", "Content-Type": "application/json"} | (
            headers or {}
        )
        method, payload = ("GET", None) if body is None else ("POST", json.dumps(body).encode())
        try:
            with closing(http.client.HTTPConnection("127.0.0.1", 8080 + broker, timeout=10)) as connection:
                connection.request(method, path if path[0] == "/" else f"/api/v1/{path}", payload, headers)
                response = connection.getresponse()
                return response.status, json.loads(response.read() or "{}")
        except (OSError, http.client.HTTPException) as error:
            raise UnavailableError(f"{path} on broker {broker}: {error}") from error

    def call(
        self, path: str, body: Document | None = None, headers: dict[str, str] | None = None
    ) -> Document:
        """Send a request to the gateway, and require success."""
        status, response = self.send(self.gateway, path, body, headers)
        require(status < 300, f"{path}: {response}")
        return response

    def create(self, path: str, body: Document) -> None:
        """Create a resource, which an attempt with an unknown outcome may already have done."""

        def attempt() -> None:
            status, response = self.send(self.gateway, path, body)
            assert status not in (400, 422), f"{path}: {response}"
            require(status < 300 or status == 409, f"{path}: {response}")

        eventually(attempt)

    def problems(self, broker: int) -> str:
        """Return the messages of a broker's components that are not healthy."""
        components = self.send(broker, "/health")[1].get("components", {}).values()
        return "; ".join(part["message"] for part in components if part["status"] != "healthy")

    def require_health(self) -> None:
        """Require that every broker is ready and reports a healthy cluster."""
        for broker in BROKERS:
            status, response = self.send(broker, "/health/ready?catch_up=false")
            require(status == 200, f"broker {broker} is not ready: {response}")
            response = self.send(broker, "cluster/health")[1]
            # A fixture that is older than ten minutes makes uploads wait until the time is confirmed.
            reasons = response.get("reasons")
            is_only_old = reasons and all("the time jumped" in reason for reason in reasons)
            require(response.get("health") == "healthy" or is_only_old, f"broker {broker} reports {response}")

    def require_leader(self, broker: int, topics: list[str]) -> None:
        """Require that a broker leads the nonempty partitions of these topics, and request it if not."""
        order = sorted(BROKERS, key=lambda other: other != broker)
        partitions = [
            (topic, found) for topic in topics for found in self.call(f"topics/{topic}")["partitions"]
        ]
        partitions = [(topic, found) for topic, found in partitions if found["high_watermark"] != 0]
        for topic, found in partitions:
            if found["preferred_leader"] != broker:
                self.call(
                    "jobs",
                    {"order": "move", "topic": topic, "partition": found["partition"], "brokers": order},
                )
        for topic, found in partitions:
            require(found["leader"] == broker, f"broker {broker} does not lead {topic}: {found}")


@contextmanager
def isolated_cluster(binary: Path, logs: Path) -> Iterator[Cluster]:
    """Move the calling thread to a new network namespace, and provide a cluster with an empty directory."""
    if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWNET) != 0:
        raise OSError(ctypes.get_errno(), "cannot create a network namespace")
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    shutil.rmtree(logs, ignore_errors=True)
    logs.mkdir(parents=True)
    with tempfile.TemporaryDirectory() as directory:
        cluster = Cluster(binary, Path(directory), logs)
        try:
            yield cluster
        finally:
            cluster.stop(signal.SIGKILL, *cluster.running())
