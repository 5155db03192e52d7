"""Scenarios with broker-level problems.

Each one runs on its own cluster, and yields the cluster and the subject to pass to `explain`. Each function
is named after the cause that `explain` must report.
"""

import asyncio
import os
import shutil
import subprocess
import tempfile
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from background_threads import BackgroundThreads
from clients import consume, produce
from harness.cluster import BIN_DIR, Broker, Cluster
from harness.ports import free_ports

ClusterAndSubject = tuple[Cluster, tuple[str, ...]]


@contextmanager
def no_majority() -> Iterator[ClusterAndSubject]:
    """Kill two of three brokers."""
    with Cluster() as cluster:
        cluster.cli("topic", "create", "orders", "--partitions", "6", "--rf", "3")
        cluster.kill(2)
        cluster.kill(3)
        yield cluster, ("cluster",)


@contextmanager
def too_few_in_sync() -> Iterator[ClusterAndSubject]:
    """Kill one of three brokers while the topic requires three in-sync replicas."""
    with Cluster() as cluster:
        cluster.cli(
            "topic", "create", "orders", "--partitions", "6", "--rf", "3", "--min-insync-replicas", "3"
        )
        cluster.kill(3)
        yield cluster, ("topic", "orders")


@contextmanager
def broker_down() -> Iterator[ClusterAndSubject]:
    """Kill one of three brokers, which leaves all partitions available."""
    with Cluster() as cluster:
        cluster.cli("topic", "create", "orders", "--partitions", "6", "--rf", "3")
        cluster.kill(3)
        yield cluster, ("cluster",)


@contextmanager
def slow_disk() -> Iterator[ClusterAndSubject]:
    """Add 100 ms to every fdatasync call of one broker."""
    with Cluster() as cluster, BackgroundThreads() as threads:
        cluster.cli("topic", "create", "orders", "--partitions", "6", "--rf", "3")
        produce(cluster, threads, "orders", lambda: 200)
        process = cluster.brokers[1].process
        assert process is not None
        inject = ["-e", "inject=fdatasync:delay_exit=100000", "-e", "trace=fdatasync"]
        tracer = subprocess.Popen(["strace", "-f", "-qq", "-o", "/dev/null", *inject, "-p", str(process.pid)])
        try:
            yield cluster, ("broker", "2")
        finally:
            tracer.terminate()
            tracer.wait()


@contextmanager
def disk_full() -> Iterator[ClusterAndSubject]:
    """Fill the disk of one broker with an unrelated file."""
    mounts: list[Path] = []

    def use_small_disk(broker: Broker) -> None:
        broker.settings |= {
            "storage.reject_free_bytes": "64MiB",
            "storage.reject_free_percent": 50,
        }
        if broker.number == 2:
            broker.directory.mkdir()
            subprocess.run(["mount", "-t", "tmpfs", "-o", "size=1g", "tmpfs", broker.directory], check=True)
            mounts.append(broker.directory)

    try:
        with Cluster(configure=use_small_disk) as cluster:
            cluster.cli("topic", "create", "orders", "--partitions", "6", "--rf", "3")
            free = shutil.disk_usage(mounts[0]).free - (20 << 20)
            subprocess.run(["fallocate", "-l", str(free), mounts[0] / "ballast"], check=True)
            yield cluster, ("broker", "2")
            subprocess.run(["umount", "-l", mounts.pop()], check=True)
    finally:
        for path in mounts:
            subprocess.run(["umount", "-l", path], check=True)


