"""Scenarios in which a proxy or a gateway stands between an HTTP SDK and the broker."""

import threading
from pathlib import Path

from fixture import HTTP_WORKERS, ScenarioFixture
from harness.wait import TIMEOUT_SECS
from producer import Producer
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


def false_success(fixture: ScenarioFixture) -> None:
    """Check that no call succeeds on a response that no broker sent, and that no redirect is followed."""
    api, proxies = fixture.api, start_proxies(fixture)
    producers = {language: Producer(fixture, language, proxy) for language, proxy in proxies.items()}
    for language, proxy in proxies.items():
        producer, receipts = producers[language], 0
        for response in (EMPTY_OBJECT, Response(200), Response(200, b"[]"), HTML_PAGE, LOGIN_REDIRECT):
            # The call may fail, or be retried and reach the broker.
            proxy.next_responses["independent"] = response
            receipts += "error" not in producer.results(producer.start({}))[0]
            producer.expect("unsent responses", proxy.next_responses, {})
            producer.expect(f"records after {response}", len(producer.stored_ids()), receipts)
        proxy.next_responses["independent"] = UNAVAILABLE
        producer.produce({})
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
    for producer in [
        Producer(writes, name, untrusted[name], trusted[name], topic_settings=None, **trust)
        for name in trusted
    ]:
        producer.produce({})
    assert not any(proxy.paths for proxy in untrusted.values()), "an untrusted address got a request"


def dropped_connections(fixture: ScenarioFixture) -> None:
    """Check that after a timeout on a silently dropped connection, a write is retried on a new one."""
    proxies, pool_size = start_proxies(fixture), 8
    producers = [Producer(fixture, language, proxy) for language, proxy in proxies.items()]
    for producer, proxy in zip(producers, proxies.values(), strict=True):
        producer.produce({})
        proxy.barrier = threading.Barrier(pool_size, timeout=5)
    for producer in producers:
        # The records are too large to share a request.
        producer.produce(*[{"size": 200_000}] * pool_size)
    for proxy in proxies.values():
        proxy.barrier, proxy.dropped_connections = None, proxy.connections.copy()
    calls = [producer.start({}) for producer in producers]
    for producer, proxy, ids in zip(producers, proxies.values(), calls, strict=True):
        producer.receipts(ids)
        assert len(proxy.dropped_requests) <= 1, f"{producer.topic} retried on a dropped connection"
        producer.expect("records", len(producer.stored_ids()), pool_size + 2)
