"""Blocking and asyncio iterators over a message stream."""

import asyncio
import os
import sys
from collections.abc import AsyncIterator, Iterator
from typing import Self

from . import _io_thread
from ._message import Message
from ._stream import MessageStream


class Subscription:
    """Iterates over messages. A message counts as handled when the next one is requested."""

    def __init__(self, stream: MessageStream) -> None:
        self._stream = stream
        self._pid = os.getpid()

    def __iter__(self) -> Iterator[Message]:
        if self._pid != os.getpid():
            raise RuntimeError("a subscription cannot be used after a fork; subscribe in the child process")
        with self:
            while _io_thread.run(self._stream.wait_for_messages()):
                while message := self._stream.poll():
                    yield message
                    self._stream.mark_handled(message)

    def commit(self, message: Message) -> None:
        """Send a commit for this message and all earlier messages of its partition."""
        _io_thread.run(self._stream.commit(message))

    def close(self) -> None:
        """Commit the handled messages, leave the group and end the iteration. Any thread can call this."""
        # The garbage collector calls this for an abandoned iterator: at exit, after a fork, or on any thread.
        if sys.is_finalizing() or self._pid != os.getpid():
            return
        closing = _io_thread.submit(self._stream.close())
        if not _io_thread.is_current_thread():
            closing.result()

    def __enter__(self) -> Self:
        _io_thread.run(self._stream.open())
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class AsyncSubscription:
    """Like `Subscription`, for `async for` and `async with`."""

    def __init__(self, stream: MessageStream) -> None:
        self._stream = stream

    async def __aiter__(self) -> AsyncIterator[Message]:
        async with self:
            while await _io_thread.run_async(self._stream.wait_for_messages()):
                while message := self._stream.poll():
                    yield message
                    self._stream.mark_handled(message)

    async def commit(self, message: Message) -> None:
        """Send a commit for this message and all earlier messages of its partition."""
        await _io_thread.run_async(self._stream.commit(message))

    async def close(self) -> None:
        """Commit the handled messages, leave the group and end the iteration."""
        await asyncio.shield(asyncio.wrap_future(_io_thread.submit(self._stream.close())))

    async def __aenter__(self) -> Self:
        await _io_thread.run_async(self._stream.open())
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()
