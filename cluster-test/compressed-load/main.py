"""Shows where the time of a compressed Kafka load goes. See docs/benchmarks.md."""

import argparse
import json
import os
import statistics
import subprocess
import time
from collections import defaultdict

from harness.cpu_time import read_cpu_secs, read_idle_secs, read_stolen_secs
from systems import KAFKA_DIR, System, paused, running_altair, running_kafka

RECORD_BYTES = {"lz4": 700, "zstd": 300}
COLUMNS = ["1000/s", "idle %", "stolen %", "brokers µs", "client µs", "queue ms", "disk ms", "commit ms"]


def measure(system: System, codec: str, secs: float) -> dict[str, float]:
    """Produce at full speed, and return the columns."""
    os.sync()
    flags = f"-linger 5ms -size {RECORD_BYTES[codec]} -compression {codec} -warmup 2s -for {secs}s"
    command = [str(KAFKA_DIR / "go/load"), "-brokers", system.addresses, *flags.split()]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as load:

        def read_clocks() -> tuple[float, ...]:
            return (
                time.monotonic(),
                read_idle_secs(),
                read_stolen_secs(),
                sum(map(read_cpu_secs, system.pids)),
                read_cpu_secs(load.pid),
            )

        assert load.stdout
        load.stdout.readline()
        before = read_clocks()
        # The report comes later, after the client has sorted its latencies.
        time.sleep(secs)
        elapsed, idle, stolen, brokers, client = (
            end - start for start, end in zip(before, read_clocks(), strict=True)
        )
        line = load.stdout.readline()
    if load.returncode:
        raise subprocess.CalledProcessError(load.returncode, command)
    report = json.loads(line)
    return system.read_stages() | {
        "1000/s": report["records"] / report["seconds"] / 1000,
        "idle %": 100 * idle / elapsed / (os.cpu_count() or 1),
        "brokers µs": brokers / report["records"] * 1e6,
        "client µs": client / report["records"] * 1e6,
        "stolen %": 100 * stolen / elapsed / (os.cpu_count() or 1),
    }


def print_medians(codec: str, runs: dict[str, list[dict[str, float]]]) -> None:
    """Print a row per system, with the median ratio to Kafka's run of the same round."""
    print(f"{codec:18}", *(f"{column:>10}" for column in COLUMNS), " against Kafka")
    for name, own in runs.items():
        cells = [f"{statistics.median(run[c] for run in own):.1f}" if c in own[0] else "" for c in COLUMNS]
        ratios = [run["1000/s"] / kafka["1000/s"] for run, kafka in zip(own, runs["kafka"], strict=True)]
        print(f"{name:18}", *(f"{cell:>10}" for cell in cells), f" {statistics.median(ratios):.2f} x rate")


def main() -> None:
    """Let the systems take turns."""
    parser = argparse.ArgumentParser("just perf compressed", description=__doc__)
    parser.add_argument("--runs", type=int, default=3, help="default: 3")
    parser.add_argument("--secs", type=float, default=5, help="the duration of a run (default: 5)")
    parser.add_argument("--kafka-warmup-secs", type=float, default=150, help="default: 150")
    options = parser.parse_args()
    if min(options.runs, options.secs, options.kafka_warmup_secs) <= 0:
        parser.error("all values must be positive")
    with running_kafka() as kafka:
        for codec in [*RECORD_BYTES] * 3:
            measure(kafka, codec, options.kafka_warmup_secs / 6)
        for codec in RECORD_BYTES:
            runs = defaultdict(list)
            for _ in range(options.runs):
                for name, fsync in {"altair": True, "altair, no fsync": False}.items():
                    with paused(kafka), running_altair(fsync=fsync) as altair:
                        runs[name].append(measure(altair, codec, options.secs))
                runs["kafka"].append(measure(kafka, codec, options.secs))
            print_medians(codec, runs)


if __name__ == "__main__":
    main()
