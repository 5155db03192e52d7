"""Checks the claims of docs/testing-applications.md. Applications do not need this file."""

import re
from pathlib import Path
from unittest.mock import patch

import pytest
from altair_client import Client
from altair_container import find_free_port, run_container
from altair_dev import run_dev_cluster


def test_guide_shows_the_files_that_run() -> None:
    """Every Python block is an example file, and every example file is shown."""
    this_file = Path(__file__).resolve()
    guide = (this_file.parents[2] / "docs/testing-applications.md").read_text()
    blocks = re.findall(r"^```python\n(.*?)^```", guide, re.M | re.S)
    files = [path.read_text() for path in this_file.parent.glob("*.py") if path != this_file]
    assert sorted(blocks) == sorted(files)


def test_failed_start_of_dev_cluster_is_reported() -> None:
    """The helper does not wait for the banner of a process that has exited."""
    with pytest.raises(RuntimeError, match="did not start"), run_dev_cluster(brokers=0):
        pass


def test_parallel_dev_clusters_are_independent_and_removed() -> None:
    """Each cluster has its own ports and directory."""
    with run_dev_cluster() as first, run_dev_cluster() as second:
        assert_independent(first, second)
    assert not Path(first["dir"]).exists()


def test_container_starts_after_port_collision() -> None:
    """The second container first selects a port of the first container."""
    with run_container() as first:
        taken = [int(first["kafka"].rpartition(":")[2])]
        collision = patch(
            "altair_container.find_free_port", lambda: taken.pop() if taken else find_free_port()
        )
        with collision, run_container() as second:
            assert not taken
            assert_independent(first, second)


def assert_independent(*brokers: dict[str, str]) -> None:
    """Check that the brokers do not share a topic of the same name."""
    for broker in brokers:
        with Client(broker["http"]) as client:
            client.create_topic("orders", partitions=1)
            assert client.produce("orders", "cake").offset == 0
