"""Runs a temporary Altair broker with Testcontainers."""

import os
import socket
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

from docker.errors import APIError
from testcontainers.core.container import DockerContainer
from testcontainers.core.wait_strategies import HealthcheckWaitStrategy


@contextmanager
def run_container() -> Iterator[dict[str, str]]:
    """Yield the addresses of a broker that is ready."""
    with ExitStack() as cleanup:
        for retries_left in (2, 1, 0):
            container = DockerContainer(os.environ.get("ALTAIR_IMAGE", "altair:dev"))
            container.with_env("ALTAIR_STORAGE__DATA_DIR", "/var/lib/altair")
            http, kafka = publish(container, "HTTP", 8080), publish(container, "KAFKA", 9092)
            try:
                cleanup.enter_context(container.waiting_for(HealthcheckWaitStrategy()))
                break
            except APIError:  # Another process can take a port before Docker binds it.
                if not retries_left:
                    raise
        yield {"http": f"http://{http}", "kafka": kafka}


def publish(container: DockerContainer, listener: str, port: int) -> str:
    """Map a listener to a free host port, and return the address that it advertises."""
    host_port = find_free_port()
    address = f"127.0.0.1:{host_port}"
    container.with_bind_ports(port, host_port)
    container.with_env(f"ALTAIR_{listener}__ADDR", f"0.0.0.0:{port}")
    container.with_env(f"ALTAIR_{listener}__ADVERTISE", address)
    return address


def find_free_port() -> int:
    """Return a host port that is not in use."""
    with socket.create_server(("", 0)) as probe:
        return int(probe.getsockname()[1])
