"""Broker addresses, credentials, and single attempts of a request."""

import asyncio
import io
import ipaddress
import json
import re
import socket
import ssl
from base64 import b64encode
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from time import monotonic
from typing import Protocol, TypedDict
from urllib.parse import SplitResult, unquote, urlsplit

import aiohttp

from . import _io_thread
from ._encoding import Duration, Json, reject_unknown_options, to_seconds
from ._errors import AltairError, logger
from ._responses import PROBLEM, Shape, matches
from ._sessions import SessionCache

CONNECTION_ERRORS = (aiohttp.ClientError, asyncio.TimeoutError, OSError)
ATTEMPT_TIMEOUT = 10.0
LIVENESS_TIMEOUT = 1.0
# The minimum time between searches for an alternative to one impaired broker.
_HEALTHY_SEARCH_INTERVAL = 30.0
_MAX_REMEMBERED_WARNINGS = 100
# aiohttp warns about a larger body unless it is a file.
_MAX_UNSTREAMED_BYTES = 1 << 20


class ClientOptions(TypedDict, total=False):
    user: str | None
    password: str | None
    token: str | Callable[[], str] | None
    """A function runs on another thread for each request and `produce` call, so it should cache its token."""
    tls: ssl.SSLContext | None
    """For https addresses. Default: the system's certificate authorities."""
    proxy: str | None
    """The URL of an HTTP proxy. Proxy settings in the environment are ignored."""
    timeout: Duration
    """The total time for a request, including retries. Default: 30 seconds."""


@dataclass
class Metrics:
    """Counters of a client, its subscriptions and its workers."""

    requests: int = 0
    retries: int = 0
    request_errors: int = 0
    failovers: int = 0
    messages_produced: int = 0
    messages_failed: int = 0
    messages_consumed: int = 0
    disconnects: int = 0


class ResultStream(Protocol):
    """A request whose attempts differ, and whose response is NDJSON."""

    def next_body(self) -> bytes: ...
    def on_line(self, line: Json) -> None: ...
    def is_complete(self) -> bool: ...
    def on_failed_attempt(self, error: AltairError) -> None: ...


@dataclass
class Request:
    method: str
    path: str
    body: bytes | None = None
    headers: dict[str, str] = field(default_factory=dict)
    root: str = "/api/v1"
    shape: Shape = object
    """The fields that a successful response must have."""
    is_idempotent: bool = False
    """Implied by the method GET and by an idempotency key."""
    stream: ResultStream | None = None


