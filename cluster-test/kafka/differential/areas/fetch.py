"""Fetch without a session, ListOffsets, DeleteRecords and OffsetForLeaderEpoch."""

from uuid import UUID

from harness.kafka.definitions import Message
from harness.kafka.records import TIMESTAMP_MS, build_batch
from session import Session, error_codes

# The brokers number their leader epochs differently, so requests use epochs relative to the current one.
EPOCH_FIELDS = ("CurrentLeaderEpoch", "LeaderEpoch")


class LogClient:
    def __init__(self, s: Session) -> None:
        self.s = s
        self.name, self.id = s.create_topic("t")
        described = s.call("Metadata", {"Topics": [{"Name": self.name}]}, 9)
        self.epoch: int = described["Topics"][0]["Partitions"][0]["LeaderEpoch"]
        self.start, self.end = 0, 0

    def pick_target(self) -> tuple[str, UUID, int]:
        if self.s.chance(0.85):
            return self.name, self.id, 0
        missing = (self.s.name("missing"), UUID(int=7), 0)
        return self.s.pick((self.name, self.id, 1), (self.name, self.id, -1), missing)

    def pick_offset(self) -> int:
        return self.s.pick(0, 1, self.end // 2, self.end - 1, self.end, self.end + 1, -1, -2, 2**63 - 1)

    def pick_current_epoch(self) -> int:
        return self.s.pick(-1, -1, self.epoch, self.epoch, self.epoch + 1)

    def append(self) -> None:
        count = self.s.pick(1, 2, 3)
        batch = build_batch([b"v"] * count, timestamp=TIMESTAMP_MS + self.s.pick(0, 10, 20))
        data = [{"Name": self.name, "PartitionData": [{"Records": batch}]}]
        self.s.send("Produce", {"Acks": -1, "TimeoutMs": 60_000, "TopicData": data}, 9)
        self.end += count

    def fetch(self) -> None:
        s, (name, topic_id, index) = self.s, self.pick_target()
        partition = {
            "Partition": index,
            "FetchOffset": self.pick_offset(),
            "CurrentLeaderEpoch": self.pick_current_epoch(),
            "PartitionMaxBytes": s.pick(0, 1, 160, 1 << 20),
        }
        request = {
            "MaxWaitMs": s.pick(-1, 0, 1),
            "MinBytes": s.pick(-1, 0, 1, 1 << 20),
            "MaxBytes": s.pick(0, 1, 160, 2**31 - 1),
            "IsolationLevel": s.pick(0, 1),
            "RackId": s.pick("", "elsewhere"),
            "Topics": [{"Topic": name, "TopicId": topic_id, "Partitions": [partition]}],
        }
        # Only read_committed consumers use the aborted transactions.
        ignored = EPOCH_FIELDS if request["IsolationLevel"] else (*EPOCH_FIELDS, "AbortedTransactions")
        s.send("Fetch", request, s.version("Fetch"), ignore=ignored)

    def list_offsets(self) -> None:
        s, (name, _, index) = self.s, self.pick_target()
        version = s.version("ListOffsets")
        sentinels = [value for value, since in {-3: 7, -4: 8, -5: 9, -6: 11}.items() if version >= since]
        if self.start > 0:  # See script_max_timestamp_of_deleted_record.
            sentinels = sentinels[1:]
        times = [TIMESTAMP_MS + delta for delta in (1, 10, 15, 99)]
        partition = {
            "PartitionIndex": index,
            "Timestamp": s.pick(-1, -2, -7, 0, *sentinels, *times),
            "CurrentLeaderEpoch": self.pick_current_epoch(),
        }
        topics = [{"Name": name, "Partitions": [partition]}]
        request = {"ReplicaId": -1, "IsolationLevel": s.pick(0, 1), "Topics": topics}
        s.send("ListOffsets", request, version, ignore=EPOCH_FIELDS)

    def delete_records(self) -> None:
        name, _, index = self.pick_target()
        topics = [{"Name": name, "Partitions": [{"PartitionIndex": index, "Offset": self.pick_offset()}]}]
        request = {"Topics": topics, "TimeoutMs": 60_000}
        response = self.s.send("DeleteRecords", request, self.s.version("DeleteRecords"))
        self.start = max(self.start, response["Topics"][0]["Partitions"][0]["LowWatermark"])

    def find_epoch_end(self) -> None:
        s, (name, _, index) = self.s, self.pick_target()
        partition: Message = {
            "Partition": index,
            "LeaderEpoch": s.pick(-1, self.epoch, self.epoch),
            "CurrentLeaderEpoch": self.pick_current_epoch(),
        }
        request = {"Topics": [{"Topic": name, "Partitions": [partition]}]}
        s.send("OffsetForLeaderEpoch", request, s.version("OffsetForLeaderEpoch"), ignore=EPOCH_FIELDS)


def generate(s: Session) -> None:
    log = LogClient(s)
    for _ in range(25):
        s.pick(*[log.append, log.fetch, log.list_offsets] * 2, log.delete_records, log.find_epoch_end)()


def script_future_epoch(s: Session) -> None:
    log = LogClient(s)
    topics = [{"Topic": log.name, "Partitions": [{"LeaderEpoch": log.epoch + 1}]}]
    s.send("OffsetForLeaderEpoch", {"Topics": topics}, ignore=EPOCH_FIELDS)


def script_max_timestamp_of_deleted_record(s: Session) -> None:
    name, _ = s.create_topic("t")
    s.produce(name, 0, [b"old", b"newest"])
    s.produce(name, 0, [b"old"])
    s.send("DeleteRecords", {"Topics": [{"Name": name, "Partitions": [{"Offset": 2}]}], "TimeoutMs": 60_000})
    request = {"ReplicaId": -1, "Topics": [{"Name": name, "Partitions": [{"Timestamp": -3}]}]}
    s.send(
        "ListOffsets",
        request,
        view=lambda response: {"Offset": response["Topics"][0]["Partitions"][0]["Offset"]},
    )


def script_lenient_offset_lookups(s: Session) -> None:
    name, _ = s.create_topic("t")
    for timestamps, version in ([-3], 6), ([-4], 7), ([-5], 8), ([-6], 10), ([-1, -2], 10):
        topics = [{"Name": name, "Partitions": [{"Timestamp": timestamp} for timestamp in timestamps]}]
        s.send(
            "ListOffsets",
            {"ReplicaId": -1, "Topics": topics},
            version,
            view=lambda response: {"ErrorCode": " ".join(sorted(error_codes(response)))},
        )


def script_leader_epochs(s: Session) -> None:
    log = LogClient(s)
    request = {"ReplicaId": -1, "Topics": [{"Name": log.name, "Partitions": [{"Timestamp": -1}]}]}
    listed = s.call("ListOffsets", request)["Topics"][0]["Partitions"][0]
    s.observe("Metadata", {"FirstEpochIsZero": log.epoch == 0})
    s.observe("ListOffsets", {"EpochMatchesMetadata": listed["LeaderEpoch"] == log.epoch})
