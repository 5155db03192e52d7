import asyncio
import threading

import pytest

from altair_client import AltairError, AsyncClient, Client, Record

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


def test_a_missing_topic_ends_the_subscription(client, topic):
    with client.subscribe(topic) as opened:
        client.request("DELETE", f"/topics/{topic}")
        for subscription in (opened, client.subscribe(topic)):
            with pytest.raises(AltairError, match="ALT-2001"):
                list(subscription)