class DelayProxy:
    """A TCP proxy for the peer port of a broker that delays all traffic to and from the remote broker."""

    def __init__(self, port: int, target: Broker, remote: Broker) -> None:
        """Listen on `port` and forward to `target`."""
        self.port, self.target, self.remote = port, target, remote
        self.loop = asyncio.new_event_loop()
        threading.Thread(target=self.loop.run_forever, daemon=True).start()
        asyncio.run_coroutine_threadsafe(self.listen(), self.loop).result()

    async def listen(self) -> None:
        """Start accepting connections."""
        await asyncio.start_server(self.serve, "127.0.0.1", self.port)

    def is_from_remote(self, port: int) -> bool:
        """Return whether the connection from this source port belongs to the remote broker."""
        owner = subprocess.run(
            ["ss", "-Htnp", f"sport = :{port}"], capture_output=True, text=True, check=True
        )
        return self.remote.process is not None and f"pid={self.remote.process.pid}," in owner.stdout

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Proxy one connection in both directions."""
        remote = self.target is self.remote or self.is_from_remote(writer.get_extra_info("peername")[1])
        seconds = 0.03 if remote else 0
        try:
            upstream_reader, upstream_writer = await asyncio.open_connection(
                "127.0.0.1", self.target.ports["peer"]
            )
        except OSError:
            writer.close()
            return
        await asyncio.gather(
            self.forward(reader, upstream_writer, seconds), self.forward(upstream_reader, writer, seconds)
        )

    async def forward(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, seconds: float
    ) -> None:
        """Forward data in order, delayed by `seconds`."""
        with suppress(ConnectionError):
            while data := await reader.read(1 << 16):
                self.loop.call_later(seconds, writer.write, data)
        self.loop.call_later(seconds, writer.close)


@contextmanager
def leader_far_away() -> Iterator[ClusterAndSubject]:
    """Add 30 ms of latency in each direction between one broker and the others."""
    cluster = Cluster()
    for broker, proxy_port in zip(cluster.brokers, free_ports(3), strict=True):
        DelayProxy(proxy_port, broker, cluster.brokers[2])
        broker.settings["peer.advertise"] = f"127.0.0.1:{proxy_port}"
    with cluster, BackgroundThreads() as threads:
        cluster.cli("topic", "create", "orders", "--partitions", "6", "--rf", "3")
        produce(cluster, threads, "orders", lambda: 100)
        yield cluster, ("broker", "3")


@contextmanager
def cold_reads() -> Iterator[ClusterAndSubject]:
    """Consume a topic from the beginning while its data is not in the page cache."""
    with Cluster(1) as cluster, BackgroundThreads() as threads:
        cluster.cli("topic", "create", "cold-reads", "--partitions", "1")
        subprocess.run(
            ["bash", "-c", "head -c 600000000 /dev/urandom | base64 -w 1000"],
            stdout=(cluster.directory / "lines").open("wb"),
            check=True,
        )
        cluster.cli(
            "produce",
            "cold-reads",
            "--file",
            str(cluster.directory / "lines"),
            "--timeout",
            "120s",
        )
        os.sync()

        def drop_page_cache() -> None:
            while not threads.stopped.wait(0.2):
                Path("/proc/sys/vm/drop_caches").write_text("1")

        threads.spawn(drop_page_cache)
        consume(
            cluster,
            threads,
            "cold-reads",
            "cold-reads",
            lifetime_s=20,
            commits=False,
            settings={"max.partition.fetch.bytes": 1 << 18},
        )
        yield cluster, ("topic", "cold-reads")


@contextmanager
def busy_broker() -> Iterator[ClusterAndSubject]:
    """Send all traffic to a partition that one broker leads."""
    with Cluster() as cluster, BackgroundThreads() as threads:
        cluster.cli("topic", "create", "orders", "--partitions", "6", "--rf", "3")
        description = cluster.cli("broker", "describe", "1", "-o", "json")
        partition = int(description.split("orders/")[1].split('"')[0])
        produce(cluster, threads, "orders", lambda: 500, size=10_000, partition=partition)
        yield cluster, ("cluster",)


@contextmanager
def wrong_clock() -> Iterator[ClusterAndSubject]:
    """Set the clock of one broker an hour ahead."""
    library = next(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"))

    def skew_clock(broker: Broker) -> None:
        if broker.number == 3:
            broker.environment = {
                "LD_PRELOAD": str(library),
                "FAKETIME": "+3600",
                "FAKETIME_DONT_FAKE_MONOTONIC": "1",
            }

    # With this clock skew, the cluster never becomes healthy.
    with Cluster(configure=skew_clock, wait_until_healthy=False) as cluster:
        yield cluster, ("cluster",)


@contextmanager
def missing_right() -> Iterator[ClusterAndSubject]:
    """Consume as a user who lacks the permission."""
    credentials = {"ALTAIR_USER": "admin", "ALTAIR_PASSWORD": "planted for this test"}

    def enable_security(broker: Broker) -> None:
        broker.settings |= {
            "security.enabled": "true",
            "security.admin.name": "admin",
            "security.admin.password": credentials["ALTAIR_PASSWORD"],
        }

    cluster = Cluster(1, enable_security)
    cluster.environment = credentials
    with cluster, BackgroundThreads() as threads:
        cluster.cli("topic", "create", "orders")
        cluster.cli("produce", "orders", "first")
        cluster.cli("consume", "orders", "--group", "billing", "--from", "earliest", "-n", "1")
        cluster.cli("user", "create", "robot", "--no-password")
        token = cluster.cli("token", "create", "robot", "--expires", "1d", "-o", "value").strip()

        def read() -> None:
            while not threads.stopped.wait(1):
                cluster.run("consume", "orders", "--group", "billing", ALTAIR_USER="", ALTAIR_TOKEN=token)

        threads.spawn(read)
        yield cluster, ("group", "billing")


@contextmanager
def certificate_expired() -> Iterator[ClusterAndSubject]:
    """Use a certificate that expires in two days."""
    with tempfile.TemporaryDirectory() as path:
        extensions = "subjectAltName=DNS:localhost,IP:127.0.0.1\nextendedKeyUsage=serverAuth,clientAuth\n"
        (Path(path) / "ext.cnf").write_text(extensions)
        commands = [
            f"{BIN_DIR / 'altair'} certs create --out .",
            "openssl req -newkey rsa:2048 -nodes -subj /CN=broker -keyout soon.key -out soon.csr",
            "openssl x509 -req -in soon.csr -CA ca.crt -CAkey ca.key -days 2 -extfile ext.cnf -out soon.crt",
        ]
        subprocess.run(["sh", "-ec", "\n".join(commands)], cwd=path, check=True, capture_output=True)

        def enable_tls(broker: Broker) -> None:
            files = {"cert": "soon.crt", "key": "soon.key", "ca": "ca.crt"}
            broker.settings |= {
                "tls.mode": "both",
                **{f"tls.{key}": f"{path}/{name}" for key, name in files.items()},
            }

        with Cluster(1, enable_tls) as cluster:
            yield cluster, ("broker", "1")


SCENARIOS = [
    missing_right,
    certificate_expired,
    no_majority,
    too_few_in_sync,
    broker_down,
    slow_disk,
    disk_full,
    leader_far_away,
    cold_reads,
    busy_broker,
    wrong_clock,
]
