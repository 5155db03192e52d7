"""Runs an application that has used its client while it was imported, under each common web server."""

import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from http.client import HTTPConnection
from pathlib import Path

import pytest

from harness import TIMEOUT, reserve_ports, wait_for

APPLICATION = """
import asyncio
from altair_client import AsyncClient, Client

client, async_client = Client({url!r}, timeout=120), AsyncClient({url!r}, timeout=120)
client.create_topic({topic!r}, exist_ok=True)

def wsgi(environ, start_response):
    offset = client.produce({topic!r}, environ["PATH_INFO"]).offset
    message = next(iter(client.subscribe({topic!r}, start=offset)))
    start_response("200 OK", [])
    return [message.value]

async def asgi(scope, receive, send):
    assert scope["type"] == "http"
    receipt = await async_client.produce({topic!r}, scope["path"])
    read = lambda: next(iter(client.subscribe({topic!r}, start=receipt.offset)))
    message = await asyncio.to_thread(read)
    await send({{"type": "http.response.start", "status": 200}})
    await send({{"type": "http.response.body", "body": message.value}})
"""
SERVERS = [
    "pyuwsgi --http-socket 127.0.0.1:{port} --master --processes 2 --die-on-term --module web:wsgi",
    "gunicorn --bind 127.0.0.1:{port} web:wsgi",
    "gunicorn --bind 127.0.0.1:{port} --preload --workers 2 web:wsgi",
    "uvicorn --port {port} web:asgi",
    "uvicorn --port {port} --workers 2 web:asgi",
]


@pytest.mark.parametrize("command", SERVERS)
def test_every_process_of_a_web_server_can_use_the_client(command, client, url, topic, tmp_path):
    (tmp_path / "web.py").write_text(APPLICATION.format(url=url, topic=topic))
    paths = [f"/{number}" for number in range(20)]
    with reserve_ports(1) as (port,):
        program, *arguments = command.format(port=port).split()
        with subprocess.Popen([Path(sys.executable).with_name(program), *arguments], cwd=tmp_path) as server:
            try:
                assert wait_for(lambda: server.poll() is not None or get(port, "/first")) == "/first"
                with ThreadPoolExecutor(4) as threads:
                    assert list(threads.map(lambda path: get(port, path), paths)) == paths
            finally:
                server.terminate()
    assert len(client.request("GET", f"/topics/{topic}/messages")["messages"]) == len(paths) + 1


def get(port, path):
    with (
        suppress(ConnectionRefusedError),
        closing(HTTPConnection("127.0.0.1", port, timeout=TIMEOUT)) as http,
    ):
        http.request("GET", path)
        return http.getresponse().read().decode()
