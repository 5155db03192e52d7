"""A proxy in front of every broker that can drop or delay the responses to Produce requests."""

import contextlib
import math
import socket
import threading
from collections.abc import Callable, Iterator

from harness.wait import eventually

PRODUCE_API_KEY = b"\0\0"
# Keeps the proxy's ports below the ephemeral range, so that they stay free while it does not listen.
PORT_OFFSET = 20_000


def read_frames(connection: socket.socket) -> Iterator[bytes]:
    """Yield the frames of a connection with their length prefixes, until it closes."""
    with connection.makefile("rb") as stream:
        while prefix := stream.read(4):
            yield prefix + stream.read(int.from_bytes(prefix, "big"))


def start_thread(target: Callable[..., None], *args: object) -> None:
    """Run a function in a thread that ends with the process."""
    threading.Thread(target=target, args=args, daemon=True).start()


class ResponseProxy:
    """Listens on one port per broker, and replaces the brokers' ports in all responses with its own."""

    def __init__(self, bootstrap: str) -> None:
        """Start the proxy. `bootstrap` must list every broker by its advertised loopback address."""
        # The number of upcoming Produce responses that close their connection instead of being forwarded.
        self.responses_to_drop = 0
        # Produce responses wait while this lock is held.
        self.delay = threading.Lock()
        # Released once for each Produce request.
        self.produce_requests = threading.Semaphore(0)
        # Pairs of byte strings of equal length: as the brokers see them, and as the client does.
        self.aliases: list[list[bytes]] = []
        addresses = []
        for address in bootstrap.split(","):
            host, port = address.split(":")
            ports = int(port), int(port) + PORT_OFFSET
            listener = socket.create_server((host, ports[1]))
            self.aliases.append([host.encode() + number.to_bytes(4, "big") for number in ports])
            addresses.append(f"{host}:{ports[1]}")
            start_thread(self._accept, listener, (host, ports[0]))
        self.bootstrap = ",".join(addresses)

    def _accept(self, listener: socket.socket, address: tuple[str, int]) -> None:
        while True:
            client = listener.accept()[0]
            try:
                broker = socket.create_connection(address)
            except OSError:
                # A client tries its next bootstrap server only if the connection is refused.
                own_address = listener.getsockname()
                listener.close()
                client.close()
                eventually(
                    lambda: socket.create_connection(address).close(),
                    timeout_secs=math.inf,
                    backoff_secs=0.05,
                    retry_on=(OSError,),
                )
                listener = socket.create_server(own_address)
                continue
            produce_ids: set[bytes] = set()
            start_thread(self._forward_requests, client, broker, produce_ids)
            start_thread(self._forward_responses, client, broker, produce_ids)

    def _forward_requests(
        self, client: socket.socket, broker: socket.socket, produce_ids: set[bytes]
    ) -> None:
        with contextlib.suppress(OSError):
            for frame in read_frames(client):
                if frame[4:6] == PRODUCE_API_KEY:
                    produce_ids.add(frame[8:12])
                    self.produce_requests.release()
                for actual, alias in self.aliases:
                    frame = frame.replace(alias, actual)
                broker.sendall(frame)
            broker.shutdown(socket.SHUT_RDWR)

    def _forward_responses(
        self, client: socket.socket, broker: socket.socket, produce_ids: set[bytes]
    ) -> None:
        with client, broker, contextlib.suppress(OSError), contextlib.ExitStack() as cleanup:
            cleanup.callback(client.shutdown, socket.SHUT_RDWR)
            for frame in read_frames(broker):
                if frame[4:8] in produce_ids:
                    with self.delay:
                        if self.responses_to_drop > 0:
                            self.responses_to_drop -= 1
                            break
                for actual, alias in self.aliases:
                    frame = frame.replace(actual, alias)
                client.sendall(frame)
