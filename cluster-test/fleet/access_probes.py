"""Uses a credential on every protocol of every broker, until it is refused.

A probe keeps one connection, yields after each success, and returns only if the broker refuses it. Any other
failure raises an error, so that an outage cannot pass for a revocation.
"""

import base64
import json
import re
import ssl
import threading
import time
from collections.abc import Callable, Generator, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from http.client import HTTPSConnection

import grpc
from altair.v1.broker_pb2 import FetchRequest, PartitionFetch
from altair.v1.broker_pb2_grpc import BrokerStub

from clients import FEED_TOPIC, PARTITIONS
from harness.kafka.connection import Connection
from harness.wait import TIMEOUT_SECS, eventually, require, wait_until
from secured_cluster import SecuredCluster

POLL_SECS = 2
REFUSAL = "ALT-110[1-4]|TOPIC_AUTHORIZATION_FAILED|UNAUTHENTICATED|PERMISSION_DENIED"
WEBSOCKET_HEADERS = {
    "connection": "upgrade",
    "upgrade": "websocket",
    "sec-websocket-version": "13",
    "sec-websocket-key": base64.b64encode(bytes(16)).decode(),
}
TEXT_FRAME, CLOSE_FRAME = 0x81, 0x88

Successes = Generator[None]


@dataclass(frozen=True)
class Credential:
    """A password or an API token. Without either, it is the user's certificate from each cluster's CA."""

    user: str
    password: str = ""
    token: str = ""

    @property
    def headers(self) -> dict[str, str]:
        """The headers for HTTP and gRPC."""
        if self.password:
            return {
                "authorization": "Basic " + base64.b64encode(f"{self.user}:{self.password}".encode()).decode()
            }
        return {"authorization": f"Bearer {self.token}"} if self.token else {}


def require_refusal(error: object) -> None:
    """Require a failed login or a denial. A throttled login says nothing about the credential."""
    require(re.search(REFUSAL, str(error)), f"not a refusal: {error}")


class Probes:
    """The probes of one credential on one broker."""

    def __init__(self, cluster: SecuredCluster, host: str, credential: Credential) -> None:
        """Load the certificates."""
        self.definitions, self.ports = cluster.definitions, cluster.hosts[host].ports
        self.credential = credential
        certs = cluster.directory / ("standby-certs" if host == "standby-1" else "certs")
        self.files = [certs / "ca.crt"]
        self.tls = ssl.create_default_context(cafile=certs / "ca.crt")
        if not credential.headers:
            key, certificate = certs / f"{credential.user}.key", certs / f"{credential.user}.crt"
            self.files += [key, certificate]
            self.tls.load_cert_chain(certificate, key)

    def kafka(self) -> Successes:
        """Request the topic's metadata."""
        user, password, token = self.credential.user, self.credential.password, self.credential.token
        request = {"Topics": [{"Name": FEED_TOPIC}]}
        with closing(
            Connection(f"127.0.0.1:{self.ports['kafka']}", self.definitions, self.tls)
        ) as connection:
            if password or token:
                connection.call("SaslHandshake", {"Mechanism": "OAUTHBEARER" if token else "PLAIN"}, 1)
                message = f"n,,\1auth=Bearer {token}\1\1" if token else f"\0{user}\0{password}"
                login = connection.call("SaslAuthenticate", {"AuthBytes": message}, 1)
                if login["ErrorCode"] != "NONE":
                    return require_refusal(login)
            code = connection.call("Metadata", request, 7)["Topics"][0]["ErrorCode"]
            # A broker closes the connection when its login is revoked.
            with suppress(ConnectionError, ssl.SSLEOFError):
                while code == "NONE":
                    yield
                    time.sleep(POLL_SECS)
                    code = connection.call("Metadata", request, 7)["Topics"][0]["ErrorCode"]
                require_refusal(code)
        return None

    def grpc_stream(self) -> Successes:
        """Stream the partitions that the broker serves."""
        tls = grpc.ssl_channel_credentials(*(file.read_bytes() for file in self.files))
        request = FetchRequest(partitions=[PartitionFetch(topic=FEED_TOPIC, partition=p) for p in PARTITIONS])
        options = [("grpc.use_local_subchannel_pool", 1), ("grpc.enable_http_proxy", 0)]
        headers = tuple(self.credential.headers.items())
        with grpc.secure_channel(f"127.0.0.1:{self.ports['grpc']}", tls, options) as channel:
            while True:
                errors: list[str] = []
                try:
                    for response in BrokerStub(channel).FetchStream(request, metadata=headers):
                        errors += [str(part.error) for part in response.partitions if part.HasField("error")]
                        if any(found.batches for found in response.partitions):
                            yield
                except grpc.RpcError as error:
                    return require_refusal([*errors, str(error)])
                if not errors or not all("not_leader" in error for error in errors):
                    return require_refusal(errors)
                # The broker serves no partition, which it tells only to a client that may read them.
                yield
                time.sleep(POLL_SECS)

    def rest(self, headers: dict[str, str] | None = None) -> Successes:
        """Describe the topic."""
        with self._connect_http() as connection:
            while True:
                connection.request(
                    "GET", f"/api/v1/topics/{FEED_TOPIC}", None, headers or self.credential.headers
                )
                response = connection.getresponse()
                body = response.read()
                if response.status != 200:
                    return require_refusal(body)
                yield
                time.sleep(POLL_SECS)

    def session(self) -> Successes:
        """Log in like a browser, and use the cookie."""
        with self._connect_http() as connection:
            login = json.dumps({"user": self.credential.user, "password": self.credential.password})
            connection.request("POST", "/api/v1/session", login, {"content-type": "application/json"})
            response = connection.getresponse()
            if cookie := response.getheader("set-cookie"):
                yield from self.rest({"cookie": cookie.partition(";")[0]})
            else:
                require_refusal(response.read())

    def websocket(self) -> Successes:
        """Read until the broker closes the WebSocket, or repeats a denial without a record between."""
        with self._connect_http() as connection:
            path = f"/ws/v1/consume?topic={FEED_TOPIC}&from=earliest"
            connection.request("GET", path, None, WEBSOCKET_HEADERS | self.credential.headers)
            response = connection.getresponse()
            if response.status != 101:
                return require_refusal(response.read())
            denials = 0
            # The close frame does not give the reason. A connection that ends without one raises an error.
            while denials < 2 and (header := response.fp.read(2))[0] != CLOSE_FRAME:
                length = int.from_bytes(response.fp.read(2)) if header[1] == 126 else header[1]
                payload = response.fp.read(length)
                event = json.loads(payload) if header[0] == TEXT_FRAME else {}
                if "message" in event:
                    denials = 0
                    yield
                denials += event.get("error", {}).get("code") == "ALT-1104"
        return None

    def _connect_http(self) -> closing[HTTPSConnection]:
        return closing(
            HTTPSConnection("127.0.0.1", self.ports["http"], timeout=TIMEOUT_SECS, context=self.tls)
        )


