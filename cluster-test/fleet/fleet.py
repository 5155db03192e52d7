"""Keeps the clients running, and supplies them with records."""

import itertools
import re
import signal
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from datetime import datetime

from clients import PARTITIONS, SDKS, ClientSpec
from driver import Driver
from feeder import Feeder
from fleet_cluster import FleetCluster
from harness.rest_api import RestApi
from history import History, Record
from webhook import serving_webhook

FEEDER = ClientSpec("reference", "producer")


@dataclass
class Client:
    """A running client."""

    spec: ClientSpec
    history: History
    started_at: float
    addresses: str = ""


class Fleet:
    """The drivers and the running clients of one cluster."""

    def __init__(
        self, cluster: FleetCluster, specs: list[ClientSpec], rate: float, cleanup: ExitStack
    ) -> None:
        """Start the drivers for these clients, and the load. Both end when `cleanup` is closed."""
        self.cluster, self.specs, self.rate, self._cleanup = cluster, specs, rate, cleanup
        self.clients: dict[str, Client] = {}
        self.allows_fencing = False
        """Whether a transactional producer may end with a fatal error. Nothing waits for it afterwards."""
        # Keeps a `send` command from following the `stop` command of its client.
        self._commands = threading.Lock()
        self._stopped = threading.Event()
        self._events = cleanup.enter_context((cluster.logs / "events.log").open("ab", buffering=0))
        self._drivers = {
            library: cleanup.enter_context(closing(Driver(library, cluster, self._observe)))
            for library in {spec.library for spec in specs if spec.role != "webhook"}
        }
        self._feeder = Feeder(cluster, rate, self._expect_delivery)
        for partition in PARTITIONS:
            self._start_thread(self._feeder.run, partition, self._stopped)
        self._start_thread(self._send_records)
        cleanup.callback(self._stopped.set)

    def start(self, name: str, spec: ClientSpec, first_broker: int, partitions: Sequence[int]) -> None:
        """Start a client whose list of addresses begins with this broker."""
        if spec.role == "webhook":
            url = self._cleanup.enter_context(
                serving_webhook(lambda value: self._observe("done", name, value))
            )
            self.clients[name] = Client(spec, History(partitions), time.monotonic())
            body = {"name": name, "topics": [spec.topic], "url": url, "from": "earliest"}
            self.cluster.create("subscriptions", body)
            return
        scheme, listener = (self.cluster.http_scheme, "http") if spec.library in SDKS else ("", "kafka")
        brokers = sorted(self.cluster.brokers, key=lambda broker: broker.number != first_broker)
        addresses = ",".join(f"{scheme}127.0.0.1:{broker.ports[listener]}" for broker in brokers)
        with self._commands:
            self.clients[name] = Client(spec, History(partitions), time.monotonic(), addresses)
            self._command(spec, "start", name, spec.role, spec.topic, addresses)

    def stop(self, name: str) -> None:
        """Stop a client, and delete its queue."""
        with self._commands:
            spec = self.clients.pop(name).spec
            self._command(spec, "stop", name)
        if spec.role == "worker":
            RestApi(self.cluster).call("DELETE", f"queues/{name}")

    @contextmanager
    def restarting(self, role: str) -> Iterator[None]:
        """Stop the consumers with this role, and start them again. They must receive what they missed."""
        clients = {name: client for name, client in self.clients.items() if client.spec.role == role}
        with self._commands:
            for name, client in clients.items():
                self._command(client.spec, "stop", name)
        yield
        with self._commands:
            for name, client in clients.items():
                self._command(client.spec, "start", name, role, client.spec.topic, client.addresses)

    @contextmanager
    def pausing_drivers(self) -> Iterator[None]:
        """Suspend the clients' processes, and send them no commands. The feeder and the webhook continue."""
        with self._commands, ExitStack() as resume:
            for driver in self._drivers.values():
                driver.process.send_signal(signal.SIGSTOP)
                resume.callback(driver.process.send_signal, signal.SIGCONT)
            yield

    def list_histories(self) -> dict[ClientSpec, History]:
        """Return the histories of the feeder and of the running clients, in the order of a report."""
        clients = sorted(self.clients.values(), key=lambda client: self.specs.index(client.spec))
        return {FEEDER: self._feeder.history} | {client.spec: client.history for client in clients}

    def wait_for_clients(
        self, list_partitions: Callable[[History], list[int]], timeout_secs: float
    ) -> dict[str, list[int]]:
        """Wait until the function lists no partition of any client. Return those that remain, by client."""
        deadline = time.monotonic() + timeout_secs
        while True:
            for library, driver in self._drivers.items():
                if driver.process.poll() is not None:
                    raise RuntimeError(f"the driver of {library} has exited")
            histories = [
                (spec, history)
                for spec, history in self.list_histories().items()
                if not (self.allows_fencing and spec.may_be_fenced and history.has_ended)
            ]
            remaining = {
                spec.name: found for spec, history in histories if (found := list_partitions(history))
            }
            if not remaining or time.monotonic() >= deadline:
                return remaining
            time.sleep(0.2)

    def log(self, *fields: object) -> None:
        """Append a line to events.log."""
        self._events.write(f"{datetime.now():%H:%M:%S.%f} {' '.join(map(str, fields))}\n".encode())

    def _start_thread(self, run: Callable[..., None], *arguments: object) -> None:
        thread = threading.Thread(target=run, args=arguments, daemon=True)
        thread.start()
        self._cleanup.callback(thread.join)

    def _command(self, spec: ClientSpec, *fields: object) -> None:
        self.log(*fields)
        self._drivers[spec.library].send(*fields)

    def _observe(self, event: str, name: str, detail: str) -> None:
        if not self._stopped.is_set() and (client := self.clients.get(name)):
            kind = classify_error(detail) if event == "error" else detail
            client.history.observe(event, kind, time.monotonic())
            self.log(event, name, detail)

    def _expect_delivery(self, record: Record) -> None:
        self.log("fed", record.partition, record.value)
        for client in list(self.clients.values()):
            if not client.spec.is_producer and record.sent_at >= client.started_at:
                client.history.expect(record)

    def _send_records(self) -> None:
        numbers, partitions = itertools.count(), itertools.cycle(PARTITIONS)
        while not self._stopped.wait(1 / self.rate / len(PARTITIONS)):
            partition = next(partitions)
            with self._commands:
                for name, client in list(self.clients.items()):
                    if client.spec.is_producer and partition in client.history.partitions:
                        value, now = f"w{next(numbers)}", time.monotonic()
                        client.history.expect(Record(value, partition, now, now))
                        self._command(client.spec, "send", name, partition, value)


def classify_error(text: str) -> str:
    """Return the Altair or Kafka error code in the text, or else its innermost cause."""
    code = re.search(r"ALT-\d+|\b[A-Z]*_[A-Z_]+\b", text)
    return code[0] if code else text.rpartition(": ")[2][:60]
