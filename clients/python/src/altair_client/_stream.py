"""The WebSocket behind a subscription."""

import asyncio
import json
from collections import deque
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from math import inf
from time import monotonic
from typing import TypedDict
from urllib.parse import urlencode

import aiohttp

from . import _io_thread
from ._broker_pool import ATTEMPT_TIMEOUT, CONNECTION_ERRORS, BrokerPool, Request, connection_error
from ._encoding import Json, reject_unknown_options
from ._errors import AltairError, logger
from ._message import Message
from ._retries import FailoverPolicy, backoff
from ._start_offsets import commit_start_offsets, is_pattern

type WebSocket = aiohttp.ClientWebSocketResponse[bool]

_MAX_BUFFERED_MESSAGES = 1000
_MAX_BUFFERED_CHARS = 8 << 20
_COMMIT_INTERVAL = 1.0
_UPGRADE_REQUIRED = 426
_GROUP_IS_QUEUE = "ALT-8101"
# A commit was rejected after a rebalance or a reset. The partition's owner resumes from the committed offset.
_STALE_COMMIT_CODES = ("ALT-8004", "ALT-8005", "ALT-8006", "ALT-8010")


@dataclass(frozen=True)
class MissedRange:
    """Offsets that were removed, for example by retention, before the subscription consumed them."""

    topic: str
    partition: int
    offsets: range


class SubscribeOptions(TypedDict, total=False):
    group: str | None
    start: str | int | None
    """Such as "earliest", "latest", -100 or "@-15m". A group's committed offsets take precedence."""
    filter: str | None
    decode: bool
    auto_commit: bool
    on_caught_up: Callable[[], None]
    on_missed: Callable[[MissedRange], None]