class BrokerPool:
    """Sends requests to the current broker, and fails over round-robin."""

    def __init__(self, addresses: str | Iterable[str], options: ClientOptions) -> None:
        reject_unknown_options(options, ClientOptions.__annotations__)
        urls = [
            _parse_address(url) for url in (_split(addresses) if isinstance(addresses, str) else addresses)
        ]
        if not urls:
            raise ValueError("at least one broker address is required, such as http://localhost:8080")
        if options.get("tls") and any(url.scheme != "https" for url in urls):
            raise ValueError("with tls, every address must start with https://")
        # Error messages include these URLs, so they must not contain credentials.
        self.urls = [f"{url.scheme}://{url.netloc.rpartition('@')[2]}{url.path.rstrip('/')}" for url in urls]
        self._token = options.get("token")
        self.has_token_function = callable(self._token)
        self._auth_headers = _build_auth_headers(options, urls)
        self.timeout = to_seconds(options.get("timeout", 30))
        if not self.timeout:
            raise ValueError("timeout must be greater than 0")
        self.sessions = SessionCache(options.get("tls"), options.get("proxy"))
        self.metrics = Metrics()
        self.cursor = 0
        self.has_shared_requests = False
        """True once a broker has accepted a shared request."""
        self._probes: dict[object, asyncio.Task[bool]] = {}
        self._next_search: dict[str, float] = {}
        self._logged_warnings: set[str] = set()

    def add_advertised(self, host_port: str) -> None:
        """Skip a remote cluster's loopback address, which would send credentials to an unrelated process."""
        url = f"{self.urls[0].partition(':')[0]}://{host_port}"
        if url not in self.urls and (_is_local(self.urls[0]) or not _is_local(url)):
            self.urls.append(url)

    def url_at(self, cursor: int) -> str:
        return self.urls[cursor % len(self.urls)]

    def fail_over(self, cursor: int) -> None:
        """Switch to the next broker, unless another request that used `cursor` already has."""
        if cursor == self.cursor:
            self.cursor = cursor + 1
            self.metrics.failovers += len(self.urls) > 1

    async def get_auth_headers(self, timeout: float) -> dict[str, str]:
        if not callable(self._token):
            return self._auth_headers
        limit = asyncio.timeout(timeout)
        try:
            async with limit:
                return _build_bearer_header(await asyncio.to_thread(self._token))
        except Exception as cause:
            problem = {
                "detail": "cannot get a token",
                "reason": "the token function did not return in time" if limit.expired() else str(cause),
                "retriable": True,
                "definite": True,
            }
            raise AltairError(problem) from cause

    async def send(self, request: Request, timeout: float, cursor: int) -> Json:
        self.metrics.requests += 1
        try:
            return await self._exchange(self.url_at(cursor), request, timeout)
        except AltairError as error:
            self.metrics.request_errors += 1
            if not error.code or error.status >= 500:
                self.fail_over(cursor)
            raise

    async def is_live(self, cursor: int) -> bool:
        """Distinguish a slow request from a hung broker. Concurrent callers share one probe."""
        key = asyncio.get_running_loop(), cursor
        if key not in self._probes:
            self._probes[key] = asyncio.create_task(self._probe(cursor))
            self._probes[key].add_done_callback(lambda _: self._probes.pop(key))
        return await asyncio.shield(self._probes[key])

    async def _probe(self, cursor: int, *, must_be_healthy: bool = False) -> bool:
        """Use a new connection, because all pooled connections may be busy."""
        url, timeout = f"{self.url_at(cursor)}/health/live", aiohttp.ClientTimeout(total=LIVENESS_TIMEOUT)
        try:
            async with (
                self.sessions.create() as session,
                session.get(url, timeout=timeout, allow_redirects=False) as response,
            ):
                return not must_be_healthy or (response.status == 200 and not _is_impaired(response))
        except CONNECTION_ERRORS:
            return False

    async def _exchange(self, url: str, request: Request, timeout: float) -> Json:
        body, deadline = request.body, monotonic() + timeout
        auth_headers = await self.get_auth_headers(timeout)
        try:
            async with (
                self.sessions.use() as session,
                session.request(
                    request.method,
                    url + request.root + request.path,
                    data=io.BytesIO(body) if body and len(body) > _MAX_UNSTREAMED_BYTES else body,
                    headers={"content-type": "application/json", **auth_headers, **request.headers},
                    timeout=aiohttp.ClientTimeout(total=max(deadline - monotonic(), 0.001)),
                    allow_redirects=False,
                ) as response,
            ):
                if _is_impaired(response):
                    self._leave_impaired(url)
                if request.stream and response.status < 300:
                    document = None
                    await _read_lines(url, response, request.stream)
                else:
                    document = _parse_response(url, response, await response.read(), request.shape)
                self._log_warnings(response.headers.getall("altair-warning", []))
                if request.method != "GET" and isinstance(document, dict):
                    self._log_warnings(document.get("warnings"))
                return document
        except CONNECTION_ERRORS as cause:
            raise connection_error(url, cause) from cause

    def _log_warnings(self, warnings: object) -> None:
        """Skip repetitions, because every write can cause the same warning."""
        if len(self._logged_warnings) > _MAX_REMEMBERED_WARNINGS:
            self._logged_warnings.clear()
        for warning in map(str, warnings if isinstance(warnings, list) else []):
            if warning not in self._logged_warnings:
                self._logged_warnings.add(warning)
                logger.warning("broker warning: %s", warning)

    def try_another_broker(self) -> None:
        """Switch to another broker in the background, if one is healthy."""
        self._leave_impaired(self.url_at(self.cursor))

    def _leave_impaired(self, url: str) -> None:
        now = monotonic()
        if url == self.url_at(self.cursor) and len(self.urls) > 1 and now >= self._next_search.get(url, now):
            self._next_search[url] = now + _HEALTHY_SEARCH_INTERVAL
            _io_thread.submit(self._switch_to_healthy(url))  # The caller's event loop may end first.

    async def _switch_to_healthy(self, impaired_url: str) -> None:
        """Probe first, because an unreachable address would stall requests and let leases expire."""
        start = self.urls.index(impaired_url)
        for index in (*range(start + 1, len(self.urls)), *range(start)):
            if await self._probe(index, must_be_healthy=True):
                if self.url_at(self.cursor) == impaired_url:
                    self.cursor += (index - self.cursor) % len(self.urls)
                    self.metrics.failovers += 1
                return


