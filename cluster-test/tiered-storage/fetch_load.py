"""Many sequential readers, each on its own Kafka connection. A client library needs threads for each."""

import asyncio
import struct
import time
from contextlib import closing

from tiered_cluster import MIB
from tiered_topic import TieredTopic

KAFKA_STORAGE_ERROR = 56


class FetchLoad:
    """Reads a topic of a single broker from evenly spaced offsets, with Kafka's default fetch limits."""

    def __init__(self, topic: TieredTopic, readers: int) -> None:
        """Prepare the readers."""
        self.topic = topic
        self.bytes_by_reader = [0] * readers
        self.retriable_errors = 0

    async def run(self, seconds: float) -> None:
        """Fetch for this long, and wait for the last responses."""
        deadline = time.monotonic() + seconds
        await asyncio.gather(*(self.read(number, deadline) for number in range(len(self.bytes_by_reader))))

    async def read(self, number: int, deadline: float) -> None:
        """Run one reader, which starts again at the end of the log."""
        offset, name = self.topic.end * number // len(self.bytes_by_reader), self.topic.name.encode()
        reader, writer = await asyncio.open_connection(
            "127.0.0.1", self.topic.cluster.brokers[0].ports["kafka"]
        )
        with closing(writer):
            while time.monotonic() < deadline:
                writer.write(encode_fetch(name, offset))
                response = await reader.readexactly(int.from_bytes(await reader.readexactly(4), "big"))
                # The fields of the only partition. The topic has no aborted transactions.
                error, length = struct.unpack_from(">h20xi", response, 22 + len(name))
                assert error in (0, KAFKA_STORAGE_ERROR), f"Kafka error {error} at offset {offset}"
                if error:
                    self.retriable_errors += 1
                    await asyncio.sleep(0.1)
                elif length > 0:
                    self.bytes_by_reader[number] += length
                    offset = next_offset(memoryview(response)[-length:]) % self.topic.end


def encode_fetch(topic: bytes, offset: int) -> bytes:
    """Encode a Fetch request of version 4 for up to 1 MiB of partition 0, which waits up to 500 ms."""
    header = struct.pack(">hhih", 1, 4, 0, 0)
    limits = struct.pack(">iiiib", -1, 500, 1, MIB, 0)
    request = header + limits + struct.pack(f">ih{len(topic)}siiqi", 1, len(topic), topic, 1, 0, offset, MIB)
    return struct.pack(">i", len(request)) + request


def next_offset(batches: memoryview) -> int:
    """Return the offset after the last record batch."""
    while True:
        base, length, last_delta = struct.unpack_from(">qi11xi", batches)
        batches = batches[12 + length :]
        if not batches:
            return int(base + last_delta + 1)
