"""A web endpoint that enqueues a welcome email for each signup."""

import os
import re
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qs

from altair_client import AltairError, Client

MAX_FORM_BYTES = 1000

client = Client(os.environ.get("ALTAIR_URL", "http://localhost:8080").split(","))


class SignupHandler(BaseHTTPRequestHandler):
    """Serves `POST /signup`."""

    def do_POST(self) -> None:
        """Respond as soon as the job is stored, without waiting for the email."""
        status = self.sign_up() if self.path == "/signup" else HTTPStatus.NOT_FOUND
        self.send_response(status)
        self.end_headers()
        self.wfile.write(f"{status.phrase}\n".encode())

    def sign_up(self) -> HTTPStatus:
        """Validate the form and enqueue the job."""
        length = self.headers.get("Content-Length", "")
        if not length.isdecimal() or int(length) > MAX_FORM_BYTES:
            return HTTPStatus.BAD_REQUEST
        form = parse_qs(self.rfile.read(int(length)).decode(errors="replace"))
        email = form.get("email", [""])[0]
        if not re.fullmatch(r"[\w.+-]+@[\w.-]+", email):
            return HTTPStatus.BAD_REQUEST
        try:
            client.produce("signups", {"email": email})
        except AltairError as error:
            self.log_error("cannot enqueue the job: %s", error)
            return HTTPStatus.SERVICE_UNAVAILABLE
        return HTTPStatus.ACCEPTED


if __name__ == "__main__":
    with ThreadingHTTPServer(("127.0.0.1", int(os.environ.get("PORT", "8000"))), SignupHandler) as server:
        print(f"listening on port {server.server_port}")
        server.serve_forever()
