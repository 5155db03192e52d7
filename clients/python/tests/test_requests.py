import asyncio
import json
import pickle
import random
import socket
import threading
from contextlib import closing
from datetime import UTC, datetime, timedelta, timezone
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, HTTPServer
from itertools import islice

import pytest

from altair_client import AltairError, AsyncClient, BatchError, Client, Record, Retry

from harness import TIMEOUT, serve, wait_for


def read(client, topic, count, **options):
    return list(islice(client.subscribe(topic, start="earliest", **options), count))


def test_values_keys_and_headers_round_trip(client, topic):
    time, headers = datetime.now(UTC).replace(microsecond=7000), {"a": "é", "b": b"\xff", "c": None}
    assert client.produce(topic, {"n": 2**70}, key=b"\xfe", headers=headers, timestamp=time).offset == 0
    values = ["é", b"\0\xff", memoryview(b"text"), "", None, False]
    client.produce_batch(topic, (Record(value, key="") for value in values), atomic=True)
    first, *rest = read(client, topic, 7)
    assert (first.json(), first.key, first.headers, first.timestamp) == ({"n": 2**70}, b"\xfe", headers, time)
    assert [message.value for message in rest] == ["é".encode(), b"\0\xff", b"text", b"", None, b"false"]
    assert rest[0].key == ""


def test_broker_warnings_are_logged_once(client, topic, caplog):
    client.create_topic(f"{topic}-2", config={"delete_retention_ms": "1M"})
    assert "the unit M as minutes" in caplog.text
    for _ in range(2):
        client.request("POST", "/messages", {"topic": topic, "value": "v", "ttl": "1M"})
    assert caplog.text.count("the unit M means months") == 1


def test_delayed_records_are_scheduled(client, topic):
    tomorrow = datetime.now(timezone(timedelta(hours=-5))) + timedelta(days=1)
    assert client.produce(topic, "later", deliver_at=tomorrow).schedule_id
    assert client.produce(topic, "soon", delay=0.01, ttl="1h").schedule_id
    assert read(client, topic, 1)[0].text() == "soon"


def test_lost_responses_cause_no_duplicates_or_failed_conditions(proxy, topic, table):
    client = Client(proxy.url, timeout=TIMEOUT)
    proxy.drop_once(b"HTTP/1.1 20")
    assert client.produce(topic, "a").duplicate
    proxy.drop_once(b"HTTP/1.1 20")
    assert [receipt.offset for receipt in client.produce_batch(topic, [Record(1), Record(2)])] == [1, 2]
    proxy.drop_once(b"HTTP/1.1 20")
    assert client.put(table, "lock", "mine", if_absent=True).offset == 0
    assert client.metrics().messages_produced == 4
    assert [client.produce(topic, "b", idempotency_key="b").offset for _ in range(2)] == [3, 3]


def test_a_failure_after_a_lost_response_is_not_definite(client, proxy, table):
    proxied = Client(proxy.url, timeout=TIMEOUT)
    assert proxied.get(table, "k") is None
    proxy.drop_once(b"HTTP/1.1 20", then=lambda: client.request("DELETE", f"/topics/{table}"))
    with pytest.raises(AltairError, match="ALT-3006", check=lambda error: not error.definite):
        proxied.put(table, "k", 1)
    proxy.drop_once(b"HTTP/1.1 20")
    with pytest.raises(AltairError, match="HTTP port", check=lambda error: not error.definite):
        proxied.create_topic("created-once", partitions=1)
    proxied.create_topic("created-once", exist_ok=True)


def test_a_partial_batch_raises_with_every_result(client, table):
    with pytest.raises(BatchError, match="1 of 2") as raised:
        client.produce_batch(table, [Record(1, key="k", partition=0), Record("no key", partition=1)])
    error = pickle.loads(pickle.dumps(raised.value))
    assert (error.results[0].offset, error.results[1].definite, error.definite) == (0, True, False)


def test_failover_skips_dead_and_hung_brokers_and_ignores_proxy_variables(url, topic, monkeypatch):
    with socket.socket() as dead, socket.create_server(("127.0.0.1", 0)) as hung:
        dead.bind(("127.0.0.1", 0))
        urls = [f"http://127.0.0.1:{server.getsockname()[1]}" for server in (dead, hung)]
        monkeypatch.setenv("http_proxy", urls[0])
        monkeypatch.setenv("no_proxy", "")
        assert Client([*urls, url], timeout=TIMEOUT).produce(topic, "a").offset == 0
        with pytest.raises(AltairError, check=lambda error: "secret" not in str(error)):
            Client(urls[0].replace("//", "//me:secret@"), timeout=0.1).produce(topic, "a")


def test_discovered_addresses_are_used_for_failover(proxy, topic):
    client = Client(proxy.url, timeout=TIMEOUT)
    client.discover()
    proxy.drops = lambda data: True
    assert client.produce(topic, "a").offset == 0


