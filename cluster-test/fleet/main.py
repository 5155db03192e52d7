"""Runs a fleet of real clients through faults, and reports each client's waits, errors and lost records.

Exits with 1 if a client stays stuck, an acknowledged record is missing, or the cluster does not recover.
"""

import argparse
import re
import sys
import tempfile
import time
from collections import deque
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

from altair_cluster import SMALL_BROKER_SETTINGS, AltairCluster
from background_load import LOADS
from clients import KAFKA_LIBRARIES, list_clients
from faults import GROUPS, Fault, select_faults
from fleet import Fleet
from fleet_cluster import TARGET_DIR, FleetCluster
from harness.cluster import BIN_DIR, BROKERS
from harness.wait import eventually
from kafka_cluster import KafkaCluster
from report import format_round, format_summary, write_reports
from rounds import RoundResult, RoundRunner, Schedule
from shapes import list_shapes


def main() -> int:
    """Run the selected faults, and return the exit code."""
    options = parse_options()
    if options.list:
        print_names()
        return 0
    options.output.mkdir(parents=True, exist_ok=True)
    results = []
    for result in run_rounds(options):
        results.append(result)
        print(format_round(result), flush=True)
        write_reports(results, options.output)
    if len(results) > 1:
        print(format_summary(results))
    print(f"The reports and logs are in {options.output}")
    return int(any(result.problems for result in results))


def build_parser() -> argparse.ArgumentParser:
    """Define the command line."""
    parser = argparse.ArgumentParser("just chaos fleet", description=__doc__, allow_abbrev=False)
    add = parser.add_argument
    add(
        "faults",
        nargs="*",
        default=["broker-cut-off", "unclean-recovery"],
        help="names, or links such as 'X>C,C>Y' or 'packets:X>C'",
    )
    add("--list", action="store_true", help="list the faults and the clients")
    add("--action", choices=["drop", "reject", "both"], default="drop", help="for packets (default: drop)")
    add("--clients", default="", metavar="REGEX", help="run only the clients whose names match")
    add("--no-late", action="store_true", help="start no clients during the fault")
    add("--no-scrub", action="store_true", help="do not compare the replicas after planned operations")
    add("--kafka", action="store_true", help="run the Kafka clients against Apache Kafka")
    add("--binary", type=Path, action="append", help="the broker binary; give three for mixed versions")
    add("--set", action="append", default=[], metavar="KEY=VALUE", help="a setting of all brokers")
    add("--load", choices=LOADS, help="add 12 large partitions or 1,000 small ones, with writes")
    add("--rate", type=float, default=1, help="records per second, client and partition (default: 1)")
    add("--hold-secs", type=float, default=12, help="the minimum duration of a fault (default: 12)")
    add("--late-secs", type=float, default=4, help="when the late clients start (default: 4)")
    add(
        "--deadline-secs", type=float, default=120, help="the time for progress after the hold (default: 120)"
    )
    output = TARGET_DIR / "fleet" / time.strftime("%Y%m%d-%H%M%S")
    add("--output", type=Path, default=output, help="for reports and logs (default: below target/fleet)")
    return parser


def parse_options() -> argparse.Namespace:
    """Parse the command line, and resolve its faults, clients and binaries."""
    parser = build_parser()
    options = parser.parse_intermixed_args()
    actions = ["drop", "reject"] if options.action == "both" else [options.action]
    try:
        options.faults = [fault for name in options.faults for fault in select_faults(name, actions)]
        options.clients = [
            spec
            for spec in list_clients()
            if re.search(options.clients, spec.name)
            and not (options.no_late and spec.is_late)
            and (not options.kafka or spec.library in KAFKA_LIBRARIES)
        ]
    except (ValueError, re.error) as error:
        parser.error(str(error))
    options.faults = [fault for fault in options.faults if not (options.kafka and fault.needs_altair)]
    binaries = [binary.resolve() for binary in options.binary or [BIN_DIR / "altair"]]
    options.binaries = binaries * len(BROKERS) if len(binaries) == 1 else binaries
    for is_valid, problem in [
        (options.faults, "these operations do not run against Kafka"),
        (options.clients, "no client matches; --list shows their names"),
        (len(options.binaries) == len(BROKERS), "give --binary once, or once for each of the three brokers"),
        (all("=" in setting for setting in options.set), "--set needs KEY=VALUE"),
        (options.rate > 0, "--rate must be positive"),
    ]:
        if not is_valid:
            parser.error(problem)
    return options


def print_names() -> None:
    """Print the names that select faults and clients."""
    print("C is the controller, and X and Y are the other brokers. `shapes` selects the first two groups.")
    for by_packet, title in enumerate(
        [
            "connections: A>B blocks the connections that A opens to B",
            "packets: A>B blocks packets from A to B",
        ]
    ):
        shapes = [shape for shape in list_shapes() if shape.by_packet == by_packet]
        print(title, *(f"{shape.name:32}{','.join(sorted(shape.links))}" for shape in shapes), sep="\n  ")
    for group, faults in GROUPS.items():
        print(f"{group}:", *(fault.name for fault in faults), sep="\n  ")
    print("Clients:", *(spec.name for spec in list_clients()), sep="\n  ")


def prepare_cluster(options: argparse.Namespace, first_fault: Fault) -> FleetCluster:
    """Return a cluster that has not started."""
    logs = Path(tempfile.mkdtemp(prefix="logs-", dir=options.output))
    settings = dict(setting.split("=", 1) for setting in options.set)
    if options.kafka:
        return KafkaCluster(logs, settings)
    cluster = AltairCluster(
        logs, options.binaries, settings if options.load else SMALL_BROKER_SETTINGS | settings
    )
    if first_fault.starts_with_last_release:
        cluster.use_last_release()
    return cluster


def run_rounds(options: argparse.Namespace) -> Iterator[RoundResult]:
    """Run all faults. The cluster and the clients are replaced after a slow or failed recovery."""
    faults, load = deque(options.faults), LOADS.get(options.load)
    schedule = Schedule(options.hold_secs, options.late_secs, options.deadline_secs)
    while faults:
        with prepare_cluster(options, faults[0]) as cluster, ExitStack() as cleanup:
            eventually(cluster.create_topics)
            runner = RoundRunner(Fleet(cluster, options.clients, options.rate, cleanup), schedule, load)
            while faults:
                fault = faults.popleft()
                needs_scrub = fault.is_planned or load is not None
                is_last = (
                    not faults
                    or fault.needs_own_cluster
                    or faults[0].needs_own_cluster
                    or ((needs_scrub or faults[0].is_planned) and faults[0].follows != fault.name)
                )
                result = runner.run(fault, compares_replicas=needs_scrub and is_last and not options.no_scrub)
                yield result
                if is_last or not result.is_reusable:
                    break


if __name__ == "__main__":
    sys.exit(main())
