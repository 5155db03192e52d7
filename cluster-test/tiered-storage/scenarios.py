"""Tests tiered storage with broker processes and MinIO. Run it with `just check tiered-storage [NAME...]`."""

import base64
import json
import os
import signal
import sys
import textwrap
import time
import traceback
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

from confluent_kafka import TopicPartition
from confluent_kafka.admin import AdminClient

import bucket
from harness.wait import TIMEOUT_SECS, wait_until
from store_proxy import HeldPut, Outage
from tiered_cluster import network_bytes, tiered_cluster
from tiered_topic import MARKER, TieredTopic, compare, drain

# Sizes of values. Segments link large batches from the write-ahead log, and hold a copy of small ones.
SMALL_BATCHES = [20] * 30
LARGE_BATCH = [100_000]
TWO_CHUNKS = [900_000] * 6 + SMALL_BATCHES
# Each scenario has its own brokers, proxy and prefix, and mostly waits for the brokers' timers.
CONCURRENT_SCENARIOS = 3
# A leader proposes entries only for this long after a follower has acknowledged one.
LEADER_LEASE_SECS = 4


def every_protocol() -> None:
    """Each kind of reader gets the records from the bucket, and continues into the local log."""
    with tiered_cluster(1) as cluster:
        topic = TieredTopic(cluster)
        topic.write(LARGE_BATCH + SMALL_BATCHES, "abort")
        topic.write(TWO_CHUNKS)
        middle_offset, middle_ms = topic.end, int(time.time() * 1000) + 1
        wait_until("the clock has advanced", lambda: time.time() * 1000 > middle_ms)
        topic.write(SMALL_BATCHES + LARGE_BATCH, "commit")
        topic.write(SMALL_BATCHES, "abort")
        topic.move_to_remote_storage()
        topic.write(SMALL_BATCHES)
        chunks = set(topic.chunks())
        assert len(chunks) >= 2, chunks
        for check in [topic.check_kafka, topic.check_grpc, topic.check_rest, topic.check_queue]:
            cluster.restart()
            cluster.proxy.downloads.clear()
            check()
            assert chunks <= set(cluster.proxy.downloads), f"{check.__name__} did not read from the bucket"
        topic.check_kafka_uncommitted()
        with closing(topic.consumer(topic.end)) as consumer:
            [found] = consumer.offsets_for_times([TopicPartition(topic.name, 0, middle_ms)], TIMEOUT_SECS)
            assert found.offset == middle_offset, found


def leader_failure() -> None:
    """Kill the leader at each step of an upload. The next leader completes it."""
    # Only a kill may move the leadership. The other brokers detect it by their refused connections.
    with tiered_cluster(3, peer={"dead_ms": "30s"}) as cluster:
        topic = TieredTopic(cluster)
        topic.restore_preferred_leader()
        for name in ["000000", "000001", "index"]:
            for after_storing in [False, True]:
                print(f"     leader-failure: {'after' if after_storing else 'before'} {name} is stored")
                held = HeldPut(f"/{name}", after_storing)
                fail_over(topic, upload_until(topic, held))
                # The request of the dead leader arrives after its successor's upload.
                held.released.set()
                wait_until("the late request has finished", held.finished.is_set)
        wait_until("a leader is killed with an uncommitted proposal", kill_before_commit, topic)
        kill_before_local_deletion(topic)
        check_cleanup(topic)


def upload_until(topic: TieredTopic, held: HeldPut) -> int:
    """Write a segment, let its upload run up to the held request, and return the leader."""
    start = topic.end
    topic.write(TWO_CHUNKS)
    topic.cluster.proxy.held_put = held
    topic.start_tiering()
    wait_until(f"the upload reaches {held.suffix}", held.reached.is_set)
    assert topic.first_offsets_on_disk() == [start] * 3, "a segment was deleted before its upload"
    return int(topic.status()["leader"])


def fail_over(topic: TieredTopic, leader: int) -> None:
    """Kill the leader, read everything from the bucket without it, and start it again."""
    topic.cluster.kill(leader)
    topic.move_to_remote_storage()
    topic.check_kafka()
    topic.cluster.start(leader)
    topic.cluster.wait_for_health()
    topic.restore_preferred_leader()
    topic.move_to_remote_storage()
    topic.wait_for_description('"local_retention_ms":"86400000"')


