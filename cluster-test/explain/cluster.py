"""Clusters of real brokers on this machine, each with files and ports of its own."""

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

BIN = Path(os.environ.get("ALTAIR_BIN", Path(__file__).parents[2] / "target" / "debug"))


@dataclass
class Broker:
    """A broker's place, and its process while it runs."""

    number: int
    folder: Path
    ports: dict[str, int]
    settings: dict[str, dict[str, Any]] = field(default_factory=dict)
    environment: dict[str, str] = field(default_factory=dict)
    process: subprocess.Popen[bytes] | None = None


def free_ports(count: int) -> list[int]:
    """Ports that nobody has now."""
    sockets = [socket.socket() for _ in range(count)]
    for one in sockets:
        one.bind(("127.0.0.1", 0))
    ports = [int(one.getsockname()[1]) for one in sockets]
    for one in sockets:
        one.close()
    return ports


class Cluster:
    """A cluster that ends with the `with` that made it."""

    def __init__(
        self,
        count: int = 3,
        change: Callable[[Broker], None] = lambda broker: None,
        becomes_healthy: bool = True,
    ) -> None:
        """Prepare brokers; `change` may alter the settings and the environment of each."""
        self.becomes_healthy = becomes_healthy
        self.folder = tempfile.TemporaryDirectory(prefix="altair-why-")
        doors = ["grpc", "http", "peer", "kafka"]
        ports = free_ports(count * len(doors))
        self.brokers = [
            Broker(
                number + 1,
                Path(self.folder.name) / str(number + 1),
                dict(zip(doors, ports[number::count], strict=True)),
            )
            for number in range(count)
        ]
        self.environment: dict[str, str] = {}
        for broker in self.brokers:
            broker.folder.mkdir()
            change(broker)

    def __enter__(self) -> "Cluster":
        """Start all brokers, and wait until the cluster is healthy."""
        for broker in self.brokers:
            self.start(broker.number)
        if self.becomes_healthy:
            self.cli("cluster", "health", "--wait", "--brokers", str(len(self.brokers)))
        return self

    def __exit__(
        self, kind: type[BaseException] | None, fault: BaseException | None, trace: TracebackType | None
    ) -> None:
        """Kill what still runs, and forget its data."""
        for broker in self.brokers:
            if kind is not None:
                print((broker.folder / "log").read_text(errors="replace")[-2000:])
            self.kill(broker.number)
        self.folder.cleanup()

    def start(self, number: int) -> None:
        """Start a broker."""
        broker = self.brokers[number - 1]
        seeds = [f"127.0.0.1:{other.ports['peer']}" for other in self.brokers]
        settings: dict[str, dict[str, Any]] = {
            "cluster": {"bootstrap_expect": len(self.brokers), "seeds": seeds},
            "node": {"id": number, "worker_threads": 1},
            "storage": {"data_dir": str(broker.folder / "data")},
            "push": {"allow": ["127.0.0.1/32"]},
            **{door: {"addr": f"127.0.0.1:{port}"} for door, port in broker.ports.items()},
        }
        for section, keys in broker.settings.items():
            settings.setdefault(section, {}).update(keys)
        config = broker.folder / "altair.yaml"
        config.write_text(json.dumps(settings))
        with (broker.folder / "log").open("ab") as log:
            command = [str(BIN / "altair"), "serve", "--config", str(config)]
            environment = {**os.environ, **broker.environment}
            broker.process = subprocess.Popen(command, stdout=log, stderr=log, env=environment)

    def kill(self, number: int) -> None:
        """Kill a broker as a power cut would."""
        process = self.brokers[number - 1].process
        if process is not None:
            process.send_signal(signal.SIGKILL)
            process.wait()
            self.brokers[number - 1].process = None

    def addresses(self, door: str) -> str:
        """Where clients reach the brokers."""
        return ",".join(f"127.0.0.1:{broker.ports[door]}" for broker in self.brokers)

    def run(self, *arguments: str, **environment: str) -> subprocess.CompletedProcess[str]:
        """Run altair-cli."""
        known = {**os.environ, "ALTAIR_ADDR": self.addresses("grpc"), **self.environment, **environment}
        return subprocess.run(
            [str(BIN / "altair-cli"), "--timeout", "60s", *arguments],
            capture_output=True,
            text=True,
            env=known,
            check=False,
        )

    def cli(self, *arguments: str, **environment: str) -> str:
        """Run altair-cli, which has to succeed."""
        done = self.run(*arguments, **environment)
        if done.returncode != 0:
            raise RuntimeError(f"altair-cli {' '.join(arguments)}: {done.stdout}{done.stderr}")
        return done.stdout

    def explain(self, *subject: str) -> dict[str, Any]:
        """Ask why."""
        done = self.run("explain", *subject, "-o", "json")
        if done.returncode not in (0, 10):
            return {"causes": [], "lines": [done.stderr], "state": "no answer"}
        answer: dict[str, Any] = json.loads(done.stdout)
        if (done.returncode == 10) != bool(answer["causes"]):
            raise RuntimeError(f"status {done.returncode} with {answer}")
        return answer


class Work:
    """Threads that go on until the `with` ends."""

    def __init__(self) -> None:
        """Begin with none."""
        self.over = threading.Event()
        self.threads: list[threading.Thread] = []

    def __enter__(self) -> "Work":
        """Begin."""
        return self

    def __exit__(
        self, kind: type[BaseException] | None, fault: BaseException | None, trace: TracebackType | None
    ) -> None:
        """End all of them."""
        self.over.set()
        for thread in self.threads:
            thread.join()

    def begin(self, does: Callable[[], None]) -> None:
        """Do something beside everything else."""
        thread = threading.Thread(target=does, daemon=True)
        self.threads.append(thread)
        thread.start()
