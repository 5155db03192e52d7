"""Many produce calls, which must store each job once and evict no idempotency key."""

import itertools
import json
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from fixture import ScenarioFixture
from harness.wait import wait_until
from producer import Producer
from producer_scenarios import behind_proxies
from proxy import running_proxy

# The key looks like those that older SDKs generate.
ORDER = {"idempotency_key": "0123456789abcdef" * 2, "key": "order", "id": -1}
CALLERS = 256
KILLS = 3
RESPONSES_PER_LOSS = 20


def place_order(producer: Producer) -> bool:
    """Make the call that has an idempotency key, and return whether it was a duplicate."""
    results = partial(producer.driver.lines, '^result .*"id": ?-1[,}]')
    known = len(results())
    producer.send([ORDER])
    wait_until("the order has a result", lambda: len(results()) > known)
    return bool(producer.receipts([-1])[0]["duplicate"])


def add_jobs(producer: Producer, jobs: int, callers: int, count_sent: Callable[[], int]) -> None:
    """Add jobs, and check the topic and the cluster. The number of sent jobs must keep growing."""
    place_order(producer)
    (load,) = producer.start({"jobs": jobs, "callers": callers})

    def has_advanced(progress: int) -> bool:
        return count_sent() > progress + 50 or load in producer.finished()

    while load not in producer.finished():
        wait_until("jobs are added", has_advanced, count_sent())
    producer.receipts([load])
    producer.expect("duplicate order", place_order(producer), True)
    producer.api.cluster.wait_for_health()
    stored, newest = [], dict[str, int]()
    for record in producer.records():
        stored.append(job := int(record["value"]))
        if key := record["key"]:
            assert newest.get(key, job) <= job, f"{producer.topic}: job {job} follows {newest[key]}"
            newest[key] = job
    assert sorted(stored) == list(range(-1, jobs)), (
        f"{producer.topic}: {len(stored) - 1} records for {jobs} jobs"
    )


def sequential_calls(fixture: ScenarioFixture) -> None:
    """Check that sequential calls to one partition need one producer ID."""

    def record_id(producer_ids: list[str], body: bytes) -> bool:
        producer_ids.append(json.loads(body)["producer_id"])
        return False

    for producer, proxy in behind_proxies(fixture):
        producer_ids: list[str] = []
        proxy.loses_response = partial(record_id, producer_ids)
        producer.produce({"jobs": 20, "callers": 1})
        producer.expect("producer IDs", len(set(producer_ids)), 1)

    def add_sequentially(producer: Producer) -> None:
        def find_last_offset() -> int:
            return int(
                fixture.api.call("GET", f"topics/{producer.topic}/messages?from=-1")["messages"][0]["offset"]
            )

        add_jobs(producer, fixture.call_count // 10, 1, find_last_offset)

    direct = fixture.with_topic("direct")
    with ThreadPoolExecutor() as threads:
        list(threads.map(add_sequentially, [Producer(direct, language) for language in fixture.drivers]))


def concurrent_calls(fixture: ScenarioFixture) -> None:
    """Check concurrent calls while responses are lost and leaders are killed."""
    for language in fixture.drivers.keys() - {"rust"}:
        add_jobs_under_faults(fixture, language)


def add_jobs_under_faults(fixture: ScenarioFixture, language: str) -> None:
    """Kill each broker in turn, at even intervals of the load."""
    cluster, responses = fixture.api.cluster, itertools.count(1)
    sent, kills, lock = 0, 0, threading.Lock()

    def inject_faults(body: bytes) -> bool:
        nonlocal sent, kills
        with lock:
            sent += body.count(b'"topic"')
            if kills < KILLS and sent > (kills + 1) * fixture.call_count // (KILLS + 1):
                kills += 1
                cluster.kill(kills)
                cluster.start(kills)
            return next(responses) % RESPONSES_PER_LOSS == 0

    addresses = cluster.addresses("http").split(",")
    proxies = [fixture.processes.enter_context(running_proxy(address)) for address in addresses]
    for proxy in proxies:
        proxy.loses_response = inject_faults
    producer = Producer(
        fixture, language, *proxies, topic_settings={"partitions": 6, "replication_factor": 3}
    )
    add_jobs(producer, fixture.call_count, CALLERS, lambda: sent)
    producer.expect("killed brokers", kills, KILLS)
