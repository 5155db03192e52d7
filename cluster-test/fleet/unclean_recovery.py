"""Loses a majority of the brokers, and recovers from an outdated survivor as docs/recovery.md describes."""

import shutil
import time
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext

from altair_cluster import AltairCluster
from clients import PARTITIONS
from fleet import FEEDER, Fleet
from fleet_cluster import FleetCluster, Measurements, Roles
from harness.wait import TIMEOUT_SECS, eventually, require, wait_until


def lose_majority_and_recover(fleet: Fleet, roles: Roles, *, pauses_clients: bool) -> Measurements:
    """Continue with X alone, which lacks records that every client has written or received."""
    cluster, feed = fleet.cluster, fleet.list_histories()[FEEDER]
    assert isinstance(cluster, AltairCluster)
    cluster.kill(roles["X"])
    killed_at = time.monotonic()
    stalled = fleet.wait_for_clients(lambda history: history.list_stalled_partitions(killed_at), TIMEOUT_SECS)
    require(not stalled, f"no progress with two brokers: {stalled}")

    with fleet.restarting("own-offsets"):
        cluster.kill(roles["C"], roles["Y"])
        cluster.start(roles["X"])
        eventually(lambda: cluster.administer("cluster", "recover", "--dry-run"), retry_on=(RuntimeError,))
        # Nothing can be acknowledged now, so every later acknowledgement comes from a recovered partition.
        lost, lost_at = feed.count_done(killed_at), time.monotonic()
        for spec, history in fleet.list_histories().items():
            history.forget_acknowledged(is_producer=spec.is_producer)
        with fleet.pausing_drivers() if pauses_clients else nullcontext():
            cluster.administer("cluster", "recover", "--unsafe", f"--gone={roles['C']},{roles['Y']}")
            fleet.log("recovered", cluster.administer("partition", "recover", "--all", "--unsafe"))
            # If offsets were reused, an absent consumer's position would now be valid again.
            wait_until(
                "each partition has more new records than it has lost",
                lambda: all(feed.count_done(lost_at)[index] > lost[index] for index in PARTITIONS),
            )
    return {"discarded_feed_records": lost.total()}


@contextmanager
def replace_lost_brokers(cluster: FleetCluster, roles: Roles) -> Iterator[None]:
    """Leave the survivor alone. Healing starts the other brokers with empty disks."""
    yield
    for role in "CY":
        shutil.rmtree(cluster.broker(roles[role]).directory)
        cluster.start(roles[role])