def kill_before_commit(topic: TieredTopic) -> bool:
    """Kill a leader that has proposed its upload while the followers were paused.

    Return false if its lease expired before it could propose. The failover must succeed in either case.
    """
    print("     leader-failure: before the upload is committed")
    cluster, start, held = topic.cluster, topic.end, HeldPut("/index", after_storing=True)
    leader = upload_until(topic, held)
    followers = [cluster.pid(number) for number in {1, 2, 3} - {leader}]
    # The upload may have outlasted the lease, which this write renews.
    topic.write(SMALL_BATCHES[:1])
    for follower in followers:
        os.kill(follower, signal.SIGSTOP)
    lease_end = time.monotonic() + LEADER_LEASE_SECS
    entries = cluster.metric("altair_wal_entries_total", leader)
    held.released.set()

    def has_proposed() -> bool:
        return cluster.metric("altair_wal_entries_total", leader) > entries

    wait_until("the leader has proposed or cannot", lambda: has_proposed() or time.monotonic() > lease_end)
    was_proposed = has_proposed()
    cluster.kill(leader)
    assert topic.first_offsets_on_disk() == [start] * 2, "a segment was deleted before its commit"
    for follower in followers:
        os.kill(follower, signal.SIGCONT)
    fail_over(topic, leader)
    return was_proposed


def kill_before_local_deletion(topic: TieredTopic) -> None:
    """Kill a leader whose upload is committed. The next leader does not repeat the upload."""
    print("     leader-failure: before the local segment is deleted")
    held = HeldPut("/index", after_storing=True)
    leader = upload_until(topic, held)

    def count_applied_changes() -> int:
        return topic.cluster.log(leader).count(f"applied new topic configuration partition={topic.name}/0")

    changes = count_applied_changes()
    topic.configure(local_retention_ms="1d")
    wait_until("the leader's replica has the setting", lambda: count_applied_changes() > changes)
    held.released.set()
    wait_until("the upload is committed", lambda: topic.status().get("remote_end_offset") == topic.end)
    assert topic.end not in topic.first_offsets_on_disk()
    objects = topic.objects()
    fail_over(topic, leader)
    assert topic.objects().keys() <= objects.keys()


def check_cleanup(topic: TieredTopic) -> None:
    """Move the log start into the second segment. Only complete segments that have not expired remain."""
    start, admin = len(TWO_CHUNKS) + 1, AdminClient(topic.client_settings())
    for deletion in admin.delete_records([TopicPartition(topic.name, 0, start)]).values():
        deletion.result()

    def is_clean() -> bool:
        keys = topic.objects().keys()
        return all(
            {f"{segment}/000000", f"{segment}/index"} <= keys and int(segment.split("-")[-2]) > start
            for segment in map(os.path.dirname, keys)
        )

    wait_until("incomplete and expired segments are deleted", is_clean)
    topic.cluster.restart()
    topic.check_kafka(start)


def broker_replacement() -> None:
    """Replace a broker. It copies only the local tail, and then serves the history as the leader."""
    with tiered_cluster(3) as cluster:
        topic = TieredTopic(cluster)
        topic.write(SMALL_BATCHES, "abort")
        topic.write(TWO_CHUNKS * 8)
        topic.move_to_remote_storage()
        local_start, history_bytes = topic.end, sum(topic.chunks().values())
        topic.write(LARGE_BATCH + SMALL_BATCHES)
        cluster.erase(3)
        before = network_bytes()
        topic.replace_broker(3)
        traffic = network_bytes() - before
        assert traffic < history_bytes / 2, f"{traffic} bytes were sent for a history of {history_bytes}"
        assert topic.first_offsets_on_disk() == [local_start] * 3
        assert not topic.objects().keys() & cluster.proxy.downloads, "the new replica read the bucket"
        topic.transfer_leader(3)
        topic.check_kafka()
        assert cluster.metric("altair_remote_read_bytes_total", 3) >= history_bytes
        # These requests go to broker 1, which is a follower.
        topic.check_rest()


def outage() -> None:
    """Make the store slow, and then unavailable in each way."""
    with tiered_cluster(3) as cluster:
        topic = TieredTopic(cluster, "slow")
        topic.write(SMALL_BATCHES)
        # Every download takes longer than a fetch waits.
        cluster.proxy.latency_secs = 1.5
        topic.move_to_remote_storage()
        topic.write(SMALL_BATCHES)
        topic.check_kafka()
        cluster.proxy.latency_secs = 0
        for kind in Outage:
            print(f"     outage: the store {kind.value}")
            check_outage(TieredTopic(cluster, kind.name.lower()), kind)


