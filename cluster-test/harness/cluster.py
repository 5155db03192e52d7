"""Runs clusters of real broker processes on this machine, each with its own directory and ports."""

import atexit
import json
import os
import random
import signal
import socket
import subprocess
import tempfile
import threading
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path
from types import TracebackType
from typing import Any

BIN_DIR = Path(os.environ.get("ALTAIR_BIN", Path(__file__).parents[2] / "target" / "debug"))

# broker/local/src/supervise/port_reservation.rs defines these blocks of ports and explains the protocol.
FIRST_PORT = 10_300
PORTS_PER_BLOCK = 10
BLOCK_COUNT = 270


@dataclass
class Broker:
    """The directory, ports and settings of a broker, and its process while it is running."""

    number: int
    directory: Path
    ports: dict[str, int]
    settings: dict[str, dict[str, Any]] = field(default_factory=dict)
    environment: dict[str, str] = field(default_factory=dict)
    process: subprocess.Popen[bytes] | None = None
    binary: Path = BIN_DIR / "altair"


def free_ports(count: int) -> list[int]:
    """Return loopback TCP ports on which nothing is listening, and reserve them until this process exits."""
    ports: list[int] = []
    for block in random.sample(range(BLOCK_COUNT), BLOCK_COUNT):
        first = FIRST_PORT + block * PORTS_PER_BLOCK
        lock = socket.socket(type=socket.SOCK_DGRAM)
        if not try_bind(lock, first):
            lock.close()
            continue
        atexit.register(lock.close)
        for port in range(first, first + PORTS_PER_BLOCK):
            with socket.socket() as probe:
                probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                if try_bind(probe, port):
                    ports.append(port)
        if len(ports) >= count:
            return ports[:count]
    raise RuntimeError("not enough free ports")


def try_bind(sock: socket.socket, port: int) -> bool:
    """Bind the socket to a loopback port, and return whether that succeeded."""
    try:
        sock.bind(("127.0.0.1", port))
    except OSError:
        return False
    return True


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
        with ExitStack() as on_failure:
            on_failure.push(self)
            for broker in self.brokers:
                self.start(broker.number)
            if self.wait_until_healthy:
                self.cli("cluster", "health", "--wait", "--brokers", str(len(self.brokers)))
            on_failure.pop_all()
        return self

    def __exit__(
        self, exc_type: type[BaseException] | None, exc: BaseException | None, traceback: TracebackType | None
    ) -> None:
        """Kill the brokers and delete their data. After an exception, print the end of their logs first."""
        for broker in self.brokers:
            if exc_type is not None and (broker.directory / "log").exists():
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
            command = [str(broker.binary), "serve", "--config", str(config)]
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
