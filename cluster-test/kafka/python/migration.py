"""Migrates topics and consumer groups from Apache Kafka under load, following docs/migrating-from-kafka.md.

Usage: migration.py WORK_DIR quick|all. `just check kafka-migration` runs it in a private network namespace.
"""

import shutil
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import (
    AdminClient,
    ConfigResource,
    NewTopic,
    ResourceType,
    ScramCredentialInfo,
    ScramMechanism,
    UserScramCredentialUpsertion,
)

from harness.report import reporting_failure
from migration_clusters import (
    ALTAIR,
    KAFKA,
    MTLS_KAFKA,
    PASSWORD,
    SECURE_KAFKA,
    TIMEOUT_S,
    AltairCluster,
    Guide,
    KafkaCluster,
    wait_until,
)
from migration_workload import COMPACTED, PARTITIONS, TOPIC_CONFIGS, Group, Producers, Record, read_all

TOPICS = list(TOPIC_CONFIGS)
LOGIN = "--source-user mirror --source-password-file password.txt"
TLS = "--source-ca kafka-ca.crt"
CERTIFICATE = "--source-cert {0}/mirror.crt --source-key {0}/mirror.key"


def expect_equal(description: str, actual: object, expected: object) -> None:
    """Fail unless two values are equal. For lists, report the first difference."""
    if isinstance(actual, list) and isinstance(expected, list) and actual != expected:
        difference = next((pair for pair in zip(actual, expected, strict=False) if pair[0] != pair[1]), None)
        raise AssertionError(f"{description}: {len(actual)} and {len(expected)} items, {difference}")
    if actual != expected:
        raise AssertionError(f"{description}: found {actual}, expected {expected}")


def latest_by_key(records: list[Record]) -> list[Record]:
    """Return the records that compaction must keep."""
    latest = {(record.partition, record.key): record for record in records}
    return sorted(latest.values(), key=lambda record: (record.partition, record.offset))


def log_bounds(bootstrap: str) -> list[tuple[int, int]]:
    """Return the log start offset and the end offset of every migrated partition."""
    consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": "unused"})
    partitions = [TopicPartition(topic, partition) for topic in TOPICS for partition in range(PARTITIONS)]
    bounds = [consumer.get_watermark_offsets(partition, TIMEOUT_S) for partition in partitions]
    consumer.close()
    return bounds


