"""Runs clusters of real broker processes on this machine, each with its own directory and ports."""

import json
import os
import signal
import socket
import subprocess
import tempfile
import threading
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from types import TracebackType
from typing import Any

BIN_DIR = Path(os.environ.get("ALTAIR_BIN", Path(__file__).parents[2] / "target" / "debug"))


@dataclass
class Broker:
    """The directory, ports and settings of a broker, and its process while it is running."""

    number: int
    directory: Path
    ports: dict[str, int]
    settings: dict[str, dict[str, Any]] = field(default_factory=dict)
    environment: dict[str, str] = field(default_factory=dict)
    process: subprocess.Popen[bytes] | None = None


def free_ports(count: int) -> list[int]:
    """Return ports that are currently unused."""
    sockets = [socket.socket() for _ in range(count)]
    for sock in sockets:
        sock.bind(("127.0.0.1", 0))
    ports = [int(sock.getsockname()[1]) for sock in sockets]
    for sock in sockets:
        sock.close()
    return ports


class Cluster:
    """A context manager that starts a cluster on entry and kills it on exit."""

    def __init__(
        self,
        count: int = 3,
        configure: Callable[[Broker], None] = lambda broker: None,
        wait_until_healthy: bool = True,
    ) -> None:
        """Prepare the brokers. `configure` may change the settings and the environment of each."""
        self.wait_until_healthy = wait_until_healthy
        self.directory = tempfile.TemporaryDirectory(prefix="altair-explain-")
        listeners = ["grpc", "http", "peer", "kafka"]
        ports = free_ports(count * len(listeners))
        self.brokers = [
            Broker(
                number + 1,
                Path(self.directory.name) / str(number + 1),
                dict(zip(listeners, ports[number::count], strict=True)),
            )
            for number in range(count)
        ]
        self.environment: dict[str, str] = {}
        for broker in self.brokers:
            broker.directory.mkdir()
            configure(broker)

    def __enter__(self) -> "Cluster":
        """Start all brokers, and wait until the cluster is healthy."""
        for broker in self.brokers:
            self.start(broker.number)
        if self.wait_until_healthy:
            self.cli("cluster", "health", "--wait", "--brokers", str(len(self.brokers)))
        return self

    def __exit__(
        self, exc_type: type[BaseException] | None, exc: BaseException | None, traceback: TracebackType | None
    ) -> None:
        """Kill the brokers and delete their data. After an exception, print the end of their logs first."""
        for broker in self.brokers:
            if exc_type is not None:
                print((broker.directory / "log").read_text(errors="replace")[-2000:])
            self.kill(broker.number)
        self.directory.cleanup()

    def start(self, number: int) -> None:
        """Start a broker."""
        broker = self.brokers[number - 1]
        seeds = [f"127.0.0.1:{other.ports['peer']}" for other in self.brokers]
        settings: dict[str, dict[str, Any]] = {
            "cluster": {"bootstrap_expect": len(self.brokers), "seeds": seeds},
            "node": {"id": number, "worker_threads": 1},
            "storage": {"data_dir": str(broker.directory / "data")},
            "push": {"allow": ["127.0.0.1/32"]},
            **{listener: {"addr": f"127.0.0.1:{port}"} for listener, port in broker.ports.items()},
        }
        for section, keys in broker.settings.items():
            settings.setdefault(section, {}).update(keys)
        config = broker.directory / "altair.yaml"
        config.write_text(json.dumps(settings))
        with (broker.directory / "log").open("ab") as log:
            command = [str(BIN_DIR / "altair"), "serve", "--config", str(config)]
            environment = {**os.environ, **broker.environment}
            broker.process = subprocess.Popen(command, stdout=log, stderr=log, env=environment)

    def kill(self, number: int) -> None:
        """Kill a broker with SIGKILL."""
        process = self.brokers[number - 1].process
        if process is not None:
            process.send_signal(signal.SIGKILL)
            process.wait()
            self.brokers[number - 1].process = None

    def addresses(self, listener: str) -> str:
        """Return the comma-separated addresses of this listener on all brokers."""
        return ",".join(f"127.0.0.1:{broker.ports[listener]}" for broker in self.brokers)

    def run(self, *arguments: str, **environment: str) -> subprocess.CompletedProcess[str]:
        """Run altair-cli."""
        full_environment = {
            **os.environ,
            "ALTAIR_ADDR": self.addresses("grpc"),
            **self.environment,
            **environment,
        }
        return subprocess.run(
            [str(BIN_DIR / "altair-cli"), "--timeout", "60s", *arguments],
            capture_output=True,
            text=True,
            env=full_environment,
            check=False,
        )

    def cli(self, *arguments: str, **environment: str) -> str:
        """Run altair-cli and return its stdout. Raises an error if it fails."""
        result = self.run(*arguments, **environment)
        if result.returncode != 0:
            raise RuntimeError(f"altair-cli {' '.join(arguments)}: {result.stdout}{result.stderr}")
        return result.stdout

    def explain(self, *subject: str) -> dict[str, Any]:
        """Run `altair-cli explain` and return its JSON result."""
        result = self.run("explain", *subject, "-o", "json")
        if result.returncode not in (0, 10):
            return {"causes": [], "lines": [result.stderr], "state": "no response"}
        explanation: dict[str, Any] = json.loads(result.stdout)
        if (result.returncode == 10) != bool(explanation["causes"]):
            raise RuntimeError(f"exit code {result.returncode} does not match the result {explanation}")
        return explanation


class BackgroundThreads:
    """A context manager for threads that run until it exits."""

    def __init__(self) -> None:
        """Start with no threads."""
        self.stopped = threading.Event()
        self.threads: list[threading.Thread] = []

    def __enter__(self) -> "BackgroundThreads":
        """Return this object."""
        return self

    def __exit__(
        self, exc_type: type[BaseException] | None, exc: BaseException | None, traceback: TracebackType | None
    ) -> None:
        """Signal all threads to stop, and join them."""
        self.stopped.set()
        for thread in self.threads:
            thread.join()

    def spawn(self, target: Callable[[], None]) -> None:
        """Run `target` in a new thread."""
        thread = threading.Thread(target=target, daemon=True)
        self.threads.append(thread)
        thread.start()
