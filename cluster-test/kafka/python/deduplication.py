"""Checks that a client's retries are duplicates, and that new records under reused sequence numbers are not.

Usage: deduplication.py WORK_DIR CLIENT BOOTSTRAP TOPIC [--kill-file FILE]

The client's line producer takes the bootstrap servers and a compression codec as arguments. It sends one
record for each input line `TOPIC VALUE [KEY]`, and prints the record's offset or an error. With
CONCURRENT set, it must not wait for one record before it sends the next.

With a kill file, the test makes concurrent sends while responses are dropped and KILLS leaders are killed.
"""

import contextlib
import itertools
import json
import math
import os
import subprocess
import sys
import threading
import time
import urllib.error
import urllib.request
import uuid
from collections.abc import Iterator
from pathlib import Path
from typing import IO

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from harness.wait import wait_until
from response_proxy import ResponseProxy

WORK_DIR, CLIENT, BOOTSTRAP, TOPIC = sys.argv[1:5]
TOPICS_URLS = [f"{url}/api/v1/topics" for url in os.environ["SCHEMA_REGISTRY_URL"].split(",")]
CODECS = ["none", "gzip"] if CLIENT == "kafkajs" else ["none", "gzip", "snappy", "lz4", "zstd"]
# These clients send further batches to a partition before its first response.
PIPELINING_CLIENTS = ["java-4", "java-3", "confluent"]
# These clients give a retry other sequence numbers or other records, so they can write duplicates.
RENUMBERING_CLIENTS = ["kafkajs", "platformatic"]
CONCURRENT_SENDS = 30


class LineProducer:
    """The pipes of a running line producer."""

    def __init__(self, records: IO[str], results: IO[str]) -> None:
        """Wrap the standard input and output of the process."""
        self._records, self._results = records, results

    def send(self, topic: str, values: list[str]) -> None:
        """Send records without waiting for their results."""
        self._records.writelines(f"{topic} {value}\n" for value in values)
        self._records.flush()

    def result(self) -> str:
        """Wait for the next offset or error."""
        return self._results.readline().strip()

    def expect_offsets(self, offsets: range) -> None:
        """Check that the next records are acknowledged with these offsets."""
        results = [self.result() for _ in offsets]
        assert results == [str(offset) for offset in offsets], f"expected offsets {offsets}, got {results}"

    def write_each(self, topic: str, values: list[str], first_offset: int) -> None:
        """Write one batch per record, and check the offsets."""
        for offset, value in enumerate(values, first_offset):
            self.send(topic, [value])
            self.expect_offsets(range(offset, offset + 1))


@contextlib.contextmanager
def start_producer(proxy: ResponseProxy, codec: str, client: str = CLIENT) -> Iterator[LineProducer]:
    """Run the client's line producer behind the proxy."""
    command = [
        str(Path(__file__).parents[1] / "run-client"),
        WORK_DIR,
        f"lines-{client}",
        proxy.bootstrap,
        codec,
    ]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdin and process.stdout
        try:
            yield LineProducer(process.stdin, process.stdout)
        finally:
            process.kill()


def call_topics_api(method: str, path: str, url: str = TOPICS_URLS[0]) -> bytes:
    """Send a REST request for a topic."""
    with urllib.request.urlopen(urllib.request.Request(f"{url}/{path}", method=method)) as response:
        return bytes(response.read())


def wait_for_topic(topic: str) -> None:
    """Wait until every broker can describe the topic. The test runner limits the time."""
    wait_until(
        f"every broker has {topic}",
        lambda: all(call_topics_api("GET", topic, url) for url in TOPICS_URLS),
        timeout_secs=math.inf,
        retry_on=(urllib.error.HTTPError,),
    )


def create_topic(suffix: str, timestamp_type: str = "CreateTime", partitions: int = 1) -> str:
    """Create a topic and return its name."""
    admin, name = AdminClient({"bootstrap.servers": BOOTSTRAP}), f"{TOPIC}-{suffix}" if suffix else TOPIC
    admin.create_topics([NewTopic(name, partitions, config={"message.timestamp.type": timestamp_type})])[
        name
    ].result()
    wait_for_topic(name)
    return name