def connection_error(url: str, cause: Exception) -> AltairError:
    is_untrusted = isinstance(cause, aiohttp.ClientConnectorCertificateError)
    hint = "check that a broker is running, and that this is its HTTP port (8080 by default)"
    if is_untrusted:
        hint = 'check the host name, or pass tls=ssl.create_default_context(cafile="ca.crt")'
    problem = {
        "detail": f"no response from {url}",
        "reason": str(cause) or "timed out",
        "hint": hint,
        "retriable": not is_untrusted,
        "definite": isinstance(cause, aiohttp.ClientConnectorError),
    }
    return AltairError(problem)


def _is_impaired(response: aiohttp.ClientResponse) -> bool:
    return response.headers.get("altair-impaired") == "true"


async def _read_lines(url: str, response: aiohttp.ClientResponse, stream: ResultStream) -> None:
    partial_line = b""
    while part := await response.content.readany():
        *lines, partial_line = (partial_line + part).split(b"\n")
        for line in lines:
            with suppress(ValueError):
                stream.on_line(json.loads(line))
    if not stream.is_complete():
        raise _response_error(url, response, None)


def _parse_response(url: str, response: aiohttp.ClientResponse, body: bytes, shape: Shape) -> Json:
    document: Json
    try:
        document = json.loads(body) if body else None
        if response.status < 300 and matches(document, shape):
            return document
    except ValueError:
        document = None
    raise _response_error(url, response, document)


def _response_error(url: str, response: aiohttp.ClientResponse, document: Json) -> AltairError:
    status = response.status
    if status < 300 or not _is_problem(document):
        document = {
            "detail": f"unexpected response from {url} with status {status}",
            "hint": "check that this is a broker's HTTP address, and any proxy in front of it",
            "retriable": status >= 500 or status in (408, 429),
            "definite": 300 <= status < 500,
        }
    error = AltairError({**document, "status": status})
    if (seconds := response.headers.get("retry-after", "")).isdecimal():
        error.retry_after = float(seconds)
    return error


def _is_problem(document: Json) -> bool:
    return matches(document, PROBLEM) and document["code"].startswith("ALT-")


def _is_local(url: str) -> bool:
    """Return whether the URL names this machine by a loopback or unspecified address."""
    host = (urlsplit(url).hostname or "localhost").rstrip(".")
    with suppress(OSError):
        host = socket.inet_ntoa(socket.inet_aton(host))  # Resolvers accept short forms such as 127.1.
    try:
        address = ipaddress.ip_address(host)
    except ValueError:
        return host.rpartition(".")[2] == "localhost"
    address = getattr(address, "ipv4_mapped", None) or address
    return address.is_loopback or address.is_unspecified


def _split(addresses: str) -> list[str]:
    return re.split(r",\s*(?=https?://)", addresses)


def _parse_address(address: str) -> SplitResult:
    with suppress(ValueError):
        url = urlsplit(address.strip())
        if (
            url.scheme in ("http", "https")
            and url.hostname
            and url.port != 0
            and not url.query + url.fragment
        ):
            return url
    raise ValueError(f"{address.rpartition('@')[2]!r} is not an address such as http://localhost:8080")


def _build_auth_headers(options: ClientOptions, urls: list[SplitResult]) -> dict[str, str]:
    user, password, token = options.get("user"), options.get("password"), options.get("token")
    if token is not None:
        if user is not None or password is not None:
            raise ValueError("specify either a token or a user and password, not both")
        return {} if callable(token) else _build_bearer_header(token)
    if user is None and password is None:
        logins = [(unquote(url.username), unquote(url.password or "")) for url in urls if url.username]
        if not logins:
            return {}
        user, password = logins[0]
    if not user or password is None:
        raise ValueError("user and password must be specified together")
    return {"authorization": "Basic " + b64encode(f"{user}:{password}".encode()).decode()}


def _build_bearer_header(token: str) -> dict[str, str]:
    # A token that was read from a file usually ends with a newline.
    if not re.fullmatch("[!-~]+", token.strip()):
        raise ValueError("the token is empty or contains invalid characters")
    return {"authorization": f"Bearer {token.strip()}"}
