"""Sends the same request sequences to Apache Kafka and to Altair, and compares the responses."""

import argparse
import hashlib
import importlib
import os
import sys
import traceback
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import replace
from pathlib import Path

from comparison import Rule, compare, load_rules
from harness.kafka.connection import TIMEOUT_SECONDS, Connection
from harness.kafka.definitions import load_definitions
from report import SequenceResult, print_differences
from session import Session, Target
from transcript import FAILURE, Step, Transcript, read_recording, write_recording

HERE = Path(__file__).resolve().parent
DEFAULT_JAR = HERE / "../../../target/kafka/java/4/libraries/kafka-clients-4.4.0.jar"
DEFAULT_JAR_3 = HERE / "../../../target/kafka/java/3/libraries/kafka-clients-3.9.2.jar"
# The only area that uses the definitions and responses of Kafka 3.
KAFKA_3_AREA = "old_versions"
RECORDED_SEEDS = 3
Sequences = dict[str, Callable[[Session], None]]


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("selection", nargs="*", help="AREA, AREA/SEED or AREA/SCRIPT (default: all areas)")
    add("--altair", required=True, metavar="ADDRESS")
    add("--credentials", metavar="USER:PASSWORD", help="an Altair administrator; the area `acls` needs one")
    add("--kafka", metavar="ADDRESS", help="compare with this broker instead of the recordings")
    add("--kafka3", metavar="ADDRESS", help=f"like --kafka: Kafka 3.9, for the area `{KAFKA_3_AREA}`")
    add("--record", action="store_true", help="rewrite the recordings of the selected areas")
    add("--seeds", type=int, default=RECORDED_SEEDS, help="number of seeded sequences per area")
    add("--jobs", type=int, default=6, help="number of concurrent sequences")
    add("--context", type=int, default=2, help="number of steps to print before a difference")
    add("--first", action="store_true", help="print only the first differing step of each sequence")
    add("--wait", type=float, default=TIMEOUT_SECONDS, help="seconds to wait for a condition")
    add("--cache", type=Path, help="directory that keeps Kafka's transcripts until a source file changes")
    add("--jar", type=Path, default=os.environ.get("KAFKA_CLIENTS_JAR", DEFAULT_JAR))
    add("--jar3", type=Path, default=DEFAULT_JAR_3)
    arguments = parser.parse_args()
    if arguments.record and (arguments.seeds < RECORDED_SEEDS or "/" in "".join(arguments.selection)):
        parser.error(f"--record needs whole areas and at least {RECORDED_SEEDS} seeds")
    return arguments


def select_sequences(selector: str, seeds: int) -> Sequences:
    area, _, only = selector.partition("/")
    members = vars(importlib.import_module(f"areas.{area}"))
    found = {
        name.removeprefix("script_"): script for name, script in members.items() if name.startswith("script_")
    }
    if "generate" in members:
        found |= {str(seed): members["generate"] for seed in ([only] if only.isdigit() else range(seeds))}
    return {f"{area}/{name}": found[name] for name in ([only] if only else found)}


def discover_altair(arguments: argparse.Namespace, jar: Path) -> Target:
    definitions = load_definitions(jar)
    with closing(Connection(arguments.altair, definitions)) as connection:
        advertised = {api["ApiKey"]: api for api in connection.call("ApiVersions", {}, 0)["ApiKeys"]}
    versions = {}
    for name, definition in definitions.items():
        if name.endswith("Request"):
            api, known = (
                advertised.get(definition.api_key, {"MinVersion": 0, "MaxVersion": -1}),
                definition.versions,
            )
            common = range(max(known.start, api["MinVersion"]), min(known.stop, api["MaxVersion"] + 1))
            versions[name.removesuffix("Request")] = common
    return Target(arguments.altair, False, definitions, versions, arguments.wait, arguments.credentials)


def run_sequences(target: Target, sequences: Sequences, jobs: int) -> dict[str, Transcript]:
    def run_sequence(name: str) -> Transcript:
        session = Session(target, name)
        try:
            with session.cleanup:
                sequences[name](session)
        except Exception:
            session.transcript.append(Step(FAILURE, traceback.format_exc(limit=-4, chain=False)))
        return session.transcript

    with ThreadPoolExecutor(jobs) as pool:
        return dict(zip(sequences, pool.map(run_sequence, sequences), strict=True))


