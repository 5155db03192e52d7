"""Produce: acknowledgement levels, topic IDs, malformed batches and the errors of single records."""

from uuid import UUID

from harness.kafka.definitions import Message
from harness.kafka.records import CONTROL, TIMESTAMP_MS, build_batch
from session import Session

Topic = tuple[str, UUID]


def produce(s: Session, writes: list[tuple[Topic, int, bytes]], version: int, acks: int = -1) -> None:
    data = [
        {"Name": name, "TopicId": topic_id, "PartitionData": [{"Index": index, "Records": records}]}
        for (name, topic_id), index, records in writes
    ]
    s.send("Produce", {"Acks": acks, "TimeoutMs": 60_000, "TopicData": data}, version, keep=["RecordErrors"])


def read_back(s: Session, topic: Topic) -> None:
    requested: Message = {"Topic": topic[0], "Partitions": [{"PartitionMaxBytes": 1 << 20}]}
    s.send("Fetch", {"IsolationLevel": 1, "Topics": [requested]}, 12)


def malformed_batches() -> list[bytes]:
    valid = build_batch([b"value"], key=b"k")
    return [
        b"",
        valid[:20],
        valid[:-1],
        valid[:-2] + b"x\0",
        valid[:16] + b"\1" + valid[17:],
        build_batch([]),
        build_batch([b"marker"], key=b"\0\0\0\1", attributes=CONTROL),
        build_batch([bytes(1100)], key=b"k"),
    ]


def generate(s: Session) -> None:
    configs = {
        "cleanup.policy": s.pick("delete", "compact"),
        "message.timestamp.type": s.pick("CreateTime", "LogAppendTime"),
        "segment.ms": str(2**62),  # A fetch from Kafka ends at a segment boundary.
        "min.compaction.lag.ms": "3600000",
        "max.message.bytes": "1024",
    }
    topic, missing = s.create_topic("t", 1, configs), (s.name(s.pick("missing", "a b")), UUID(int=7))
    malformed = malformed_batches()
    for step in range(15):
        keys = [s.pick(b"a", b"b", b"", None) for _ in range(s.pick(1, 2, 4))]
        values = [s.pick(b"%d" % step, b"", None) for _ in keys]
        batch = build_batch(values, keys=keys, timestamp=s.pick(TIMESTAMP_MS, 0, -1))
        if s.chance(0.25):
            produce(s, [(topic, 0, s.pick(*malformed))], s.version("Produce"))
        elif s.chance(0.1):
            produce(s, [(topic, 0, batch)], s.version("Produce"), acks=s.pick(2, -2))
        else:
            writes = [(topic, s.pick(0, 0, 0, 0, 1, -1), batch), (missing, 0, batch)]
            produce(s, writes[: s.pick(1, 1, 2)], s.version("Produce"), acks=s.pick(-1, 1))
    read_back(s, topic)


def script_records_without_keys(s: Session) -> None:
    topic = s.create_topic("t", 1, {"cleanup.policy": "compact"})
    for version in (7, 8, 13):
        produce(s, [(topic, 0, build_batch([b"v"] * 4, keys=[b"a", None, b"c", None]))], version)
    read_back(s, topic)


def script_recreated_topic(s: Session) -> None:
    old = s.create_topic("t")
    s.call("DeleteTopics", {"TopicNames": [old[0]], "TimeoutMs": 60_000}, 5)
    new = s.create_topic("t")
    produce(s, [(old, 0, build_batch([b"old"]))], 13)
    produce(s, [(new, 0, build_batch([b"new"]))], 13)
    read_back(s, new)


def script_timestamps_out_of_range(s: Session) -> None:
    topic = s.create_topic("t", 1, {"message.timestamp.before.max.ms": "3600000"})
    # The first record has no timestamp, which is valid.
    produce(s, [(topic, 0, build_batch([b"v"] * 3, timestamp=-1))], 13)


def script_several_batches(s: Session) -> None:
    produce(s, [(s.create_topic("t"), 0, build_batch([b"v"]) * 2)], 13)
