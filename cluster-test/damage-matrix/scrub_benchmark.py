"""Measures the speed of a requested scrub, the size of a repair, and the CPU time of the background scrub."""

import argparse
import json
import mmap
import os
import signal
import statistics
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from harness.cluster import BROKERS, Document
from harness.wait import eventually, require
from isolated_cluster import IsolatedCluster, isolated_cluster

MIB = 1 << 20
SEGMENT_BYTES = 64 * MIB
ROUNDS = 3


def cli(cluster: IsolatedCluster, command: str) -> Document:
    """Run a command of the CLI."""
    return dict(json.loads(cluster.altair("cli", *command.split(), "-o", "json")))


def record_files(data_dir: Path) -> list[Path]:
    """Return a broker's large files with records, each hard-linked one once."""
    paths = [path for path in data_dir.glob("groups/**/*") if path.stat().st_size > MIB]
    return list({path.stat().st_ino: path for path in paths}.values())


def fill(cluster: IsolatedCluster, total_bytes: int) -> None:
    """Write records of 1 KiB until the three replicas together have this many bytes."""
    while cluster.call("topics/stored")["partitions"][0]["high_watermark"] * 1024 * 3 < total_bytes:
        cli(cluster, "bench produce --topic stored --duration 1s --warmup 0s")


def restart(cluster: IsolatedCluster, scrub_interval: str) -> None:
    """Flush all records, and make the brokers forget what they have verified."""
    cluster.stop(signal.SIGTERM, *cluster.running())
    for path in cluster.directory.glob("*/scrub-progress"):
        path.unlink()
    cluster.settings["storage.scrub_interval_ms"] = scrub_interval
    cluster.start(*BROKERS)
    eventually(cluster.require_health)


def measure_repair(cluster: IsolatedCluster) -> None:
    """Delete one segment of one broker, and print how much its repair copies."""
    files = sorted(cluster.directory.glob("1/groups/*/*/*.log"))
    files[1].unlink()
    copied = sum(finding["copied_bytes"] for finding in cli(cluster, "cluster scrub")["findings"])
    print(f"repair of 1 of {len(files)} segments: copied {copied / SEGMENT_BYTES:.2f} segments")


def measure_speed(cluster: IsolatedCluster) -> None:
    """Compare a scrub with one reader per broker that bypasses the page cache and checks nothing."""

    def read_directly(paths: list[Path]) -> None:
        aligned = mmap.mmap(-1, 8 * MIB)
        for path in paths:
            with open(os.open(path, os.O_RDONLY | os.O_DIRECT), "rb", buffering=0) as file:
                while file.readinto(aligned) == len(aligned):
                    pass

    def mib_from_disk() -> float:
        counters = [Path(f"/proc/{process.pid}/io").read_text() for process in cluster.processes.values()]
        return sum(int(text.split("read_bytes:")[1].split()[0]) for text in counters) / MIB

    files = [record_files(cluster.directory / str(broker)) for broker in BROKERS]
    files_mib = sum(path.stat().st_size for paths in files for path in paths) / MIB
    disk_rates, scrub_rates = [], []
    for _ in range(ROUNDS):
        started = time.monotonic()
        with ThreadPoolExecutor(len(BROKERS)) as pool:
            list(pool.map(read_directly, files))
        middle, read_before = time.monotonic(), mib_from_disk()
        mib = cli(cluster, "cluster scrub")["verified_bytes"] / MIB
        assert mib_from_disk() - read_before >= 0.99 * mib, "the scrub has read from the page cache"
        disk_rates.append(files_mib / (middle - started))
        scrub_rates.append(mib / (time.monotonic() - middle))
    disk, scrub = statistics.median(disk_rates), statistics.median(scrub_rates)
    print(f"scrub of {mib:.0f} MiB: {scrub:.0f} MiB/s, {scrub / disk:.2f} times the disk's {disk:.0f} MiB/s")


def cpu_under_load(cluster: IsolatedCluster) -> float:
    """Return the brokers' CPU seconds for 32 seconds of 500 records per second with a consumer."""

    def cpu_seconds() -> float:
        stats = [Path(f"/proc/{process.pid}/stat").read_text() for process in cluster.processes.values()]
        return sum(int(ticks) for stat in stats for ticks in stat.split()[13:15]) / os.sysconf("SC_CLK_TCK")

    before = cpu_seconds()
    cli(cluster, "bench e2e --topic live --rate 500 --record-size 100 --linger 0ms --duration 30s")
    return cpu_seconds() - before


def measure_background(cluster: IsolatedCluster) -> None:
    """Compare the CPU time under a light load with and without a running background scrub."""

    def require_scrub() -> None:
        require(all(broker["running"] for broker in cluster.call("scrubs")["brokers"]), "no scrub is running")

    ratios = []
    for _ in range(ROUNDS):
        restart(cluster, "7d")
        # The scrub begins a minute after the start.
        without = cpu_under_load(cluster)
        assert not cluster.call("scrubs")["running"], "the scrub has begun too early"
        eventually(require_scrub)
        ratios.append(cpu_under_load(cluster) / without)
        require_scrub()
    print("CPU time with the background scrub:", ", ".join(f"{ratio:.3f}" for ratio in sorted(ratios)))


def main() -> None:
    """Run all measurements on one cluster, whose files are in TMPDIR."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path)
    parser.add_argument("logs", type=Path)
    parser.add_argument("--gib", type=int, default=10, help="the size of all replicas together")
    options = parser.parse_args()
    with isolated_cluster(options.binary.resolve(), options.logs) as cluster:
        cluster.settings = {key: value for key, value in cluster.settings.items() if "security" in key}
        restart(cluster, "none")
        cli(cluster, f"topic create stored --partitions 1 --rf 3 -c segment_bytes={SEGMENT_BYTES}")
        cli(cluster, "topic create live --partitions 12 --rf 3")
        for divisor in (10, 1):
            fill(cluster, (options.gib << 30) // divisor)
            restart(cluster, "none")
            measure_repair(cluster)
        measure_speed(cluster)
        measure_background(cluster)


if __name__ == "__main__":
    main()