Probe = Callable[[], Successes]


def list_probes(cluster: SecuredCluster, credentials: tuple[Credential, ...]) -> dict[str, Probe]:
    """Return the probes of all brokers, by description."""
    probes: dict[str, Probe] = {}
    for credential in credentials:
        for host in cluster.hosts:
            at = Probes(cluster, host, credential)
            protocols: list[Probe] = [at.kafka, at.grpc_stream, at.rest, at.websocket]
            protocols += [at.session] if credential.password else []
            probes |= {f"{credential} over {probe.__name__} on {host}": probe for probe in protocols}
    return probes


def open_probe(name: str, probe: Probe) -> Successes:
    """Wait for a probe's first success, because a new credential takes seconds to reach the standby."""

    def attempt() -> Successes:
        successes = probe()
        require(any(True for _ in successes), f"{name} is refused")
        return successes

    return eventually(attempt, backoff_secs=1)


def check_accepted(cluster: SecuredCluster, *credentials: Credential) -> None:
    """Fail unless new connections work."""
    for name, probe in list_probes(cluster, credentials).items():
        open_probe(name, probe).close()


def check_refused(cluster: SecuredCluster, *credentials: Credential) -> None:
    """Fail if a new connection works. They run concurrently, because brokers delay failed logins."""
    probes = list_probes(cluster, credentials)
    with ThreadPoolExecutor(len(probes)) as pool:
        results = pool.map(lambda probe: eventually(lambda: any(True for _ in probe())), probes.values())
        working = [name for name, works in zip(probes, results, strict=True) if works]
    assert not working, f"new connections still work: {working}"


@contextmanager
def expecting_revocation(cluster: SecuredCluster, *credentials: Credential) -> Iterator[None]:
    """Fail unless the credentials work before the block, and no open or new connection works after it."""
    probes, stopped = list_probes(cluster, credentials), threading.Event()
    pool = ThreadPoolExecutor(len(probes))
    try:
        running = {
            name: pool.submit(any, (stopped.is_set() for _ in open_probe(name, probe)))
            for name, probe in probes.items()
        }
        ended = {name: future.exception() for name, future in running.items() if future.done()}
        assert not ended, f"connections have ended before the revocation: {ended}"
        yield
        for name, future in running.items():
            wait_until(f"the open connection of {name} is refused", future.done)
            assert not future.exception(), f"{name}: {future.exception()!r}"
    finally:
        stopped.set()
        pool.shutdown(wait=False)
    check_refused(cluster, *credentials)
