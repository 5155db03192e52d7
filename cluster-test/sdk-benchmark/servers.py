"""The servers, each with an empty queue and with an fsync before every response."""

import subprocess
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass

import redis

from harness.cluster import Cluster
from harness.ports import free_ports
from harness.rest_api import RestApi
from harness.wait import wait_until
from loads import Load

QUEUE = "jobs"
# The Redis keys in which each library keeps its waiting and its running jobs.
UNFINISHED_KEYS = {
    "bullmq": ("bull:jobs:wait", "bull:jobs:active"),
    "celery": ("celery", "unacked"),
    "asynq": ("asynq:{default}:pending", "asynq:{default}:active"),
}


@dataclass(frozen=True)
class Server:
    """What a measurement needs from a running server."""

    addresses: str
    pids: list[int]
    is_drained: Callable[[], bool]
    create_webhook: Callable[[str], object] | None = None


@contextmanager
def running_altair(brokers: int, load: Load) -> Iterator[Server]:
    """Run brokers with default settings, and create what the load needs."""
    cluster = Cluster(brokers)
    del cluster.settings["node.worker_threads"]
    with cluster:
        api = RestApi(cluster)
        options = ["--cleanup=compact", "--config=key_index=true"] if load.operation == "lookup" else []
        cluster.cli("topic", "create", QUEUE, *options)
        queue = {"name": QUEUE, "topics": [QUEUE], "from": "earliest"}
        if load.operation.startswith(("add", "finish", "start")):
            cluster.create("queues", queue)
        yield Server(
            ",".join(f"http://{address}" for address in cluster.addresses("http").split(",")),
            [process.pid for process in cluster.processes.values()],
            lambda: api.call("GET", f"queues/{QUEUE}")["lag_records"] == 0,
            lambda url: cluster.create("subscriptions", queue | {"url": url}),
        )


@contextmanager
def running_redis(library: str) -> Iterator[Server]:
    """Run one Redis for a job library."""
    (port,) = free_ports(1)
    command = f"redis-server --bind 127.0.0.1 --port {port} --appendonly yes --appendfsync always".split()
    with (
        tempfile.TemporaryDirectory() as directory,
        subprocess.Popen([*command, "--save", ""], cwd=directory, stdout=subprocess.DEVNULL) as process,
        redis.Redis("127.0.0.1", port) as client,
    ):
        try:
            wait_until("Redis responds", client.ping, retry_on=(redis.ConnectionError,))
            yield Server(
                f"127.0.0.1:{port}", [process.pid], lambda: not client.exists(*UNFINISHED_KEYS[library])
            )
        finally:
            process.terminate()
