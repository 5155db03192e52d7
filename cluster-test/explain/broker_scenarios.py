"""Situations of brokers, each on a cluster of its own."""

import asyncio
import os
import shutil
import subprocess
import tempfile
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from clients import consume, produce
from cluster import BIN, Broker, Cluster, Work, free_ports

Made = tuple[Cluster, tuple[str, ...]]


@contextmanager
def no_majority() -> Iterator[Made]:
    """Kill two of three brokers."""
    with Cluster() as cluster:
        cluster.cli("topic", "create", "orders", "--partitions", "6", "--rf", "3")
        cluster.kill(2)
        cluster.kill(3)
        yield cluster, ("cluster",)


@contextmanager
def too_few_in_sync() -> Iterator[Made]:
    """Kill one of three brokers that all have to be in sync."""
    with Cluster() as cluster:
        cluster.cli(
            "topic", "create", "orders", "--partitions", "6", "--rf", "3", "--min-insync-replicas", "3"
        )
        cluster.kill(3)
        yield cluster, ("topic", "orders")


@contextmanager
def broker_down() -> Iterator[Made]:
    """Kill one of three brokers, without which everything goes on."""
    with Cluster() as cluster:
        cluster.cli("topic", "create", "orders", "--partitions", "6", "--rf", "3")
        cluster.kill(3)
        yield cluster, ("cluster",)


@contextmanager
def slow_disk() -> Iterator[Made]:
    """Let each sync of one broker take 100 ms more."""
    with Cluster() as cluster, Work() as work:
        cluster.cli("topic", "create", "orders", "--partitions", "6", "--rf", "3")
        produce(cluster, work, "orders", lambda: 200)
        process = cluster.brokers[1].process
        assert process is not None
        inject = ["-e", "inject=fdatasync:delay_exit=100000", "-e", "trace=fdatasync"]
        fault = subprocess.Popen(["strace", "-f", "-qq", "-o", "/dev/null", *inject, "-p", str(process.pid)])
        try:
            yield cluster, ("broker", "2")
        finally:
            fault.terminate()
            fault.wait()


@contextmanager
def disk_full() -> Iterator[Made]:
    """Fill the disk of one broker with something else."""
    places: list[Path] = []

    def small(broker: Broker) -> None:
        broker.settings["storage"] = {
            "reject_free_bytes": "64MiB",
            "reject_free_percent": 50,
        }
        if broker.number == 2:
            subprocess.run(["mount", "-t", "tmpfs", "-o", "size=1g", "tmpfs", broker.folder], check=True)
            places.append(broker.folder)

    try:
        with Cluster(change=small) as cluster:
            cluster.cli("topic", "create", "orders", "--partitions", "6", "--rf", "3")
            free = shutil.disk_usage(places[0]).free - (20 << 20)
            subprocess.run(["fallocate", "-l", str(free), places[0] / "something-else"], check=True)
            yield cluster, ("broker", "2")
            subprocess.run(["umount", "-l", places.pop()], check=True)
    finally:
        for place in places:
            subprocess.run(["umount", "-l", place], check=True)


