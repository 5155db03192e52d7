"""Tests of shared requests that the conformance suite cannot express."""

import asyncio
import sys

from opentelemetry import context, propagate, trace

from altair_client import AsyncClient


def test_each_call_has_its_own_opentelemetry_context(client, url, topic):
    parents = [f"00-{number:032x}-{number:016x}-01" for number in (1, 2, 3)]

    async def produce(sender, parent):
        context.attach(propagate.extract({"traceparent": parent}))
        return client.produce(topic, 1) if sender is client else await sender.produce(topic, 1)

    async def main():
        async with AsyncClient(url) as shared:
            await asyncio.gather(*(produce(shared, parent) for parent in ["none", *parents[:2]]))
            assert shared.metrics().requests == 1
        await produce(client, parents[2])

    asyncio.run(main())
    messages = client.request("GET", f"/topics/{topic}/messages")["messages"]
    headers = [[header["value"] for header in message["headers"]] for message in messages]
    assert headers == [[], *([parent] for parent in parents)]


def test_trace_context_needs_no_import_of_the_propagator(client, topic, monkeypatch):
    monkeypatch.delitem(sys.modules, "opentelemetry.propagate")
    with trace.use_span(trace.NonRecordingSpan(trace.SpanContext(1, 1, is_remote=False))):
        client.produce(topic, 1)
    assert client.request("GET", f"/topics/{topic}/messages")["messages"][0]["headers"]
