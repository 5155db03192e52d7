"""Runs clusters of real broker processes on this machine, each with its own directory and ports."""

import base64
import http.client
import json
import os
import signal
import ssl
import subprocess
import tempfile
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass, field
from pathlib import Path
from types import TracebackType
from typing import Any, Self

from harness.ports import free_ports
from harness.wait import RETRY_TIMEOUT_SECS, UnavailableError, eventually, require

Document = dict[str, Any]

ROOT = Path(__file__).resolve().parents[2]
BIN_DIR = Path(os.environ.get("ALTAIR_BIN", ROOT / "target/debug")).absolute()
BROKERS = (1, 2, 3)
BASE_PORTS = {"grpc": 7400, "http": 8080, "peer": 7500, "kafka": 9090}
SLOW_FAILURE_DETECTION = {"peer.beat_ms": "300ms", "peer.dead_ms": "2s"}
"""Settings with which brokers that compete for the CPU do not declare each other dead."""


@dataclass
class Broker:
    """The data directory, ports and own settings of a broker, and its latest process."""

    number: int
    directory: Path
    ports: dict[str, int]
    binary: Path
    settings: Document = field(default_factory=dict)
    environment: dict[str, str] = field(default_factory=dict)
    process: subprocess.Popen[bytes] | None = None


