"""The produce and consume scenario that every Python client runs, and its checks.

The client produces 1,000 numbered records to a topic and consumes them in a consumer group. With a kill file,
it requests a broker kill after half of the records, and a restart after three quarters. To make a request, it
writes `kill` or `start` to the file and continues. The test runner carries out the request and then deletes
the file.
"""

import argparse
import os
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from harness.wait import wait_until

PARTITIONS = 4
RECORDS = 1000
KEYS = 50
TIMEOUT_S = 120.0
"""Allows for the client's 45 s session timeout plus several retry backoffs."""


class Scenario:
    """Decides which records to produce, and validates the records that are consumed."""

    def __init__(self, arguments: argparse.Namespace) -> None:
        """Configure the scenario from the command-line arguments."""
        self.bootstrap: str = arguments.bootstrap
        self.topic: str = arguments.topic
        self.group = f"{self.topic}-readers"
        self.protocol: str = arguments.group_protocol
        self._kill_file: Path | None = arguments.kill_file
        self._deadline = time.monotonic() + TIMEOUT_S
        self._produced = 0
        self._positions: dict[int, tuple[int, int]] = {}
        self._last_by_key: dict[bytes, int] = {}
        self._quiet_until = 0.0
        self._reread = 0

    def stages(self) -> Iterator[range]:
        """Yield the record numbers of each stage, which the caller produces and then consumes."""
        for first, end, action in ((0, 500, ""), (500, 750, "kill"), (750, RECORDS, "start")):
            if action:
                self.request(action)
            self._produced = end
            yield range(first, end)
            self.wait_for_runner()

    def request(self, action: str) -> None:
        """Ask the test runner to kill or start a broker. Does nothing without a kill file."""
        if self._kill_file:
            temp_file = self._kill_file.with_suffix(".tmp")
            temp_file.write_text(action)
            temp_file.rename(self._kill_file)

    def wait_for_runner(self) -> None:
        """Wait until the test runner has carried out the pending request."""
        if file := self._kill_file:
            wait_until(f"the request in {file} is done", lambda: not file.exists(), timeout_secs=TIMEOUT_S)

    def produce_delay(self) -> float:
        """Return the seconds to sleep after a record, so that a pending request takes effect mid-stage."""
        return 0.01 if self._kill_file and self._kill_file.exists() else 0

    @staticmethod
    def key(number: int) -> bytes:
        """Return the key of a record. Several records share each key."""
        return f"key-{number % KEYS}".encode()

    def on_record(
        self, partition: int | None, offset: int | None, key: bytes | None, value: bytes | None
    ) -> None:
        """Validate and track a consumed record."""
        if partition is None or offset is None:
            raise AssertionError(f"record {value!r} has no partition or offset")
        position = (partition, offset)
        number = int(value or b"-1")
        if not 0 <= number < self._produced or key != self.key(number):
            raise AssertionError(f"record {key!r}: {value!r} at {position} was never produced")
        if number in self._positions:
            if self._positions[number] != position:
                raise AssertionError(
                    f"record {number} is duplicated at {self._positions[number]} and {position}"
                )
            # After a failover or rebalance, a group may reread records that it had not committed.
            self._reread += 1
        elif number < self._last_by_key.get(key, -1):
            raise AssertionError(f"record {number} is out of order: it follows {self._last_by_key[key]}")
        else:
            self._last_by_key[key] = number
            self._positions[number] = position
            self._quiet_until = time.monotonic() + 0.5

    def should_poll(self) -> bool:
        """Return true until all records have arrived, and for 0.5 s more to catch unexpected ones."""
        missing = self._produced - len(self._positions)
        if time.monotonic() > self._deadline:
            raise AssertionError(f"timed out with {missing} of {self._produced} records missing")
        return missing > 0 or time.monotonic() < self._quiet_until

    def verify_offsets(self, committed: dict[int, int]) -> str:
        """Check the committed offsets against the consumed records, and return a summary."""
        end_offsets = dict.fromkeys(range(PARTITIONS), 0)
        for partition, offset in self._positions.values():
            end_offsets[partition] = max(end_offsets[partition], offset + 1)
        if sum(end_offsets.values()) != RECORDS:
            raise AssertionError(f"the end offsets {end_offsets} do not add up to {RECORDS}")
        if committed != end_offsets:
            raise AssertionError(f"consumed up to {end_offsets}, but committed {committed}")
        return f"{RECORDS} records, {self._reread} reread"


def run_main(run: Callable[[Scenario], str], *protocols: str) -> None:
    """Parse the command line and run a client. `protocols` lists its non-classic group protocols."""
    parser = argparse.ArgumentParser(description=sys.modules["__main__"].__doc__)
    parser.add_argument("bootstrap", help="bootstrap servers, such as 127.0.0.1:9092,127.0.0.1:9093")
    parser.add_argument("topic", help="a topic that does not exist yet")
    parser.add_argument("--kill-file", type=Path, help="file for requesting a broker kill or restart")
    parser.add_argument("--group-protocol", choices=["classic", *protocols], default="classic")
    try:
        print(run(Scenario(parser.parse_args())), flush=True)
    except Exception as error:
        print(f"{type(error).__name__}: {error}", file=sys.stderr, flush=True)
        # Skip exit handlers, in which a client may block on unreachable brokers.
        os._exit(1)
