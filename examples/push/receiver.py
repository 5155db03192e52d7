"""An example webhook receiver for Altair. It verifies each signature, drops duplicates and prints records.

WEBHOOK_SECRET=whsec_... python3 receiver.py 9000
"""

import base64
import contextlib
import hmac
import json
import os
import sys
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

TIMESTAMP_TOLERANCE_S = 300
# Duplicates arrive soon after the original, so only recent IDs are kept. A real service should store IDs in
# the same transaction as their side effects.
MAX_SEEN_IDS = 100_000
MAX_BODY_BYTES = 64 << 20


def verify_request(key: bytes, headers: dict[str, str], body: bytes, now_s: float) -> str | None:
    """Check a request's timestamp and signature. Return an error message, or None if it is valid."""
    timestamp = headers.get("webhook-timestamp", "")
    if not timestamp.isdecimal() or abs(now_s - float(timestamp)) > TIMESTAMP_TOLERANCE_S:
        return "webhook-timestamp is not within five minutes of this machine's time"
    signed = f"{headers.get('webhook-id')}.{timestamp}.".encode() + body
    expected = b"v1," + base64.b64encode(hmac.digest(key, signed, "sha256"))
    # There are two signatures during secret rotation. One valid signature is enough.
    signatures = headers.get("webhook-signature", "").encode().split()
    is_valid = any(hmac.compare_digest(expected, signature) for signature in signatures)
    if is_valid:
        return None
    return "invalid webhook-signature: check that WEBHOOK_SECRET is this subscription's secret"


def create_server(port: int, secret: str) -> ThreadingHTTPServer:
    """Create a server that listens on localhost only. Port 0 selects any free port."""
    key = base64.b64decode(secret.removeprefix("whsec_"), validate=True)
    if not key:
        raise ValueError("WEBHOOK_SECRET is empty, so anyone could forge signatures")
    seen_ids: dict[str, None] = {}
    lock = threading.Lock()

    def process_record(record: dict[str, str]) -> None:
        with lock:
            if record["id"] not in seen_ids:
                value = record.get("value", record.get("value_base64"))
                print(f"{record['topic']}/{record['partition']}@{record['offset']} {value!r}", flush=True)
                # Record the ID only after processing succeeds, so that the retry of a failed record is not
                # dropped as a duplicate.
                seen_ids[record["id"]] = None
            if len(seen_ids) > MAX_SEEN_IDS:
                del seen_ids[next(iter(seen_ids))]

    class WebhookHandler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"
        error_content_type, error_message_format = "text/plain", "%(message)s\n"

        def do_POST(self) -> None:
            length = int(self.headers["content-length"])
            if not 0 <= length <= MAX_BODY_BYTES:
                return self.send_error(413)
            body = self.rfile.read(length)
            headers = {name.lower(): value for name, value in self.headers.items()}
            if error := verify_request(key, headers, body, time.time()):
                return self.send_error(401, error)
            if "altair-records" in headers:  # A subscription with --batch sends a JSON array of records.
                records = json.loads(body)
            else:
                records = [{name: headers.get(f"altair-{name}") for name in ("topic", "partition", "offset")}]
                records[0] |= {"id": headers["webhook-id"], "value": body.decode(errors="replace")}
            for record in records:
                process_record(record)
            self.send_response(204)
            return self.end_headers()

        def log_request(self, *_: object) -> None:
            """Disable the access log."""

    return ThreadingHTTPServer(("127.0.0.1", port), WebhookHandler)


if __name__ == "__main__":
    server = create_server(int(sys.argv[1]), os.environ.get("WEBHOOK_SECRET", ""))
    print(f"listening for records on port {server.server_port}", file=sys.stderr)
    with contextlib.suppress(KeyboardInterrupt):
        server.serve_forever()