class MessageStream:
    """Fills a buffer and sends commits. Coroutines run on the I/O thread, other methods on the consumer's."""

    def __init__(self, pool: BrokerPool, topics: str | Iterable[str], options: SubscribeOptions) -> None:
        reject_unknown_options(options, SubscribeOptions.__annotations__)
        self._pool = pool
        self._options = options
        self._topics = [topics] if isinstance(topics, str) else list(topics)
        self._query = _build_query(self._topics, options)
        self._needs_start_offsets = options.get("start") not in (None, "earliest")
        self._buffer: deque[Message | Callable[[], None]] = deque()
        self._buffered_chars = 0
        self._commits: dict[tuple[str, int], Message] = {}
        self._connection_id = 0
        self._last_event_id = ""
        self._changed, self._drained = asyncio.Event(), asyncio.Event()
        self._socket: WebSocket | None = None
        self._task: asyncio.Task[None] | None = None
        self._policy = FailoverPolicy(pool)
        self.is_closed = False

    def poll(self) -> Message | None:
        """Return the next buffered message, after running the callbacks that precede it."""
        while not self.is_closed:
            try:
                item = self._buffer.popleft()
            except IndexError:
                break
            if isinstance(item, Message):
                self._pool.metrics.messages_consumed += 1
                return item
            item()
        return None

    def mark_handled(self, message: Message) -> None:
        if self._options.get("group") and self._options.get("auto_commit", True):
            self._commits[message.topic, message.partition] = message

    async def commit(self, message: Message) -> None:
        if not self._options.get("group") or self.is_closed:
            raise RuntimeError("commit() requires an open subscription with a consumer group")
        self._commits[message.topic, message.partition] = message
        await self._send_commits()

    async def open(self) -> None:
        try:
            await self._wait_until(lambda: self._policy.has_connected)
        except BaseException:
            await self.close()
            raise

    async def wait_for_messages(self) -> bool:
        """Return False if the stream is closed."""
        self._buffered_chars = 0
        self._drained.set()
        await self._wait_until(lambda: bool(self._buffer))
        return not self.is_closed

    async def close(self) -> None:
        was_closed, self.is_closed = self.is_closed, True
        self._drained.set()
        self._changed.set()
        if self._task is None:
            return
        try:
            if socket := self._socket:
                if not was_closed:
                    await self._send_commits()
                    with suppress(*CONNECTION_ERRORS):
                        await socket.send_frame(b"", aiohttp.WSMsgType.CLOSE)
                # The broker closes its side after it has committed and left the group.
                await asyncio.wait([self._task], timeout=ATTEMPT_TIMEOUT)
        finally:
            self._task.cancel()

    async def _wait_until(self, condition: Callable[[], bool]) -> None:
        while not self.is_closed and not condition():
            if self._task is None:
                self._task = asyncio.create_task(self._run())
                self._task.add_done_callback(lambda _: self._changed.set())
                _io_thread.pinned.add(self._task)
                self._task.add_done_callback(_io_thread.pinned.discard)
            if self._task.done():
                self._task.result()
            self._changed.clear()
            await self._changed.wait()

    async def _run(self) -> None:
        deadline, failures = monotonic() + self._pool.timeout, 0
        async with self._pool.sessions.create(read_timeout=ATTEMPT_TIMEOUT) as session:
            while not self.is_closed:
                cursor = self._pool.cursor
                try:
                    await self._commit_start_offsets()
                    await self._read(await self._connect(session, cursor))
                    if self.is_closed:
                        return
                    failures = 0
                    self._pool.metrics.disconnects += 1
                    logger.warning("lost the connection to %s; reconnecting", self._pool.url_at(cursor))
                except AltairError as error:
                    if error.code == _GROUP_IS_QUEUE:
                        call = f"work({self._options.get('group')!r}, handler)"
                        error.hint = f"to process a queue, call {call}; otherwise use a different group name"
                    has_timed_out = not self._policy.has_connected and monotonic() > deadline
                    if has_timed_out or not self._policy.should_retry(error, cursor):
                        raise
                if self._options.get("group"):
                    self._buffer.clear()  # The broker redelivers uncommitted messages.
                    self._buffered_chars = 0
                self._pool.fail_over(cursor)
                failures += 1
                await asyncio.sleep(backoff(failures))

    async def _commit_start_offsets(self) -> None:
        if self._needs_start_offsets and (group := self._options.get("group")):
            if await commit_start_offsets(self._pool, group, self._topics, str(self._options["start"])):
                # A partition without an offset was created later, so all of its messages are new.
                self._query = _build_query(self._topics, {**self._options, "start": "earliest"})
            self._needs_start_offsets = False

    async def _connect(self, session: aiohttp.ClientSession, cursor: int) -> WebSocket:
        resume = [("last_event_id", self._last_event_id)] if self._last_event_id else []
        url, path = self._pool.url_at(cursor), f"/ws/v1/consume?{urlencode(self._query + resume)}"
        try:
            return await session.ws_connect(
                url + path,
                headers=await self._pool.get_auth_headers(ATTEMPT_TIMEOUT),
                timeout=aiohttp.ClientWSTimeout(ws_receive=ATTEMPT_TIMEOUT, ws_close=ATTEMPT_TIMEOUT),
                autoping=False,
                max_msg_size=0,
            )
        except CONNECTION_ERRORS as cause:
            failure = connection_error(url, cause)
            if not isinstance(cause, aiohttp.WSServerHandshakeError):
                raise failure from cause
        # A failed handshake does not expose the broker's error, but the same request without an upgrade does.
        try:
            await self._pool.send(Request("GET", path, root=""), ATTEMPT_TIMEOUT, cursor)
        except AltairError as error:
            if error.status != _UPGRADE_REQUIRED:
                raise
        raise failure

    async def _read(self, socket: WebSocket) -> None:
        self._socket, self._policy.has_connected = socket, True
        self._connection_id += 1
        self._changed.set()
        heartbeats = asyncio.create_task(self._send_heartbeats(socket))
        try:
            with suppress(*CONNECTION_ERRORS):
                while not socket.closed:
                    # The session's read timeout detects silence. A message may take longer on a slow link.
                    frame = await socket.receive(inf)
                    if frame.type is aiohttp.WSMsgType.TEXT and not self.is_closed:
                        self._handle_event(json.loads(frame.data))
                        await self._apply_backpressure(len(frame.data))
        finally:
            heartbeats.cancel()
            await self._send_commits()
            self._socket = None
            await socket.close()

    async def _apply_backpressure(self, chars: int) -> None:
        self._buffered_chars += chars
        if self._buffer and (
            len(self._buffer) >= _MAX_BUFFERED_MESSAGES or self._buffered_chars >= _MAX_BUFFERED_CHARS
        ):
            self._drained.clear()
            await self._drained.wait()

    def _handle_event(self, event: Json) -> None:
        self._last_event_id = event.get("id") or self._last_event_id
        if "message" in event:
            message = Message(event["message"])
            message._connection_id, message._epoch = self._connection_id, event.get("epoch")
            self._buffer.append(message)
        elif "caught_up" in event and "on_caught_up" in self._options:
            self._buffer.append(self._options["on_caught_up"])
        elif gap := event.get("missed"):
            missed = MissedRange(gap["topic"], gap["partition"], range(gap["from"], gap["to"]))
            self._buffer.append(partial(self._options.get("on_missed", _log_missed), missed))
        elif "error" in event:
            error = AltairError(event["error"])
            if not error.retriable and error.code not in _STALE_COMMIT_CODES:
                raise error
        self._changed.set()

    async def _send_heartbeats(self, socket: WebSocket) -> None:
        with suppress(*CONNECTION_ERRORS):
            while not self.is_closed:
                await self._send_commits()
                await socket.ping()
                await asyncio.sleep(_COMMIT_INTERVAL)

    async def _send_commits(self) -> None:
        with suppress(*CONNECTION_ERRORS):
            while self._socket and self._commits:
                _, message = self._commits.popitem()
                frame: Json = {"ack": f"{message.topic}/{message.partition}@{message.offset}"}
                # The broker then ignores a commit that would undo a reset of the group's offsets.
                if message._epoch is not None and message._connection_id == self._connection_id:
                    frame["epoch"] = message._epoch
                await self._socket.send_json(frame)


def _build_query(topics: list[str], options: SubscribeOptions) -> list[tuple[str, object]]:
    if not topics or not all(topics):
        raise ValueError("at least one topic is required, and topic names must not be empty")
    patterns = [topic for topic in topics if is_pattern(topic)]
    if len(patterns) > 1:
        raise ValueError(
            "a subscription supports only one topic pattern; create one subscription per pattern"
        )
    query: list[tuple[str, object]] = [
        *(("pattern" if topic in patterns else "topic", topic) for topic in topics),
        ("group", options.get("group")),
        ("from", options.get("start")),
        ("filter", options.get("filter")),
        ("decode", "true" if options.get("decode") else None),
    ]
    return [(name, value) for name, value in query if value is not None]


def _log_missed(missed: MissedRange) -> None:
    logger.warning("messages were removed before they were consumed: %s", missed)
