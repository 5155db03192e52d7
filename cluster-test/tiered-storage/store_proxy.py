"""An HTTP proxy on loopback that injects faults between the brokers and the object store."""

import enum
import http.client
import threading
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import urlsplit

import bucket
from harness.wait import TIMEOUT_SECS


class Outage(enum.Enum):
    """A way in which every request fails."""

    HANG = "does not respond"
    DISCONNECT = "closes connections"
    REJECT = "responds with status 503"


@dataclass
class HeldPut:
    """Holds the next PUT whose key ends with `suffix`, before or after the store has executed it."""

    suffix: str
    after_storing: bool
    holds_all: bool = False
    """Whether later matching requests are held as well."""
    reached: threading.Event = field(default_factory=threading.Event)
    released: threading.Event = field(default_factory=threading.Event)
    finished: threading.Event = field(default_factory=threading.Event)

    def pause(self, is_stored: bool) -> None:
        """Block the request until it is released, if it is at the chosen point."""
        if is_stored == self.after_storing:
            self.reached.set()
            self.released.wait()


class StoreProxy(ThreadingHTTPServer):
    """Forwards requests unchanged, so that their signatures stay valid."""

    request_queue_size = 1024

    def __init__(self) -> None:
        """Listen on a free port."""
        super().__init__(("127.0.0.1", 0), ProxyConnection)
        self.endpoint = f"http://127.0.0.1:{self.server_port}"
        self.latency_secs = 0.0
        self.held_put: HeldPut | None = None
        self.outage: Outage | None = None
        self.state_changed = threading.Condition()
        # The keys of successful GET requests, and the request lines that the latest outage has failed.
        self.downloads: list[str] = []
        self.failed_requests: list[str] = []

    @contextmanager
    def failing(self, outage: Outage) -> Iterator[None]:
        """Fail every request that arrives within the block."""
        self.failed_requests.clear()
        self.outage = outage
        try:
            yield
        finally:
            with self.state_changed:
                self.outage = None
                self.state_changed.notify_all()

    def take_held_put(self, key: str) -> HeldPut | None:
        """Return `held_put` to a request that it must hold."""
        with self.state_changed:
            held = self.held_put
            if held is None or not key.endswith(held.suffix):
                return None
            if not held.holds_all:
                self.held_put = None
            return held


class ProxyConnection(BaseHTTPRequestHandler):
    """One connection from a broker."""

    server: StoreProxy
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def handle(self) -> None:
        """Serve requests until the broker disconnects or is killed."""
        with suppress(ConnectionError):
            super().handle()

    def handle_request(self) -> None:
        """Read a request, and fail or forward it."""
        length = int(self.headers.get("content-length", 0))
        body = self.rfile.read(length)
        if len(body) < length:
            raise ConnectionAbortedError
        if outage := self.server.outage:
            self.fail(outage)
        else:
            self.forward(body)

    do_GET = do_PUT = do_DELETE = handle_request  # noqa: N815 (the base class defines these names)

    def fail(self, outage: Outage) -> None:
        """Fail the request without forwarding it."""
        self.server.failed_requests.append(self.requestline)
        if outage is Outage.REJECT:
            self.respond(503, b"<Error><Code>SlowDown</Code></Error>")
            return
        with self.server.state_changed:
            self.server.state_changed.wait_for(lambda: self.server.outage is not Outage.HANG)
        self.close_connection = True

    def forward(self, body: bytes) -> None:
        """Forward the request. A held request reaches the store even if its sender has died meanwhile."""
        key = urlsplit(self.path).path.removeprefix(f"/{bucket.NAME}/")
        held = self.server.take_held_put(key) if self.command == "PUT" else None
        time.sleep(self.server.latency_secs)
        if held:
            held.pause(is_stored=False)
        with closing(
            http.client.HTTPConnection(urlsplit(bucket.ENDPOINT).netloc, timeout=TIMEOUT_SECS)
        ) as store:
            store.request(self.command, self.path, body or None, dict(self.headers))
            response = store.getresponse()
            content = response.read()
        if held:
            held.pause(is_stored=True)
            held.finished.set()
        if (self.command, response.status) == ("GET", 200):
            self.server.downloads.append(key)
        self.respond(response.status, content, response.getheader("etag"))

    def respond(self, status: int, content: bytes, etag: str | None = None) -> None:
        """Send a response."""
        self.send_response_only(status)
        if etag:
            self.send_header("etag", etag)
        self.send_header("content-length", str(len(content)))
        self.end_headers()
        self.wfile.write(content)