class Delay:
    """Passes bytes on, in both directions, and later where the far broker is at one of the ends."""

    def __init__(self, port: int, to: Broker, far: Broker) -> None:
        """Listen at a port for the broker behind it."""
        self.port, self.to, self.far = port, to, far
        self.loop = asyncio.new_event_loop()
        threading.Thread(target=self.loop.run_forever, daemon=True).start()
        asyncio.run_coroutine_threadsafe(self.listen(), self.loop).result()

    async def listen(self) -> None:
        """Take connections."""
        await asyncio.start_server(self.serve, "127.0.0.1", self.port)

    def is_far(self, port: int) -> bool:
        """Say whether the connection from this port is the far broker's."""
        owner = subprocess.run(
            ["ss", "-Htnp", f"sport = :{port}"], capture_output=True, text=True, check=True
        )
        return self.far.process is not None and f"pid={self.far.process.pid}," in owner.stdout

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Pass a connection on."""
        far = self.to is self.far or self.is_far(writer.get_extra_info("peername")[1])
        seconds = 0.03 if far else 0
        try:
            there, back = await asyncio.open_connection("127.0.0.1", self.to.ports["peer"])
        except OSError:
            writer.close()
            return
        await asyncio.gather(self.carry(reader, back, seconds), self.carry(there, writer, seconds))

    async def carry(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, seconds: float) -> None:
        """Pass on what comes, in its order."""
        with suppress(ConnectionError):
            while data := await reader.read(1 << 16):
                self.loop.call_later(seconds, writer.write, data)
        self.loop.call_later(seconds, writer.close)


@contextmanager
def leader_far_away() -> Iterator[Made]:
    """Let the way to and from one broker take 30 ms."""
    cluster = Cluster()
    for broker, way in zip(cluster.brokers, free_ports(3), strict=True):
        Delay(way, broker, cluster.brokers[2])
        broker.settings["peer"] = {"advertise": f"127.0.0.1:{way}"}
    with cluster, Work() as work:
        cluster.cli("topic", "create", "orders", "--partitions", "6", "--rf", "3")
        produce(cluster, work, "orders", lambda: 100)
        yield cluster, ("broker", "3")


@contextmanager
def cold_reads() -> Iterator[Made]:
    """Read a topic from its beginning that memory does not hold any more."""
    with Cluster(1) as cluster, Work() as work:
        cluster.cli("topic", "create", "cold-reads", "--partitions", "1")
        subprocess.run(
            ["bash", "-c", "head -c 600000000 /dev/urandom | base64 -w 1000"],
            stdout=(cluster.brokers[0].folder / "lines").open("wb"),
            check=True,
        )
        cluster.cli(
            "produce", "cold-reads", "--file", str(cluster.brokers[0].folder / "lines"), "--timeout", "120s"
        )
        os.sync()

        def forget() -> None:
            while not work.over.wait(0.2):
                Path("/proc/sys/vm/drop_caches").write_text("1")

        work.begin(forget)
        consume(
            cluster,
            work,
            "cold-reads",
            "cold-reads",
            lives=20,
            commits=False,
            settings={"max.partition.fetch.bytes": 1 << 18},
        )
        yield cluster, ("topic", "cold-reads")


@contextmanager
def busy_broker() -> Iterator[Made]:
    """Write to the partitions of one broker only."""
    with Cluster() as cluster, Work() as work:
        cluster.cli("topic", "create", "orders", "--partitions", "6", "--rf", "3")
        led = cluster.cli("broker", "describe", "1", "-o", "json")
        partition = int(led.split("orders/")[1].split('"')[0])
        produce(cluster, work, "orders", lambda: 500, size=10_000, partition=partition)
        yield cluster, ("cluster",)


@contextmanager
def wrong_clock() -> Iterator[Made]:
    """Let the clock of one broker be an hour ahead."""
    library = next(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"))

    def ahead(broker: Broker) -> None:
        if broker.number == 3:
            broker.environment = {
                "LD_PRELOAD": str(library),
                "FAKETIME": "+3600",
                "FAKETIME_DONT_FAKE_MONOTONIC": "1",
            }

    # Such a cluster is never healthy.
    with Cluster(change=ahead, becomes_healthy=False) as cluster:
        yield cluster, ("cluster",)


@contextmanager
def missing_right() -> Iterator[Made]:
    """Let somebody read who may not."""
    user = {"ALTAIR_USER": "admin", "ALTAIR_PASSWORD": "planted for this test"}

    def closed(broker: Broker) -> None:
        admin = {"name": "admin", "password": user["ALTAIR_PASSWORD"]}
        broker.settings["security"] = {"enabled": True, "clear_passwords": True, "admin": admin}

    cluster = Cluster(1, closed)
    cluster.environment = user
    with cluster, Work() as work:
        cluster.cli("topic", "create", "orders")
        cluster.cli("produce", "orders", "first")
        cluster.cli("consume", "orders", "--group", "billing", "--from", "earliest", "-n", "1")
        cluster.cli("user", "create", "robot", "--no-password")
        token = cluster.cli("token", "create", "robot", "--expires", "1d", "-o", "value").strip()

        def read() -> None:
            while not work.over.wait(1):
                cluster.run("consume", "orders", "--group", "billing", ALTAIR_USER="", ALTAIR_TOKEN=token)

        work.begin(read)
        yield cluster, ("group", "billing")


@contextmanager
def certificate_expired() -> Iterator[Made]:
    """Have a certificate that ends soon."""
    with tempfile.TemporaryDirectory() as place:
        names = "subjectAltName=DNS:localhost,IP:127.0.0.1\nextendedKeyUsage=serverAuth,clientAuth\n"
        (Path(place) / "names").write_text(names)
        make = [
            f"{BIN / 'altair'} certs create --out .",
            "openssl req -newkey rsa:2048 -nodes -subj /CN=broker -keyout soon.key -out asked",
            "openssl x509 -req -in asked -CA ca.crt -CAkey ca.key -days 2 -extfile names -out soon.crt",
        ]
        subprocess.run(["sh", "-ec", "\n".join(make)], cwd=place, check=True, capture_output=True)

        def encrypted(broker: Broker) -> None:
            files = {"cert": "soon.crt", "key": "soon.key", "ca": "ca.crt"}
            broker.settings["tls"] = {
                "mode": "both",
                **{key: f"{place}/{name}" for key, name in files.items()},
            }

        with Cluster(1, encrypted) as cluster:
            yield cluster, ("broker", "1")


SITUATIONS = [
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
