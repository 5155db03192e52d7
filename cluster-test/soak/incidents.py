"""Takes three brokers with 512 MiB each through incidents that must not exhaust their memory.

No broker may be killed, and in every incident a healthy producer, consumer and worker must keep working.
"""

import argparse
import logging
import os
import shutil
import signal
import tempfile
import time
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from altair_client import AltairError, Client
from confluent_kafka import Consumer, KafkaError, Producer

import large_requests
import slow_readers
from churn import KAFKA
from harness.cluster import BROKERS, SLOW_FAILURE_DETECTION, Document
from harness.report import reporting_failure
from harness.wait import RETRY_TIMEOUT_SECS, UnavailableError, eventually, require, wait_until
from large_requests import LargeRequests
from limited_cluster import MIB, LimitedCluster
from slow_readers import SlowReaders

MIN_EXPLAINED = 0.8
"""The part of a broker's allocated memory, and so of its anonymous memory, that the metrics must show."""
HEALTHY_RECORDS = 30
OUTCOME_UNKNOWN = "ALT-3006"


@dataclass(frozen=True)
class IncidentSize:
    """The loads of one run. Clients are counted per protocol or kind of read."""

    backlog_mib: int
    stalled_streams: int
    slow_readers: int
    failed_jobs: int
    large_requests: int
    request_bytes: int
    tolerated_mib: int
    """The error of the allocator's statistics, which a small load cannot outweigh."""


QUICK = IncidentSize(
    backlog_mib=60,
    stalled_streams=150,
    slow_readers=20,
    failed_jobs=20_000,
    large_requests=8,
    request_bytes=8 * MIB,
    tolerated_mib=16,
)
FULL = IncidentSize(
    backlog_mib=480,
    stalled_streams=300,
    slow_readers=100,
    failed_jobs=1_000_000,
    large_requests=50,
    request_bytes=8 * MIB,
    tolerated_mib=0,
)


def produce(producer: Producer, topic: str, values: Iterable[bytes], partitions: int) -> None:
    """Write the values, and require that all are acknowledged."""
    errors: list[KafkaError] = []

    def on_delivery(error: KafkaError | None, _: object) -> None:
        if error:
            errors.append(error)

    for index, value in enumerate(values):
        while len(producer) >= 50_000:
            producer.poll(0.1)
        producer.produce(
            topic,
            value,
            partition=index % partitions,
            on_delivery=on_delivery,
        )
    assert producer.flush(RETRY_TIMEOUT_SECS) == 0 and not errors, f"writing to {topic} failed: {errors[:1]}"