def expect_stored(topic: str, values: list[str]) -> None:
    """Check that a topic has exactly these values."""
    page = json.loads(call_topics_api("GET", f"{topic}/messages?from=earliest&limit=100"))
    stored = [message["value"] for message in page["messages"]]
    assert stored == values, f"{topic} has {stored}, expected {values}"


def check_retries(proxy: ResponseProxy, producer: LineProducer, topic: str) -> None:
    """Drop a response, so that the client resends stored batches on a new connection."""
    values = [f"{number}-{'compressible' * 40}" for number in range(20)]
    producer.write_each(topic, values[:1], 0)
    proxy.responses_to_drop = 1
    producer.send(topic, values[1:])
    producer.expect_offsets(range(1, len(values)))
    assert proxy.responses_to_drop == 0, "the client bypassed the proxy"
    expect_stored(topic, values)


def write_and_rename(proxy: ResponseProxy, producer: LineProducer, suffix: str) -> str:
    """Write `a`, `b` and `c`, and return a new name for their topic, under which the sequence restarts."""
    topic = create_topic(suffix)
    producer.write_each(topic, list("abc"), 0)
    call_topics_api("DELETE", topic)
    restored = json.loads(call_topics_api("POST", f"{topic}/undelete?as={topic}-renamed"))
    if CLIENT.startswith("java"):
        # The Java client stops refreshing its metadata if it sees one topic ID under two names.
        proxy.aliases.append([uuid.UUID(restored["topic_id"]).bytes, uuid.uuid4().bytes])
    wait_for_topic(f"{topic}-renamed")
    if CLIENT == "kafkajs":
        # KafkaJS cannot refresh its metadata while a topic that it has used is missing.
        create_topic(suffix)
    return f"{topic}-renamed"


def check_reused_sequences(proxy: ResponseProxy, producer: LineProducer) -> None:
    """Check that the client stores its new records."""
    topic = write_and_rename(proxy, producer, "reused")
    if CLIENT == "kafkajs":
        producer.write_each(topic, list("xyzw"), 3)
        expect_stored(topic, list("abcxyzw"))
    else:
        # Only the timestamps distinguish these records from the stored ones.
        producer.write_each(topic, list("abc"), 3)
        expect_stored(topic, list("abcabc"))


def check_pipelined_reuse(proxy: ResponseProxy, producer: LineProducer) -> None:
    """Put a batch with the expected sequence number in flight behind three that reuse theirs."""
    topic = write_and_rename(proxy, producer, "pipelined")
    proxy.produce_requests = threading.Semaphore(0)
    with proxy.delay:
        for value in "wxyz":
            producer.send(topic, [value])
            assert proxy.produce_requests.acquire(timeout=60), f"the client did not send {value}"
    producer.expect_offsets(range(3, 7))
    expect_stored(topic, list("abcwxyz"))


def check_lost_state_and_gap(producer: LineProducer) -> None:
    """Continue a sequence in a recreated topic, and then in the old topic, where it leaves a gap."""
    topic = create_topic("gap")
    producer.write_each(topic, list("ab"), 0)
    call_topics_api("DELETE", topic)
    call_topics_api("POST", f"{topic}/undelete?as={topic}-old")
    producer.write_each(create_topic("gap"), list("cd"), 0)
    call_topics_api("DELETE", topic)
    call_topics_api("DELETE", f"{topic}-old")
    call_topics_api("POST", f"{topic}-old/undelete?as={topic}")
    wait_for_topic(topic)
    producer.send(topic, ["e"])
    assert producer.result() == "e OUT_OF_ORDER_SEQUENCE_NUMBER"
    producer.write_each(topic, list("fg"), 2)
    expect_stored(topic, list("abfg"))


