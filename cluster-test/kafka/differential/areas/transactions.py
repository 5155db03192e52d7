"""Transactional producers in both versions of the protocol, and the requests that describe them."""

from harness.kafka.definitions import Message
from harness.kafka.records import TRANSACTIONAL, build_batch
from session import RETRIABLE, Session, succeeded

TIMEOUT_MS = 600_000
# For InitProducerId: a producer that has no ID yet.
NEW_PRODUCER = {"ProducerId": -1, "ProducerEpoch": -1}


class Producer:
    """With `bumps_epoch`, the producer uses version 2 of the transaction protocol (KIP-890)."""

    def __init__(self, s: Session, *, bumps_epoch: bool) -> None:
        self.s, self.bumps_epoch, self.id = s, bumps_epoch, s.name("x")
        # Otherwise Kafka rolls a segment at a marker, because the records' timestamps are much older.
        self.topic, _ = s.create_topic("t", 2, {"segment.ms": str(1 << 50)})
        self.producer_id = self.epoch = -1
        self.sequences: dict[tuple[int, int], int] = {}
        self.init(NEW_PRODUCER)

    def identity(self, overrides: Message) -> Message:
        return {
            "TransactionalId": self.id,
            "ProducerId": self.producer_id,
            "ProducerEpoch": self.epoch,
        } | overrides

    def wrong_identities(self) -> list[Message]:
        return [
            {"ProducerEpoch": self.epoch - 1},
            {"ProducerEpoch": self.epoch + 5},
            {"ProducerId": 1 << 40},
            {"ProducerId": -1},
            {"TransactionalId": ""},
        ]

    def adopt_identity(self, response: Message) -> None:
        if succeeded(response) and "ProducerId" in response:
            self.producer_id, self.epoch = response["ProducerId"], response["ProducerEpoch"]

    def init(self, overrides: Message) -> None:
        request = {"TransactionTimeoutMs": TIMEOUT_MS} | self.identity(overrides)
        version = self.s.version("InitProducerId", 0 if overrides == NEW_PRODUCER else 3)
        self.adopt_identity(self.s.send("InitProducerId", request, version))

    def add_partitions(self, overrides: Message, partitions: list[int]) -> bool:
        request = self.identity(overrides) | {"Topics": [{"Name": self.topic, "Partitions": partitions}]}
        request = {f"V3AndBelow{name}": value for name, value in request.items()}
        return succeeded(
            self.s.send("AddPartitionsToTxn", request, self.s.version("AddPartitionsToTxn", 0, 3))
        )

    def add_offsets(self, overrides: Message) -> None:
        request = self.identity(overrides) | {"GroupId": self.s.name("g")}
        self.s.send("AddOffsetsToTxn", request, self.s.version("AddOffsetsToTxn"))

    def produce(self, partition: int, epoch: int, version: int = 0) -> None:
        sequence = self.sequences.get((partition, epoch), 0)
        batch = build_batch(
            [b"v"], producer_id=self.producer_id, epoch=epoch, sequence=sequence, attributes=TRANSACTIONAL
        )
        data = [{"Name": self.topic, "PartitionData": [{"Index": partition, "Records": batch}]}]
        request = {"TransactionalId": self.id, "Acks": -1, "TimeoutMs": 60_000, "TopicData": data}
        version = version or (12 if self.bumps_epoch else self.s.version("Produce", 3, 11))
        # Under concurrent requests, Kafka occasionally returns the rejection of another version.
        other_rejection = "INVALID_TXN_STATE" if version >= 11 else "TRANSACTION_ABORTABLE"
        retry = RETRIABLE | {other_rejection} if self.s.target.is_kafka else RETRIABLE
        if succeeded(self.s.send("Produce", request, version, retry=retry)):
            self.sequences[partition, epoch] = sequence + 1

    def write(self, partition: int) -> None:
        if not self.bumps_epoch:
            self.add_partitions({}, [partition])
        self.produce(partition, self.epoch)

    def end(self, overrides: Message, *, commit: bool) -> None:
        version = 5 if self.bumps_epoch else self.s.version("EndTxn", 0, 4)
        self.adopt_identity(self.s.send("EndTxn", self.identity(overrides) | {"Committed": commit}, version))
        self.describe()

    def describe(self) -> None:
        """Waits until the transaction's markers are written."""
        self.s.send(
            "DescribeTransactions",
            {"TransactionalIds": [self.id]},
            until=lambda response: (
                not response["TransactionStates"][0]["TransactionState"].startswith("Prepare")
            ),
        )

    def list_transactions(self, filters: Message, version: int) -> None:
        def own(response: Message) -> Message:
            states = [state for state in response["TransactionStates"] if state["TransactionalId"] == self.id]
            return response | {"TransactionStates": states}

        self.s.send("ListTransactions", filters, version, view=own)

    def read_back(self) -> None:
        self.s.send("DescribeProducers", {"Topics": [{"Name": self.topic, "PartitionIndexes": [0, 1]}]})
        partitions = [{"Partition": index, "PartitionMaxBytes": 1 << 20} for index in (0, 1)]
        self.s.send(
            "Fetch", {"IsolationLevel": 1, "Topics": [{"Topic": self.topic, "Partitions": partitions}]}, 11
        )


