"""Reproduces problems on real clusters and checks that `altair-cli explain` ranks the right cause first.

    run_scenarios.py [--save DIR] [NAME ...]

Each problem is also explained offline from a debug bundle. With --save, the facts from the bundle are stored
as fixtures for the tests that run without a cluster.
"""

import argparse
import json
import subprocess
import tempfile
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import broker_scenarios
import workload_scenarios
from background_threads import BackgroundThreads
from clients import consume, produce
from harness.cluster import BIN_DIR, Cluster, Document
from harness.report import reporting_failure
from harness.wait import UnavailableError, wait_until

TIMEOUT_S = 150


def top_cause(explanation: dict[str, list[dict[str, str]]], expected: str) -> str:
    """Return the code of the top cause. An unexpected slow or busy disk is the machine's, and ignored."""
    codes = (cause["code"] for cause in explanation["causes"])
    ignored = {"slow-disk", "volume-at-limit"} - {expected}
    return next((code for code in codes if code not in ignored), "none")


def explain_from_bundle(cluster: Cluster, name: str, subject: tuple[str, ...], save_dir: Path | None) -> str:
    """Explain the subject from a debug bundle and return the top cause. Optionally save the facts."""
    with tempfile.TemporaryDirectory() as temp_dir:
        bundle = Path(temp_dir) / "bundle.tar.gz"
        cluster.cli("debug", "bundle", "--out", str(bundle))
        offline = subprocess.run(
            [BIN_DIR / "altair-cli", "explain", *subject, "--facts", bundle, "-o", "json"],
            capture_output=True,
            text=True,
            check=False,
        )
        if offline.returncode not in (0, 10):
            return offline.stderr
        if save_dir is not None:
            subprocess.run(["tar", "-xzf", bundle, "-C", temp_dir], check=True)
            facts = json.loads(next(Path(temp_dir).glob("*/facts.json")).read_text())
            test = {"explain": list(subject), "expect": name, "facts": facts}
            (save_dir / f"{name}.json").write_text(json.dumps(test, separators=(",", ":")) + "\n")
        return top_cause(json.loads(offline.stdout), name)


def check_top_cause(cluster: Cluster, name: str, subject: tuple[str, ...], save_dir: Path | None) -> bool:
    """Poll `explain` until the expected cause ranks first twice in a row, then confirm it offline."""
    started_at, matches = time.monotonic(), 0
    explanation: Document = {}

    def is_stable() -> bool:
        nonlocal explanation, matches
        explanation = cluster.explain(*subject)
        matches = matches + 1 if top_cause(explanation, name) == name else 0
        return matches == 2

    with suppress(UnavailableError):
        wait_until(f"{name} ranks first", is_stable, timeout_secs=TIMEOUT_S, backoff_secs=1)
    elapsed = time.monotonic() - started_at
    offline = explain_from_bundle(cluster, name, subject, save_dir) if matches == 2 else "-"
    passed = matches == 2 and offline == name
    causes = [f"{cause['code']} ({cause['share']}): {cause['text']}" for cause in explanation["causes"][:3]]
    print(
        f"{'ok  ' if passed else 'FAIL'} {name:18} after {elapsed:4.0f} s; offline: {offline}\n       "
        + "\n       ".join(causes),
        flush=True,
    )
    return passed


def check_healthy(cluster: Cluster) -> bool:
    """Check that `explain` reports no causes for a healthy cluster under load."""
    subjects = [("cluster",), ("group", "healthy"), ("topic", "healthy")]
    explanations = [cluster.explain(*subject) for subject in subjects for _ in range(3)]
    false_causes = [found["causes"] for found in explanations if top_cause(found, "none") != "none"]
    print(f"{'FAIL' if false_causes else 'ok  '} healthy            {false_causes[:2] or ''}", flush=True)
    return not false_causes


def run_workload_scenarios(is_selected: Callable[[str], bool], save_dir: Path | None) -> list[bool]:
    """Run the selected workload scenarios concurrently, together with one healthy group."""
    selected = [
        (scenario, kind)
        for scenario, kind in workload_scenarios.SCENARIOS
        if is_selected(scenario.__name__.replace("_", "-"))
    ]
    names = " ".join(scenario.__name__.replace("_", "-") for scenario, _ in selected)
    with reporting_failure(names or "healthy"), Cluster() as cluster, BackgroundThreads() as threads:
        results = []
        if is_selected("healthy"):
            cluster.cli("topic", "create", "healthy", "--partitions", "6")
            produce(cluster, threads, "healthy", lambda: 400)
            consume(cluster, threads, "healthy", "healthy")
            time.sleep(20)
            results.append(check_healthy(cluster))
        for scenario, _ in selected:
            cluster.cli("topic", "create", scenario.__name__.replace("_", "-"), "--partitions", "3")
            scenario(cluster, threads)
        for scenario, kind in selected:
            name = scenario.__name__.replace("_", "-")
            results.append(check_top_cause(cluster, name, (kind, name), save_dir))
        return results


def main() -> None:
    """Run the scenarios named on the command line, or all of them."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("names", nargs="*", metavar="NAME")
    parser.add_argument("--save", type=Path, metavar="DIR")
    options = parser.parse_args()

    def is_selected(name: str) -> bool:
        return not options.names or name in options.names

    results = []
    if any(
        is_selected(scenario.__name__.replace("_", "-")) for scenario, _ in workload_scenarios.SCENARIOS
    ) or is_selected("healthy"):
        results += run_workload_scenarios(is_selected, options.save)
    for scenario in broker_scenarios.SCENARIOS:
        name = scenario.__name__.replace("_", "-")
        if is_selected(name):
            with reporting_failure(name), scenario() as (cluster, subject):
                results.append(check_top_cause(cluster, name, subject, options.save))
    print(f"{sum(results)} of {len(results)} scenarios ranked the expected cause first")
    raise SystemExit(0 if all(results) else 1)


if __name__ == "__main__":
    main()