def check_transactions(proxy: ResponseProxy, producer: LineProducer) -> None:
    """Check that transactions with concurrent sends commit each record once, despite lost responses."""
    # With several partitions, KafkaJS retries a keyless record in another one. Kafka also commits both.
    topic, committed = create_topic("transactions"), ""
    # Six lost responses exhaust the retries of a send, so the next transaction reuses its sequence number.
    for values, lost_responses in [("abc", 1), ("d", 6), ("def", 0), ("ghi", 1), ("m", 0)]:
        proxy.responses_to_drop = lost_responses
        producer.send(topic, [values])
        result = producer.result()
        assert result == "committed" or (result == "aborted" and lost_responses > 0), (values, result)
        committed += values if result == "committed" else ""
    # A commit can return before its marker is written.
    wait_until(
        "the last commit is visible", lambda: "m" in "".join(read_values(topic, 1)), timeout_secs=math.inf
    )
    stored = "".join(sorted(read_values(topic, 1)))
    assert stored == committed, f"{topic} has {stored}, expected {committed}"


def read_values(topic: str, partitions: int) -> Iterator[str]:
    """Yield all values of a topic."""
    consumer = Consumer({"bootstrap.servers": BOOTSTRAP, "group.id": topic, "enable.partition.eof": True})
    unfinished = set(range(partitions))
    consumer.assign([TopicPartition(topic, index, OFFSET_BEGINNING) for index in unfinished])
    while unfinished:
        if (record := consumer.poll(1)) is None:
            continue
        if not (error := record.error()):
            yield (record.value() or b"").decode()
        elif error.code() == KafkaError._PARTITION_EOF:
            unfinished.discard(record.partition() or 0)


def check_concurrent_sends(proxy: ResponseProxy, producer: LineProducer, kill_file: Path) -> None:
    """Check that one producer outlives the faults, and that every acknowledged record is stored."""
    topic, numbers = create_topic("", partitions=3), itertools.count()
    acknowledged: set[str] = set()
    errors: list[str] = []

    def send_round() -> bool:
        """Send records, half of them with keys, and return whether all succeed."""
        values = [f"v{next(numbers)}" for _ in range(CONCURRENT_SENDS)]
        producer.send(
            topic, [f"{value} k{index}" if index % 2 else value for index, value in enumerate(values)]
        )
        failed = [result for _ in values if not (result := producer.result()).isdigit()]
        assert all(failed), "the producer has exited"
        errors.extend(failed)
        # The error of a renumbering client starts with the record's value.
        acknowledged.update(set(values) - {error.split()[0] for error in failed})
        return not failed

    for request in ["kill", "start"] * int(os.environ.get("KILLS", "1")):
        proxy.responses_to_drop = 1
        while proxy.responses_to_drop:
            send_round()
        kill_file.write_text(request)
        while kill_file.exists():
            send_round()
        deadline = time.monotonic() + 60
        while not send_round():
            assert time.monotonic() < deadline, f"the producer is stuck: {errors[-1]}"
    stored = list(read_values(topic, 3))
    duplicates = len(stored) - len(set(stored))
    assert CLIENT in RENUMBERING_CLIENTS or not (errors or duplicates), (duplicates, errors[:3])
    assert acknowledged <= set(stored), f"lost: {sorted(acknowledged - set(stored))[:10]}"
    print(f"{len(acknowledged)} acknowledged, {duplicates} duplicates, {len(errors)} errors", *errors[:1])


def main() -> None:
    """Run all checks for the client."""
    proxy = ResponseProxy(BOOTSTRAP)
    if "--kill-file" in sys.argv:
        os.environ["CONCURRENT"] = "1"
        with start_producer(proxy, "none") as producer:
            check_concurrent_sends(proxy, producer, Path(sys.argv[-1]))
        return
    for codec in CODECS:
        with start_producer(proxy, codec) as producer:
            check_retries(proxy, producer, create_topic(codec))
    with start_producer(proxy, "gzip") as producer:
        check_retries(proxy, producer, create_topic("append-time", "LogAppendTime"))
        check_reused_sequences(proxy, producer)
        if CLIENT in PIPELINING_CLIENTS:
            check_pipelined_reuse(proxy, producer)
    if CLIENT == "kafkajs":
        with start_producer(proxy, "none") as producer:
            check_lost_state_and_gap(producer)
        with start_producer(proxy, "none", "kafkajs-transactions") as producer:
            check_transactions(proxy, producer)
    print("every acknowledged record is stored once")


if __name__ == "__main__":
    main()
