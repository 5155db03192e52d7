"""Incremental fetch sessions (KIP-227)."""

from collections.abc import Sequence
from typing import Any

from harness.kafka.definitions import Message
from harness.kafka.records import TRANSACTIONAL, build_batch, read_records
from session import Session


def replace_null_lists(response: Message) -> Message:
    """Kafka reports the absence of aborted transactions either as null or as an empty list."""
    for topic in response["Responses"]:
        for partition in topic["Partitions"]:
            partition["AbortedTransactions"] = partition["AbortedTransactions"] or []
    return response


class SessionConsumer:
    """Like a client, it sends only the positions that have changed since its last request."""

    def __init__(self, s: Session, partitions: int, version: int, suffix: str = "t") -> None:
        self.s, self.version = s, version
        # A fetch from Kafka ends at a segment boundary.
        self.name, self.topic_id = s.create_topic(suffix, partitions, {"segment.ms": str(2**62)})
        self.id, self.epoch = 0, 0
        self.changed = dict.fromkeys(range(partitions), 0)

    def fetch(self, forget: Sequence[int] = (), version: int | None = None, **fields: Any) -> None:
        topic = {"Topic": self.name, "TopicId": self.topic_id}
        partitions = [
            {"Partition": index, "FetchOffset": offset, "PartitionMaxBytes": 1 << 20}
            for index, offset in sorted(self.changed.items())
            if index not in forget
        ]
        request: Message = {
            "SessionId": self.id,
            "SessionEpoch": self.epoch,
            "IsolationLevel": 1,
            "Topics": [{**topic, "Partitions": partitions}] if partitions else [],
            "ForgottenTopicsData": [{**topic, "Partitions": list(forget)}] if forget else [],
            **fields,
        }
        response = self.s.send("Fetch", request, version or self.version, retry=(), view=replace_null_lists)
        if response["ErrorCode"] != "NONE":
            return
        self.id, self.changed = response["SessionId"], {}
        self.epoch = request["SessionEpoch"] + 1 if self.id else 0
        for returned in response["Responses"]:
            for partition in returned["Partitions"]:
                if records := read_records(partition["Records"]):
                    self.changed[partition["PartitionIndex"]] = records[-1]["Offset"] + 1

    def delete_records(self, index: int) -> None:
        topics = [{"Name": self.name, "Partitions": [{"PartitionIndex": index, "Offset": -1}]}]
        self.s.send("DeleteRecords", {"Topics": topics, "TimeoutMs": 60_000})

    def close(self) -> None:
        self.fetch(SessionEpoch=-1)


def generate(s: Session) -> None:
    consumer = SessionConsumer(s, 3, s.version("Fetch", 7))
    for step in range(16):
        index = s.pick(0, 1, 2)
        for _ in range(s.pick(0, 0, 1, 2)):
            s.produce(consumer.name, s.pick(0, 1, 2), [b"%d" % step])
        match s.pick("poll", "poll", "poll", "seek", "seek", "forget", "delete", "invalid", "restart"):
            case "seek":
                consumer.changed[s.pick(index, index, index, 3, -1)] = s.pick(0, 0, 0, 99, -1)
            case "forget":
                consumer.fetch(forget=s.pick([index], [index, 3, -1], [-1, 0, 1, 2, 3]))
            case "delete":
                consumer.delete_records(index)
            case "invalid" if consumer.id and s.chance(0.3):
                consumer.fetch(version=12 if consumer.version > 12 else 13)
            case "invalid":
                epoch = s.pick(consumer.epoch + 1, -2)
                consumer.fetch(SessionId=s.pick(consumer.id, consumer.id, 0) or -5, SessionEpoch=epoch)
            case "restart":
                consumer.changed = dict.fromkeys(range(3), 0)
                consumer.fetch(SessionEpoch=s.pick(0, 0, -1))
        consumer.fetch(MaxBytes=s.pick(1, 150, 1 << 20), MinBytes=1, MaxWaitMs=s.pick(0, 2))
    consumer.close()


def script_partitions_take_turns_under_a_size_limit(s: Session) -> None:
    consumer = SessionConsumer(s, 3, 18)
    for index in [0, 1, 2] * 3:
        s.produce(consumer.name, index, [b"v"])
    for _ in range(11):
        consumer.fetch(MaxBytes=1)
    consumer.close()


def script_recreated_topic(s: Session) -> None:
    for version in (12, 13):
        consumer = SessionConsumer(s, 1, version, f"t{version}")
        consumer.fetch()
        s.call("DeleteTopics", {"TopicNames": [consumer.name], "TimeoutMs": 60_000}, 5)
        s.create_topic(f"t{version}")
        s.produce(consumer.name, 0, [b"new"])
        consumer.fetch()
        consumer.close()


def script_open_transaction(s: Session) -> None:
    consumer = SessionConsumer(s, 1, 18)
    consumer.fetch()
    transaction: Message = {"TransactionalId": s.name("x")}
    s.call("FindCoordinator", {"Key": s.name("x"), "KeyType": 1}, 3)
    producer = s.call("InitProducerId", {**transaction, "TransactionTimeoutMs": 600_000})
    producer_id, epoch = producer["ProducerId"], producer["ProducerEpoch"]
    batch = build_batch([b"v"], producer_id=producer_id, epoch=epoch, sequence=0, attributes=TRANSACTIONAL)
    data = [{"TopicId": consumer.topic_id, "PartitionData": [{"Records": batch}]}]
    s.send("Produce", {**transaction, "Acks": -1, "TimeoutMs": 60_000, "TopicData": data}, 13)
    consumer.fetch()
    consumer.fetch(MinBytes=1, MaxWaitMs=1)

    # The leader epoch ends at the log end, not at the last stable offset.
    described = s.call("Metadata", {"Topics": [{"Name": consumer.name}]}, 9)["Topics"][0]["Partitions"][0]
    topics = [{"Topic": consumer.name, "Partitions": [{"LeaderEpoch": described["LeaderEpoch"]}]}]
    s.send("OffsetForLeaderEpoch", {"Topics": topics}, ignore=["LeaderEpoch"])

    s.call("EndTxn", {**transaction, "ProducerId": producer_id, "ProducerEpoch": epoch, "Committed": False})
    consumer.fetch(MinBytes=1, MaxWaitMs=50_000)
    consumer.close()


def script_epoch_without_session(s: Session) -> None:
    s.send("Fetch", {"SessionId": 0, "SessionEpoch": 1})


def script_other_connection(s: Session) -> None:
    consumer = SessionConsumer(s, 1, 18)
    consumer.fetch()
    s.finish(s.start("Fetch", {"SessionId": consumer.id, "SessionEpoch": 1}))
    consumer.close()
