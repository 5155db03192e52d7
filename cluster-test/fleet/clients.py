"""The list of the fleet's clients, and the topics that they use."""

from dataclasses import dataclass

KAFKA_LIBRARIES = ("java", "librdkafka", "franz-go", "sarama", "kafkajs")
IDEMPOTENT_KAFKA_LIBRARIES = ("java", "franz-go")
"""With their default settings; see the table in docs/delivery-guarantees.md."""
SDKS = ("python-sdk", "js-sdk", "go-sdk")
PARTITIONS = (0, 1, 2)
FEED_TOPIC = "feed"
"""Consumers read only what the feeder writes, so that a stuck producer cannot hide or cause their waits."""
PRODUCER_TOPICS = {"producer": "writes", "transactional": "transactions"}
TOPICS = (FEED_TOPIC, *PRODUCER_TOPICS.values())


@dataclass(frozen=True)
class ClientSpec:
    """A kind of client, which has one row in a report."""

    library: str
    role: str
    is_late: bool = False
    """Starts during the fault."""
    is_pinned: bool = False
    """Writes only to the partition that the faulty broker leads when the fault starts."""

    @property
    def name(self) -> str:
        """The name in reports, and for `--clients`."""
        return f"{self.library}-{self.role}" + "-pinned" * self.is_pinned + "-late" * self.is_late

    @property
    def topic(self) -> str:
        """The topic that the client writes or reads."""
        return PRODUCER_TOPICS.get(self.role, FEED_TOPIC)

    @property
    def is_producer(self) -> bool:
        """Whether the client writes."""
        return self.role in PRODUCER_TOPICS

    @property
    def is_idempotent(self) -> bool:
        """Whether its retries must store no record twice."""
        return self.is_producer and self.library in IDEMPOTENT_KAFKA_LIBRARIES + SDKS

    @property
    def keeps_order(self) -> bool:
        """Whether its records must be stored in order. An SDK's concurrent calls have none without a key."""
        return self.is_producer and self.library in IDEMPOTENT_KAFKA_LIBRARIES

    @property
    def may_be_fenced(self) -> bool:
        """Whether it may need a restart after an unclean recovery."""
        return self.role == "transactional" and not self.is_late

    @property
    def is_reused(self) -> bool:
        """Whether it outlives a fault. An SDK stays with one broker, which must be the next faulty one."""
        return not (self.is_late or self.is_pinned or self.library in SDKS)


def list_clients() -> list[ClientSpec]:
    """Return all clients, in the order of a report."""
    kinds = [(library, role) for role in ("producer", "group") for library in KAFKA_LIBRARIES]
    kinds += [("java", "transactional")]
    kinds += [(sdk, role) for role in ("producer", "worker", "subscription") for sdk in SDKS]
    return [
        *(ClientSpec(library, "producer", is_pinned=True) for library in KAFKA_LIBRARIES),
        *(ClientSpec(*kind) for kind in kinds),
        ClientSpec("librdkafka", "own-offsets"),
        ClientSpec("http", "webhook"),
        *(ClientSpec(*kind, is_late=True) for kind in kinds),
    ]