class Cluster:
    """Broker processes. As a context manager, it starts them on entry and kills them on exit."""

    def __init__(
        self,
        count: int = len(BROKERS),
        configure: Callable[[Broker], None] = lambda broker: None,
        wait_until_healthy: bool = True,
        *,
        binary: Path = BIN_DIR / "altair",
        directory: Path | None = None,
        logs: Path | None = None,
        base_ports: dict[str, int] | None = None,
    ) -> None:
        """Prepare the brokers. `configure` may change the settings and the environment of each.

        By default, the brokers use a temporary directory and free ports. With `base_ports`, which needs a
        private network namespace, each broker adds its number to these ports.
        """
        self.count, self.wait_until_healthy = count, wait_until_healthy
        self.binary, self.base_ports = binary, base_ports
        self.cleanup = ExitStack()
        self.directory = directory or Path(self.cleanup.enter_context(tempfile.TemporaryDirectory()))
        self.logs = logs or self.directory
        self.settings: Document = {"node.worker_threads": 1, "push.allow": "127.0.0.1/32"}
        """The settings of all brokers, as for `--set`."""
        self.environment: dict[str, str] = {}
        """The variables of altair-cli. HTTP requests use the same credentials."""
        self.tls: ssl.SSLContext | None = None
        """If set, HTTP requests use TLS."""
        self.cli_options = ["--timeout", "60s"]
        self.gateway = 1
        """The broker that receives HTTP requests by default."""
        self.brokers: list[Broker] = []
        for number in range(1, count + 1):
            configure(self.broker(number))

    def __enter__(self) -> Self:
        """Start all brokers, and wait until the cluster is healthy."""
        with ExitStack() as on_failure:
            on_failure.push(self)
            self.start(*range(1, self.count + 1))
            if self.wait_until_healthy:
                self.wait_for_health()
            on_failure.pop_all()
        return self

    def __exit__(
        self, exc_type: type[BaseException] | None, exc: BaseException | None, traceback: TracebackType | None
    ) -> None:
        """Kill the brokers and delete temporary data. After an exception, print the end of their logs."""
        self.kill(*self.processes)
        for broker in self.brokers if exc_type else []:
            with suppress(FileNotFoundError):
                print(self.log(broker.number)[-2000:])
        self.cleanup.close()

    def broker(self, number: int) -> Broker:
        """Return a broker, after preparing it if it is new."""
        for new in range(len(self.brokers) + 1, number + 1):
            if self.base_ports:
                ports = {listener: port + new for listener, port in self.base_ports.items()}
            else:
                ports = dict(zip(BASE_PORTS, free_ports(len(BASE_PORTS)), strict=True))
            self.brokers.append(Broker(new, self.directory / str(new), ports, self.binary))
        return self.brokers[number - 1]

    def broker_settings(self, broker: Broker) -> Document:
        """Return all settings of a broker. By default, one beyond `count` forms a cluster of its own."""
        settings: Document = {"node.id": broker.number, "storage.data_dir": broker.directory.name}
        settings |= {f"{listener}.addr": f"127.0.0.1:{port}" for listener, port in broker.ports.items()}
        if broker.number <= self.count:
            settings |= {"cluster.seeds": self.addresses("peer"), "cluster.bootstrap_expect": self.count}
        return settings | self.settings | broker.settings

    def command(self, broker: Broker) -> list[str]:
        """Return the command that runs a broker in the cluster's directory."""
        options = (f"--set={key}={value}" for key, value in self.broker_settings(broker).items())
        return [str(broker.binary), "serve", *options]

    def start(self, *numbers: int) -> None:
        """Start or restart brokers."""
        for broker in map(self.broker, numbers):
            command, environment = self.command(broker), os.environ | broker.environment
            with (self.logs / f"{broker.number}.log").open("ab") as log:
                broker.process = subprocess.Popen(
                    command, cwd=self.directory, env=environment, stdout=log, stderr=log
                )

    def stop(self, how: signal.Signals, *numbers: int) -> None:
        """Signal brokers and wait until they have exited. `processes` keeps their exit codes."""
        for number in numbers:
            self.processes[number].send_signal(how)
        for number in numbers:
            self.processes[number].wait(RETRY_TIMEOUT_SECS)

    def kill(self, *numbers: int) -> None:
        """Kill brokers with SIGKILL and forget their processes, unlike those of crashed brokers."""
        self.stop(signal.SIGKILL, *self.processes.keys() & numbers)
        for number in numbers:
            self.broker(number).process = None

    @property
    def processes(self) -> dict[int, subprocess.Popen[bytes]]:
        """The latest process of each broker, which may have exited."""
        return {broker.number: broker.process for broker in self.brokers if broker.process}

    def running(self) -> list[int]:
        """Return the brokers whose processes have not exited."""
        return [number for number, process in self.processes.items() if process.poll() is None]

    def log(self, broker: int) -> str:
        """Return everything that a broker has logged."""
        return (self.logs / f"{broker}.log").read_text(errors="replace")

    def addresses(self, listener: str) -> str:
        """Return the comma-separated addresses of this listener on the initial brokers."""
        return ",".join(f"127.0.0.1:{broker.ports[listener]}" for broker in self.brokers[: self.count])

    def run(self, *arguments: str, **environment: str) -> subprocess.CompletedProcess[str]:
        """Run altair-cli."""
        full_environment = {
            **os.environ,
            "ALTAIR_ADDR": self.addresses("grpc"),
            **self.environment,
            **environment,
        }
        return subprocess.run(
            [self.binary.with_name("altair-cli"), *self.cli_options, *arguments],
            cwd=self.directory,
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

    def wait_for_health(self) -> None:
        """Wait until all brokers are alive and all replicas are in sync."""
        self.cli("cluster", "health", "--wait", "--brokers", str(self.count))

    def explain(self, *subject: str) -> dict[str, Any]:
        """Run `altair-cli explain` and return its JSON result."""
        result = self.run("explain", *subject, "-o", "json")
        if result.returncode not in (0, 10):
            return {"causes": [], "lines": [result.stderr], "state": "no response"}
        explanation: dict[str, Any] = json.loads(result.stdout)
        if (result.returncode == 10) != bool(explanation["causes"]):
            raise RuntimeError(f"exit code {result.returncode} does not match the result {explanation}")
        return explanation

    @property
    def http_scheme(self) -> str:
        """The start of the brokers' URLs."""
        return "https://" if self.tls else "http://"

    def http_headers(self) -> dict[str, str]:
        """Return the headers of a JSON request by the administrator."""
        headers = {"Content-Type": "application/json"}
        if password := self.environment.get("ALTAIR_PASSWORD"):
            headers["Authorization"] = "Basic " + base64.b64encode(f"admin:{password}".encode()).decode()
        return headers

    def send(
        self, broker: int, path: str, body: Document | None = None, headers: dict[str, str] | None = None
    ) -> tuple[int, Document]:
        """Send a GET request, or a POST request if there is a body. Return the status and the response."""
        headers, port = self.http_headers() | (headers or {}), self.broker(broker).ports["http"]
        method, payload = ("GET", None) if body is None else ("POST", json.dumps(body).encode())
        connection = (
            http.client.HTTPSConnection("127.0.0.1", port, timeout=10, context=self.tls)
            if self.tls
            else http.client.HTTPConnection("127.0.0.1", port, timeout=10)
        )
        try:
            with closing(connection):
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

    def require_health(self) -> None:
        """Require that every broker is ready and reports a healthy cluster."""
        for broker in range(1, self.count + 1):
            status, response = self.send(broker, "/health/ready?catch_up=false")
            require(status == 200, f"broker {broker} is not ready: {response}")
            response = self.send(broker, "cluster/health")[1]
            # A fixture that is older than ten minutes makes uploads wait until the time is confirmed.
            reasons = response.get("reasons")
            is_only_old = reasons and all("the time jumped" in reason for reason in reasons)
            require(response.get("health") == "healthy" or is_only_old, f"broker {broker} reports {response}")

    def require_leader(self, broker: int, topics: list[str]) -> None:
        """Require that a broker leads the nonempty partitions of these topics, and request it if not."""
        order = sorted(range(1, self.count + 1), key=lambda other: other != broker)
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
