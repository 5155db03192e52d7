import asyncio
import socket
import struct
import threading
import time

import pytest

from altair_client import AltairError, AsyncClient, Client, MissedRange, Record, _stream

from harness import TIMEOUT, wait_for


def committed(client, group):
    return [entry["offset"] for entry in client.request("GET", f"/groups/{group}/offsets")["offsets"]]


def test_a_group_commits_only_handled_messages(client, url, topic):
    client.produce_batch(topic, map(Record, range(2500)))
    for expected, message in enumerate(client.subscribe(topic, group=topic)):
        assert message.json() == expected
        if expected == 1200:
            break
    wait_for(lambda: committed(client, topic) == [1200])

    async def resume():
        async with AsyncClient(url).subscribe(topic, group=topic, auto_commit=False) as subscription:
            messages = aiter(subscription)
            await subscription.commit(await anext(messages))
            assert [(await anext(messages)).offset for _ in range(2)] == [1201, 1202]

    asyncio.run(resume())
    wait_for(lambda: committed(client, topic) == [1201])


def test_an_earlier_delivery_does_not_undo_an_offset_reset(client, topic):
    client.produce_batch(topic, map(Record, range(10)))
    with client.subscribe(topic, group=topic, auto_commit=False) as subscription:
        messages = iter(subscription)
        before_reset = [next(messages) for _ in range(10)]
        client.request("POST", f"/groups/{topic}/offsets/reset", {"topic": topic, "to": "earliest"})
        replayed = next(messages)
        subscription.commit(before_reset[-1])
        subscription.commit(replayed)
    assert wait_for(lambda: max(committed(client, topic))) == 1


def test_a_subscription_resumes_after_a_disconnect(client, proxy, topic):
    def produce_once():
        client.produce_batch(topic, [Record("other"), Record("dropped", key="k")], idempotency_key="once")

    client.produce(topic, "too early", key="k")
    proxied = Client(proxy.url, timeout=TIMEOUT)
    proxy.drop_once(b"dropped")
    subscription = proxied.subscribe(topic, filter='key = "k"', on_caught_up=produce_once)
    messages = iter(subscription)
    assert next(messages).text() == "dropped"
    assert proxied.metrics().disconnects >= 1
    threading.Thread(target=subscription.close).start()
    assert list(messages) == []


def test_only_silence_ends_a_connection(client, proxy, topic, monkeypatch):
    def delay(data):
        time.sleep(len(data) / 200_000)
        return data

    monkeypatch.setattr(_stream, "ATTEMPT_TIMEOUT", 2)
    client.produce(topic, "x" * 800_000)
    proxy.rewrite = delay
    proxied = Client(proxy.url, timeout=TIMEOUT)
    with proxied.subscribe(topic, start="earliest") as subscription:
        received = []
        threading.Thread(target=lambda: received.extend(subscription), daemon=True).start()
        assert len(wait_for(lambda: received)[0].text()) == 800_000
        disconnects = proxied.metrics().disconnects
        proxy.rewrite = lambda data: b""
        wait_for(lambda: proxied.metrics().disconnects > disconnects)


def test_a_missing_topic_ends_the_subscription(client, topic):
    with client.subscribe(topic) as opened:
        client.request("DELETE", f"/topics/{topic}")
        for subscription in (opened, client.subscribe(topic)):
            with pytest.raises(AltairError, match="ALT-2001"):
                list(subscription)


@pytest.mark.parametrize(("suffix", "start", "offset"), [("a", "latest", 2), ("*", -1, 1)])
def test_a_group_misses_nothing_before_its_first_commit(client, proxy, topic, suffix, start, offset):
    def produce():
        client.produce_batch(f"{topic}.a", [Record("dropped")] * 2)

    client.create_topic(f"{topic}.a", partitions=1)
    produce()
    proxy.drop_once(b"dropped", then=produce)
    # The first member reconnects, and leaves without a commit. The second one replaces it.
    for member in (Client(proxy.url, timeout=TIMEOUT), client):
        options = {"group": topic, "start": start, "on_caught_up": produce}
        with member.subscribe(f"{topic}.{suffix}", **options) as subscription:
            assert next(iter(subscription)).offset == offset


def delete_records(kafka_port, topic, before):
    """Send a DeleteRecords v0 request for partition 0, because the REST API has no equivalent."""
    header = struct.pack(">hhih", 21, 0, 1, -1)
    body = struct.pack(f">ih{len(topic)}siiqi", 1, len(topic), topic.encode(), 1, 0, before, TIMEOUT * 1000)
    with socket.create_connection(("127.0.0.1", kafka_port), TIMEOUT) as kafka, kafka.makefile("rb") as reply:
        kafka.sendall(struct.pack(">i", len(header + body)) + header + body)
        assert reply.read(int.from_bytes(reply.read(4), "big")).endswith(struct.pack(">qh", before, 0))


def test_removed_messages_are_reported(client, ports, topic, caplog):
    client.produce_batch(topic, map(Record, range(9)))
    offsets = [{"topic": topic, "partition": 0, "offset": 1}]
    missed = []
    groups = {f"{topic}-callback": {"on_missed": missed.append}, f"{topic}-log": {}}
    for group in groups:
        client.request("POST", f"/groups/{group}/offsets", {"offsets": offsets})
    delete_records(ports["kafka"], topic, before=5)
    for group, options in groups.items():
        with client.subscribe(topic, group=group, **options) as subscription:
            assert next(iter(subscription)).offset == 5
    assert missed == [MissedRange(topic, 0, range(1, 5))]
    assert str(missed[0]) in caplog.text


@pytest.mark.parametrize("start", [None, "latest"])
def test_subscribing_with_the_name_of_a_queue_points_to_work(client, queue, start):
    client.produce(queue, "pending")
    with pytest.raises(AltairError, match=rf"ALT-8101.*work\('{queue}', handler\)"):
        list(client.subscribe(queue, group=queue, start=start))
    wait_for(lambda: client.request("POST", f"/queues/{queue}/receive", {})["messages"])