def check_outage(topic: TieredTopic, kind: Outage) -> None:
    """Local traffic continues, remote reads wait or fail with a retriable error, and uploads catch up."""
    cluster = topic.cluster
    topic.write(SMALL_BATCHES)
    topic.move_to_remote_storage()
    local_start, errors = topic.end, cluster.metric("altair_remote_errors_total")
    with cluster.proxy.failing(kind):
        waiting_consumer = topic.consumer()
        wait_until(
            "a download fails", lambda: any("/index" in line for line in cluster.proxy.failed_requests)
        )
        topic.start_tiering()
        topic.write(LARGE_BATCH + SMALL_BATCHES)
        wait_until("the upload is overdue", cluster.metric, "altair_remote_upload_lag_bytes")
        wait_until("errors are counted", lambda: cluster.metric("altair_remote_errors_total") > errors)
        remote_read_error(topic)
        wait_until(
            "explain reports the outage",
            lambda: any("remote" in cause["code"] for cause in cluster.explain("cluster")["causes"]),
        )
        topic.write(SMALL_BATCHES, "commit")
        topic.check_kafka(local_start)
        assert topic.first_offsets_on_disk() == [local_start] * 3, "a segment was deleted before its upload"
    compare(drain(waiting_consumer), topic.committed)
    topic.move_to_remote_storage()
    topic.check_grpc()
    cluster.wait_for_health()


def remote_read_error(topic: TieredTopic) -> str:
    """Read from the log start, which must fail with a retriable error, and return the message."""
    status, body = topic.cluster.get(1, f"/api/v1/topics/{topic.name}/messages?from=earliest")
    problem = json.loads(body)
    assert (status, problem.get("code"), problem.get("retriable")) == (503, "ALT-6006", True), body[:500]
    return str(problem["detail"])


def damaged_object() -> None:
    """Corrupt and remove a chunk and an index."""
    with tiered_cluster(3) as cluster:
        for name in ["000000", "index"]:
            for damage in ["corrupt", "missing"]:
                check_damage(TieredTopic(cluster, f"{damage}-{name}"), name, is_missing=damage == "missing")


def check_damage(topic: TieredTopic, name: str, is_missing: bool) -> None:
    """Errors name the object, other segments stay readable, and restoring the object repairs the topic."""
    for _ in range(2):
        topic.write(SMALL_BATCHES)
        topic.move_to_remote_storage()
    replica_ids = {replica["replica_id"] for replica in topic.replicas().values()}
    key = next(key for key in topic.objects() if key.endswith(name))
    original, object_name = bucket.send("GET", key), key.removeprefix(topic.prefix)
    # A failed read starts a scrub, which would rebuild an index before the readers have given up.
    repair = topic.cluster.proxy.held_put = HeldPut(key, after_storing=False, holds_all=True)
    if is_missing:
        bucket.send("DELETE", key)
    else:
        bucket.send("PUT", key, original[:-1] + bytes([original[-1] ^ 1]))
    assert object_name in (message := remote_read_error(topic)), message
    waiting_consumer = topic.consumer()
    result = topic.cluster.run("consume", topic.name, "--timeout", "5s")
    assert result.returncode == 6 and object_name in result.stderr, result
    repair.released.set()
    topic.write(SMALL_BATCHES)
    topic.check_kafka(len(SMALL_BATCHES))
    bucket.send("PUT", key, original)
    # If a scrub has rebuilt the index, this consumer has already reached an earlier end of the partition.
    compare(drain(waiting_consumer, topic.end), topic.committed)
    topic.check_rest()
    topic.cluster.wait_for_health()
    assert {replica["replica_id"] for replica in topic.replicas().values()} == replica_ids


def topic_deletion() -> None:
    """Undelete a topic, and then purge it during an outage. Only its own objects are removed."""
    with tiered_cluster(3) as cluster:
        topic, other = TieredTopic(cluster), TieredTopic(cluster, "other")
        for each in [topic, other]:
            each.write(SMALL_BATCHES)
            each.move_to_remote_storage()
        objects = topic.objects()
        cluster.cli("topic", "delete", topic.name, "--yes")
        cluster.restart()
        cluster.cli("topic", "undelete", topic.name)
        cluster.wait_for_health()
        topic.check_kafka()
        assert objects and topic.objects() == objects

        cluster.settings["topics.delete_retention_ms"] = "1s"
        cluster.restart()
        with cluster.proxy.failing(Outage.REJECT):
            cluster.cli("topic", "delete", topic.name, "--yes")
            wait_until("the replicas are removed", lambda: not topic.first_offsets_on_disk())
            for broker in cluster.brokers:
                cluster.kill(broker.number)
        cluster.restart()
        wait_until("the topic's prefix is empty", lambda: not bucket.list_objects(topic.prefix))
        other.check_kafka()