def test_writes_of_a_key_stay_in_order_across_a_retry_and_a_cancellation(client, proxy, topic):
    async_client = AsyncClient(proxy.url, timeout=TIMEOUT)

    async def produce():
        writes = [asyncio.create_task(async_client.produce(topic, n, key="k")) for n in range(4)]
        await asyncio.sleep(0)
        writes.pop(1).cancel()
        await asyncio.gather(*writes)

    for _ in range(2):  # The client outlives an event loop.
        proxy.drop_once(b'"value":0')
        asyncio.run(produce())
    assert [message.json() for message in read(client, topic, 6)] == [0, 2, 3] * 2


@pytest.mark.parametrize("delay", [0, "0s"])
def test_a_write_with_a_delay_of_zero_is_not_overtaken_while_it_is_retried(client, proxy, topic, delay):
    async_client, dropped = AsyncClient(proxy.url, timeout=TIMEOUT), []
    proxy.drops = lambda data: b'"value":0' in data and len(dropped) < 5 and not dropped.append(data)

    async def produce():
        first = asyncio.create_task(async_client.produce(topic, 0, key="k", delay=delay))
        await asyncio.to_thread(wait_for, lambda: dropped)
        await asyncio.gather(first, async_client.produce(topic, 1, key="k", delay=delay))

    asyncio.run(produce())
    assert [message.json() for message in read(client, topic, 2)] == [0, 1]


def test_the_timeout_covers_a_token_function_that_blocks(url, topic):
    released = threading.Event()
    client = Client(url, token=lambda: released.wait(TIMEOUT) and "token", timeout=0.2)
    calls = [
        lambda: client.produce(topic, 1),
        lambda: client.produce_batch(topic, [Record(1)]),
        lambda: client.request("POST", "/topics", {"name": "never"}),
    ]
    try:
        for call in calls:
            with pytest.raises(AltairError, match="token function", check=lambda error: error.definite):
                call()
    finally:
        released.set()
    assert Client(url).produce(topic, 1).offset == 0


def test_conditional_writes(client, table):
    for key in ("a/b?c#d%é", "..", b"\0\xff"):
        offset = client.put(table, key, {"n": 1}, if_absent=True).offset
        for condition in ({"if_absent": True}, {"if_offset": offset + 1}):
            with pytest.raises(AltairError, match="ALT-3016"):
                client.put(table, key, 2, **condition)
        assert client.get(table, key, min_offset=offset).json() == {"n": 1}
        client.delete(table, key, if_offset=offset)
        assert client.get(table, key) is None
    with pytest.raises(AltairError, match="ALT-3016"):
        client.delete(table, "..", if_exists=True)


def test_listing_omits_deleted_and_expired_keys(client, table):
    client.produce_batch(table, [Record(1, key=key) for key in ("u/1", "u/2", "u/3", "u/4", "other")])
    client.delete(table, "u/2")
    client.put(table, "u/5", 1, ttl=0.001)
    wait_for(lambda: client.get(table, "u/5") is None)
    assert sorted(message.key for message in client.keys(table, "u/", page_size=1)) == ["u/1", "u/3", "u/4"]
    assert len(list(client.keys(table))) == 4


def test_schemas_encode_and_decode(client, port, queue):
    schema = {"type": "record", "name": "Order", "fields": [{"name": "n", "type": "int"}]}
    with closing(HTTPConnection("127.0.0.1", port)) as registry:
        body = json.dumps({"schema": json.dumps(schema)})
        registry.request("POST", "/subjects/order/versions", body, {"content-type": "application/json"})
        assert registry.getresponse().status == 200
    client.produce(queue, {"n": 1}, key={"n": 2}, schema="order", key_schema="order")
    with pytest.raises(AltairError, match="ALT-3014"):
        client.produce(queue, {"n": "one"}, schema="order")
    messages, stop = read(client, queue, 1, decode=True), threading.Event()
    client.work(queue, lambda message: (messages.append(message), stop.set()), decode=True, stop=stop)
    assert [(m.value[0], m.json(), m.decoded_key.json) for m in messages] == [(0, {"n": 1}, {"n": 2})] * 2


