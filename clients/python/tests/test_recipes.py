"""Runs the recipes of the example application against a broker."""

import runpy
import threading
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from queue import Queue
from types import SimpleNamespace

import pytest

from altair_client import verify_webhook

from harness import TIMEOUT, serve, wait_for


@pytest.fixture
def app(url, monkeypatch):
    monkeypatch.setenv("ALTAIR_URL", url)
    app = SimpleNamespace(**runpy.run_path(str(Path(__file__).parents[3] / "examples/signup/recipes.py")))
    with app.client:
        app.create_resources()
        yield app


def backlog(app, queue):
    return app.client.request("GET", f"/queues/{queue}")["lag_records"]


def run_jobs(app, until=lambda: True):
    stop = threading.Event()
    with ThreadPoolExecutor() as executor:
        worker = executor.submit(app.client.work, app.QUEUES, app.handle, stop=stop)
        try:
            wait_for(lambda: worker.done() or (backlog(app, "jobs") == 0 and until()))
        finally:
            stop.set()
        worker.result()


def test_results_include_failures(app):
    jobs = [("export", "a@example.com"), ("export", "a@down.example"), ("typo", "a@example.com")]
    ids = [app.enqueue(*job) for job in jobs]
    assert app.get_result(ids[0]) is None
    run_jobs(app, until=lambda: all(map(app.get_result, ids)))
    done, failed, unknown = map(app.get_result, ids)
    assert done == {"value": "a@example.com.zip"}
    assert "the archive is down" in failed["error"]
    assert "unknown job 'typo'" in unknown["error"]


def test_unique_jobs(app, capsys):
    for expected in (["synced a", "welcomed a"], ["synced a"]):
        for _ in range(2):
            app.request_sync("a")
            app.welcome_once("a")
        run_jobs(app)
        assert sorted(capsys.readouterr().out.splitlines()) == expected


def test_only_an_unconfirmed_address_is_reminded(app, capsys):
    app.schedule_reminder("early")
    app.schedule_reminder("late", "100ms")
    app.schedule_reminder("never", "100ms")
    wait_for(lambda: backlog(app, "jobs") == 2)
    app.confirm("early")
    app.confirm("late")
    run_jobs(app)
    assert capsys.readouterr().out == "reminded never\n"
    wait_for(lambda: not app.client.request("GET", "/schedules?topic=jobs")["messages"])


def test_an_event_is_resent_only_to_its_customer(app):
    requests = Queue()

    class Endpoint(BaseHTTPRequestHandler):
        def do_POST(self):
            requests.put((self.path, self.headers, self.rfile.read(int(self.headers["content-length"]))))
            self.send_response(204)
            self.end_headers()

    with serve(HTTPServer(("127.0.0.1", 0), Endpoint)) as server:
        url = f"http://127.0.0.1:{server.server_port}"
        with pytest.raises(ValueError, match="name"):
            app.add_customer('b" or key = "a', url)
        secret = app.add_customer("a", f"{url}/a")
        app.add_customer("b", f"{url}/b")
        event = app.notify("a", {"signups": 1})
        path, headers, body = requests.get(timeout=TIMEOUT)
        verify_webhook(secret, headers, body)
        wait_for(lambda: backlog(app, "customer-a") == 0)
        app.resend("a", event)
        second_path, second_headers, _ = requests.get(timeout=TIMEOUT)
        assert (path, second_path, second_headers["webhook-id"]) == ("/a", "/a", headers["webhook-id"])
        log = "/topics/deliveries/messages?key=customer-a"
        wait_for(lambda: len(app.client.request("GET", log)["messages"]) == 2)
        wait_for(lambda: backlog(app, "customer-b") == 0)
        assert requests.empty()