class HealthyClients:
    """A Kafka producer, a Kafka consumer group and a Python worker, with default settings."""

    def __init__(self, cluster: LimitedCluster, cleanup: ExitStack) -> None:
        """Create the topic `jobs` and the queue `work`, in which other jobs fail."""
        cluster.create("topics", {"name": "jobs", "partitions": 3})
        cluster.create("topics", {"name": "events", "partitions": 3})
        cluster.create(
            "queues", {"name": "work", "topics": ["jobs"], "from": "earliest", "backoff": "1h..2h"}
        )
        self.producer = Producer(KAFKA)
        self.consumer = Consumer(KAFKA | {"group.id": "healthy", "auto.offset.reset": "earliest"})
        self.consumer.subscribe(["events"])
        self.client = cleanup.enter_context(Client(["http://127.0.0.1:8081", "http://127.0.0.1:8082"]))
        self.rounds = 0

    def work(self, max_jobs: int) -> set[str]:
        """Receive and settle jobs, and return those that succeeded. Each request has its own long error."""
        jobs = self.call("receive", {"max": max_jobs, "wait": "1s"})["messages"]
        healthy = {job["value"]: job["lease"] for job in jobs if job["value"].startswith("healthy")}
        failed = [job["lease"] for job in jobs if job["value"] not in healthy]
        if jobs:
            reason = os.urandom(500).hex()
            settlement = {"done": [*healthy.values()], "failed": failed, "reason": reason}
            self.call("settle", settlement)
        return {*healthy}

    def call(self, action: str, body: Document) -> Document:
        """Send a worker's request. Like the SDK's workers, send it again if its outcome is unknown."""

        def attempt() -> Document:
            try:
                response: Document = self.client.request("POST", f"/queues/work/{action}", body)
            except AltairError as error:
                if error.code != OUTCOME_UNKNOWN:
                    raise
                print(f"  the healthy worker repeats a request to {action}: {error}")
                raise UnavailableError(error) from error
            return response

        return eventually(attempt)

    def require_progress(self) -> float:
        """Require that new records are acknowledged, consumed and processed. Return the seconds it took."""
        self.rounds, started = self.rounds + 1, time.monotonic()
        values = {f"healthy-{self.rounds}-{index}" for index in range(HEALTHY_RECORDS)}
        for topic in ("events", "jobs"):
            produce(self.producer, topic, map(str.encode, values), 3)
        unconsumed, unprocessed = set(values), set(values)

        def consume() -> bool:
            records = self.consumer.consume(HEALTHY_RECORDS, 0.1)
            unconsumed.difference_update((record.value() or b"").decode() for record in records)
            return not unconsumed

        def process() -> bool:
            unprocessed.difference_update(self.work(HEALTHY_RECORDS))
            return not unprocessed

        wait_until("the healthy consumer has its records", consume)
        wait_until("the healthy worker has its jobs", process, backoff_secs=0)
        return time.monotonic() - started


