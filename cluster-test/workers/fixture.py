"""The resources of one scenario: a topic, and a queue on it with a worker for each language."""

import re
import subprocess
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path

from child_process import running
from harness.cluster import Document
from harness.rest_api import RestApi
from harness.wait import TIMEOUT_SECS, wait_until
from history import Event, find_violation, parse

ALL_JOBS = range(1 << 32)
PYTHON_WORKERS = ("python", "asyncio")
HTTP_WORKERS = (*PYTHON_WORKERS, "js", "go")


@dataclass
class Worker:
    """A driver process. All processes of a language in one fixture share their output."""

    language: str
    queue: str
    output: Path
    process: subprocess.Popen[bytes]

    def events(self) -> list[Event]:
        """Return the events that the handlers have reported."""
        return parse(self.output.read_text())

    def attempts(self, kind: str, job: int | range = ALL_JOBS) -> list[int]:
        """Return the attempt numbers in the events of this kind, for one job or a range of jobs."""
        jobs = job if isinstance(job, range) else [job]
        return [event.attempt for event in self.events() if event.kind == kind and event.job in jobs]

    def wait_for(self, kind: str, job: int | range = ALL_JOBS, count: int = 1) -> None:
        """Wait until the driver has reported this many matching events."""
        description = f"reports {kind} {count} times (job: {job})"
        self.wait_until(description, lambda _: len(self.attempts(kind, job)) >= count)

    def wait_until(self, description: str, condition: Callable[[Worker], object]) -> None:
        """Wait until the condition holds for this worker, which must keep running."""

        def holds() -> object:
            assert self.process.poll() is None, f"the worker of {self.queue} exited before it {description}"
            return condition(self)

        wait_until(f"{self.queue} {description}", holds)

    def lines(self, pattern: str) -> list[str]:
        """Return the lines of the output that contain a match of the pattern."""
        return [line for line in self.output.read_text().splitlines() if re.search(pattern, line)]

    def expect(self, description: str, actual: object, expected: object) -> None:
        """Fail unless the values are equal."""
        assert actual == expected, f"{self.queue}: {description}: expected {expected}, got {actual}"

    def expect_exit(self, code: int, *lines: str) -> None:
        """Wait for the process to exit with this code, having printed one of these lines."""
        self.expect("exit code", self.process.wait(TIMEOUT_SECS), code)
        assert set(lines) & set(self.output.read_text().splitlines()), f"{self.queue} did not print {lines}"

    def kill(self) -> None:
        """Kill the process with SIGKILL, and record that its handlers have ended."""
        self.expect("exit code before the kill", self.process.poll(), None)
        self.process.kill()
        self.process.wait()
        with self.output.open("a") as file:
            file.write("\nkilled 0 0\n")


@dataclass
class ScenarioFixture:
    """Runs all languages on the same records, so that they experience the same faults."""

    topic: str
    api: RestApi
    drivers: dict[str, list[str]]
    directory: Path
    job_count: int
    long_job_secs: int
    call_count: int
    processes: ExitStack
    workers: list[Worker] = field(default_factory=list)
    keys: list[str | None] = field(default_factory=list)

    def restrict(self, *languages: str) -> None:
        """Leave out the other languages, because the scenario does not apply to them."""
        self.drivers = {name: driver for name, driver in self.drivers.items() if name in languages}

    def with_topic(self, suffix: str) -> ScenarioFixture:
        """Return a fixture for another topic, with its own queues, jobs and workers."""
        (directory := self.directory / suffix).mkdir()
        return replace(self, topic=f"{self.topic}.{suffix}", directory=directory, workers=[], keys=[])

    def create_queues(self, partitions: int = 1, replicas: int = 1, **settings: object) -> None:
        """Create the topic and the queues. By default they are keyed, and no lease expires."""
        self.api.create_topic(self.topic, partitions, replicas)
        settings = {"mode": "keyed-queue", "lease": "1h", "backoff": "20ms..100ms", **settings}
        for language in self.drivers:
            self.api.call("POST", "queues", name=f"{self.topic}-{language}", topics=[self.topic], **settings)

    def produce(self, jobs: Sequence[Document]) -> None:
        """Write jobs, which get consecutive IDs from 0."""
        self.api.produce(
            self.topic, [{"id": number, **job} for number, job in enumerate(jobs, len(self.keys))]
        )
        self.keys += [job.get("key") for job in jobs]

    def held_job(self, key: str | None, gate: str = "gate") -> Document:
        """Return a job whose handler runs until the gate is opened."""
        return {"key": key, "action": "hold", "path": str(self.directory / gate)}

    def open_gate(self, gate: str = "gate") -> None:
        """Let the handlers of held jobs return."""
        (self.directory / gate).touch()

    def leader(self) -> int:
        """Return the broker that leads the topic's first partition."""
        return int(self.api.call("GET", f"topics/{self.topic}")["partitions"][0]["leader"])

    def dead_letters(self, worker: Worker) -> list[Document]:
        """Return the dead letters of a worker's queue, whose dead-letter topic must be `TOPIC.dlq`."""
        letters = self.api.call("GET", f"dlq/{self.topic}.dlq/messages?limit=1000")["dead_letters"]
        return [letter for letter in letters if letter["queue"] == worker.queue]

    @contextmanager
    def outlasting_lease(self, lease: str) -> Iterator[None]:
        """Take a lease on one of the topic's records in another queue, and wait on exit until it expires."""
        queue = f"{self.topic}-timer"
        self.api.call("POST", "queues", name=queue, topics=[self.topic], lease=lease, backoff="1ms..1ms")

        def receive() -> list[Document]:
            return list(self.api.call("POST", f"queues/{queue}/receive", max=1000, wait="20s")["messages"])

        wait_until("a lease starts", receive)
        yield
        wait_until("the lease expires", lambda: any(message["attempt"] > 1 for message in receive()))

    def start_worker(
        self,
        language: str,
        concurrency: int = 4,
        prefetch: int = 1000,
        *,
        first_broker: int = 1,
        urls: Sequence[str] = (),
        queue: str = "",
        environment: dict[str, str] | None = None,
    ) -> Worker:
        """Start a driver. By default it connects to all brokers, and works on its language's queue."""
        brokers = sorted(self.api.cluster.brokers, key=lambda broker: broker.number != first_broker)
        urls = urls or [f"http://127.0.0.1:{broker.ports['http']}" for broker in brokers]
        addresses = ",".join(f"127.0.0.1:{broker.ports['grpc']}" for broker in brokers)
        queue, output = queue or f"{self.topic}-{language}", self.directory / language
        command = [*self.drivers[language], ",".join(urls), queue, str(concurrency), str(prefetch)]
        process = running(command, output, **{"ALTAIR_ADDR": addresses, **(environment or {})})
        return Worker(language, queue, output, self.processes.enter_context(process))

    def start_workers(
        self, concurrency: int = 4, prefetch: int = 1000, first_broker: int = 1, **environment: str
    ) -> list[Worker]:
        """Start one worker per language."""
        self.workers = [
            self.start_worker(
                language, concurrency, prefetch, first_broker=first_broker, environment=environment
            )
            for language in self.drivers
        ]
        return self.workers

    def finish(self) -> None:
        """Wait until the queues are empty, stop the workers, and check their histories."""
        for worker in self.workers:
            worker.wait_for("end", len(self.keys) - 1)
            self.api.wait_for_queue(worker.queue, lag_records=0)
            worker.process.terminate()
        for worker in self.workers:
            worker.expect_exit(0, "stopped")
            worker.expect("violation", find_violation(self.keys, worker.events()), None)