def generate(s: Session) -> None:
    producer = Producer(s, bumps_epoch=s.chance(0.5))
    for _ in range(14):
        overrides = s.pick(*producer.wrong_identities()) if s.chance(0.3) else {}
        match s.pick("init", "add", "offsets", "write", "write", "stray", "end", "end", "describe", "list"):
            case "init" if not overrides and s.chance(0.5):
                producer.init(NEW_PRODUCER)
            case "init":
                # The steps around `init` avoid the intended differences of `script_recovery` and
                # `script_fenced_init`, after which the states could not be compared.
                if "ProducerEpoch" in overrides:
                    producer.end({}, commit=True)
                producer.init(
                    overrides or {"TransactionTimeoutMs": s.pick(-1, 0, 900_000, 900_000, 2**31 - 1)}
                )
                producer.write(0)
            case "add":
                partitions = s.pick([0], [0, 1], [1, 1], [0, 2], [-1])
                for partition in partitions if producer.add_partitions(overrides, partitions) else []:
                    producer.produce(partition, producer.epoch)
            case "offsets":
                producer.add_offsets(overrides)
            case "write":
                producer.write(s.pick(0, 1))
            case "stray":
                producer.produce(s.pick(0, 1), max(0, producer.epoch - s.pick(0, 1)))
            case "end":
                producer.end(overrides, commit=s.chance(0.5))
            case "describe":
                producer.describe()
            case "list":
                filters = {
                    "StateFilters": s.pick([], ["Ongoing"], ["Empty", "ongoing"], ["CompleteCommit", "Dead"]),
                    "ProducerIdFilters": s.pick([producer.producer_id], [producer.producer_id, -1], [-1]),
                    "DurationFilter": s.pick(-1, -1, -2, TIMEOUT_MS),
                }
                producer.list_transactions(filters, s.version("ListTransactions"))
    producer.read_back()


def script_wrong_identities(s: Session) -> None:
    producer = Producer(s, bumps_epoch=False)
    producer.write(0)
    for overrides in [*producer.wrong_identities(), {"TransactionalId": s.name("missing")}]:
        producer.add_partitions(overrides, [1])
        producer.add_offsets(overrides)
        producer.end(overrides, commit=True)
    producer.end({}, commit=True)
    for overrides in producer.wrong_identities():
        producer.init(overrides)
    producer.read_back()


def script_partition_without_records(s: Session) -> None:
    producer = Producer(s, bumps_epoch=False)
    producer.produce(0, producer.epoch, 10)
    producer.produce(0, producer.epoch, 11)
    producer.add_partitions({}, [1])
    producer.end({}, commit=True)
    producer.read_back()


def script_marker_bumps_the_epoch(s: Session) -> None:
    producer = Producer(s, bumps_epoch=True)
    producer.write(0)
    producer.end({}, commit=False)
    producer.read_back()


def script_recovery(s: Session) -> None:
    producer = Producer(s, bumps_epoch=False)
    producer.write(0)
    producer.init({})
    producer.end({}, commit=True)
    producer.end({}, commit=False)


def script_fenced_init(s: Session) -> None:
    producer = Producer(s, bumps_epoch=False)
    producer.init(NEW_PRODUCER)
    producer.write(0)
    producer.init({"ProducerEpoch": 0})
    s.send("EndTxn", producer.identity({"Committed": True}), 4)


def script_list_filters(s: Session) -> None:
    producer = Producer(s, bumps_epoch=True)
    producer.list_transactions({"StateFilters": ["Dead", "PrepareEpochFence", "x", "x", ""]}, 0)
    for pattern in [
        None,
        "",
        producer.id,
        s.name(".*"),
        s.prefix,
        "x",
        f"y|{producer.id}",
        "(",
        "a)|(b",
        "(?=a)",
    ]:
        producer.list_transactions({"TransactionalIdPattern": pattern}, 2)


def script_unknown_resources(s: Session) -> None:
    topic, _ = s.create_topic("t")
    s.send("DescribeTransactions", {"TransactionalIds": [s.name("missing"), ""]})
    for name in [topic, s.name("missing"), "not a topic", ""]:
        s.send("DescribeProducers", {"Topics": [{"Name": name, "PartitionIndexes": [-1, 0, 1]}]})


def script_init_boundaries(s: Session) -> None:
    for identity in [NEW_PRODUCER, {"ProducerId": 5}, {"ProducerEpoch": 5}]:
        s.send("InitProducerId", {"TransactionalId": None} | identity)
    s.send("InitProducerId", {"TransactionalId": "", "TransactionTimeoutMs": 0})
    for timeout in [1, 900_000, 900_001, 3_600_001]:
        s.send("InitProducerId", {"TransactionalId": s.name("x"), "TransactionTimeoutMs": timeout})
    for length in [1000, 1001]:
        s.send("InitProducerId", {"TransactionalId": s.prefix.ljust(length, "x"), "TransactionTimeoutMs": 1})


def script_find_coordinator(s: Session) -> None:
    for version in [0, 3, 4, 6]:
        for key_type in [0, 1, 2, 3] if version else [0]:
            for key in [s.name("k"), ""]:
                s.send(
                    "FindCoordinator",
                    {"KeyType": key_type, "Key": key, "CoordinatorKeys": [key, key]},
                    version,
                )
    s.send("FindCoordinator", {"CoordinatorKeys": []})


def script_transaction_without_partitions(s: Session) -> None:
    producer = Producer(s, bumps_epoch=False)
    producer.list_transactions({"DurationFilter": TIMEOUT_MS}, 1)
    producer.add_offsets({})
    producer.describe()
    producer.end({}, commit=False)
