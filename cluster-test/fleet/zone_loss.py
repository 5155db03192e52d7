"""The loss of the zone that has two of four brokers."""

import signal
import time
from collections.abc import Iterator
from contextlib import contextmanager

from fleet_cluster import ADDED_BROKER, FleetCluster, Roles
from harness.cluster import BROKERS

ZONES = {1: "a", 2: "b", 3: "c", ADDED_BROKER: "c"}
LOST_BROKERS = [broker for broker, zone in ZONES.items() if zone == "c"]
VOTER_OUTAGE_SECS = 15
"""The controller replaces a voter after ten seconds."""


def set_up_zones(cluster: FleetCluster, _: Roles) -> None:
    """Give the brokers zones, add a fourth, and let it stand in for the voter of another zone for a while."""
    for broker, zone in ZONES.items():
        cluster.broker(broker).settings["node.rack"] = zone
    cluster.stop(signal.SIGTERM, *BROKERS)
    cluster.start(*BROKERS)
    cluster.add_broker()
    cluster.stop(signal.SIGTERM, 2)
    time.sleep(VOTER_OUTAGE_SECS)
    cluster.start(2)
    cluster.wait_until_balanced()


@contextmanager
def lose_zone(cluster: FleetCluster, _: Roles) -> Iterator[None]:
    """Kill the brokers of the largest zone. Healing starts them again."""
    cluster.stop(signal.SIGKILL, *LOST_BROKERS)
    yield
    cluster.start(*LOST_BROKERS)
