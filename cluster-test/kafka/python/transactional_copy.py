"""Moves numbers from one topic to another in transactions, each once, whoever dies meanwhile.

A broker is killed between two lots of numbers, and started again, `KILLS` times: 3 unless the environment
says otherwise. Each time another mover takes over, and the one before leaves a transaction open.
"""

import os
import time
from collections import Counter
from collections.abc import Callable

from confluent_kafka import Consumer, KafkaException, Message, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from confluent_client import written
from scenario import PATIENCE_S, Story, tell

LOT = 100
"""Numbers that are written before something happens, and again while it happens."""
PARTITIONS = 2
AT_ONCE = 10
"""Numbers in one transaction."""
LIMIT_S = 30


class Mover:
    """A program that reads, writes, and commits both at once."""

    def __init__(self, brokers: dict[str, str | int | float | bool], source: str, target: str) -> None:
        """Take over from whoever moved before."""
        self.target = target
        self.consumer = Consumer(
            {
                **brokers,
                "group.id": source,
                "enable.auto.commit": False,
                "auto.offset.reset": "earliest",
                "isolation.level": "read_committed",
                "session.timeout.ms": 6000,
            }
        )
        self.producer = Producer({**brokers, "transactional.id": source, "transaction.timeout.ms": 20000})
        until_done(lambda: self.producer.init_transactions(LIMIT_S))
        self.consumer.subscribe([source])
        self.transactions = 0

    def move(self) -> int:
        """Move some numbers. Some transactions are aborted, and begun again."""
        read = [message for message in self.consumer.consume(AT_ONCE, 0.5) if not message.error()]
        if not read:
            return 0
        self.transactions += 1
        self.producer.begin_transaction()
        try:
            for message in read:
                self.producer.produce(self.target, message.value(), partition=message.partition() or 0)
            if self.transactions % 5 == 0:
                self.producer.flush()
                self.abort(read)
                return 0
            places = self.consumer.position(self.consumer.assignment())
            places = [place for place in places if place.offset >= 0]
            group = self.consumer.consumer_group_metadata()
            until_done(lambda: self.producer.send_offsets_to_transaction(places, group, LIMIT_S))
            until_done(lambda: self.producer.commit_transaction(LIMIT_S))
        except KafkaException as error:
            if not error.args[0].txn_requires_abort():
                raise
            self.abort(read)
            return 0
        return len(read)

    def abort(self, read: list[Message]) -> None:
        """Take a transaction back, and go on where it began."""
        until_done(lambda: self.producer.abort_transaction(LIMIT_S))
        first: dict[int, int] = {}
        for message in read:
            first.setdefault(message.partition() or 0, message.offset() or 0)
        for partition, offset in first.items():
            self.consumer.seek(TopicPartition(read[0].topic() or "", partition, offset))

    def leave(self) -> None:
        """End in the middle of a transaction."""
        self.producer.begin_transaction()
        self.producer.produce(self.target, b"left open", partition=0)
        self.producer.flush(LIMIT_S)
        self.consumer.close()


def until_done(call: Callable[[], object]) -> None:
    """Repeat what may be repeated."""
    deadline = time.monotonic() + PATIENCE_S
    while not is_done(call, may_fail=time.monotonic() < deadline):
        pass


def is_done(call: Callable[[], object], *, may_fail: bool) -> bool:
    """Try once."""
    try:
        call()
    except KafkaException as error:
        if may_fail and error.args[0].retriable():
            return False
        raise
    return True


def committed(brokers: dict[str, str | int | float | bool], topic: str, wanted: int) -> Counter[int]:
    """Read the numbers that were committed."""
    consumer = Consumer(
        {
            **brokers,
            "group.id": f"{topic}-check",
            "enable.auto.commit": False,
            "isolation.level": "read_committed",
            "enable.partition.eof": True,
        }
    )
    consumer.assign([TopicPartition(topic, partition, 0) for partition in range(PARTITIONS)])
    found: Counter[int] = Counter()
    deadline = time.monotonic() + PATIENCE_S
    ended: set[int | None] = set()
    while (found.total() < wanted or len(ended) < PARTITIONS) and time.monotonic() < deadline:
        message = consumer.poll(1)
        if message is None:
            continue
        if message.error():
            ended.add(message.partition())
        else:
            ended.discard(message.partition())
            found[int(message.value() or b"-1")] += 1
    consumer.close()
    return found


def check(brokers: dict[str, str | int | float | bool], topic: str, numbers: int) -> None:
    """Fail unless each number was committed once."""
    found = committed(brokers, topic, numbers)
    lost = [number for number in range(numbers) if number not in found]
    twice = [number for number, count in found.items() if count > 1]
    if lost or twice:
        raise AssertionError(
            f"of {numbers} numbers {len(lost)} are lost {lost[:5]}, {len(twice)} came twice {twice[:5]}"
        )


def play(story: Story) -> str:
    """Write numbers, move them while brokers die, and count."""
    brokers: dict[str, str | int | float | bool] = {"bootstrap.servers": story.bootstrap}
    admin, target = AdminClient(brokers), f"{story.topic}-moved"
    for made in admin.create_topics([NewTopic(name, PARTITIONS) for name in (story.topic, target)]).values():
        made.result()
    producer = Producer({**brokers, "acks": "all", "enable.idempotence": True})
    kills, numbers, moved, transactions = int(os.environ.get("KILLS", "3")), 0, 0, 0
    for kill in range(kills):
        mover = Mover(brokers, story.topic, target)
        for wish in ("kill", "start"):
            for number in range(numbers, numbers + LOT):
                producer.produce(
                    story.topic, str(number).encode(), partition=number % PARTITIONS, on_delivery=written
                )
            numbers += LOT
            moved += mover.move()
            story.ask(wish)
            producer.flush()
            story.wait()
            deadline = time.monotonic() + PATIENCE_S
            while moved < numbers and time.monotonic() < deadline:
                moved += mover.move()
        transactions += mover.transactions
        if kill + 1 < kills:
            mover.leave()
        else:
            mover.consumer.close()
    check(brokers, target, numbers)
    return f"{numbers} numbers moved once each, in {transactions} transactions and {kills} kills"


if __name__ == "__main__":
    tell(play)
