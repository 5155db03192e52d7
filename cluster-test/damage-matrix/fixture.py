"""Runs the workload once, and saves the cluster's files in each state that cells start from."""

import copy
import json
import signal
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path

from damage import Target, find_targets
from harness.cluster import BROKERS
from harness.wait import UnavailableError, eventually, require, wait_until
from isolated_cluster import PASSWORD, IsolatedCluster, isolated_cluster
from workload import TOPICS, WRITTEN_TOPICS, Workload

LEADER, FOLLOWER, BEHIND = BROKERS
# Background tasks write these files, so the build waits for them. They do not limit the kinds.
AWAITED_FILES = [
    "metadata/*.snap",
    "groups/*/*/*.extents",
    "groups/*/*/*.sealed",
    "groups/*/*/compacted-*",
    "groups/*/*/log-start.floor",
    "key-index/manifest",
    "key-index/*.run",
]
DOWNLOADED_SEGMENTS = f"{FOLLOWER}/groups/*/*/incoming/*.sealed"
# At the lowest rate limit, copying them takes several seconds.
MISSED_LARGE_RECORDS = 30


@dataclass(frozen=True)
class Fixture:
    """A stopped cluster, and the broker to damage in it."""

    name: str
    directory: Path
    workload: Workload
    victim: int
    targets: dict[str, list[Target]]


def build_fixtures(binary: Path, work_dir: Path, variant: str) -> list[Fixture]:
    """Build the fixtures of the variant `plain` or `encrypted`."""
    workload, copies = Workload(), list[Path]()
    roles: dict[str, tuple[int, Workload, list[Path]]] = {}

    def save(victims: dict[str, int]) -> None:
        copies.insert(0, work_dir / variant / f"copy-{len(copies)}")
        cluster.save(copies[0])
        roles.update({role: (victim, copy.deepcopy(workload), copies[:]) for role, victim in victims.items()})

    with isolated_cluster(binary, work_dir / variant) as cluster:
        (cluster.directory / "remote").mkdir()
        if variant == "encrypted":
            cluster.keys_file.touch(0o600)
            cluster.keys_file.write_text(cluster.altair("encryption", "create-key"))
        cluster.settings["storage.flush_interval_ms"] = "50ms"
        cluster.start(*BROKERS)
        eventually(cluster.require_health)
        workload.set_up(cluster)
        workload.write_round(cluster)
        eventually(lambda: cluster.require_leader(LEADER, TOPICS))
        eventually(lambda: cluster.altair("cli", "cluster", "scrub"))

        # The files that only a start, a shutdown or a key rotation writes need an older version too.
        cluster.stop(signal.SIGTERM, *BROKERS)
        save({})
        cluster.start(*BROKERS)
        eventually(cluster.require_health)
        if variant == "encrypted":
            cluster.create("encryption/rotate", {})
        write_and_flush(cluster, workload)
        eventually(lambda: cluster.altair("cli", "topic", "compact", "table"))
        save({})
        eventually(lambda: write_linked_record(cluster, workload))
        write_and_flush(cluster, workload)
        eventually(lambda: require_awaited_files(cluster))
        eventually(lambda: cluster.require_leader(LEADER, TOPICS))
        eventually(cluster.require_health)
        save({})
        workload.write_round(cluster)
        # A rollback of the leader cannot be tolerated if a follower is also behind.
        eventually(lambda: require_equal_replicas(cluster))
        save({"leader": LEADER})

        # Only two brokers have the next rounds: one in their segments, and one in their WALs.
        cluster.stop(signal.SIGTERM, BEHIND)
        write_and_flush(cluster, workload)
        # A restart begins a new WAL file, so that the newest one is not the only one.
        cluster.stop(signal.SIGKILL, FOLLOWER)
        cluster.start(FOLLOWER)
        eventually(
            lambda: require(cluster.send(FOLLOWER, "/health/ready")[0] == 200, "the follower is not ready")
        )
        eventually(lambda: cluster.require_leader(LEADER, WRITTEN_TOPICS))
        save({})
        workload.write_round(cluster)
        save({"behind": FOLLOWER})

        # A graceful shutdown writes more kinds of files. Without a quorum, it spools the audit log.
        cluster.start(BEHIND)
        eventually(cluster.require_health)
        write_and_flush(cluster, workload)
        cluster.stop(signal.SIGKILL, LEADER, BEHIND)
        cluster.send(FOLLOWER, "session", {"user": "admin", "password": PASSWORD})
        cluster.stop(signal.SIGTERM, FOLLOWER)
        save({"follower": FOLLOWER})

        begin_copy(cluster, workload)
        save({"copying": FOLLOWER})
        assert any(copies[0].glob(DOWNLOADED_SEGMENTS)), "the copy has finished too soon"
        return [
            Fixture(f"{variant}:{role}", saved[0], state, victim, inspect_copies(cluster, victim, saved))
            for role, (victim, state, saved) in roles.items()
        ]


