"""Tests retrying and cancelling jobs and delayed records."""

import asyncio

import pytest

from altair_client import AltairError, AsyncClient, Client, Message

from harness import wait_for


def receive(client, queue):
    return wait_for(lambda: client.request("POST", f"/queues/{queue}/receive", {"wait": "1s"})["messages"])[0]


def test_cancelling_a_job_frees_its_key(client, queue):
    first = client.produce(queue, "first", key="k")
    client.produce(queue, "second", key="k")
    assert client.cancel_job(queue, first)
    assert receive(client, queue)["value"] == "second"
    assert not client.cancel_job(queue, f"{queue}/0@0")
    with pytest.raises(AltairError, match="ALT-4001"):
        client.cancel_job(queue, f"{queue}/0@99")


def test_only_a_job_that_has_not_started_is_cancelled(client, queue):
    running = client.produce(queue, "running")
    lease = receive(client, queue)["lease"]
    due = client.produce(queue, "due", delay="1ms")
    wait_for(lambda: len(client.request("GET", f"/topics/{queue}/messages")["messages"]) == 2)
    waiting, delayed = client.produce(queue, "waiting"), client.produce(queue, "delayed", delay="1h")
    assert client.cancel_waiting_job(queue, running) == "running"
    for job in (waiting, due, delayed.schedule_id):
        assert client.cancel_waiting_job(queue, job) == "cancelled"
    assert not client.cancel_job(queue, due)
    client.request("POST", f"/queues/{queue}/settle", {"done": [lease]})
    assert client.cancel_waiting_job(queue, running) == "finished"
    with pytest.raises(AltairError, match="ALT-8107"):
        client.cancel_waiting_job(queue, delayed)


def test_a_retry_ends_a_delay_or_redelivers(client, queue):
    job = client.produce(queue, "job")
    delivery = receive(client, queue)
    assert client.retry_job(queue, Message(delivery)) == "running"
    client.request("POST", f"/queues/{queue}/settle", {"release": [delivery["lease"]], "after": "1h"})
    assert client.retry_job(queue, job) == "retried"
    client.request("POST", f"/queues/{queue}/settle", {"done": [receive(client, queue)["lease"]]})
    assert client.retry_job(queue, job, unfinished_only=True) == "finished"
    assert client.retry_job(queue, job) == "redelivered"
    assert receive(client, queue)["value"] == "job"


def test_a_retry_is_not_repeated_after_a_lost_response(client, proxy, queue):
    job = client.produce(queue, "job")
    client.cancel_job(queue, job)
    proxy.drop_once(b"redelivered")
    with Client(proxy.url) as lossy, pytest.raises(AltairError) as failure:
        lossy.retry_job(queue, job)
    assert not failure.value.definite
    assert len(client.request("GET", f"/topics/{queue}/messages")["messages"]) == 2


def test_a_delayed_record_is_cancelled_once(url, topic):
    async def main():
        async with AsyncClient(url) as client:
            reminder = await client.produce(topic, "reminder", delay="1h")
            with pytest.raises(ValueError, match="no position"):
                await client.retry_job(topic, reminder)
            with pytest.raises(ValueError, match="cancel_job"):
                await client.cancel_delayed(await client.produce(topic, "job"))
            assert await client.cancel_delayed(reminder)
            assert not await client.cancel_delayed(reminder.schedule_id)

    asyncio.run(main())


def test_a_lost_response_does_not_report_a_delayed_record_as_due(proxy, topic):
    with Client(proxy.url) as lossy:
        reminder = lossy.produce(topic, "reminder", delay="1h")
        proxy.drop_once(b'"cancelled"')
        with pytest.raises(AltairError) as failure:
            lossy.cancel_delayed(reminder)
    assert not failure.value.definite