def has_failed(transcript: Transcript) -> bool:
    return any(step.request == FAILURE for step in transcript)


def run_on_kafka(kafka: Target, sequences: Sequences, jobs: int, cache: Path | None) -> dict[str, Transcript]:
    # Kafka creates the internal topic of a coordinator when a client first looks for it.
    session = Session(kafka, "")
    with session.cleanup:
        share_keys = ["group:AAAAAAAAAAAAAAAAAAAAAQ:0"] if session.supports("ShareFetch") else []
        for key_type, key in enumerate(["group", "transaction", *share_keys]):
            session.call("FindCoordinator", {"KeyType": key_type, "CoordinatorKeys": [key]}, 6)
    if not cache:
        return run_sequences(kafka, sequences, jobs)
    files = sorted(
        Path(getattr(module, "__file__", None) or "/").resolve() for module in sys.modules.values()
    )
    sources = [file.read_text() for file in files if file.is_relative_to(HERE)]
    path = cache / hashlib.sha256(repr((sources, kafka.versions)).encode()).hexdigest()
    known = read_recording(path)
    known |= run_sequences(kafka, {name: run for name, run in sequences.items() if name not in known}, jobs)
    write_recording(path, {name: steps for name, steps in known.items() if not has_failed(steps)})
    return known


def recording_path(selector: str) -> Path:
    return HERE / "recordings" / f"{selector.partition('/')[0]}.txt"


def compare_with_release(
    arguments: argparse.Namespace, selection: list[str], rules: list[Rule], jar: Path, address: str | None
) -> list[SequenceResult]:
    """Compares Altair with the Kafka broker at `address`, or else with the recordings."""
    if not selection:
        return []
    if arguments.record and not address:
        sys.exit(f"--record needs --kafka3 for {KAFKA_3_AREA}, and --kafka for the other areas")
    sequences = {
        name: run for item in selection for name, run in select_sequences(item, arguments.seeds).items()
    }
    altair = discover_altair(arguments, jar)
    if address:
        kafka = replace(altair, address=address, is_kafka=True, credentials=None)
        expected = run_on_kafka(kafka, sequences, arguments.jobs, arguments.cache)
    else:
        expected = {
            name: steps for item in selection for name, steps in read_recording(recording_path(item)).items()
        }
        if missing := sorted(sequences.keys() - expected.keys()):
            sys.exit(f"not recorded: {', '.join(missing)}; run `just check kafka-responses full`")
    for area in selection if arguments.record else []:
        recording = {name: expected[name] for name in select_sequences(area, RECORDED_SEEDS)}
        if any(map(has_failed, recording.values())):
            print(f"{area} was not recorded, because a sequence failed on Kafka")
        else:
            write_recording(recording_path(area), recording)

    actual = run_sequences(altair, sequences, arguments.jobs)
    return [
        SequenceResult(name, expected[name], compare(name, expected[name], actual[name], rules))
        for name in actual
    ]


def main() -> int:
    arguments, rules = parse_arguments(), load_rules()
    selection = arguments.selection or sorted(path.stem for path in HERE.glob("areas/[!_]*.py"))
    old = [item for item in selection if item.partition("/")[0] == KAFKA_3_AREA]
    current = [item for item in selection if item not in old]
    results = compare_with_release(arguments, current, rules, arguments.jar, arguments.kafka)
    results += compare_with_release(arguments, old, rules, arguments.jar3, arguments.kafka3)
    print_differences(results, arguments.context, first_only=arguments.first)
    failed = [result.name for result in results if result.comparison.unlisted]
    print(
        f"\n{len(results)} sequences, {len(failed)} with unlisted differences;",
        f"{sum(result.comparison.compared_steps for result in results)} steps compared,",
        f"{sum(result.comparison.skipped_steps for result in results)} skipped after an intended difference",
    )
    if failed:
        print("FAIL", *failed)
        print(f"To reproduce: just check kafka-responses full --context 99 {' '.join(failed[:8])}")
    unused = []
    if not arguments.selection:
        scripts = [result for result in results if not result.name.partition("/")[2].isdigit()]
        used = {rule for script in scripts for rule in script.comparison.used_rules}
        unused = [rule for rule in rules if rule not in used and not rule.racy]
    for rule in unused:
        print(f"FAIL no scripted sequence shows this entry of differences.toml: {rule}")
    return 1 if failed or unused else 0


if __name__ == "__main__":
    sys.exit(main())
