"""The story that every client plays, and what must be true at its end.

A thousand numbered records go to a topic and come back through a group. With `--kill-file` the program
asks for a broker's death after half of them, and for its return after three quarters: it writes `kill` or
`start` into that file and goes on; whoever does it removes the file.
"""

import argparse
import os
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path

PARTITIONS = 4
RECORDS = 1000
KEYS = 50
PATIENCE_S = 120.0
"""A client may need its session timeout, 45 s, and some of its back-offs."""


class Story:
    """Which records to write, and the account of those that were read."""

    def __init__(self, arguments: argparse.Namespace) -> None:
        """Take what the command line says."""
        self.bootstrap: str = arguments.bootstrap
        self.topic: str = arguments.topic
        self.group = f"{self.topic}-readers"
        self.protocol: str = arguments.group_protocol
        self._kill_file: Path | None = arguments.kill_file
        self._deadline = time.monotonic() + PATIENCE_S
        self._written = 0
        self._places: dict[int, tuple[int, int]] = {}
        self._newest: dict[bytes, int] = {}
        self._calm = 0.0
        self._again = 0

    def stages(self) -> Iterator[range]:
        """Numbers to write in one go, and then to read."""
        for first, end, wish in ((0, 500, ""), (500, 750, "kill"), (750, RECORDS, "start")):
            if wish:
                self.ask(wish)
            self._written = end
            yield range(first, end)
            self.wait()

    def ask(self, wish: str) -> None:
        """Have a broker killed or started, if somebody does that."""
        if self._kill_file:
            draft = self._kill_file.with_suffix(".draft")
            draft.write_text(wish)
            draft.rename(self._kill_file)

    def wait(self) -> None:
        """Wait until it is done."""
        deadline = time.monotonic() + PATIENCE_S
        while self._kill_file and self._kill_file.exists():
            if time.monotonic() > deadline:
                raise AssertionError(f"nobody did what {self._kill_file} says")
            time.sleep(0.05)

    def pause(self) -> float:
        """Seconds to wait after a record, so that a broker dies or returns between two of them."""
        return 0.01 if self._kill_file and self._kill_file.exists() else 0

    @staticmethod
    def key(number: int) -> bytes:
        """Key of a record: some have the same."""
        return f"key-{number % KEYS}".encode()

    def saw(self, partition: int | None, offset: int | None, key: bytes | None, value: bytes | None) -> None:
        """Note a record that was read."""
        if partition is None or offset is None:
            raise AssertionError(f"{value!r} came without a partition or an offset")
        place = (partition, offset)
        number = int(value or b"-1")
        if not 0 <= number < self._written or key != self.key(number):
            raise AssertionError(f"nobody wrote {key!r}: {value!r}, which stands at {place}")
        if number in self._places:
            if self._places[number] != place:
                raise AssertionError(f"record {number} stands at {self._places[number]} and at {place}")
            # A group may read again what it had not committed, after a change in the cluster.
            self._again += 1
        elif number < self._newest.get(key, -1):
            raise AssertionError(f"record {number} comes after {self._newest[key]} of the same key")
        else:
            self._newest[key] = number
            self._places[number] = place
            self._calm = time.monotonic() + 0.5

    def reading(self) -> bool:
        """Tell whether to go on: until all that was written has come, and then half a second for more."""
        missing = self._written - len(self._places)
        if time.monotonic() > self._deadline:
            raise AssertionError(f"{missing} of {self._written} records have not come")
        return missing > 0 or time.monotonic() < self._calm

    def finish(self, committed: dict[int, int]) -> str:
        """Compare the group's offsets by partition with what was read, and say how it went."""
        ends = dict.fromkeys(range(PARTITIONS), 0)
        for partition, offset in self._places.values():
            ends[partition] = max(ends[partition], offset + 1)
        if sum(ends.values()) != RECORDS:
            raise AssertionError(f"{RECORDS} records take the offsets up to {ends}")
        if committed != ends:
            raise AssertionError(f"read up to {ends}, but committed {committed}")
        return f"{RECORDS} records, {self._again} read again"


def tell(play: Callable[[Story], str], *protocols: str) -> None:
    """Play a client's story as a program; it may know other protocols of groups than the classic one."""
    parser = argparse.ArgumentParser(description=sys.modules["__main__"].__doc__)
    parser.add_argument("bootstrap", help="brokers, as in 127.0.0.1:9092,127.0.0.1:9093")
    parser.add_argument("topic", help="a topic that does not exist yet")
    parser.add_argument("--kill-file", type=Path, help="where to ask for a broker's death and return")
    parser.add_argument("--group-protocol", choices=["classic", *protocols], default="classic")
    try:
        print(play(Story(parser.parse_args())), flush=True)
    except Exception as error:
        print(f"{type(error).__name__}: {error}", file=sys.stderr, flush=True)
        # A client that cannot reach its brokers may wait for them at exit.
        os._exit(1)
