"""Makes situations on real clusters, and asks for their cause: it must come first.

    run_scenarios.py [--save FOLDER] [NAME …]

What was known then is explained once more out of a bundle; with --save it is kept, for tests without
a cluster.
"""

import argparse
import json
import subprocess
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

import broker_scenarios
import workload_scenarios
from clients import consume, produce
from cluster import BIN, Cluster, Work

PATIENCE = 150


def first(answer: dict[str, list[dict[str, str]]]) -> str:
    """Name the first cause."""
    return answer["causes"][0]["code"] if answer["causes"] else "nothing"


def saved(cluster: Cluster, name: str, subject: tuple[str, ...], folder: Path | None) -> str:
    """Explain the same out of a bundle."""
    with tempfile.TemporaryDirectory() as place:
        bundle = Path(place) / "bundle.tar.gz"
        cluster.cli("debug", "bundle", "--out", str(bundle))
        again = subprocess.run(
            [BIN / "altair-cli", "explain", *subject, "--facts", bundle, "-o", "json"],
            capture_output=True,
            text=True,
            check=False,
        )
        if again.returncode not in (0, 10):
            return again.stderr
        if folder is not None:
            subprocess.run(["tar", "-xzf", bundle, "-C", place], check=True)
            facts = json.loads(next(Path(place).glob("*/facts.json")).read_text())
            test = {"explain": list(subject), "expect": name, "facts": facts}
            (folder / f"{name}.json").write_text(json.dumps(test, separators=(",", ":")) + "\n")
        return first(json.loads(again.stdout))


def ask(cluster: Cluster, name: str, subject: tuple[str, ...], folder: Path | None) -> bool:
    """Ask until the right cause comes first, twice in a row."""
    until, right, answer = time.monotonic() + PATIENCE, 0, {}
    begun = time.monotonic()
    while time.monotonic() < until and right < 2:
        answer = cluster.explain(*subject)
        right = right + 1 if first(answer) == name else 0
        time.sleep(1)
    took = time.monotonic() - begun
    again = saved(cluster, name, subject, folder) if right == 2 else "-"
    good = right == 2 and again == name
    told = [f"{cause['code']} ({cause['share']}): {cause['text']}" for cause in answer["causes"][:3]]
    print(
        f"{'ok  ' if good else 'FAIL'} {name:18} after {took:4.0f} s; out of a bundle: {again}\n       "
        + "\n       ".join(told),
        flush=True,
    )
    return good


def healthy(cluster: Cluster) -> bool:
    """Nothing may be wrong with a cluster that has enough to do."""
    groups_and_topics = [("cluster",), ("group", "healthy"), ("topic", "healthy")]
    answers = [cluster.explain(*subject) for subject in groups_and_topics for _ in range(3)]
    wrong = [cause for answer in answers for cause in answer["causes"]]
    print(f"{'FAIL' if wrong else 'ok  '} healthy            {wrong[:2] or ''}", flush=True)
    return not wrong


def of_groups(wanted: Callable[[str], bool], folder: Path | None) -> list[bool]:
    """Let all situations of groups happen at once, beside one group that does well."""
    chosen = [
        (play, kind)
        for play, kind in workload_scenarios.SITUATIONS
        if wanted(play.__name__.replace("_", "-"))
    ]
    with Cluster() as cluster, Work() as work:
        results = []
        if wanted("healthy"):
            cluster.cli("topic", "create", "healthy", "--partitions", "6")
            produce(cluster, work, "healthy", lambda: 400)
            consume(cluster, work, "healthy", "healthy")
            time.sleep(20)
            results.append(healthy(cluster))
        for play, _ in chosen:
            cluster.cli("topic", "create", play.__name__.replace("_", "-"), "--partitions", "3")
            play(cluster, work)
        for play, kind in chosen:
            name = play.__name__.replace("_", "-")
            results.append(ask(cluster, name, (kind, name), folder))
        return results


def main() -> None:
    """Play what was asked for, or all."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("names", nargs="*", metavar="NAME")
    parser.add_argument("--save", type=Path, metavar="FOLDER")
    options = parser.parse_args()

    def wanted(name: str) -> bool:
        return not options.names or name in options.names

    results = []
    if any(wanted(play.__name__.replace("_", "-")) for play, _ in workload_scenarios.SITUATIONS) or wanted(
        "healthy"
    ):
        results += of_groups(wanted, options.save)
    for situation in broker_scenarios.SITUATIONS:
        name = situation.__name__.replace("_", "-")
        if wanted(name):
            with situation() as (cluster, subject):
                results.append(ask(cluster, name, subject, options.save))
    print(f"{sum(results)} of {len(results)} have the right cause first")
    raise SystemExit(0 if all(results) else 1)


if __name__ == "__main__":
    main()
