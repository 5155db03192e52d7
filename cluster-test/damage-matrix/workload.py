"""Uses every feature that stores data, records what the cluster acknowledges, and checks that it is there."""

import json
import shutil
import signal
from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial

from harness.cluster import Document
from harness.wait import eventually, require
from isolated_cluster import PASSWORD, IsolatedCluster

TOPIC_SETTINGS = {
    "orders": {"segment_bytes": "64KiB"},
    "table": {"segment_bytes": "64KiB", "cleanup_policy": "compact", "key_index": "true"},
    "tiered": {"remote_storage_enable": "true", "local_retention_ms": "1s"},
    "routed": {},
}
# The topic `jobs` begins as the copy of a mirror, and has transactions, a queue and a route.
WRITTEN_TOPICS = ["orders", "table", "tiered", "jobs"]
TOPICS = [*WRITTEN_TOPICS, "routed", "__schedule"]
MIRROR_SOURCE = 4
# Matches the start of a large record, and captures its offset. Segments leave large batches in WAL files.
LARGE_RECORD = rb"large-(\d+)-"


@dataclass
class Workload:
    """The acknowledged state. A check raises AssertionError if the cluster returns anything else."""

    records: dict[str, dict[int, str]] = field(default_factory=lambda: defaultdict(dict))
    keys: dict[str, str | None] = field(default_factory=dict)
    committed_offsets: dict[str, int] = field(default_factory=dict)
    acknowledged_jobs: set[str] = field(default_factory=set)
    rounds: list[str] = field(default_factory=list)
    """Each round has added a delayed record, a schema and a user with its name."""

    def set_up(self, cluster: IsolatedCluster) -> None:
        """Create the topics, the mirror, the queue and the route."""
        cluster.start(MIRROR_SOURCE)
        for name, config in TOPIC_SETTINGS.items():
            cluster.create("topics", {"name": name, "partitions": 1, "config": config})
        cluster.gateway = MIRROR_SOURCE
        cluster.create("topics", {"name": "jobs", "partitions": 1})
        eventually(lambda: self.produce(cluster, "jobs", ["mirrored"]))
        cluster.gateway = 1
        source = {
            "from": [f"127.0.0.1:{7400 + MIRROR_SOURCE}"],
            "security": {"user": "admin", "password": PASSWORD},
        }
        cluster.create("mirrors", {"name": "source", "topics": ["jobs"], "replication_factor": 3, **source})
        eventually(lambda: require(read_topic(cluster, "jobs"), "the mirror has copied nothing"))
        cluster.create("mirrors/source/failover", {})
        cluster.stop(signal.SIGKILL, MIRROR_SOURCE)
        shutil.rmtree(cluster.directory / str(MIRROR_SOURCE))
        queue = {"topics": ["jobs"], "from": "earliest"}
        cluster.create("queues", {"name": "work", "lease": "5s", **queue})
        cluster.create("subscriptions", {"name": "route", "url": "topic:routed", **queue})

    def write_round(self, cluster: IsolatedCluster) -> None:
        """Change every kind of state."""
        name = f"round{len(self.rounds)}"
        for part in range(2):
            self.write_large_record(cluster)
            eventually(partial(self.produce, cluster, "orders", [f"{name}-orders-{part}"]))
        # The keys of one round overflow the write buffer of the key index.
        for topic, count in {"table": 40, "tiered": 2, "jobs": 4}.items():
            eventually(partial(self.produce, cluster, topic, [f"{name}-{topic}-{n}" for n in range(count)]))
        for message in ({"topic": "table", "key": "newest"}, {"topic": "orders", "delay": "6d"}):
            key = {"Idempotency-Key": name + message["topic"]}
            eventually(partial(cluster.call, "messages", message | {"value": name}, key))
        self.keys |= {"newest": name, f"{name}-table-7": f"{name}-table-7"}
        self.change_older_keys(cluster, name)
        eventually(lambda: self.commit_offset(cluster, name))
        schema = {"type": "record", "name": name, "fields": []}
        cluster.create(f"/subjects/{name}/versions", {"schema": json.dumps(schema)})
        cluster.create("users", {"name": name, "password": PASSWORD})
        eventually(lambda: self.check_queue(cluster, (f"{name}-jobs-0", f"{name}-jobs-2")))
        self.rounds.append(name)

    def change_older_keys(self, cluster: IsolatedCluster, name: str) -> None:
        """Update and delete a key of the previous round, so an index that loses a run is outdated."""
        changes: dict[str, str | None] = {f"{name}-{use}": f"{name}-{use}" for use in ("updated", "deleted")}
        for previous in self.rounds[-1:]:
            changes |= {f"{previous}-updated": f"{name}-update", f"{previous}-deleted": None}
        for key, value in changes.items():
            message = {"topic": "table", "key": key, "value": value}
            eventually(partial(cluster.call, "messages", message, {"Idempotency-Key": name + key}))
        self.keys |= changes

    def write_large_record(self, cluster: IsolatedCluster) -> None:
        """Write a record that segments can leave in a WAL file."""
        large = f"large-{len(self.records['orders'])}-".ljust(20_000, "x")
        eventually(partial(self.produce, cluster, "orders", [large]))

    def writes(self, cluster: IsolatedCluster, name: str) -> list[Callable[[], None]]:
        """Return independent writes to the partitions and the metadata, which are safe to repeat."""
        records = [partial(self.produce, cluster, topic, [f"{name}-{topic}"]) for topic in WRITTEN_TOPICS]
        return [*records, partial(self.commit_offset, cluster, name)]

    def checks(self, cluster: IsolatedCluster) -> list[Callable[[], None]]:
        """Return independent checks that together cover all acknowledged state."""
        topics = [partial(self.check_topic, cluster, topic) for topic in WRITTEN_TOPICS]
        others = (
            self.check_keys,
            self.check_queue,
            self.check_route,
            self.check_delayed,
            self.check_metadata,
        )
        return [*topics, *(partial(check, cluster) for check in others)]

    def produce(self, cluster: IsolatedCluster, topic: str, values: list[str]) -> None:
        """Write one idempotent batch."""
        messages = [{"key": value if topic == "table" else None, "value": value} for value in values]
        batch = {"topic": topic, "messages": messages, "atomic": topic == "jobs" and len(values) > 1}
        results = cluster.call("messages/batch", batch, {"Idempotency-Key": values[0][:40]})["results"]
        for value, result in zip(values, results, strict=True):
            require(result.get("offset") is not None, f"write to {topic}: {result}")
            earlier = self.records[topic].setdefault(result["offset"], value)
            assert earlier == value, f"offset {result['offset']} of {topic} was acknowledged twice"

    def commit_offset(self, cluster: IsolatedCluster, group: str) -> None:
        """Commit an offset for a new group."""
        offset = {"topic": "orders", "partition": 0, "offset": len(self.rounds)}
        response = cluster.call(f"groups/{group}/offsets", {"offsets": [offset]})
        require(not response.get("refused"), f"commit of {group}: {response}")
        self.committed_offsets[group] = len(self.rounds)

    def check_topic(self, cluster: IsolatedCluster, topic: str) -> None:
        """Check that every record is at its offset, and at no other."""
        expected = dict(self.records[topic])
        found = read_topic(cluster, topic)
        lost = [offset for offset, value in expected.items() if found.get(offset) != value]
        assert all(offset > max(found, default=-1) for offset in lost), f"{topic} lost the offsets {lost}"
        # A new leader reports an old high watermark at first. After a real loss, a write reuses an offset.
        require(not lost, f"{topic} ends before the offsets {lost}")
        assert len(set(found.values())) == len(found), f"{topic} has duplicates"

    def check_keys(self, cluster: IsolatedCluster) -> None:
        """Check key lookups."""
        for key, value in self.keys.items():
            status, found = cluster.send(cluster.gateway, f"topics/table/keys/{key}")
            require(status in (200, 404), f"lookup of {key}: {found}")
            assert found.get("value") == value, f"lookup of {key}: {found}"

    def check_queue(self, cluster: IsolatedCluster, acknowledge: tuple[str, ...] = ()) -> None:
        """Check that the queue delivers exactly the unacknowledged jobs, and acknowledge the given ones."""
        pending = set(self.records["jobs"].values()) - self.acknowledged_jobs - set(acknowledge)
        leases: dict[str, str] = {}
        while not pending <= set(leases):
            messages = cluster.call("queues/work/receive", {"max": 100, "wait": "1s"})["messages"]
            if not messages:
                break
            leases |= {message["value"]: message["lease"] for message in messages}
        repeated = self.acknowledged_jobs & set(leases)
        assert not repeated, f"the queue lost the acknowledgements of {sorted(repeated)}"
        require(leases, "the queue delivers nothing")
        done = {job: leases.pop(job) for job in acknowledge if job in leases}
        settled = cluster.call(
            "queues/work/settle", {"done": [*done.values()], "release": [*leases.values()]}
        )
        require(not settled["refused"], f"the queue rejects leases: {settled}")
        self.acknowledged_jobs |= set(done)
        require(pending <= set(leases), f"the queue does not deliver {sorted(pending - set(leases))}")

    def check_route(self, cluster: IsolatedCluster) -> None:
        """Require that the route has delivered every job."""
        missing = set(self.records["jobs"].values()) - set(read_topic(cluster, "routed").values())
        require(not missing, f"the route has not delivered {sorted(missing)}")

    def check_delayed(self, cluster: IsolatedCluster) -> None:
        """Require that every delayed record is waiting."""
        waiting = sorted(str(message.get("value")) for message in cluster.call("schedules")["messages"])
        require(waiting == self.rounds, f"the delayed records are {waiting}")

    def check_metadata(self, cluster: IsolatedCluster) -> None:
        """Require the committed offsets, schemas and users. The gateway's metadata image may lag."""
        for group, offset in dict(self.committed_offsets).items():
            found = [entry["offset"] for entry in cluster.call(f"groups/{group}/offsets")["offsets"]]
            require(found == [offset], f"group {group} has the offsets {found}")
        users = {user["name"] for user in cluster.call("users")["users"]}
        missing = set(self.rounds) - (users & set(cluster.call("/subjects")))
        require(not missing, f"the user or the schema of {sorted(missing)} is missing")


def read_topic(cluster: IsolatedCluster, topic: str) -> dict[int, str]:
    """Return the values of a topic by offset, without tombstones."""
    page: Document = {"next": "earliest"}
    values: dict[int, str] = {}
    while start := page["next"]:
        page = cluster.call(f"topics/{topic}/messages?limit=10000&from={start}")
        require(page["next"] != start, f"the read of {topic} makes no progress")
        messages = (message for message in page["messages"] if message.get("value") is not None)
        values |= {message["offset"]: message["value"] for message in messages}
    return values
