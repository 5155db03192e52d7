"""Runs the first examples of the READMEs and of the manual's page on queues, and the example application."""

import json
import re
import shlex
import subprocess
import urllib.error
import urllib.request

from child_process import running
from harness.cluster import ROOT
from harness.ports import free_ports
from harness.rest_api import RestApi
from harness.wait import TIMEOUT_SECS, wait_until
from installation import Installation

README_DIRS = {"python": "clients/python", "js": "clients/javascript", "go": "clients/go", "rust": "client"}


def build_first_example(api: RestApi, installation: Installation, page: str, language: str) -> list[str]:
    """Build a page's first code block in this language. Only the broker's address is replaced."""
    source = re.findall(rf"^```{language}\b.*?\n(.*?)^```", (ROOT / page).read_text(), re.M | re.S)[0]
    source = source.replace("localhost:8080", api.address())
    source = source.replace("localhost:9092", api.cluster.addresses("kafka"))
    return ["env", f"ALTAIR_ADDR={api.cluster.addresses('grpc')}", *installation.program(language, source)]


def readme_examples(api: RestApi, installation: Installation, languages: list[str]) -> None:
    """Check that each example writes one record, and that its worker acknowledges the record."""
    api.create_topic("orders")
    api.call("POST", "queues", name="billing", topics=["orders"])
    for count, language in enumerate((name for name in README_DIRS if name in languages), 1):
        command = build_first_example(api, installation, f"{README_DIRS[language]}/README.md", language)
        with running(command, installation.directory / f"readme-{language}") as process:
            wait_until(
                f"the {language} example produces", lambda count: len(api.read("orders")) == count, count
            )
            # The Rust example is a consumer that exits by itself.
            if language == "rust":
                assert process.wait(TIMEOUT_SECS) == 0
            else:
                api.wait_for_queue("billing", lag_records=0)


def manual_examples(api: RestApi, installation: Installation, languages: list[str]) -> None:
    """Check that each worker prints and acknowledges a record."""
    api.create_topic("parcels")
    api.call("POST", "queues", name="packing", topics=["parcels"], lease="2s")
    for language in languages:
        output = installation.directory / f"manual-{language}"
        with running(build_first_example(api, installation, "docs/queues.md", language), output):
            api.produce("parcels", [{"contents": "teapot"}])
            wait_until(f"the {language} example prints", lambda path: "teapot" in path.read_text(), output)
            api.wait_for_queue("packing", lag_records=0)


def application(api: RestApi, installation: Installation, _languages: list[str]) -> None:
    """Follow the README of the example application."""
    source, directory, (port,) = ROOT / "examples/signup", installation.directory, free_ports(1)
    subprocess.run([installation.python, "-B", "-m", "unittest", "--quiet"], cwd=source, check=True)
    for arguments in re.findall(r"^altair-cli (\w+ create .*)", (source / "README.md").read_text(), re.M):
        api.cluster.cli(*shlex.split(arguments))
    variables = {"ALTAIR_URL": f"http://{api.address()}", "PORT": str(port)}
    with (
        running([installation.python, source / "web.py"], directory / "web", **variables),
        running([installation.python, source / "worker.py"], directory / "mail", **variables) as worker,
    ):
        wait_until("the web server listens", lambda: "listening" in (directory / "web").read_text())
        assert [post_signup(port, form) for form in ("", "email=ada", "email=a%0Ab@example.com")] == [400] * 3
        for domain in ("example.com", "busy.example", "slow.example", "down.example", "unknown.example"):
            assert post_signup(port, f"email=ada@{domain}") == 202
        api.wait_for_queue("welcome", lag_records=0)
        wait_until("the schedule's job runs", lambda: "signups digest" in (directory / "mail").read_text())
        worker.terminate()
        assert worker.wait(TIMEOUT_SECS) == 0
        sent = set(re.findall(r"sent to (\S+)", (directory / "mail").read_text()))
        assert sent == {"ada@example.com", "ada@busy.example", "ada@slow.example"}, sent
        assert "time limit of 3s exceeded" in (directory / "mail").read_text()
        assert api.read("digests")[0]["headers"]["altair-cron"] == "digest"
        letters = api.read("signups.dlq")
        reasons = {
            json.loads(letter["value"])["email"]: letter["headers"]["altair-dlq-reason"] for letter in letters
        }
        assert reasons == {"ada@down.example": "attempts", "ada@unknown.example": "rejected"}, reasons


def post_signup(port: int, form: str) -> int:
    """Submit a form to the example application and return the HTTP status."""
    try:
        with urllib.request.urlopen(
            f"http://127.0.0.1:{port}/signup", form.encode(), TIMEOUT_SECS
        ) as response:
            return int(response.status)
    except urllib.error.HTTPError as error:
        return error.code
