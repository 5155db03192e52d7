"""The rules for concurrent produce calls, which share requests."""

import itertools
import json
import signal
import threading
from collections.abc import Iterator
from functools import partial

from fixture import HTTP_WORKERS, ScenarioFixture
from harness.cluster import Document
from harness.wait import TIMEOUT_SECS, wait_until
from network_scenarios import UNAVAILABLE, start_proxies
from producer import Producer
from proxy import Proxy, Response

# In the other clients, concurrent calls have no order.
ORDERED_CLIENTS = ("asyncio", "js")
PROBE = b'"producer_id":"probe"'
HOUR_MS = 3_600_000
NO_LEADER = {"code": "ALT-5002", "status": 503, "retriable": True, "definite": True}


def behind_proxies(
    fixture: ScenarioFixture, topic_settings: Document | None = None, **environment: str
) -> list[tuple[Producer, Proxy]]:
    """Start a producer with its own proxy for each language."""
    return [
        (Producer(fixture, language, proxy, topic_settings=topic_settings, **environment), proxy)
        for language, proxy in start_proxies(fixture).items()
    ]


class HeldResponses:
    """Makes a proxy hold its responses until they are released, and then lose them."""

    def __init__(self, proxy: Proxy) -> None:
        """Start holding."""
        self.requests: list[list[int]] = []
        self.released = threading.Event()
        proxy.loses_response = self.hold

    def hold(self, body: bytes) -> bool:
        """Record the IDs of a request's calls, and wait."""
        if self.released.is_set() or PROBE in body:
            return False
        self.requests.append([int(message["value"]) for message in json.loads(body)["messages"]])
        return self.released.wait(TIMEOUT_SECS)

    def wait_for(self, ids: list[int]) -> None:
        """Wait until the broker has processed these calls."""
        wait_until("the calls are sent", lambda: set(ids) <= set(itertools.chain(*self.requests)))


def mixed_calls(count: int) -> Iterator[Document]:
    """Yield calls of four kinds in turn, each with its own trace context."""
    for number in range(count):
        kinds: list[Document] = [
            {},
            {"key": f"k{number}"},
            {"idempotency_key": f"i{number}"},
            {"delay_ms": HOUR_MS},
        ]
        yield {**kinds[number % 4], "headers": {"traceparent": f"00-{number + 1:032x}-{1:016x}-01"}}


def expect_own_receipts(producer: Producer, calls: list[Document], receipts: list[Document]) -> None:
    """Check that each receipt leads to its call's record, and that there are no others."""
    stored = {(record["partition"], record["offset"]): record for record in producer.records()}
    pending = producer.api.call("GET", f"schedules?topic={producer.topic}&limit=1000")["messages"]
    delayed = {record["id"]: record for record in pending}
    for call, receipt in zip(calls, receipts, strict=True):
        if "delay_ms" in call:
            record = delayed.pop(receipt["schedule_id"])
        else:
            record = stored.pop((receipt["partition"], receipt["offset"]))
        producer.expect("value", int(record["value"]), receipt["id"])
        parents = [header["value"] for header in record["headers"] if header["key"] == "traceparent"]
        producer.expect("trace context", parents, [call["headers"]["traceparent"]])
    producer.expect("records without a receipt", (stored, delayed), ({}, {}))


def shared_requests(fixture: ScenarioFixture) -> None:
    """Check that all kinds of calls share a request, and keep their receipts if its response is lost."""
    for producer, proxy in behind_proxies(fixture, {"partitions": 3}):
        held, calls = HeldResponses(proxy), list(mixed_calls(400))
        # A lone call is sent although no other follows, and so is the next one while it has no response.
        for call in calls[:2]:
            held.wait_for(producer.start(call))
        held.wait_for(producer.start(*calls[2:]))
        kinds = max(len({number % 4 for number in request}) for request in held.requests)
        producer.expect("kinds of calls in one request", kinds, 4)
        held.released.set()
        expect_own_receipts(producer, calls, producer.receipts(range(len(calls))))


def separate_requests(fixture: ScenarioFixture) -> None:
    """Check that calls succeed on a cluster without shared requests, even if its refusal is lost."""
    for producer, proxy in behind_proxies(fixture, {"partitions": 3}):
        held, calls = HeldResponses(proxy), list(mixed_calls(40))
        held.wait_for(ids := producer.start(*calls))
        held.released.set()
        expect_own_receipts(producer, calls, producer.receipts(ids))
        assert "/api/v1/messages" in proxy.paths, f"{producer.topic} used no separate request"
    large = fixture.with_topic("large")
    for language in fixture.drivers:
        settings = {"config": {"max_batch_bytes": str(8 << 20)}}
        Producer(large, language, topic_settings=settings).produce({"size": 7 << 20})