def encryption() -> None:
    """Find the marker in the objects of a plain cluster, but not in those of an encrypted one."""
    with tiered_cluster(1) as cluster:
        topic = TieredTopic(cluster)
        topic.write(SMALL_BATCHES)
        topic.move_to_remote_storage()
        assert plaintext_objects(cluster.prefix)
    with tiered_cluster(3, encryption={"keys": base64.b64encode(os.urandom(32)).decode()}) as cluster:
        topic = TieredTopic(cluster)
        for _ in range(2):
            topic.write(LARGE_BATCH + SMALL_BATCHES)
            topic.move_to_remote_storage()
            cluster.cli("encryption", "rotate")
        assert topic.chunks() and not plaintext_objects(cluster.prefix)
        # The replacement has a different root key, so it can get the objects' keys only from the cluster.
        cluster.erase(3)
        cluster.brokers[2].settings["encryption.keys"] = base64.b64encode(os.urandom(32)).decode()
        topic.replace_broker(3)
        cluster.restart()
        for broker in cluster.brokers:
            topic.transfer_leader(broker.number)
            topic.check_kafka()


def lost_cluster() -> None:
    """Restore a topic with transactions from the bucket into a new cluster."""
    with tiered_cluster(1) as lost:
        topic = TieredTopic(lost)
        topic.write(SMALL_BATCHES, "abort")
        topic.write(SMALL_BATCHES, "commit")
        topic.write(LARGE_BATCH + SMALL_BATCHES)
        topic.move_to_remote_storage()
        lost.kill(1)
        with tiered_cluster(1) as topic.cluster:
            url = f"s3://{bucket.NAME}/{lost.prefix}"
            topic.cluster.cli("backup", "restore-tiered", "--from", url, "--endpoint", bucket.ENDPOINT)
            compare(drain(topic.consumer(isolation="read_uncommitted")), topic.committed)


def plaintext_objects(prefix: str) -> list[str]:
    """Return the keys of the objects that contain the marker."""
    return [key for key in bucket.list_objects(prefix) if MARKER.encode() in bucket.send("GET", key)]


def summarize(error: Exception) -> str:
    """Describe an exception in one line, with the calls in this directory that led to it."""
    calls = " > ".join(
        f"{frame.name}:{frame.lineno}"
        for frame in traceback.extract_tb(error.__traceback__)[1:]
        if os.path.dirname(frame.filename) == os.path.dirname(__file__)
    )
    return f"{calls}: {type(error).__name__}: {' '.join(str(error).split())[:250]}"


def main() -> None:
    """Run the scenarios named on the command line, or all of them."""
    # The longest scenarios start first.
    functions = [
        leader_failure,
        damaged_object,
        outage,
        topic_deletion,
        encryption,
        every_protocol,
        lost_cluster,
        broker_replacement,
    ]
    scenarios = {function.__name__.replace("_", "-"): function for function in functions}
    if unknown := sys.argv[1:] - scenarios.keys():
        sys.exit(f"unknown scenario {min(unknown)}; choose from {', '.join(scenarios)}")
    failed = []

    def run(name: str) -> None:
        started, details = time.monotonic(), ""
        try:
            scenarios[name]()
        except Exception as error:
            # The margin keeps the traceback out of the runner's short summary, which must fit every failure.
            details = textwrap.indent(traceback.format_exc(), "  | ")
            failed.append(f"FAIL {name} ({time.monotonic() - started:.0f} s): {summarize(error)}")
        sys.stdout.write(
            f"{details}{'fail' if details else 'ok  '} {name} ({time.monotonic() - started:.0f} s)\n"
        )

    names = sys.argv[1:] or list(scenarios)
    # This scenario measures all traffic on the loopback interface, so it runs alone.
    exclusive = [name for name in names if scenarios[name] is broker_replacement]
    for name in exclusive:
        run(name)
    with ThreadPoolExecutor(CONCURRENT_SCENARIOS) as pool:
        list(pool.map(run, [name for name in names if name not in exclusive]))
    sys.stdout.flush()
    sys.exit("\n".join(failed) or 0)


if __name__ == "__main__":
    main()
