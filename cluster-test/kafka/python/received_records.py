"""Compares the records that applications receive from Altair and from Apache Kafka."""

import argparse
import json
import re
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from confluent_kafka import ConsumerGroupTopicPartitions, TopicPartition
from confluent_kafka.admin import NewPartitions

from consumer_application import TIMEOUT_SECS, Application, wait_until

CLIENTS = ("java-4", "confluent", "franz-go", "kafkajs")
RECORDING = Path(__file__).with_suffix(".json")
# Altair's result where Kafka skips records, as "Differences from Kafka" in docs/kafka.md describes.
INTENDED_DIFFERENCES = {
    **{f"grown_at_latest.{client}": "old 0-399, new 0-19" for client in CLIENTS},
    **{f"recreated_longer.{client}": "old 0-399, new 0-999" for client in ("java-4", "confluent")},
}


def numbered(label: str, count: int) -> list[str]:
    """Return values that `Application.received` can summarize."""
    return [f"{label} {number}" for number in range(count)]


def recreate(app: Application, count: int = 120) -> None:
    """Replace the topic with one that has other records."""
    app.admin.delete_topics([app.name])[app.name].result()
    app.create_topic(app.name)
    app.write(app.name, numbered("new", count))


def grow(app: Application) -> None:
    """Consume the topic, and then add a partition with records."""
    app.consume("earliest")
    app.admin.create_partitions([NewPartitions(app.name, 2)])[app.name].result()
    app.wait_for_partition(app.name, 1)
    app.write(app.name, numbered("new", 20), partition=1)


def set_offset(app: Application, offset: int) -> None:
    """Commit an offset as an administrator."""
    request = ConsumerGroupTopicPartitions(app.name, [TopicPartition(app.name, 0, offset)])
    [result] = app.admin.alter_consumer_group_offsets([request])[app.name].result().topic_partitions
    assert not result.error, result


def recreated(app: Application) -> None:
    """Recreate the topic under a running consumer."""
    with app.running("earliest"):
        with app.paused():
            recreate(app)
        app.catch_up()


def recreated_longer(app: Application) -> None:
    """Recreate the topic under a running consumer, whose offset is also valid in the new topic."""
    with app.running("earliest"):
        with app.paused():
            recreate(app, 1_000)
        app.catch_up()


def recreated_while_stopped(app: Application) -> None:
    """Recreate a topic in which the group has an offset."""
    app.consume("earliest")
    recreate(app)
    app.consume("earliest")


def truncated(app: Application) -> None:
    """Delete the records at the group's offset."""
    app.consume("earliest")
    set_offset(app, 40)
    for deleted in app.admin.delete_records([TopicPartition(app.name, 0, 300)]).values():
        deleted.result()
    app.consume("earliest")


def grown(app: Application) -> None:
    """Add a partition for a group that resets to the earliest offset."""
    grow(app)
    app.consume("earliest")


def grown_at_latest(app: Application) -> None:
    """Add a partition for a group that resets to the latest offset."""
    grow(app)
    app.consume("latest")


def offsets_reset(app: Application) -> None:
    """Move the group back. KafkaJS has its own way to do that, which commits a negative offset."""
    app.consume("earliest")
    set_offset(app, 40)
    if app.client == "kafkajs":
        subprocess.run([*app.command, "rewind", app.name], check=True, timeout=TIMEOUT_SECS)
    app.consume("latest")


def offsets_expired(app: Application) -> None:
    """Leave the group empty for longer than the offset retention."""
    app.consume("earliest")
    request = [ConsumerGroupTopicPartitions(app.name)]
    wait_until(
        "the offsets have expired",
        lambda: not app.admin.list_consumer_group_offsets(request)[app.name].result().topic_partitions,
    )
    app.write(app.name, numbered("missed", 20))
    app.consume("latest")


def subscription_changed(app: Application) -> None:
    """Add a topic that is newer than the group and has a history."""
    app.consume("earliest")
    added = f"{app.name}-added"
    app.create_topic(added)
    app.write(added, numbered("history", 500))
    with app.running("latest"):
        app.write(added, numbered("new", 20))
        app.catch_up()


def highly_compressed(app: Application) -> None:
    """Write records that compress to less than a hundredth. KafkaJS has only one codec built in."""
    for codec in ("gzip",) if app.client == "kafkajs" else ("gzip", "lz4", "zstd"):
        app.write(app.name, [f"{codec} 0 " + "status=ok error=none retries=0;" * 70_000], codec=codec)
    app.consume("earliest")


SCENARIOS = [
    offsets_expired,
    recreated,
    recreated_longer,
    recreated_while_stopped,
    truncated,
    grown,
    grown_at_latest,
    offsets_reset,
    subscription_changed,
    highly_compressed,
]
CASES = {f"{scenario.__name__}.{client}": (scenario, client) for scenario in SCENARIOS for client in CLIENTS}
# KafkaJS sends neither leader epochs nor topic IDs, so it keeps its offset with any broker. That offset
# depends on the number of probes.
del CASES["recreated_longer.kafkajs"]


def run_cases(work_dir: str, bootstrap: str, names: list[str]) -> dict[str, str]:
    """Return what the application of each case receives from a broker."""

    def run(name: str) -> str:
        scenario, client = CASES[name]
        app = Application(work_dir, bootstrap, client, name)
        app.create_topic(name)
        app.write(name, numbered("old", 400))
        scenario(app)
        return app.received()

    with ThreadPoolExecutor(10) as pool:
        futures = {name: pool.submit(run, name) for name in names}
    return {
        name: f"failed: {future.exception()!r}" if future.exception() else future.result()
        for name, future in futures.items()
    }


def main() -> None:
    """Run the selected cases, and exit with an error if one differs."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("pattern", nargs="?", default="", help="selects cases by SCENARIO.CLIENT")
    parser.add_argument("--work-dir", required=True)
    parser.add_argument("--altair", required=True)
    parser.add_argument("--kafka", help="record this broker's results first")
    arguments = parser.parse_args()
    names = [name for name in CASES if re.search(arguments.pattern, name)]
    if not names:
        parser.error("no case matches")
    kafka = json.loads(RECORDING.read_text())
    if arguments.kafka:
        kafka |= run_cases(arguments.work_dir, arguments.kafka, names)
        RECORDING.write_text(json.dumps(kafka, indent=2, sort_keys=True) + "\n")
    altair = run_cases(arguments.work_dir, arguments.altair, names)
    expected = kafka | INTENDED_DIFFERENCES
    failed = [name for name in names if altair[name] != expected[name] or altair[name].startswith("failed")]
    for name in failed:
        print(f"FAIL {name}\n  expected: {expected[name]}\n  received: {altair[name]}")
    print(f"{len(names) - len(failed)} of {len(names)} applications received the expected records")
    sys.exit(bool(failed))


if __name__ == "__main__":
    main()