def unfinalized_separate_requests(fixture: ScenarioFixture) -> None:
    """Check the same before an upgrade is finalized."""
    separate_requests(fixture)


def gateway_without_shared_requests(fixture: ScenarioFixture) -> None:
    """Check that calls succeed through a gateway that refuses the size or the path of a shared request."""
    for producer, proxy in behind_proxies(fixture):
        for status in (413, 403):
            proxy.next_responses["independent"] = Response(status)
            producer.produce({}, {"key": "k"}, {"key": "k"})
            producer.expect("unsent responses", proxy.next_responses, {})
        producer.expect("records", sorted(producer.stored_ids()), list(range(6)))


def invalid_records(fixture: ScenarioFixture) -> None:
    """Check that an invalid record fails alone, and that its key keeps its order across several batches."""
    invalid: dict[str, Document] = {
        "ALT-3003": {"key": "k", "size": 5000},
        "ALT-2002": {"key": "k", "partition": 7},
        "ALT-2001": {"topic": "unknown"},
        "ALT-1001": {"delay_ms": 100_000 * HOUR_MS},
    }
    for producer, _ in behind_proxies(fixture, {"config": {"max_batch_bytes": "4096"}}):
        calls: list[Document] = []
        for code, call in invalid.items():
            calls += [
                {"key": "k", "idempotency_key": code},
                {"key": "k"},
                call,
                *[{"key": "k", "size": 1500}] * 5,
            ]
        results = producer.results(producer.start(*calls))
        errors = {result["error"]: calls[result["id"]] for result in results if result.get("definite")}
        producer.expect("errors", errors, invalid)
        stored, valid = (
            producer.stored_ids(),
            [n for n, call in enumerate(calls) if call not in invalid.values()],
        )
        producer.expect("records", stored if producer.language in ORDERED_CLIENTS else sorted(stored), valid)


def cancelled_calls(fixture: ScenarioFixture) -> None:
    """Check that a cancelled call returns at once, and affects neither its request nor its key's order."""
    fixture.restrict(*ORDERED_CLIENTS, "go")
    for producer, proxy in behind_proxies(fixture, DRIVER_TIMEOUT_MS="600000"):
        held = HeldResponses(proxy)
        held.wait_for(ids := producer.start(*({"key": f"k{number}"} for number in range(100))))
        cancelled, _companion, *_ = max(held.requests, key=len)
        producer.send([{"id": cancelled, "cancel": True}])
        producer.expect("error", producer.results([cancelled])[0]["error"], "cancelled")
        unsent, successor = producer.start(*[{"key": f"k{cancelled}"}] * 2)
        held.wait_for(other := producer.start({}))
        producer.send([{"id": unsent, "cancel": True}])
        producer.expect("error", producer.results([unsent])[0]["error"], "cancelled")
        producer.expect("records before the release", sorted(producer.stored_ids()), ids + other)
        held.released.set()
        producer.receipts([*set(ids) - {cancelled}, successor, *other])
        producer.expect("records", sorted(producer.stored_ids()), [*ids, successor, *other])


class FalseRejections:
    """Reports stored records as rejected, as if a proxy had repeated their request during an election."""

    def __init__(self, proxy: Proxy, retry_after_ms: dict[int, int]) -> None:
        """Reject the batches of these partitions, each with its backoff."""
        self.retry_after_ms = retry_after_ms
        self.batches: list[list[int]] = []
        proxy.rewrite = self.rewrite

    def rewrite(self, request: bytes, response: bytes) -> bytes:
        """Record the IDs in each rejected batch."""
        messages, rejected = json.loads(request)["messages"], self.retry_after_ms
        written = [each for line in response.splitlines() for each in json.loads(line)["written"]]
        failed = [each for line in response.splitlines() for each in json.loads(line)["failed"]]
        for partition, backoff in rejected.items():
            if indexes := [each["index"] for each in written if each["receipt"]["partition"] == partition]:
                failed.append({"indexes": indexes, "error": NO_LEADER, "retry_after_ms": backoff})
                self.batches.append([int(messages[index]["value"]) for index in indexes])
        written = [each for each in written if each["receipt"]["partition"] not in rejected]
        return json.dumps({"written": written, "failed": failed, "deferred": []}).encode() + b"\n"

    def wait_for(self, ids: list[int]) -> None:
        """Wait until these calls have been rejected."""
        wait_until("the calls are rejected", lambda: set(ids) <= set(itertools.chain(*self.batches)))