class Migration:
    """The steps of the test, in the order in which they run."""

    def __init__(self, work_dir: Path, brokers: int) -> None:
        """Start both clusters, and create the source's topics and user."""
        self.directory = work_dir / "migration"
        shutil.rmtree(self.directory, ignore_errors=True)
        self.directory.mkdir()
        self.guide = Guide(self.directory)
        self.kafka = KafkaCluster(work_dir / "oracle", self.directory, brokers)
        self.altair = AltairCluster(self.directory, brokers)
        self.kafka.control("start")
        self.admin = AdminClient({"bootstrap.servers": KAFKA})
        wait_until("Kafka is up", lambda: len(self.admin.list_topics(timeout=TIMEOUT_S).brokers) == brokers)
        for name, config in {**TOPIC_CONFIGS, "unrelated": {}}.items():
            self.create_topic(NewTopic(name, PARTITIONS, config=config))
        for mechanism in (ScramMechanism.SCRAM_SHA_256, ScramMechanism.SCRAM_SHA_512):
            user = UserScramCredentialUpsertion(
                "mirror", ScramCredentialInfo(mechanism, 4096), PASSWORD.encode()
            )
            self.admin.alter_user_scram_credentials([user])["mirror"].result()
        self.producers = Producers(KAFKA)
        self.groups = [
            Group("billing", "classic", ["orders", "shop.payments"]),
            Group("auditors", "consumer", ["shop.audit"]),
        ]

    def create_topic(self, topic: NewTopic) -> None:
        """Create a topic in Kafka."""
        self.admin.create_topics([topic])[topic.topic].result()

    def write_history(self) -> None:
        """Write until Kafka has compacted, and make one log start in the middle of a batch."""

        def is_compacted() -> bool:
            for _ in range(3):
                self.producers.write_round()
            # Each round commits 60 records to this topic.
            return len(read_all(KAFKA, "shop.stock")) < self.producers.rounds * 50

        wait_until("Kafka has compacted shop.stock", is_compacted)
        for deletion in self.admin.delete_records([TopicPartition("orders", 0, 3)]).values():
            deletion.result()

    def check_rejected_sources(self) -> None:
        """Check that each mistake in `mirror create` gets its own explanation."""
        (self.directory / "wrong.txt").write_text("wrong")
        wrong_password = f"{TLS} --source-user mirror --source-password-file wrong.txt"
        for source, explanation in [
            (f"{SECURE_KAFKA} {wrong_password}", "failed to authenticate"),
            (f"{SECURE_KAFKA} {wrong_password} --source-mechanism PLAIN", "failed to authenticate"),
            (f"{SECURE_KAFKA} {TLS}", "requires SASL"),
            (f"{SECURE_KAFKA} {LOGIN}", "requires TLS"),
            (f"{SECURE_KAFKA} {LOGIN} --source-ca other-ca/ca.crt", "TLS handshake"),
            (f"{KAFKA} {LOGIN}", "does not use SASL"),
            (f"{MTLS_KAFKA} {TLS}", "requires a client certificate"),
            (f"{MTLS_KAFKA} {TLS} {CERTIFICATE.format('other-ca')}", "rejected the client certificate"),
            (ALTAIR, "itself"),
        ]:
            result = self.altair.run(f"mirror create bad --topic orders --from kafka://{source}")
            if result.returncode == 0 or explanation not in result.stderr:
                raise AssertionError(f"{source}: expected {explanation!r}, found {result.stderr!r}")

    def mirror_under_load(self, *, kill_brokers: bool) -> None:
        """Start the mirror while the applications use Kafka, and then stop the applications."""
        should_stop = threading.Event()
        if kill_brokers:
            # The guide requires this, because a compaction of uncopied records in an outage stops the topic.
            config = {**TOPIC_CONFIGS["shop.stock"], "min.compaction.lag.ms": "3600000"}
            resource = ConfigResource(ResourceType.TOPIC, "shop.stock", set_config=config)
            self.admin.alter_configs([resource])[resource].result()

        def run_applications() -> None:
            while not should_stop.is_set():
                self.producers.write_round()
                for group in self.groups:
                    # The groups fall behind, so that their offsets are in the middle of logs and batches.
                    group.process(17)

        for group in self.groups:
            group.connect(KAFKA)
            group.process_until(5)
        with ThreadPoolExecutor() as executor:
            applications = executor.submit(run_applications)

            def wait_for_progress() -> None:
                goal = self.producers.rounds + 10
                wait_until(
                    "the producers progress", lambda: self.producers.rounds >= goal or applications.done()
                )
                self.altair.wait_for_topics(
                    "old",
                    TOPICS,
                    lambda status: status["state"] == "mirroring" and status["lag_records"] < 200,
                )

            try:
                self.guide.run("Start the mirror")
                wait_for_progress()
                update = "mirror update old --clear-credentials --from kafka://"
                self.altair.cli(f"{update}{MTLS_KAFKA} {CERTIFICATE.format('certs')}")
                wait_for_progress()
                for mechanism in ("PLAIN", "SCRAM-SHA-256"):
                    self.altair.cli(f"{update}{SECURE_KAFKA} {LOGIN} --source-mechanism {mechanism}")
                    wait_for_progress()
                for broker in (1, 2) if kill_brokers else ():
                    self.altair.kill(broker)
                    self.kafka.control("kill", str(broker))
                    wait_for_progress()
                    self.altair.start(broker)
                    self.kafka.control("start", str(broker))
                    wait_for_progress()
                status = self.guide.run("Wait until the mirror has caught up")
                expect_equal("unsupported setting", "unclean.leader.election.enable" in status, True)
            finally:
                should_stop.set()
            applications.result()
        for group in self.groups:
            group.consumer.close()

    def check_copies(self) -> int:
        """Compare the clusters, and return the number of records."""
        expect_equal("log bounds", log_bounds(ALTAIR), log_bounds(KAFKA))
        total = 0
        for topic in TOPICS:
            copy, original = read_all(ALTAIR, topic), read_all(KAFKA, topic)
            total += len(copy)
            expect_equal("aborted records", [r for r in copy if (r.value or b"").startswith(b"aborted")], [])
            if topic == "shop.stock":
                copy, original = latest_by_key(copy), latest_by_key(original)
            expect_equal(f"records of {topic}", copy, original)
        admin = AdminClient({"bootstrap.servers": ALTAIR})
        expect_equal("topics", sorted(admin.list_topics(timeout=TIMEOUT_S).topics), sorted(TOPICS))
        for topic, name, value in [
            ("orders", "retention.ms", str(1000 * 3_600_000)),
            ("shop.stock", "cleanup.policy", "compact"),
            ("shop.audit", "message.timestamp.type", "LogAppendTime"),
        ]:
            (described,) = admin.describe_configs([ConfigResource(ResourceType.TOPIC, topic)]).values()
            expect_equal(f"{name} of {topic}", described.result()[name].value, value)
        return total

    def resume_applications(self) -> None:
        """Run the applications on Altair. Each group must have processed every record exactly once."""
        Producers(ALTAIR).write_round()
        for group in self.groups:
            expected = [record for topic in group.topics for record in read_all(ALTAIR, topic)]
            group.connect(ALTAIR)
            group.process_until(len(expected))
            group.consumer.close()
            processed = sorted(group.processed, key=lambda record: record[:3])
            expect_equal(f"records processed by {group.name}", processed, expected)

    def check_damaged_topics(self) -> None:
        """Damage Kafka's topics while a mirror is paused, and restart Altair. No damage may go unreported."""
        configs: dict[str, dict[str, str]] = {"recreated": {}, "deleted": {}, "truncated": {}, "expired": {}}
        # Any compaction of uncopied records during the pause would stop this topic too.
        configs["intact"] = {**COMPACTED, "min.compaction.lag.ms": "3600000"}
        configs["tombstones"] = {**COMPACTED, "delete.retention.ms": "3000"}
        topics = {
            name: NewTopic(f"bad.{name}", 1, replica_assignment=[[1]], config=configs[name])
            for name in configs
        }
        producer = Producer({"bootstrap.servers": KAFKA})

        def write(name: str, key: str, value: str | None) -> None:
            producer.produce(f"bad.{name}", value, key)
            producer.flush(TIMEOUT_S)

        def is_tombstone_removed() -> bool:
            for name in ("tombstones", "intact"):
                write(name, "filler", "x")
            return all(record.key != b"first" for record in read_all(KAFKA, "bad.tombstones", 1))

        for name, topic in topics.items():
            self.create_topic(topic)
            write(name, "first", "x")
        self.altair.cli(f"mirror create bad --from kafka://{KAFKA} --topic bad.*")
        self.altair.wait_for_topics("bad", [topic.topic for topic in topics.values()], lambda _: True)
        wait_until(
            "the topics are copied", lambda: all(read_all(ALTAIR, f"bad.{name}", 1) for name in topics)
        )
        self.altair.cli("mirror pause bad")
        brokers = list(self.altair.processes)
        self.altair.kill(*brokers)

        for deletion in self.admin.delete_topics(["bad.recreated", "bad.deleted"]).values():
            deletion.result()
        self.create_topic(topics["recreated"])
        for name in ("recreated", "expired") * 3:
            write(name, "later", "x")
        for deletion in self.admin.delete_records([TopicPartition("bad.expired", 0, 3)]).values():
            deletion.result()
        write("tombstones", "first", None)
        wait_until("Kafka has removed the tombstone", is_tombstone_removed)
        self.kafka.control("stop", "1")
        shutil.rmtree(self.kafka.directory / "data1/bad.truncated-0")
        self.kafka.control("start", "1")

        self.altair.start(*brokers)
        wait_until("the mirror resumes", lambda: self.altair.run("mirror resume bad").returncode == 0)
        stopped = ["bad.recreated", "bad.deleted", "bad.truncated", "bad.tombstones"]
        self.altair.wait_for_topics("bad", stopped, lambda status: status["state"] == "stopped")
        self.altair.wait_for_topics("bad", ["bad.expired"], lambda status: status["lost_records"] == 2)
        print(self.altair.cli("mirror status bad"))
        for name in stopped:
            expect_equal(f"keys of {name}", [record.key for record in read_all(ALTAIR, name, 1)], [b"first"])
        self.altair.cli("mirror resync bad --topic bad.tombstones --yes")
        healthy = ["bad.tombstones", "bad.intact"]
        self.altair.wait_for_topics("bad", healthy, lambda status: status["state"] == "mirroring")
        expected = [latest_by_key(read_all(KAFKA, name, 1)) for name in healthy]
        wait_until(
            "the compacted topics equal their sources",
            lambda: [latest_by_key(read_all(ALTAIR, name, 1)) for name in healthy] == expected,
        )


def main() -> None:
    """Run the test. The processes that it starts end with its PID namespace."""
    started, is_complete = time.monotonic(), sys.argv[2] == "all"
    migration = Migration(Path(sys.argv[1]), 3 if is_complete else 1)
    with ThreadPoolExecutor() as executor:
        access = executor.submit(migration.guide.run, "Grant access in Kafka")
        migration.write_history()
        access.result()
    migration.check_rejected_sources()
    migration.mirror_under_load(kill_brokers=is_complete)
    migration.guide.run("Switch over")
    expect_equal("sections of the guide that did not run", list(migration.guide.remaining), [])
    records = migration.check_copies()
    migration.resume_applications()
    if is_complete:
        migration.check_damaged_topics()
    print(
        f"migrated {records} records and {len(migration.groups)} groups in {time.monotonic() - started:.0f} s"
    )


if __name__ == "__main__":
    with reporting_failure("migration"):
        main()
