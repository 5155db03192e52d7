"""Runs three brokers under churn, and fails if data is lost or their use of a resource keeps rising."""

import argparse
import itertools
import json
import logging
import shutil
import signal
import sys
import tempfile
import threading
import time
from collections import defaultdict
from collections.abc import Callable
from concurrent.futures import FIRST_EXCEPTION, ThreadPoolExecutor, wait
from pathlib import Path

from confluent_kafka import KafkaException

from churn import Churn
from harness.cluster import BROKERS
from harness.report import reporting_failure
from harness.wait import RETRY_TIMEOUT_SECS, UnavailableError, eventually
from limited_cluster import LimitedCluster
from trend import TOLERANCES, Trend

# The other brokers run from start to end, so that no restart hides a leak.
RESTARTED = 3
RESTARTS = 24
SAMPLES = 240
# An idle cluster levels off too, so each activity must keep this share of its pace in the last quarter.
MIN_PACE = 0.1


class Soak:
    """One run, with its measurements."""

    def __init__(self, cluster: LimitedCluster, seconds: int, is_smoke: bool) -> None:
        """Set up the workload on a running cluster."""
        self.cluster, self.seconds, self.is_smoke = cluster, seconds, is_smoke
        self.churn = Churn(cluster, retention_secs=3_600 if is_smoke else max(seconds // 6, 120))
        self.series: dict[tuple[str, int], list[float]] = defaultdict(list)
        self.completed: dict[str, list[float]] = defaultdict(list)
        """The times at which the rounds of each activity succeeded."""
        self.failures: dict[str, int] = defaultdict(int)
        self.stopped = threading.Event()
        self.started = time.monotonic()

    def elapsed(self) -> float:
        """Return the seconds since the workload started."""
        return time.monotonic() - self.started

    def run(self) -> None:
        """Run the activities, the restarts and the measurements, and then check the remaining data."""
        tasks = self.churn.activities() | {self.sample: max(self.seconds / SAMPLES, 2)}
        if not self.is_smoke:
            tasks[self.restart] = self.seconds / RESTARTS
        with ThreadPoolExecutor(len(tasks)) as pool:
            futures = [pool.submit(self.repeat, task, interval) for task, interval in tasks.items()]
            try:
                for future in wait(futures, return_when=FIRST_EXCEPTION).done:
                    future.result()
            finally:
                self.stopped.set()
        self.restart(RESTARTS)
        self.churn.check_remaining()

    def repeat(self, task: Callable[[int], None], interval: float) -> None:
        """Run rounds until the time is up and one has succeeded. A slow round causes no burst afterwards."""
        name = task.__name__
        for number in itertools.count():
            next_round = min(self.elapsed() + interval, max(self.seconds, self.elapsed() + 1))
            try:
                task(number)
                self.completed[name].append(self.elapsed())
            except (UnavailableError, KafkaException) as error:
                self.failures[name] += 1
                logging.warning("round %d of %s failed: %s", number, name, error)
                assert self.completed[name] or self.elapsed() < 2 * RETRY_TIMEOUT_SECS, (
                    f"{name} fails: {error}"
                )
            if self.stopped.wait(next_round - self.elapsed()):
                return
            if self.completed[name] and self.elapsed() >= self.seconds:
                return

    def record(self, broker: int, sample: dict[str, float]) -> None:
        """Add measurements to their series and to the file of samples."""
        for quantity, value in sample.items():
            self.series[quantity, broker].append(value)
        row = {"secs": self.elapsed(), "broker": broker} | sample
        with (self.cluster.logs / "samples.jsonl").open("a") as file:
            file.write(json.dumps({name: round(value, 2) for name, value in row.items()}) + "\n")

    def sample(self, _: int) -> None:
        """Measure the brokers that are never restarted."""
        for broker in BROKERS:
            if broker != RESTARTED:
                self.record(broker, self.cluster.measure(broker))

    def restart(self, _: int) -> None:
        """Kill a broker, and then read the events that were acknowledged before."""
        count = len(self.churn.acknowledged_events)
        sample = self.cluster.measure(RESTARTED)
        stored = {quantity: sample[quantity] for quantity in ("files", "disk_mib")}
        self.record(RESTARTED, stored | self.cluster.restart(RESTARTED))
        self.churn.check_events(count)
        memory = [round(values[-1]) for key, values in self.series.copy().items() if key[0] == "memory_mib"]
        print(f"{self.elapsed():5.0f} s: {count} events checked, memory {memory} MiB")

    def report(self) -> list[str]:
        """Print the results, and return the reasons why the run fails."""
        problems = []
        for activity, interval in self.churn.activities().items():
            name = activity.__name__
            pace = sum(at > self.seconds * 0.75 for at in self.completed[name]) * interval * 4 / self.seconds
            print(f"{name:20}{len(self.completed[name]):6} rounds, {self.failures[name]} failed")
            if pace < MIN_PACE and not self.is_smoke:
                problems.append(f"{name} ended at {pace:.0%} of its pace")
        if self.is_smoke:
            return problems
        print(f"{'quantity, broker':20}{'median of each quarter':>40}{'final':>10}{'allowed':>10}")
        for (quantity, broker), values in sorted(self.series.items()):
            if quantity in TOLERANCES:
                trend = Trend.from_series(quantity, values)
                print(f"{quantity:18}{broker:2}{trend}")
                if not trend.is_level:
                    problems.append(f"{quantity} of broker {broker} is still rising")
        return problems


def main() -> None:
    """Run the test, and exit with an error if it fails."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("work_dir", type=Path)
    parser.add_argument("bin_dir", type=Path)
    parser.add_argument("seconds", type=int)
    parser.add_argument("--smoke", action="store_true", help="check the data, but not the trends or the pace")
    arguments = parser.parse_args()
    logs = arguments.work_dir.resolve() / "logs"
    shutil.rmtree(logs, ignore_errors=True)
    logs.mkdir(parents=True)
    logging.basicConfig(filename=logs / "clients.log", format="%(asctime)s %(message)s")
    with reporting_failure("soak"), tempfile.TemporaryDirectory(dir=logs.parent) as directory:
        cluster = LimitedCluster(arguments.bin_dir.resolve(), Path(directory), logs)
        try:
            cluster.start(*BROKERS)
            eventually(cluster.require_health)
            soak = Soak(cluster, arguments.seconds, arguments.smoke)
            soak.run()
        finally:
            cluster.stop(signal.SIGKILL, *cluster.running())
    if problems := soak.report():
        sys.exit(f"FAIL soak: {'; '.join(problems)}. The samples are in {logs}.")
    print("passed")


if __name__ == "__main__":
    main()