def test_invalid_arguments_fail_before_any_request(client, url):
    for message, call in {
        "not an address": lambda: Client(url.removeprefix("http://")),
        "not both": lambda: Client(url, token="t", user="u"),
        "invalid characters": lambda: Client(url, token="a\nb"),
        "unknown option 'dealy'": lambda: client.produce("t", 1, dealy=1),
        "JSON": lambda: client.produce("t", float("nan")),
        "str or bytes": lambda: client.produce("t", 1, key=7),
        "time zone": lambda: client.produce("t", 1, deliver_at=datetime.now()),
        "must be a Record": lambda: client.produce_batch("t", [{"value": 1}]),
        "if_offset must be": lambda: client.put("t", "k", 1, if_offset=None),
        "valid name": lambda: client.get("..", "k"),
        "name must be a str, got list": lambda: client.work([["a", "b"]], print),
        "at least one queue": lambda: client.work([], print),
        "'a' is listed twice": lambda: client.work(["a", "b", "a"], print),
        "priority order": lambda: client.work({"a", "b"}, print),
        "time_limit must be greater than 0": lambda: client.work("q", print, time_limit="0s"),
        "time_limit.*not negative": lambda: client.work("q", print, time_limit=-1),
        "time_limit.*not a duration": lambda: client.work("q", print, time_limit="5"),
        "time_limit must be seconds": lambda: client.work("q", print, time_limit=True),
        "name must be a str, got NoneType": lambda: client.get(None, "k"),
        "concurrency": lambda: client.work("q", print, concurrency=0),
        "only argument": lambda: client.work("q", lambda: None),
        "AsyncClient": lambda: client.work("q", asyncio.sleep),
        "not a duration": lambda: Retry("soon"),
        "not negative": lambda: Retry(-1),
    }.items():
        with pytest.raises((TypeError, ValueError), match=message):
            call()
    assert client.metrics().requests == 0


def test_durations_as_text_equal_timedeltas():
    generator = random.Random(1)
    for _ in range(200):
        d, h, m, s, ms = generator.choices(range(100), k=5)
        expected = timedelta(days=d, hours=h, minutes=m, seconds=s, milliseconds=ms)
        assert Retry(f"{d}d {h}h{m}m{s}s{ms}ms").delay == pytest.approx(Retry(expected).delay, abs=1e-6)


def test_requests_and_subscriptions_use_the_proxy(proxy, topic):
    with socket.socket() as unreachable:
        unreachable.bind(("127.0.0.1", 0))
        url = f"http://127.0.0.1:{unreachable.getsockname()[1]}"
        with Client(url, proxy=proxy.url, timeout=TIMEOUT) as client:
            client.produce(topic, "proxied")
            assert read(client, topic, 1)[0].text() == "proxied"


def test_an_oversized_request_fails_definitely_even_after_a_lost_attempt(client, proxy, topic):
    proxy.drop_once(b"POST")
    with Client([proxy.url, f"http://127.0.0.1:{proxy.broker_port}"], timeout=TIMEOUT) as retrying:
        for sender in (client, retrying):
            with pytest.raises(AltairError, match="ALT-1001") as raised:
                sender.produce(topic, "x" * (16 << 20))
            assert (raised.value.status, raised.value.definite, raised.value.retriable) == (413, True, False)
    assert client.produce(topic, "small").offset == 0


def test_discovery_skips_the_loopback_addresses_of_a_remote_cluster(proxy):
    client = Client("http://broker.invalid:8080", proxy=proxy.url, timeout=TIMEOUT)
    client.discover()
    pool = client._client._pool
    for host in ("LocalHost.", "a.localhost", "127.1", "0.0.0.0", "[::1]", "[::]", "[::ffff:127.0.0.1]", ""):
        pool.add_advertised(f"{host}:8080")
    pool.add_advertised("other.invalid:8080")
    assert pool.urls == ["http://broker.invalid:8080", "http://other.invalid:8080"]


@pytest.mark.parametrize("body", [b"", b"[]", b"{}", b"<html>", b'{"results":[],"keys":[{}],"next":null}'])
def test_a_success_that_no_broker_sent_is_an_unknown_outcome(url, topic, body):
    class Gateway(BaseHTTPRequestHandler):
        def respond(self):
            self.rfile.read(int(self.headers["content-length"] or 0))
            self.send_response(200)
            self.end_headers()
            self.wfile.write(body)

        do_GET = do_POST = do_PUT = do_DELETE = respond  # noqa: N815

    with serve(HTTPServer(("127.0.0.1", 0), Gateway)) as gateway:
        gateway_url = f"http://127.0.0.1:{gateway.server_port}"
        client = Client(gateway_url, timeout=TIMEOUT)
        for call in (
            lambda: client.produce("t", 1),
            lambda: client.produce_batch("t", [Record(1)]),
            lambda: client.put("t", "k", 1),
            lambda: client.delete("t", "k"),
            lambda: client.get("t", "k"),
            lambda: list(client.keys("t")),
            lambda: client.create_topic("t"),
            lambda: client.create_topic("t", exist_ok=True),
            lambda: client.work("q", print),
            lambda: list(client.subscribe("t", group="g", start="latest")),
            client.discover,
        ):
            with pytest.raises(AltairError, match="unexpected response", check=lambda e: not e.definite):
                call()
        assert Client([gateway_url, url], timeout=TIMEOUT).produce(topic, 1).offset == 0
