"""Tests a producer while a broker fails."""

import subprocess

from altair_client import Client
from altair_dev import run_dev_cluster


def test_producer_continues_after_leader_crash() -> None:
    """The new leader has the first record, and appends the second one once."""
    with run_dev_cluster(brokers=3) as cluster, Client(cluster["http"], timeout=60) as client:
        client.discover()  # The banner has only the first broker's HTTP address.
        client.create_topic("orders", partitions=1, replication_factor=3)
        assert client.produce("orders", "cake").offset == 0

        leader = client.request("GET", "/topics/orders")["partitions"][0]["leader"]
        subprocess.run(["altair", "dev", "--dir", cluster["dir"], "broker", "kill", str(leader)], check=True)

        assert client.produce("orders", "tea").offset == 1
