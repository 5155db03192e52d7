"""Checks the bytes, read requests and disk usage of one broker on a loop device. See docs/benchmarks.md."""

import argparse
import sys
from dataclasses import dataclass

from brokers import Brokers, Setup, running_altair
from clients import BATCHES_OF_16_KIB, LONG_TIMEOUT, VALUE_BYTES, run_go_clients
from harness.wait import TIMEOUT_SECS, wait_until
from measurements import (
    MAX_USED_PER_BYTE,
    create_topics,
    evict,
    measure_deletion,
    measure_replay,
    measure_writes,
    warm_up_topics,
)
from sandbox import enter_namespaces
from volume import MIB

# With three topics, the remaining records fill two thirds of the files that they share with the deleted ones.
TOPICS = ["replayed", "kept", "deleted"]
MIN_KIB_PER_READ = 100
# Small files make the WAL release and reuse several, even at this size.
SETTINGS = {"storage.wal_file_bytes": "32MiB"}


@dataclass(frozen=True)
class Case:
    """A load, and its bounds."""

    partitions: int
    flags: str
    min_batch_kib: float
    max_written_per_byte: float


# With a long linger time, only full batches are sent, whatever the speed of the machine.
CASES = {
    "bulk": Case(1, "-linger 1m", 900, 1.1),
    "16KiB": Case(4, f"-linger 1m {BATCHES_OF_16_KIB}", 14, 2.2),
}


def main() -> int:
    """Run the cases, and return the exit code."""
    parser = argparse.ArgumentParser("just check volumes", description=__doc__)
    parser.add_argument("cases", nargs="*", metavar="CASE", help=f"{' or '.join(CASES)} (default: both)")
    parser.add_argument("--topic-mib", type=int, default=128, help="the size of each topic (default: 128)")
    parser.add_argument("--set", action="append", default=[], metavar="NAME=VALUE", help="a broker setting")
    parser.add_argument(
        "--delete-timeout-secs", type=float, default=TIMEOUT_SECS, help="default: %(default)s"
    )
    options = parser.parse_args()
    if not set(options.cases) <= CASES.keys():
        parser.error(f"the cases are {' and '.join(CASES)}")
    if options.topic_mib < 128:
        parser.error("with less than 128 MiB per topic, caches and fixed costs distort the counts")
    if not all("=" in setting for setting in options.set):
        parser.error("--set needs NAME=VALUE")
    enter_namespaces()
    passed = [check_case(name, options) for name in options.cases or CASES]
    return 0 if all(passed) else 1


def check_case(name: str, options: argparse.Namespace) -> bool:
    """Write interleaved topics to a new broker, replay one and delete another. Print each count."""
    case, topic_mib, passed = CASES[name], options.topic_mib, []
    settings = SETTINGS | dict(setting.split("=", 1) for setting in options.set)

    def expect(subject: str, value: float, relation: str, bound: float, detail: str = "") -> None:
        passed.append(value <= bound if relation == "at most" else value >= bound)
        result = "ok" if passed[-1] else "FAIL"
        print(f"{result} {name}: {subject}: {value:.3f}, must be {relation} {bound}{detail}")

    # The client needs a multiple of -batch.
    records = topic_mib * MIB // VALUE_BYTES // 15 * 15
    flags = f"{case.flags} -records {records} {LONG_TIMEOUT}"
    with running_altair(Setup(count=1, volume_gib=4 + topic_mib // 128, idle_secs=2), settings) as brokers:
        prepare_topics(brokers, case)
        writes = measure_writes(brokers, lambda: run_go_clients(brokers.addresses, TOPICS, flags))
        expect("KiB per batch of the client", writes["batch_kib"], "at least", case.min_batch_kib)
        # ZeroedFileCounter explains why these zeros are left out.
        zeroed = writes["zeroed_per_byte"]
        written, detail = writes["written_per_byte"] - zeroed, f" (and {zeroed:.3f} to zero new WAL files)"
        expect("bytes written per byte", written, "at most", case.max_written_per_byte, detail)

        evict(brokers)
        replay = measure_replay(brokers, "replayed")
        # Records from the broker's memory need no request, and say nothing about the layout on disk.
        expect("bytes read per byte in a cold replay", replay["read_per_byte"], "at least", 0.7)
        expect("KiB delivered per read request", replay["kib_per_read"], "at least", MIN_KIB_PER_READ)

        usage = measure_deletion(brokers, "deleted", options.delete_timeout_secs)
        detail = " ({used_mib:.0f} MiB used, {wal_mib:.0f} of WAL, {remaining_mib:.0f} of records)".format(
            **usage
        )
        expect(
            "disk usage per byte after a deletion",
            usage["used_per_byte"],
            "at most",
            MAX_USED_PER_BYTE,
            detail,
        )
    return all(passed)


def prepare_topics(brokers: Brokers, case: Case) -> None:
    """Create the topics, and warm them up until the broker has flushed them."""
    checkpoints = brokers.volumes[0].path / "checkpoint"
    create_topics(brokers, TOPICS, case.partitions)
    earlier = set(checkpoints.glob("*.ckpt"))
    # Each partition gets several times the amount that makes its flush due.
    warm_up_topics(brokers, TOPICS, f"{case.flags} -records {3000 * case.partitions} {LONG_TIMEOUT}")
    wait_until("the broker has flushed", lambda: set(checkpoints.glob("*.ckpt")) - earlier)


if __name__ == "__main__":
    sys.exit(main())
