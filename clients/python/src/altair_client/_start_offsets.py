"""Commits a consumer group's start position before the first member joins.

The broker resolves the start position each time it assigns a partition without a committed offset. With
"latest", a reconnect, rebalance or restart would skip the messages that were written in the meantime.
"""

from collections.abc import AsyncIterator
from urllib.parse import urlencode

from . import _responses
from ._broker_pool import ATTEMPT_TIMEOUT, BrokerPool, Request
from ._encoding import Json, encode_json, path_segment
from ._errors import AltairError

_UNKNOWN_TOPIC = "ALT-2001"
_UNKNOWN_GROUP = "ALT-8002"
_GROUP_NOT_EMPTY = "ALT-8011"


def is_pattern(topic: str) -> bool:
    return "*" in topic or ">" in topic


async def commit_start_offsets(pool: BrokerPool, group: str, topics: list[str], start: str) -> bool:
    """Return whether every partition has a committed offset. A group with members rejects the commit."""
    path = f"/groups/{path_segment(group)}/offsets"
    # This linearizable read also makes the broker catch up with topics that were just created.
    await _send(pool, path, _responses.OFFSETS, ignore=_UNKNOWN_GROUP)
    starts = {}
    async for topic in _expand_patterns(pool, topics):
        reset = {"to": start, "topic": topic, "dry_run": True}
        # The WebSocket reports a missing topic.
        plan = await _send(pool, f"{path}/reset", _responses.RESET_PLAN, reset, ignore=_UNKNOWN_TOPIC)
        for entry in plan["offsets"] if plan else ():
            starts[topic, entry["partition"]] = entry["to"]
    # Read the offsets right before the commit, so that an existing one is not overwritten.
    committed = await _send(pool, path, _responses.OFFSETS, ignore=_UNKNOWN_GROUP)
    for entry in committed["offsets"] if committed else ():
        starts.pop((entry["topic"], entry["partition"]), None)
    if not starts:
        return True
    offsets = [{"topic": topic, "partition": index, "offset": to} for (topic, index), to in starts.items()]
    result = await _send(pool, path, _responses.COMMITTED, {"offsets": offsets}, ignore=_GROUP_NOT_EMPTY)
    if result and result.get("refused"):
        raise AltairError(result["refused"][0]["error"])
    return result is not None


async def _expand_patterns(pool: BrokerPool, topics: list[str]) -> AsyncIterator[str]:
    for topic in topics:
        if not is_pattern(topic):
            yield topic
            continue
        query = {"name": topic}
        while True:
            page = await _send(pool, f"/topics?{urlencode(query)}", _responses.TOPICS)
            for match in page["topics"]:
                yield match["name"]
            if not page.get("next"):
                break
            query["after"] = page["next"]


async def _send(
    pool: BrokerPool, path: str, shape: _responses.Shape, body: Json = None, ignore: str | None = None
) -> Json:
    """Make one attempt. After a failure the caller starts over, because a member may have committed."""
    request = Request("GET", path, shape=shape)
    if body is not None:
        request.method, request.body = "POST", encode_json(body)
    try:
        return await pool.send(request, ATTEMPT_TIMEOUT, pool.cursor)
    except AltairError as error:
        if error.code != ignore:
            raise
        return None
