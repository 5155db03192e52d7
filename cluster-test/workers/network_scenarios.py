"""Scenarios in which a proxy or a gateway stands between an HTTP SDK and the broker."""

import threading
from pathlib import Path

from fixture import HTTP_WORKERS, ScenarioFixture, Worker
from harness.wait import TIMEOUT_SECS
from proxy import LOGIN_PATH, Proxy, Response, create_certificate, running_proxy

EMPTY_OBJECT = Response(200, b"{}")
HTML_PAGE = Response(200, b"<html>Please log in</html>", "text/html")
LOGIN_REDIRECT = Response(302, location=LOGIN_PATH)
UNAVAILABLE = Response(503, b'{"message": "no healthy upstream"}')
PROXY_ERRORS = [
    Response(404, b"404 page not found", "text/plain"),
    Response(404, b'{"message": "no route"}'),
    Response(408),
    UNAVAILABLE,
    HTML_PAGE,
    EMPTY_OBJECT,
    LOGIN_REDIRECT,
]


def start_proxies(fixture: ScenarioFixture, certificate: Path | None = None) -> dict[str, Proxy]:
    """Start one proxy for each language whose SDK uses HTTP."""
    fixture.restrict(*HTTP_WORKERS)
    return {
        language: fixture.processes.enter_context(running_proxy(fixture.api.address(), certificate))
        for language in fixture.drivers
    }


def start_producer(fixture: ScenarioFixture, language: str, *proxies: Proxy, **environment: str) -> Worker:
    """Start a driver that produces to a new topic."""
    topic, urls = f"{fixture.topic}-{language}", [proxy.url for proxy in proxies]
    fixture.api.create_topic(topic)
    return fixture.start_worker(language, urls=urls, environment={"DRIVER_MODE": "produce", **environment})


def produce(count: int, *producers: Worker) -> list[str]:
    """Let each producer make concurrent calls, and return the lines with their results."""
    pattern = "^(produced|error) "
    known = {producer.queue: len(producer.lines(pattern)) for producer in producers}
    for producer in producers:
        assert producer.process.stdin
        producer.process.stdin.write(b"%d\n" % count)
        producer.process.stdin.flush()
    for producer in producers:
        producer.wait_until("reports a result", lambda each: len(each.lines(pattern)) > known[each.queue])
    return [producer.lines(pattern)[-1] for producer in producers]


def expect_produced(count: int, *producers: Worker) -> None:
    """Let each producer make concurrent calls, which must succeed."""
    for producer, result in zip(producers, produce(count, *producers), strict=True):
        producer.expect("result", result, f"produced {count}")


def false_success(fixture: ScenarioFixture) -> None:
    """Check that no call succeeds on a response that no broker sent, and that no redirect is followed."""
    api, proxies = fixture.api, start_proxies(fixture)
    producers = {language: start_producer(fixture, language, proxy) for language, proxy in proxies.items()}
    for language, proxy in proxies.items():
        producer, receipts = producers[language], 0
        for response in (EMPTY_OBJECT, Response(200), Response(200, b"[]"), HTML_PAGE, LOGIN_REDIRECT):
            # The call may fail, or be retried and reach the broker.
            proxy.next_responses["messages"] = response
            receipts += produce(1, producer) == ["produced 1"]
            producer.expect("unsent responses", proxy.next_responses, {})
            producer.expect(f"records after {response}", len(api.read(producer.queue)), receipts)
        proxy.next_responses["messages"] = UNAVAILABLE
        expect_produced(1, producer)
        assert LOGIN_PATH not in proxy.paths, f"{language} followed a redirect"

    to_broker = Response(301, location=f"http://{api.address()}/api/v1/topics")
    for response in (EMPTY_OBJECT, to_broker):
        creation, creators = fixture.with_topic(str(response.status)), []
        for language, proxy in proxies.items():
            proxy.next_responses["topics"] = response
            mode = {"DRIVER_MODE": "create-topic"}
            creators.append(creation.start_worker(language, urls=[proxy.url], environment=mode))
        for creator in creators:
            creator.process.wait(TIMEOUT_SECS)
            assert creator.lines("^(created|error)"), f"{creator.queue} reported no result"
            exists = any(topic["name"] == creator.queue for topic in api.call("GET", "topics")["topics"])
            creator.expect(f"success after {response}", bool(creator.lines("^created")), exists)


def proxy_errors(fixture: ScenarioFixture) -> None:
    """Check that a running worker repeats the requests to which a proxy has responded itself."""
    proxies = start_proxies(fixture)
    fixture.create_queues()
    fixture.workers = [fixture.start_worker(language, urls=[each.url]) for language, each in proxies.items()]

    def run_job() -> None:
        fixture.produce([{}])
        for worker in fixture.workers:
            worker.wait_until(
                "settles the job",
                lambda each: fixture.api.call("GET", f"queues/{each.queue}")["lag_records"] == 0,
            )

    run_job()
    for response in PROXY_ERRORS:
        for proxy in proxies.values():
            proxy.next_responses.update(receive=response, settle=response)
        # The first job can arrive through a receive request that the proxy has already forwarded.
        run_job()
        run_job()
        for worker, proxy in zip(fixture.workers, proxies.values(), strict=True):
            worker.expect("unsent responses", proxy.next_responses, {})
            assert LOGIN_PATH not in proxy.paths, f"{worker.queue} followed a redirect"
    fixture.finish()


def untrusted_address(fixture: ScenarioFixture) -> None:
    """Check that an address with an untrusted certificate is skipped, and gets no request."""
    certificate = create_certificate(fixture.directory / "trusted.crt")
    trusted = start_proxies(fixture, certificate)
    untrusted = start_proxies(fixture, create_certificate(fixture.directory / "untrusted.crt"))
    trust = {"SSL_CERT_FILE": str(certificate), "NODE_EXTRA_CA_CERTS": str(certificate)}
    fixture.create_queues()
    fixture.produce([{}])
    fixture.workers = [
        fixture.start_worker(language, urls=[proxy.url, untrusted[language].url], environment=trust)
        for language, proxy in trusted.items()
    ]
    for worker in fixture.workers:
        worker.wait_for("end", 0)
        untrusted[worker.language].connections.clear()
        trusted[worker.language].outage = UNAVAILABLE
    fixture.produce([{}])
    # By its third connection, a worker has survived a rejected certificate.
    for worker in fixture.workers:
        worker.wait_until("fails over", lambda each: len(untrusted[each.language].connections) >= 3)
        trusted[worker.language].outage = None
    fixture.produce([{}])
    fixture.finish()
    writes = fixture.with_topic("writes")
    expect_produced(
        1, *[start_producer(writes, name, untrusted[name], trusted[name], **trust) for name in trusted]
    )
    assert not any(proxy.paths for proxy in untrusted.values()), "an untrusted address got a request"


def dropped_connections(fixture: ScenarioFixture) -> None:
    """Check that after a timeout on a silently dropped connection, a write is retried on a new one."""
    proxies, pool_size = start_proxies(fixture), 8
    producers = [start_producer(fixture, language, proxy) for language, proxy in proxies.items()]
    for proxy in proxies.values():
        proxy.barrier = threading.Barrier(pool_size, timeout=5)
    expect_produced(pool_size, *producers)
    for proxy in proxies.values():
        proxy.barrier, proxy.dropped_connections = None, proxy.connections.copy()
    expect_produced(1, *producers)
    for producer, proxy in zip(producers, proxies.values(), strict=True):
        assert len(proxy.dropped_requests) <= 1, f"{producer.queue} retried on a dropped connection"
        producer.expect("records", len(fixture.api.read(producer.queue)), pool_size + 1)
