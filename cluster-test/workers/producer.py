"""A driver that produces to a topic of its own."""

import json
import urllib.request
from collections.abc import Iterator, Sequence

from fixture import ScenarioFixture
from harness.cluster import Document
from harness.wait import TIMEOUT_SECS
from proxy import Proxy


class Producer:
    """Makes calls on one client. Each call has an ID, which is also the value of its record."""

    def __init__(
        self,
        fixture: ScenarioFixture,
        language: str,
        *proxies: Proxy,
        topic_settings: Document | None = None,
        **environment: str,
    ) -> None:
        """Create the topic and start the driver. Without proxies, it connects to all brokers."""
        self.api, self.language, self.topic = fixture.api, language, f"{fixture.topic}-{language}"
        settings = {"partitions": 1, "replication_factor": 1, **(topic_settings or {})}
        self.api.call("POST", "topics", name=self.topic, **settings)
        urls, environment = [proxy.url for proxy in proxies], {"DRIVER_MODE": "produce", **environment}
        self.driver = fixture.start_worker(language, urls=urls, environment=environment)
        self.expect = self.driver.expect
        self.call_count = 0

    def send(self, commands: Sequence[Document]) -> None:
        """Write a line to the driver."""
        assert self.driver.process.stdin
        self.driver.process.stdin.write(json.dumps(commands).encode() + b"\n")
        self.driver.process.stdin.flush()

    def start(self, *calls: Document) -> list[int]:
        """Start concurrent calls, and return their IDs."""
        first, self.call_count = self.call_count, self.call_count + len(calls)
        self.send([{"id": number, **call} for number, call in enumerate(calls, first)])
        return list(range(first, self.call_count))

    def finished(self) -> dict[int, Document]:
        """Return the results so far, by ID."""
        results = (json.loads(line.removeprefix("result ")) for line in self.driver.lines("^result .*}$"))
        return {result["id"]: result for result in results}

    def results(self, ids: Sequence[int]) -> list[Document]:
        """Wait for the results of calls."""
        self.driver.wait_until("reports the results", lambda _: self.finished().keys() >= set(ids))
        return list(map(self.finished().__getitem__, ids))

    def receipts(self, ids: Sequence[int]) -> list[Document]:
        """Wait for calls that must succeed."""
        results = self.results(ids)
        self.expect("errors", [result for result in results if "error" in result][:3], [])
        return results

    def produce(self, *calls: Document) -> list[Document]:
        """Make concurrent calls that must succeed."""
        return self.receipts(self.start(*calls))

    def records(self) -> Iterator[Document]:
        """Yield the stored records."""
        url = f"http://{self.api.address()}/api/v1/topics/{self.topic}/messages?from=earliest"
        request = urllib.request.Request(url, headers={"accept": "application/x-ndjson"})
        with urllib.request.urlopen(request, timeout=TIMEOUT_SECS) as lines:
            yield from (json.loads(line) for line in lines if line.strip())

    def stored_ids(self) -> list[int]:
        """Return the values of the stored records."""
        return [int(record["value"]) for record in self.records()]
