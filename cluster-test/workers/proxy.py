"""An HTTP proxy on loopback that injects faults between an SDK and a broker."""

import http.client
import socket
import ssl
import subprocess
import threading
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import NamedTuple

LOGIN_PATH = "/login"


class Response(NamedTuple):
    """A response that the proxy sends."""

    status: int
    body: bytes = b""
    content_type: str = "application/json"
    location: str = ""


class Proxy(ThreadingHTTPServer):
    """Forwards requests to one broker, except where a fault applies."""

    request_queue_size = 128

    def __init__(self, upstream: str, certificate: Path | None) -> None:
        """Listen on a free port, with TLS if there is a certificate."""
        super().__init__(("127.0.0.1", 0), ProxyConnection)
        self.upstream = upstream
        self.url = f"{'https' if certificate else 'http'}://127.0.0.1:{self.server_port}"
        self.tls = None
        if certificate:
            self.tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            self.tls.load_cert_chain(certificate, certificate.with_suffix(".key"))
        # The response to the next POST request whose path ends with this segment.
        self.next_responses: dict[str, Response] = {}
        # While this is set, it is the response to every request.
        self.outage: Response | None = None
        # While this is set, POST requests wait for each other, so that each needs its own connection.
        self.barrier: threading.Barrier | None = None
        self.connections: list[socket.socket] = []
        # Connections on which requests get no response, and the paths of the POST requests sent on them.
        self.dropped_connections: list[socket.socket] = []
        self.dropped_requests: list[str] = []
        self.paths: list[str] = []
        # Gets the bodies of each forwarded POST request and of its response, and returns the body to send.
        self.rewrite: Callable[[bytes, bytes], bytes] = lambda _, response: response
        # Gets the body of each forwarded POST request, and can block. If it returns True, the client gets no
        # response, or only the first of several lines.
        self.loses_response: Callable[[bytes], bool] = lambda _: False

    def get_request(self) -> tuple[socket.socket, object]:
        """Accept and record a connection. Its own thread performs the TLS handshake."""
        connection, address = super().get_request()
        if self.tls:
            connection = self.tls.wrap_socket(connection, server_side=True, do_handshake_on_connect=False)
        self.connections.append(connection)
        return connection, address


class ProxyConnection(BaseHTTPRequestHandler):
    """Serves the requests of one client connection."""

    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: Proxy

    def handle(self) -> None:
        """Serve requests until either side closes the connection, or the client rejects the certificate."""
        with suppress(OSError, http.client.HTTPException):
            super().handle()

    def log_message(self, *_: object) -> None:
        """Log nothing."""

    def do_POST(self) -> None:
        """Apply a fault, or forward the request."""
        proxy, is_post = self.server, self.command == "POST"
        body = self.rfile.read(int(self.headers.get("content-length", 0)))
        proxy.paths.append(self.path)
        if self.connection in proxy.dropped_connections:
            proxy.dropped_requests += [self.path] * is_post
            return
        if is_post and (barrier := proxy.barrier):
            with suppress(threading.BrokenBarrierError):
                barrier.wait()
        response = proxy.outage
        if is_post and not response:
            response = proxy.next_responses.pop(self.path.partition("?")[0].rpartition("/")[2], None)
        if self.path == LOGIN_PATH:
            response = Response(200, b'{"login": "required"}')
        is_lost = False
        if not response:
            response = self.forward(body)
            if is_post:
                is_lost = proxy.loses_response(body)
                response = response._replace(body=proxy.rewrite(body, response.body))
        self.close_connection |= is_lost
        first_line, newline, rest = response.body.partition(b"\n")
        if is_lost and not rest:
            return
        self.send_response(response.status)
        self.send_header("content-type", response.content_type)
        self.send_header("content-length", str(len(response.body)))
        if response.location:
            self.send_header("location", response.location)
        self.end_headers()
        self.wfile.write(first_line + newline if is_lost else response.body)

    def do_GET(self) -> None:
        """Apply a fault, or forward the request."""
        self.do_POST()

    def forward(self, body: bytes) -> Response:
        """Return the broker's response."""
        headers = {name: value for name, value in self.headers.items() if name.lower() != "accept-encoding"}
        with closing(http.client.HTTPConnection(self.server.upstream)) as upstream:
            upstream.request(self.command, self.path, body, headers)
            response = upstream.getresponse()
            return Response(response.status, response.read(), response.getheader("content-type", ""))


@contextmanager
def running_proxy(upstream: str, certificate: Path | None = None) -> Iterator[Proxy]:
    """Run a proxy for the broker with this HTTP address."""
    with Proxy(upstream, certificate) as proxy:
        threading.Thread(target=proxy.serve_forever, args=[0.05], daemon=True).start()
        try:
            yield proxy
        finally:
            proxy.shutdown()


def create_certificate(path: Path) -> Path:
    """Write a self-signed certificate for 127.0.0.1, and its key beside it."""
    command = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
    command += f" -subj /CN={path.stem} -addext subjectAltName=IP:127.0.0.1"
    files = ["-out", str(path), "-keyout", str(path.with_suffix(".key"))]
    subprocess.run([*command.split(), *files], check=True, capture_output=True)
    return path
