"""HTTP connection pools."""

import asyncio
import ssl
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import asynccontextmanager

import aiohttp

from . import _io_thread

_MAX_CONNECTIONS = 256


class _SharedSession:
    def __init__(self, session: aiohttp.ClientSession) -> None:
        self.session = session
        self.guard = _close_when_finalized(session)
        self.users = 0
        self.is_retired = False


class SessionCache:
    """One aiohttp session per event loop, so that a client outlives a fork or an `asyncio.run`."""

    def __init__(self, tls: ssl.SSLContext | None, proxy: str | None) -> None:
        self._tls = tls
        self._proxy = proxy
        self._sessions: dict[asyncio.AbstractEventLoop, _SharedSession] = {}

    @asynccontextmanager
    async def use(self) -> AsyncIterator[aiohttp.ClientSession]:
        """Lend the session for one request.

        A timeout replaces the session, because a proxy that has silently dropped one idle connection has
        probably dropped the others too. The old session closes when its last request ends.
        """
        loop = asyncio.get_running_loop()
        shared = await self._get(loop)
        shared.users += 1
        try:
            yield shared.session
        except TimeoutError:
            if self._sessions.get(loop) is shared:
                del self._sessions[loop]
                shared.is_retired = True
            raise
        finally:
            shared.users -= 1
            if shared.is_retired and not shared.users:
                await shared.guard.aclose()

    async def _get(self, loop: asyncio.AbstractEventLoop) -> _SharedSession:
        if loop not in self._sessions:
            for other in list(self._sessions):
                if other.is_closed():
                    self._sessions.pop(other, None)
            self._sessions[loop] = _SharedSession(self.create())
            await anext(self._sessions[loop].guard)
        return self._sessions[loop]

    def create(self, read_timeout: float | None = None) -> aiohttp.ClientSession:
        """Return a separate session, which the caller must close."""
        return aiohttp.ClientSession(
            connector=aiohttp.TCPConnector(ssl=self._tls or True, limit=_MAX_CONNECTIONS),
            cookie_jar=aiohttp.DummyCookieJar(),
            headers={"user-agent": "altair-client-python"},  # Shown as the client ID of a group member.
            middlewares=[_disable_implicit_retry],
            proxy=self._proxy,
            timeout=aiohttp.ClientTimeout(total=10, sock_read=read_timeout),
        )

    async def close(self) -> None:
        """Close the sessions of the running loop and of the I/O thread."""
        if shared := self._sessions.pop(asyncio.get_running_loop(), None):
            await shared.guard.aclose()
        if _io_thread.current_loop() in self._sessions and not _io_thread.is_current_thread():
            await _io_thread.run_async(self.close())


async def _close_when_finalized(session: aiohttp.ClientSession) -> AsyncGenerator[None]:
    """Rely on asyncio to close this generator when its loop shuts down or the client is garbage collected."""
    _io_thread.pinned.add(session)
    try:
        yield
    finally:
        await session.close()
        _io_thread.pinned.discard(session)


async def _disable_implicit_retry(
    request: aiohttp.ClientRequest, send: aiohttp.ClientHandlerType
) -> aiohttp.ClientResponse:
    """Keep aiohttp from repeating a PUT or DELETE, which would hide an attempt with an unknown outcome."""
    try:
        return await send(request)
    except aiohttp.ClientConnectorError:
        raise
    except (aiohttp.ClientOSError, aiohttp.ServerDisconnectedError) as error:
        raise aiohttp.ClientConnectionError(str(error)) from error
