"""Three brokers of Altair or Kafka."""

import json
import os
import signal
import subprocess
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import grpc
from altair.v1.admin_pb2 import ExplainRequest
from altair.v1.admin_pb2_grpc import AdminStub

from harness.cluster import BROKERS, Cluster
from harness.oracle import JAVA_OPTIONS, ORACLE

KAFKA_DIR = Path(os.environ["KAFKA_DIR"])
KAFKA_ENVIRONMENT = {
    "KAFKA_LIBRARIES": str(KAFKA_DIR / "oracle/libraries"),
    "JAVA_OPTIONS": JAVA_OPTIONS,
    "BROKER_PROPERTIES": """
        min.insync.replicas=2
        authorizer.class.name=
        # Retention keeps the warm-up from filling the disk.
        log.segment.bytes=134217728
        log.retention.bytes=1
        log.retention.check.interval.ms=5000
        log.segment.delete.delay.ms=0
        # The brokers are paused during Altair's runs.
        broker.session.timeout.ms=600000
        controller.quorum.fetch.timeout.ms=600000
        replica.lag.time.max.ms=600000
    """,
}


@dataclass(frozen=True)
class System:
    """A running cluster."""

    addresses: str
    pids: list[int]
    read_stages: Callable[[], dict[str, float]] = dict


@contextmanager
def paused(system: System) -> Iterator[None]:
    """Keep a cluster from using CPU time while another is measured."""
    for pid in system.pids:
        os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        for pid in system.pids:
            os.kill(pid, signal.SIGCONT)


@contextmanager
def running_altair(*, fsync: bool) -> Iterator[System]:
    """Run a new cluster with default settings."""
    cluster = Cluster()
    cluster.settings = {"storage.fsync": str(fsync).lower()}
    with cluster:
        pids = [process.pid for process in cluster.processes.values()]
        yield System(cluster.addresses("kafka"), pids, partial(read_stages, cluster))


def read_stages(cluster: Cluster) -> dict[str, float]:
    """Return the mean times of a Raft entry at its leader, which `explain` also uses."""
    with grpc.insecure_channel(cluster.addresses("grpc").split(",")[0]) as channel:
        facts = AdminStub(channel).Explain(ExplainRequest(kind="topic", name="load", with_facts=True)).facts
    writes = [partition.get("writes", {}) for partition in json.loads(facts)["partitions"].values()]
    entries = sum(each.get("entries", 0) for each in writes)
    queued, disk, total = (
        sum(each.get(stage, 0) * each.get("entries", 0) for each in writes) / entries / 1000
        for stage in ("queued_us", "disk_us", "done_us")
    )
    return {"queue ms": queued, "disk ms": disk, "commit ms": total - queued - disk}


@contextmanager
def running_kafka() -> Iterator[System]:
    """Run Kafka, which does not fsync."""
    with tempfile.TemporaryDirectory() as directory:
        oracle, environment = [str(ORACLE), directory], os.environ | KAFKA_ENVIRONMENT
        try:
            subprocess.run([*oracle, "start"], env=environment, check=True)
            yield System("127.0.0.1:19092", [int(Path(directory, f"{n}.pid").read_text()) for n in BROKERS])
        finally:
            subprocess.run([*oracle, "kill"], env=environment, check=True)