class Incidents:
    """The incidents share one cluster, so that each one meets the state that the earlier ones have left."""

    def __init__(self, cluster: LimitedCluster, size: IncidentSize, cleanup: ExitStack) -> None:
        """Start the healthy clients."""
        self.cluster, self.size = cluster, size
        self.healthy = HealthyClients(cluster, cleanup)
        self.healthy.require_progress()
        self.longest_round_secs = 0.0

    def check_healthy_clients(self) -> None:
        """Run one round of the healthy clients."""
        self.require_brokers()
        self.longest_round_secs = max(self.longest_round_secs, self.healthy.require_progress())

    def require_brokers(self) -> None:
        """Require that no broker has been killed."""
        statuses = {number: process.poll() for number, process in self.cluster.processes.items()}
        assert {*statuses.values()} == {None}, f"the exit statuses of the brokers are {statuses}"

    def leaders(self, topic: str) -> list[int]:
        """Return the leader of each partition."""
        leaders = [partition["leader"] for partition in self.cluster.call(f"topics/{topic}")["partitions"]]
        require(all(leaders), f"{topic} has a partition without a leader")
        return leaders

    def stalled_streams(self) -> None:
        """Fill the sockets of streams with small records, and answer their fetches with large ones."""
        cluster, topic, partitions = self.cluster, slow_readers.TOPIC, slow_readers.PARTITIONS
        cluster.create("topics", {"name": topic, "partitions": partitions})
        streams = SlowReaders(cluster.broker(1), [], self.size.stalled_streams, ("SSE", "WebSocket"))
        streams.bytes_per_read = 1
        with streams:
            wait_until("all streams are connected", lambda: streams.connections.total() >= len(streams.kinds))
            for _ in range(100):
                produce(self.healthy.producer, topic, [b"x" * 8000], 1)
            produce(self.healthy.producer, topic, [b"x" * 900_000] * partitions, partitions)
            self.check_healthy_clients()
            self.report("during the stall")
        cluster.delete(f"topics/{topic}")

    def slow_readers(self) -> None:
        """Read a backlog of 1 MB batches slowly, beside one client that replays it at full speed."""
        cluster, topic = self.cluster, slow_readers.TOPIC
        table: Document = {"cleanup_policy": "compact", "key_index": "true"}
        cluster.create("topics", {"name": topic, "partitions": slow_readers.PARTITIONS})
        cluster.create("topics", {"name": slow_readers.TABLE, "partitions": 1, "config": table})
        cluster.create("queues", {"name": slow_readers.QUEUE, "topics": [topic], "from": "earliest"})
        self.healthy.client.put(slow_readers.TABLE, slow_readers.KEY, "x" * 900_000)
        count, value = self.size.backlog_mib * 256, os.urandom(2048).hex().encode()
        produce(Producer(KAFKA | {"linger.ms": 500}), topic, [value] * count, slow_readers.PARTITIONS)
        self.report("after the writes")
        cluster.evict_page_cache()
        led = [index for index, leader in enumerate(eventually(partial(self.leaders, topic))) if leader == 1]
        replay = Consumer(KAFKA | {"group.id": "replay", "auto.offset.reset": "earliest"})
        with SlowReaders(cluster.broker(1), led, self.size.slow_readers) as readers:
            self.wait_beside_healthy_clients("slow readers wait for memory", self.has_waiting_reads)
            replay.subscribe([topic])
            offsets: set[tuple[int | None, int | None]] = set()

            def has_replayed() -> bool:
                offsets.update((record.partition(), record.offset()) for record in replay.consume(count, 2))
                return len(offsets) == count

            self.wait_beside_healthy_clients("the backlog is replayed", has_replayed)
            self.report("during the reads")
            readers.speed_up()
            self.wait_beside_healthy_clients("every kind of slow reader has records", readers.have_read(MIB))
        # Other kinds of readers would fill the budget first, and hide memory that a stream holds uncharged.
        with SlowReaders(cluster.broker(1), led, 2 * self.size.slow_readers, ("SSE", "NDJSON")) as streams:
            self.wait_beside_healthy_clients("the streams have records", streams.have_read(4 * MIB))
            self.report("during the streams")
        print(f"  {readers.connections.total() - len(readers.kinds)} readers had to connect again")
        replay.close()
        cluster.delete(f"queues/{slow_readers.QUEUE}")

    def has_waiting_reads(self) -> bool:
        """Return whether the slow readers have used up the first broker's memory for responses."""
        metrics = eventually(partial(self.cluster.request_text, 1, "GET", "/metrics"))
        return "\naltair_reads_waiting_for_memory 0\n" not in metrics

    def failed_jobs(self) -> None:
        """Let every job of a backlog fail, so that all wait for their retry."""
        produce(self.healthy.producer, "jobs", [b"failing"] * self.size.failed_jobs, 3)
        while (waiting := self.jobs_in_backoff()) < self.size.failed_jobs:

            def has_failed_more() -> bool:
                self.healthy.work(5000)
                return self.jobs_in_backoff() > waiting

            wait_until(f"more than {waiting} jobs have failed", has_failed_more)
        self.check_healthy_clients()
        self.require_explained_memory()

    def jobs_in_backoff(self) -> int:
        """Return the number of jobs that wait for a retry."""
        return int(eventually(lambda: self.cluster.call("queues/work"))["waiting_records"])

    def restart(self) -> None:
        """Kill all brokers, and require that the failed jobs still wait."""
        for broker in BROKERS:
            self.cluster.measure(broker)
        self.cluster.stop(signal.SIGKILL, *BROKERS)
        self.cluster.start(*BROKERS)
        eventually(lambda: self.leaders("jobs") and self.leaders("events"))
        self.check_healthy_clients()
        wait_until("the failed jobs are counted", lambda: self.jobs_in_backoff() == self.size.failed_jobs)

    def large_requests(self) -> None:
        """Send many large requests at once over every protocol, until each has been accepted."""
        topic = large_requests.TOPIC
        config = {"max_batch_bytes": str(large_requests.MAX_BATCH_BYTES)}
        self.cluster.create("topics", {"name": topic, "partitions": 1, "config": config})
        leader = self.cluster.broker(eventually(partial(self.leaders, topic))[0])
        with ExitStack() as connections:
            writers = (
                LargeRequests(leader, self.size.request_bytes, connections).writers()
                * self.size.large_requests
            )
            threads = ThreadPoolExecutor(len(writers))
            writes = [
                threads.submit(eventually, write, retry_on=large_requests.RETRIABLE) for write in writers
            ]
            while not all(write.done() for write in writes):
                self.check_healthy_clients()
            for write in writes:
                write.result()
            self.check_healthy_clients()
            self.require_explained_memory()

    def wait_beside_healthy_clients(self, description: str, condition: Callable[[], bool]) -> None:
        """Wait for a condition, with a round of the healthy clients before each check."""

        def holds() -> bool:
            self.check_healthy_clients()
            return condition()

        wait_until(description, holds, timeout_secs=2 * RETRY_TIMEOUT_SECS)

    def require_explained_memory(self) -> None:
        """Require that the component metrics of every broker show most of its memory."""

        def check(broker: int) -> None:
            sample = self.cluster.measure(broker)
            overhead = sample["allocator_overhead_mib"]
            minimum = overhead + MIN_EXPLAINED * (sample["memory_mib"] - overhead - self.size.tolerated_mib)
            sizes = {name: round(value) for name, value in sample.items() if name.endswith("_mib")}
            require(
                sample["explained_mib"] >= minimum, f"the metrics of broker {broker} show too little: {sizes}"
            )

        for broker in BROKERS:
            eventually(partial(check, broker), timeout_secs=60)

    def report(self, moment: str) -> None:
        """Print each broker's memory. Fails if its peak was above the limit."""
        samples = [self.cluster.measure(broker) for broker in BROKERS]
        keys = {
            "anonymous": "memory",
            "in metrics": "explained",
            "of which overhead": "allocator_overhead",
            "peak": "peak_memory",
        }
        figures = {
            name: "/".join(f"{sample[f'{key}_mib']:.0f}" for sample in samples) for name, key in keys.items()
        }
        print(f"  {moment}, MiB:", ", ".join(f"{name} {figure}" for name, figure in figures.items()))


