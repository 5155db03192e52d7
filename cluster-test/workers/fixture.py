"""The resources of one scenario: a topic, and a queue on it with a worker for each language."""

import subprocess
from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path

from history import find_violation, parse
from support import TIMEOUT_SECS, Document, RestApi, running, wait_until

ALL_JOBS = range(1 << 32)


@dataclass
class Worker:
    """A driver process. Its output includes that of the processes that it replaced."""

    queue: str
    output: Path
    process: subprocess.Popen[bytes]

    def attempts(self, kind: str, job: int | range = ALL_JOBS) -> list[int]:
        """Return the attempt numbers in the events of this kind, for one job or a range of jobs."""
        jobs = job if isinstance(job, range) else [job]
        events = parse(self.output.read_text())
        return [event.attempt for event in events if event.kind == kind and event.job in jobs]

    def wait_for(self, kind: str, job: int | range = ALL_JOBS, count: int = 1) -> None:
        """Wait until the driver has reported this many matching events."""

        def is_reported() -> bool:
            assert self.process.poll() is None, f"the worker of {self.queue} exited"
            return len(self.attempts(kind, job)) >= count

        wait_until(f"{self.queue} reports {kind} {count} times (job: {job})", is_reported)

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
    processes: ExitStack
    workers: list[Worker] = field(default_factory=list)
    keys: list[str | None] = field(default_factory=list)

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

    def start_workers(
        self, concurrency: int = 4, prefetch: int = 1000, first_broker: int = 1, password: str = ""
    ) -> list[Worker]:
        """Start one worker per language. With a password, they log in as the user `worker`."""
        brokers = sorted(self.api.cluster.brokers, key=lambda broker: broker.number != first_broker)
        urls = ",".join(f"http://127.0.0.1:{broker.ports['http']}" for broker in brokers)
        variables = {"ALTAIR_ADDR": ",".join(f"127.0.0.1:{broker.ports['grpc']}" for broker in brokers)}
        if password:
            variables.update(ALTAIR_USER="worker", ALTAIR_PASSWORD=password)
        self.workers = []
        for language, driver in self.drivers.items():
            queue, output = f"{self.topic}-{language}", self.directory / language
            process = running([*driver, urls, queue, str(concurrency), str(prefetch)], output, **variables)
            self.workers.append(Worker(queue, output, self.processes.enter_context(process)))
        return self.workers

    def finish(self) -> None:
        """Wait until the queues are empty, stop the workers, and check their histories."""
        for worker in self.workers:
            worker.wait_for("end", len(self.keys) - 1)
            self.api.wait_for_queue(worker.queue, lag_records=0)
            worker.process.terminate()
        for worker in self.workers:
            worker.expect_exit(0, "stopped")
            worker.expect("violation", find_violation(self.keys, parse(worker.output.read_text())), None)
