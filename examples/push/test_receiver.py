"""Sends requests that are signed like a broker's, and checks the receiver's responses and output."""

import base64
import contextlib
import hmac
import http.client
import io
import json
import threading
import time
import unittest

from receiver import create_server, verify_request

OLD_SECRET, NEW_SECRET = (f"whsec_{base64.b64encode(bytes([byte]) * 32).decode()}" for byte in b"on")
BODY = b"two coffees"


def sign(secret: str, webhook_id: str, timestamp: int, body: bytes) -> str:
    """Sign a request according to the Standard Webhooks specification."""
    signed = f"{webhook_id}.{timestamp}.".encode() + body
    digest = hmac.digest(base64.b64decode(secret.removeprefix("whsec_")), signed, "sha256")
    return f"v1,{base64.b64encode(digest).decode()}"


class ReceiverTest(unittest.TestCase):
    """Each test has a receiver that is configured with the new secret, and one connection to it."""

    def setUp(self) -> None:
        """Start the receiver and capture its output."""
        self.stdout, self.stderr = io.StringIO(), io.StringIO()
        outputs = contextlib.ExitStack()
        outputs.enter_context(contextlib.redirect_stdout(self.stdout))
        outputs.enter_context(contextlib.redirect_stderr(self.stderr))
        self.addCleanup(outputs.close)
        server = create_server(0, NEW_SECRET)
        self.addCleanup(server.server_close)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        self.addCleanup(server.shutdown)
        self.connection = http.client.HTTPConnection("127.0.0.1", server.server_port, timeout=30)
        self.addCleanup(self.connection.close)

    def send(
        self, webhook_id: str, *secrets: str, age_s: int = 0, batch: list[dict[str, object]] | None = None
    ) -> tuple[int, str]:
        """Send one record or a batch with one signature per secret. Return the response status and body."""
        body = json.dumps(batch).encode() if batch else BODY
        timestamp = int(time.time()) - age_s
        headers = {
            "Webhook-Id": webhook_id,
            "Webhook-Timestamp": str(timestamp),
            "Webhook-Signature": " ".join(sign(secret, webhook_id, timestamp, body) for secret in secrets),
        }
        if batch:
            headers["Altair-Records"] = str(len(batch))
        else:
            headers |= {"Altair-Topic": "orders", "Altair-Partition": "3", "Altair-Offset": "4711"}
        self.connection.request("POST", "/", body, headers)
        response = self.connection.getresponse()
        return response.status, response.read().decode()

    def test_duplicate_records_are_printed_once(self) -> None:
        """Duplicates are detected by the webhook ID alone."""
        responses = [self.send(webhook_id, NEW_SECRET) for webhook_id in ("a", "a", "b", "a")]
        self.assertEqual(responses, [(204, "")] * 4)
        self.assertEqual(self.stdout.getvalue(), "orders/3@4711 'two coffees'\n" * 2)

    def test_records_in_a_batch_are_deduplicated_individually(self) -> None:
        """A record has the same ID in a batch as in a single-record request."""
        topic_partition = {"topic": "orders", "partition": 3}
        duplicate = {**topic_partition, "id": "a", "offset": 4711, "value": BODY.decode()}
        new = {**topic_partition, "id": "b", "offset": 4712, "value_base64": "/w=="}
        responses = [self.send("a", NEW_SECRET), self.send("a-batch", NEW_SECRET, batch=[duplicate, new])]
        self.assertEqual(responses, [(204, "")] * 2)
        self.assertEqual(self.stdout.getvalue(), "orders/3@4711 'two coffees'\norders/3@4712 '/w=='\n")

    def test_invalid_signatures_and_timestamps_are_rejected(self) -> None:
        """The response explains the rejection, and no record is printed."""
        for response, expected_error in [
            (self.send("a", OLD_SECRET), "WEBHOOK_SECRET"),
            (self.send("a"), "WEBHOOK_SECRET"),
            (self.send("a", NEW_SECRET, age_s=310), "five minutes"),
            (self.send("a", NEW_SECRET, age_s=-310), "five minutes"),
        ]:
            self.assertEqual(response[0], 401)
            self.assertIn(expected_error, response[1])
        self.assertEqual(self.stdout.getvalue(), "")
        self.assertEqual(self.send("a", NEW_SECRET)[0], 204, "a rejected ID can be sent again")

    def test_one_of_two_signatures_is_enough(self) -> None:
        """Requests have two signatures during secret rotation."""
        self.assertEqual(
            [self.send("a", OLD_SECRET, NEW_SECRET)[0], self.send("b", NEW_SECRET, OLD_SECRET)[0]], [204, 204]
        )

    def test_verification_matches_the_standard_webhooks_test_vector(self) -> None:
        """The values come from the tests of the Standard Webhooks reference libraries."""
        key = base64.b64decode("MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw")
        headers = {
            "webhook-id": "msg_p5jXN8AQM9LWM0D4loKWxJek",
            "webhook-timestamp": "1614265330",
            "webhook-signature": "v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE=",
        }
        self.assertIsNone(verify_request(key, headers, b'{"test": 2432232314}', 1614265330 + 299))
        self.assertIsNotNone(verify_request(key, headers, b'{"test": 2432232315}', 1614265330))

    def test_receiver_does_not_start_without_a_secret(self) -> None:
        """With an empty secret, anyone could forge signatures."""
        for invalid_secret in ("", "whsec_", "whsec_%"):
            self.assertRaises(ValueError, create_server, 0, invalid_secret)


if __name__ == "__main__":
    unittest.main()