def main() -> None:
    """Run the incidents, and exit with an error if one fails."""
    names = ["stalled-streams", "slow-readers", "failed-jobs", "restart", "large-requests"]
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("work_dir", type=Path)
    parser.add_argument("bin_dir", type=Path)
    parser.add_argument(
        "incidents", nargs="*", choices=names, help="all by default; `restart` follows `failed-jobs`"
    )
    parser.add_argument("--full", action="store_true")
    arguments = parser.parse_intermixed_args()
    logs = arguments.work_dir.resolve() / "logs"
    shutil.rmtree(logs, ignore_errors=True)
    logs.mkdir(parents=True)
    logging.basicConfig(filename=logs / "clients.log", format="%(asctime)s %(message)s")
    with ExitStack() as cleanup:
        directory = Path(cleanup.enter_context(tempfile.TemporaryDirectory(dir=logs.parent)))
        cluster = LimitedCluster(arguments.bin_dir.resolve(), directory, logs)
        cluster.settings = SLOW_FAILURE_DETECTION | {"node.worker_threads": "2"}
        cleanup.callback(cluster.kill, *BROKERS)
        cluster.start(*BROKERS)
        eventually(cluster.require_health)
        incidents = Incidents(cluster, FULL if arguments.full else QUICK, cleanup)
        for name in arguments.incidents or names:
            print(name)
            with reporting_failure(name):
                started, incidents.longest_round_secs = time.monotonic(), 0
                getattr(incidents, name.replace("-", "_"))()
                incidents.report("afterwards")
            longest = incidents.longest_round_secs
            print(f"  {time.monotonic() - started:.0f} s; the longest healthy round took {longest:.1f} s")
    print("passed")


if __name__ == "__main__":
    main()
