"""The steps of the procedures that an operator runs."""

import shutil
import signal
import time
from contextlib import suppress
from subprocess import TimeoutExpired

from altair_cluster import AltairCluster
from fleet_cluster import FleetCluster, Measurements, Roles

OUTAGE_SECS = 60
BASELINE_SECS = 15
OLD_RELEASE_STOP_SECS = 3


def do_nothing(*_: object) -> None:
    """Let the clients run, to measure their usual waits."""
    time.sleep(BASELINE_SECS)


def restart_brokers(order: str, cluster: FleetCluster, roles: Roles) -> None:
    """Restart the brokers with these roles gracefully, and wait for health after each."""
    for role in order:
        cluster.stop(signal.SIGTERM, roles[role])
        cluster.start(roles[role])
        cluster.wait_for_health()


def upgrade_brokers(cluster: FleetCluster, roles: Roles) -> None:
    """Follow docs/upgrading.md, which ends a slow stop of an older release with a second signal."""
    assert isinstance(cluster, AltairCluster)
    for broker in (roles[role] for role in "XYC"):
        cluster.processes[broker].terminate()
        with suppress(TimeoutExpired):
            cluster.processes[broker].wait(OLD_RELEASE_STOP_SECS)
        cluster.stop(signal.SIGTERM, broker)
        cluster.broker(broker).binary = cluster.binary
        cluster.start(broker)
        cluster.wait_for_health()
    cluster.administer("cluster", "upgrade", "finalize")


def begin_outage(cluster: FleetCluster, roles: Roles) -> None:
    """Stop X, and let it fall behind."""
    cluster.stop(signal.SIGTERM, roles["X"])
    time.sleep(OUTAGE_SECS)


def erase_disk(cluster: FleetCluster, roles: Roles) -> None:
    """Stop X, and delete its data."""
    cluster.stop(signal.SIGTERM, roles["X"])
    shutil.rmtree(cluster.broker(roles["X"]).directory)


def catch_up(cluster: FleetCluster, roles: Roles) -> Measurements:
    """Start X, and measure what it takes to get it in sync."""
    started = time.monotonic()
    cluster.start(roles["X"])
    cluster.wait_for_health(cluster.COPY_TIMEOUT_SECS)
    written_mb = cluster.count_written_bytes(roles["X"]) // 10**6
    return {"in_sync_secs": round(time.monotonic() - started), "written_mb": written_mb}


def catch_up_with_kills(cluster: FleetCluster, roles: Roles) -> None:
    """Start X. While it copies, kill and restart first X, and then one of its sources."""
    assert isinstance(cluster, AltairCluster)
    cluster.start(roles["X"])
    for role in "XY":
        cluster.wait_for_copied_bytes(roles["X"], 200 << 20)
        cluster.stop(signal.SIGKILL, roles[role])
        cluster.start(roles[role])
    cluster.wait_for_health(cluster.COPY_TIMEOUT_SECS)


def add_broker(cluster: FleetCluster, _: Roles) -> None:
    """Add a fourth broker, and give it its share of the replicas."""
    cluster.add_broker()
    cluster.wait_until_balanced()


def remove_broker(cluster: FleetCluster, _: Roles) -> None:
    """Remove the fourth broker."""
    cluster.remove_broker()
    cluster.wait_for_health()
