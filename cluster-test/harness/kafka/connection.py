"""A blocking connection to one broker."""

import socket
import ssl
import struct
from io import BytesIO

from harness.kafka.codec import Codec, read_number, read_varint
from harness.kafka.definitions import Definition, Message

CLIENT_ID = b"differential"
TIMEOUT_SECONDS = 60


class Connection:
    def __init__(
        self, address: str, definitions: dict[str, Definition], tls: ssl.SSLContext | None = None
    ) -> None:
        host, _, port = address.rpartition(":")
        self.definitions = definitions
        self.socket = socket.create_connection((host, int(port)), TIMEOUT_SECONDS)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_hostname=host)
        self.reader = self.socket.makefile("rb")
        self.correlation_id = 0

    def close(self) -> None:
        self.reader.close()
        self.socket.close()

    def authenticate(self, credentials: str) -> None:
        """Logs in with SASL/PLAIN. `credentials` has the form `USER:PASSWORD`."""
        self.call("SaslHandshake", {"Mechanism": "PLAIN"}, 1)
        response = self.call("SaslAuthenticate", {"AuthBytes": "\0" + credentials.replace(":", "\0", 1)}, 1)
        if response["ErrorCode"] != "NONE":
            raise PermissionError(response["ErrorMessage"])

    def call(self, api: str, request: Message, version: int) -> Message:
        self.write(api, request, version)
        return self.read(api, version)

    def write(self, api: str, request: Message, version: int) -> None:
        definition = self.definitions[f"{api}Request"]
        codec = Codec(definition, version)
        self.correlation_id += 1
        header = (
            struct.pack(">hhih", definition.api_key, version, self.correlation_id, len(CLIENT_ID)) + CLIENT_ID
        )
        frame = header + (b"\0" if codec.flexible else b"") + codec.encode(request)
        self.socket.sendall(struct.pack(">i", len(frame)) + frame)

    def read(self, api: str, version: int) -> Message:
        """Reads the response to the last request."""
        size = self.reader.read(4)
        if not size:
            raise ConnectionResetError(f"the broker closed the connection after {api} v{version}")
        frame = BytesIO(self.reader.read(int.from_bytes(size)))
        if read_number(frame, ">i") != self.correlation_id:
            raise ValueError(f"{api} v{version}: wrong correlation ID")
        codec = Codec(self.definitions[f"{api}Response"], version)
        if codec.flexible and api != "ApiVersions":
            read_varint(frame)
        response = codec.decode(frame)
        if frame.read():
            raise ValueError(f"{api} v{version}: the response has trailing bytes")
        return response