def begin_copy(cluster: IsolatedCluster, workload: Workload) -> None:
    """Leave the stopped follower behind, and wait until it has downloaded some of the missing segments."""
    cluster.start(LEADER, BEHIND)
    eventually(lambda: cluster.require_leader(LEADER, ["orders"]))
    for _ in range(MISSED_LARGE_RECORDS):
        workload.write_large_record(cluster)
    write_and_flush(cluster, workload)
    # Unlike the leader, the other replica has purged the entries that the follower lacks.
    cluster.stop(signal.SIGKILL, LEADER)
    cluster.broker(FOLLOWER).settings["replica.copy_bytes_per_second"] = "64KiB"
    cluster.start(FOLLOWER)
    wait_until(
        "the follower has downloaded a segment",
        lambda: any(cluster.directory.glob(DOWNLOADED_SEGMENTS)),
        retry_on=(FileNotFoundError,),
    )


def write_and_flush(cluster: IsolatedCluster, workload: Workload) -> None:
    """Write a round, and wait until each replica that it changed has written a state file."""

    def has_changed(replica: Path, pattern: str) -> bool:
        try:
            return any(path.stat().st_mtime > started for path in replica.glob(pattern))
        except FileNotFoundError as error:
            raise UnavailableError(error) from error

    def require_flush() -> None:
        for replica in cluster.directory.glob("*/groups/*/*"):
            is_flushed = has_changed(replica, "state-*.snap") or not has_changed(replica, "*.log")
            require(is_flushed, f"{replica} is not flushed")

    started = time.time()
    workload.write_round(cluster)
    eventually(require_flush)


def write_linked_record(cluster: IsolatedCluster, workload: Workload) -> None:
    """Write a large record, and require a linked WAL file. A replica may copy any one record instead."""
    workload.write_large_record(cluster)
    for broker in (LEADER, FOLLOWER):
        links = cluster.directory.glob(f"{broker}/groups/*/*/*.extents")
        require(any(links), f"broker {broker} has linked no WAL file")


def require_equal_replicas(cluster: IsolatedCluster) -> None:
    """Require that all replicas of the workload's partitions have applied all entries."""
    for topic in TOPICS:
        listing = json.loads(cluster.altair("cli", "partition", "list", topic, "--output=json"))
        for replicas in (partition["replica_status"] for partition in listing["partitions"]):
            indexes = {replica[name] for replica in replicas for name in ("last_log_index", "applied_index")}
            require(len(replicas) == len(BROKERS) and len(indexes) == 1, f"{topic} lags: {replicas}")


def require_awaited_files(cluster: IsolatedCluster) -> None:
    """Require that the brokers to damage have AWAITED_FILES."""
    for broker in (LEADER, FOLLOWER):
        for pattern in AWAITED_FILES:
            require(any(cluster.directory.glob(f"{broker}/{pattern}")), f"broker {broker} has no {pattern}")


def inspect_copies(cluster: IsolatedCluster, broker: int, copies: list[Path]) -> dict[str, list[Target]]:
    """Return the targets in the first of these copies of the cluster."""
    data_dir, *earlier_dirs = (directory / str(broker) for directory in copies)
    if not cluster.keys_file.exists():
        return find_targets(data_dir, data_dir, earlier_dirs)
    with tempfile.TemporaryDirectory() as plaintext:
        options = (f"--data-dir={data_dir}", f"--to={plaintext}", f"--keys-file={cluster.keys_file}")
        cluster.altair("encryption", "convert", "--plain", *options)
        return find_targets(data_dir, Path(plaintext), earlier_dirs)