def repeated_requests(fixture: ScenarioFixture) -> None:
    """Check that a rejection causes no duplicate, even if it is untrue and another call is cancelled."""
    for producer, proxy in behind_proxies(fixture):
        rejections = FalseRejections(proxy, {0: 0})
        for _ in range(2):
            rejections.wait_for(producer.start(*[{}] * 50))
        cancelled = max(rejections.batches, key=len)[0]
        producer.send([{"id": cancelled, "cancel": True}])
        producer.results([cancelled])
        rejections.retry_after_ms = {}
        producer.receipts([*set(range(100)) - {cancelled}])
        producer.expect("records", sorted(producer.stored_ids()), list(range(100)))


def separate_backoffs(fixture: ScenarioFixture) -> None:
    """Check that the backoff of one partition delays no retry for another."""
    for producer, proxy in behind_proxies(fixture, {"partitions": 2}):
        rejections = FalseRejections(proxy, {0: 0, 1: HOUR_MS})
        ids = producer.start(*[{"partition": 0}, {"partition": 1}] * 50)
        wait_until("a batch is rejected", rejections.batches.__len__)
        rejections.retry_after_ms = {1: HOUR_MS}
        producer.receipts(ids[::2])


def bounded_memory(fixture: ScenarioFixture) -> None:
    """Check that calls beyond the memory limit fail at once, until earlier calls have ended."""
    for producer, proxy in behind_proxies(fixture, DRIVER_TIMEOUT_MS="600000"):
        proxy.outage = UNAVAILABLE
        ids = producer.start(*[{"size": 64 << 20, "key": "k"}] * 9)
        wait_until("a call is refused", producer.finished)
        (refused,) = producer.finished().values()
        producer.expect("refusal", (refused["error"], refused["definite"]), ("ALT-7004", True))
        proxy.outage = Response(401)
        producer.results(ids)
        proxy.outage = None
        producer.produce({})
        producer.driver.kill()


def unavailable_partition(fixture: ScenarioFixture) -> None:
    """Check that a hung or dead leader holds up only its own calls, each until its own timeout."""
    fixture.restrict(*HTTP_WORKERS)
    cluster, impatient = fixture.api.cluster, fixture.with_topic("impatient")
    settings = {"partitions": 3}
    producers = [
        Producer(fixture, name, topic_settings=settings, DRIVER_TIMEOUT_MS="600000")
        for name in fixture.drivers
    ]
    hasty = [
        Producer(impatient, name, topic_settings=settings, DRIVER_TIMEOUT_MS="1000")
        for name in fixture.drivers
    ]
    calls: dict[Producer, tuple[Document, Document]] = {}
    for producer in producers + hasty:
        partitions = fixture.api.call("GET", f"topics/{producer.topic}")["partitions"]
        by_leader = {each["leader"]: {"partition": each["partition"]} for each in partitions}
        calls[producer] = by_leader[1], by_leader[3]
    waiting: dict[Producer, list[int]] = {producer: [] for producer in producers}
    for fault in (signal.SIGSTOP, signal.SIGKILL):
        cluster.processes[3].send_signal(fault)
        for producer in producers * 3:
            ids = producer.start(*calls[producer] * 20)
            producer.receipts(ids[::2])
            waiting[producer] += ids[1::2]
    for producer, ids in [(producer, producer.start(*[calls[producer][1]] * 20)) for producer in hasty]:
        producer.expect("failures", sum("error" in result for result in producer.results(ids)), 20)
    for producer in producers:
        producer.expect("early results", producer.finished().keys() & waiting[producer], set())
    cluster.start(3)
    for producer in producers:
        offsets = [receipt["offset"] for receipt in producer.receipts(waiting[producer])]
        offsets = offsets if producer.language in ORDERED_CLIENTS else sorted(offsets)
        producer.expect("offsets", offsets, list(range(len(offsets))))
    cluster.wait_for_health()
    for producer in hasty:
        producer.expect("records", producer.stored_ids(), [])


def added_partitions(fixture: ScenarioFixture) -> None:
    """Check that calls that wait for a partition are stored once, although their keys move meanwhile."""
    producers = behind_proxies(fixture, {"partitions": 3}, DRIVER_TIMEOUT_MS="600000")
    fixture.api.cluster.kill(3)

    def record_ids(sent: set[int], body: bytes) -> bool:
        sent.update(int(message["value"]) for message in json.loads(body)["messages"])
        return False

    for producer, proxy in producers:
        sent: set[int] = set()
        proxy.loses_response = partial(record_ids, sent)
        ids = producer.start(*({"key": f"k{number}"} for number in range(100)))
        wait_until("the calls are sent", sent.issuperset, ids)
        fixture.api.call("PATCH", f"topics/{producer.topic}", partitions=4)
    fixture.api.cluster.start(3)
    fixture.api.cluster.wait_for_health()
    for producer, _ in producers:
        producer.receipts(range(100))
        producer.expect("records", sorted(producer.stored_ids()), list(range(100)))
