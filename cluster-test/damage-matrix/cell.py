"""One cell of the matrix: damages a copy of a fixture, starts it, and checks the outcome."""

import copy
import re
import signal
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from damage import DIRECTORY
from fixture import BEHIND, FOLLOWER, LEADER, Fixture
from harness.cluster import BROKERS
from harness.wait import UnavailableError, eventually, require
from isolated_cluster import IsolatedCluster, copy_tree, isolated_cluster
from workload import TOPICS, Workload

DAMAGE_REPORT = re.compile(
    r"corrupt|\blost (?!conn|contact)|missing|cannot restore|old copy|outdated|state file"
)
REFUSAL = re.compile(r"ALT-600\d|lost durable entries")
# A broker that reports damage might still vote, so requests continue for several election timeouts.
ELECTION_WINDOW_SECS = 8


@dataclass(frozen=True)
class Cell:
    """One kind of damage to one kind of file."""

    fixture: Fixture
    kind: str
    damage: str

    def __str__(self) -> str:
        """Return the name by which the cell is selected."""
        return f"{self.fixture.name}:{self.kind}:{self.damage}"

    def run(self, binary: Path, logs: Path) -> str:
        """Return the outcome, or raise AssertionError or UnavailableError."""
        victim, workload = self.fixture.victim, copy.deepcopy(self.fixture.workload)
        intact = LEADER + FOLLOWER - victim
        with isolated_cluster(binary, logs) as cluster:
            cluster.load(self.fixture.directory)
            for broker in BROKERS:
                add_spare_wal_file(cluster.directory / str(broker) / "wal")
            for target in self.fixture.targets[self.kind]:
                if self.damage in target.damages:
                    target.apply(self.damage, cluster.directory / str(victim))
            cluster.start(victim, BEHIND)
            cluster.gateway = BEHIND
            was_available = True
            if self.fixture.name.endswith(("behind", "copying")):
                if self.kind == DIRECTORY:
                    check_conflict(cluster, workload, intact)
                    return "conflict reported"
                was_available = check_without_intact_broker(cluster, workload, victim)
            cluster.start(intact)
            check_recovery(cluster, workload, victim)
            for broker in BROKERS:
                assert "panicked" not in cluster.log(broker), f"broker {broker} panicked"
            if has_refused(cluster, victim):
                return "refused to start"
            if not was_available:
                return "waited for the intact broker"
            return "reported and recovered" if has_logged_damage(cluster, victim) else "tolerated"


def add_spare_wal_file(wal_dir: Path) -> None:
    """Add a sparse file to the end of the pool. Zeroing a new one would dominate the cost of a cell."""
    copy_tree(max(wal_dir.glob("recycle-*.wal")), wal_dir / "recycle-000999.wal")


def has_refused(cluster: IsolatedCluster, broker: int) -> bool:
    """Return whether a broker has exited, which it may do only with an error about its storage."""
    status = cluster.processes[broker].poll()
    if status is not None:
        message = "\n".join(cluster.log(broker).splitlines()[-4:])
        assert status > 0 and REFUSAL.search(message), f"broker {broker} exited with {status}: {message}"
    return status is not None


def has_logged_damage(cluster: IsolatedCluster, broker: int) -> bool:
    """Return whether a broker has logged a warning or an error about its files."""
    return any(map(DAMAGE_REPORT.search, re.findall(r"(?:WARN|ERROR).*", cluster.log(broker))))


def check_without_intact_broker(cluster: IsolatedCluster, workload: Workload, victim: int) -> bool:
    """Repeat each request until it succeeds or the victim says why not. Return whether all succeeded."""

    def attempt(request: Callable[[], None]) -> bool:
        if has_refused(cluster, victim):
            return False
        try:
            request()
        except UnavailableError:
            if time.monotonic() > window_end and has_logged_damage(cluster, victim):
                return False
            raise
        return True

    eventually(lambda: has_refused(cluster, victim) or cluster.send(victim, "/health"))
    window_end = time.monotonic() + ELECTION_WINDOW_SECS
    requests = workload.writes(cluster, "degraded") + workload.checks(cluster)
    with ThreadPoolExecutor(len(requests)) as pool:
        return all(list(pool.map(lambda request: eventually(lambda: attempt(request)), requests)))


def check_conflict(cluster: IsolatedCluster, workload: Workload, intact: int) -> None:
    """Check a rollback without a witness: the intact broker must report it and keep its copy."""
    for write in Workload().writes(cluster, "diverged"):
        eventually(write)
    for _ in range(2):
        cluster.start(intact)
        eventually(lambda: require(intact not in cluster.running(), "the intact broker keeps running"))
    assert "conflict" in cluster.log(intact), "the intact broker logs no conflict"
    eventually(lambda: require("conflict" in cluster.problems(BEHIND), "health reports no conflict"))
    assert "conflict" in str(cluster.send(BEHIND, "cluster/health")), "the cluster's health has no conflict"
    # A restarted broker has forgotten the conflict, and must learn of it from its peer.
    cluster.stop(signal.SIGKILL, FOLLOWER)
    cluster.start(FOLLOWER)
    explain = partial(cluster.send, FOLLOWER, "explain/cluster")
    eventually(lambda: require("log-conflict" in str(explain()), "explain reports no conflict"))
    # A quarantine entry has no keyring of its own.
    data_dir = cluster.directory / str(intact)
    entry = data_dir / "lost+quarantine" / "old-copy"
    entry.mkdir(parents=True)
    for name in ("wal", "checkpoint", "groups", "meta.properties"):
        (data_dir / name).rename(entry / name)
    keys = [f"--keys-file={cluster.keys_file}"] if cluster.keys_file.exists() else []
    dump = cluster.altair("cli", "log", "dump", entry, "--records", "--output=ndjson", *keys)
    # Most records of `tiered` are in remote storage.
    for topic in workload.records.keys() - {"tiered"}:
        lost = [offset for offset, value in workload.records[topic].items() if f'"{value}"' not in dump]
        assert not lost, f"the dump of the intact broker lacks the offsets {lost} of {topic}"


def check_recovery(cluster: IsolatedCluster, workload: Workload, victim: int) -> None:
    """Check that the cluster has everything, and then that the victim has, unless it refuses to start."""

    def require_victim_in_service() -> None:
        for broker in set(BROKERS) - {victim}:
            assert broker in cluster.running(), f"the undamaged broker {broker} exited"
        if not has_refused(cluster, victim):
            cluster.require_health()
            cluster.require_leader(victim, TOPICS)

    def check_victim() -> None:
        require_victim_in_service()
        if victim in cluster.running():
            cluster.gateway = victim
            for check in workload.checks(cluster):
                check()
            # A read that finds corruption moves the leadership, and another broker may have responded.
            require_victim_in_service()
            problems = cluster.problems(victim)
            require(not DAMAGE_REPORT.search(problems), f"broker {victim} still reports: {problems}")

    for request in workload.writes(cluster, "recovered") + workload.checks(cluster):
        eventually(request)
    eventually(check_victim)
