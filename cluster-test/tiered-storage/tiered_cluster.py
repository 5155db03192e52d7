"""A cluster whose remote storage is its own prefix of the bucket, behind its own proxy."""

import json
import re
import shutil
import threading
import urllib.error
import urllib.request
import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import bucket
from harness.cluster import Cluster, Document
from harness.rest_api import RestApi
from harness.wait import TIMEOUT_SECS
from store_proxy import StoreProxy

MIB = 1 << 20


class TieredCluster(Cluster):
    """Broker processes with remote storage."""

    def __init__(self, count: int, proxy: StoreProxy, settings: dict[str, Document]) -> None:
        """Prepare the brokers. `settings` has one entry per section of their configuration."""
        super().__init__(count)
        self.proxy, self.prefix, self.rest = proxy, uuid.uuid4().hex, RestApi(self)
        self.settings |= {
            "cluster.rebalance": "false",
            "remote_storage.url": f"s3://{bucket.NAME}/{self.prefix}",
            "remote_storage.endpoint": proxy.endpoint,
        }
        for section, values in settings.items():
            self.settings |= {f"{section}.{key}": value for key, value in values.items()}

    def cli_json(self, command: str) -> Document:
        """Run altair-cli and return its JSON result."""
        return dict(json.loads(self.cli(*command.split(), "-o", "json")))

    def restart(self) -> None:
        """Kill and start all brokers, which empties their caches."""
        for broker in self.brokers:
            self.kill(broker.number)
        for broker in self.brokers:
            self.start(broker.number)
        self.wait_for_health()

    def erase(self, number: int) -> None:
        """Kill a broker and delete its data directory."""
        self.kill(number)
        shutil.rmtree(self.broker(number).directory)

    def pid(self, number: int) -> int:
        """Return the process ID of a running broker."""
        return self.processes[number].pid

    def get(self, number: int, path: str) -> tuple[int, str]:
        """Send one GET request to a broker, without retries, and return the status and the body."""
        url = f"http://127.0.0.1:{self.brokers[number - 1].ports['http']}{path}"
        try:
            with urllib.request.urlopen(url, timeout=TIMEOUT_SECS) as response:
                return response.status, response.read().decode()
        except urllib.error.HTTPError as error:
            return error.code, error.read().decode()

    def metric(self, name: str, *numbers: int) -> float:
        """Return the sum of a metric over these brokers, by default all."""
        pages = [self.get(number, "/metrics")[1] for number in numbers or range(1, len(self.brokers) + 1)]
        values = re.findall(rf"^{name}(?:{{.*}})? (\S+)$", "".join(pages), re.MULTILINE)
        assert values, f"no broker reports {name}"
        return sum(map(float, values))


@contextmanager
def tiered_cluster(count: int, **settings: Document) -> Iterator[TieredCluster]:
    """Run a proxy and a cluster for the duration of the block."""
    with StoreProxy() as proxy:
        threading.Thread(target=proxy.serve_forever, daemon=True).start()
        cluster = TieredCluster(count, proxy, settings)
        try:
            with cluster:
                yield cluster
        finally:
            proxy.shutdown()


def network_bytes() -> int:
    """Return the traffic so far on the loopback interface, which is private to this test."""
    return int(Path("/proc/net/dev").read_text().split("lo:")[1].split()[0])
