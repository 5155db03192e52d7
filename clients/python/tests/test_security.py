import asyncio
import ssl
import subprocess
from contextlib import suppress
from contextvars import ContextVar
from http.server import BaseHTTPRequestHandler, HTTPServer
from queue import SimpleQueue
from urllib.parse import quote

import pytest

from altair_client import AltairError, AsyncClient, Client, WebhookVerificationError, verify_webhook

from harness import BINARY, TIMEOUT, serve, start_broker, wait_for

PASSWORD = "pä55 w:rd/@ of the admin"


def test_authentication_over_tls(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for arguments in (["create", "--host", "127.0.0.1"], ["user", "admin"]):
        subprocess.run([BINARY, "certs", *arguments, "--out", "."], check=True)
    settings = ["tls.mode=both", "tls.cert=broker.crt", "tls.key=broker.key", "tls.ca=ca.crt"]
    settings += ["security.enabled=true", f"security.admin.password={PASSWORD}"]
    tls, mutual_tls = (ssl.create_default_context(cafile="ca.crt") for _ in range(2))
    mutual_tls.load_cert_chain("admin.crt", "admin.key")
    with start_broker("data", *settings) as ports:
        port, grpc_port = ports["http"], ports["grpc"]
        url = f"https://127.0.0.1:{port}"
        admin = Client(url, tls=tls, user="admin", password=PASSWORD)
        wait_for(lambda: can_log_in(admin))
        admin.create_topic("orders", partitions=1)
        login = {"ALTAIR_ADDR": f"127.0.0.1:{grpc_port}", "ALTAIR_USER": "admin", "ALTAIR_PASSWORD": PASSWORD}
        command = [f"{BINARY}-cli", "token", "create", "admin", "-o", "value"]
        token = subprocess.check_output(command, env=login, text=True)
        for client in (
            Client(url.replace("//", f"//admin:{quote(PASSWORD, safe='')}@"), tls=tls),
            Client(url, tls=tls, token=token),
            Client(url, tls=tls, token=lambda: token),
            Client(url, tls=mutual_tls),
        ):
            assert (
                client.produce("orders", 1).offset == next(iter(client.subscribe("orders", start=-1))).offset
            )
        asyncio.run(check_each_call_has_its_own_token(url, tls, token))
        with pytest.raises(AltairError, match="certificate verify failed"):
            Client(url, token=token).work("billing", print)
        with pytest.raises(AltairError, check=lambda error: error.status == 401):
            list(Client(url, tls=tls).subscribe("orders"))


async def check_each_call_has_its_own_token(url, tls, token):
    current = ContextVar("token")

    async def produce(own_token, key):
        current.set(own_token)
        return await client.produce("orders", 1, key=key)

    async with AsyncClient(url, tls=tls, token=current.get) as client:
        for key in (None, "k"):
            calls = [produce(own_token, key) for own_token in (token, "wrong", token)]
            results = await asyncio.gather(*calls, return_exceptions=True)
            assert [getattr(result, "status", 200) for result in results] == [200, 401, 200]


def can_log_in(client):
    with suppress(AltairError):
        return client.request("GET", "/session")


def test_webhook_signatures_from_a_broker(client, topic):
    requests = SimpleQueue()

    class Endpoint(BaseHTTPRequestHandler):
        def do_POST(self):
            requests.put((self.headers, self.rfile.read(int(self.headers["content-length"]))))
            self.send_response(204)
            self.end_headers()

    with serve(HTTPServer(("127.0.0.1", 0), Endpoint)) as server:
        settings = {"name": topic, "topics": [topic], "url": f"http://127.0.0.1:{server.server_port}/"}
        secret = client.request("POST", "/subscriptions", settings)["secrets"][0]
        client.produce(topic, b"\xff\0")
        headers, body = requests.get(timeout=TIMEOUT)
    verify_webhook(secret, headers, body)
    headers = {name.title(): value for name, value in headers.items()}
    verify_webhook(secret, headers | {"Webhook-Signature": f"v1,AAAA {headers['Webhook-Signature']}"}, body)
    valid = {"secret": secret, "headers": headers, "body": body}
    changes = [{"secret": "whsec_AAAA"}, {"body": body + b" "}, {"tolerance": 0}, {"headers": {}}]
    for name in ("Webhook-Id", "Webhook-Timestamp", "Webhook-Signature"):
        changes += [
            {"headers": headers | {name: value}} for value in ("", "é", "9" * 5000, "0" + headers[name])
        ]
    for change in changes:
        with pytest.raises(WebhookVerificationError):
            verify_webhook(**valid | change)
    for invalid in ("", None, secret.encode()):
        with pytest.raises(ValueError, match="secret"):
            verify_webhook(invalid, headers, body)
