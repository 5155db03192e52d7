"""The faults and operations. To add one, write a context manager and list it in `OPERATIONS`."""

import signal
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, contextmanager, nullcontext
from dataclasses import dataclass
from functools import partial

from fleet_cluster import FleetCluster
from shapes import Shape, list_shapes

Roles = dict[str, int]
"""The brokers by their roles C, X and Y. `faulty` repeats one of them."""

FLAP_SECS = 2


@dataclass(frozen=True)
class Fault:
    """Something that happens to a cluster. Entering `inject` causes it, and leaving heals it."""

    name: str
    faulty_role: str
    inject: Callable[[FleetCluster, Roles], AbstractContextManager[None]]


@contextmanager
def block_links(shape: Shape, action: str, cluster: FleetCluster, roles: Roles) -> Iterator[None]:
    """Drop or reject the packets of a shape."""
    links = [(roles[link[0]], roles[link[-1]]) for link in shape.links]
    cluster.firewall.block(links, by_packet=shape.by_packet, reject=action == "reject")
    yield
    if not cluster.firewall.count_blocked_packets():
        raise RuntimeError("the firewall has blocked no packet")
    cluster.firewall.heal()


@contextmanager
def flap_link(cluster: FleetCluster, roles: Roles) -> Iterator[None]:
    """Break and restore the link between X and the controller, again and again."""
    stopped = threading.Event()

    def flap() -> None:
        while not stopped.is_set():
            links = [(roles["X"], roles["C"]), (roles["C"], roles["X"])]
            cluster.firewall.block(links, by_packet=False, reject=False)
            stopped.wait(FLAP_SECS)
            cluster.firewall.heal()
            stopped.wait(FLAP_SECS)

    with ThreadPoolExecutor() as executor:
        flapping = executor.submit(flap)
        try:
            yield
        finally:
            stopped.set()
        flapping.result()


@contextmanager
def stop_broker(how: signal.Signals, cluster: FleetCluster, roles: Roles) -> Iterator[None]:
    """End a broker with a signal. Healing starts it again."""
    cluster.stop(how, roles["faulty"])
    yield
    cluster.start(roles["faulty"])


@contextmanager
def pause_broker(cluster: FleetCluster, roles: Roles) -> Iterator[None]:
    """Suspend a broker's process."""
    cluster.processes[roles["faulty"]].send_signal(signal.SIGSTOP)
    yield
    cluster.processes[roles["faulty"]].send_signal(signal.SIGCONT)


@contextmanager
def restart_brokers(order: str, cluster: FleetCluster, roles: Roles) -> Iterator[None]:
    """Restart the brokers with these roles gracefully, and wait for health after each."""
    for role in order:
        cluster.stop(signal.SIGTERM, roles[role])
        cluster.start(roles[role])
        cluster.wait_for_health()
    yield


OPERATIONS = [
    Fault("none", "X", lambda *_: nullcontext()),
    Fault("kill", "X", partial(stop_broker, signal.SIGKILL)),
    Fault("kill-controller", "C", partial(stop_broker, signal.SIGKILL)),
    Fault("pause", "X", pause_broker),
    Fault("pause-controller", "C", pause_broker),
    Fault("restart", "X", partial(restart_brokers, "X")),
    Fault("restart-controller", "C", partial(restart_brokers, "C")),
    Fault("rolling-restart", "X", partial(restart_brokers, "XYC")),
    Fault("flapping-link", "X", flap_link),
]


def select_faults(name: str, actions: list[str]) -> list[Fault]:
    """Resolve the name of a fault or a group, or a list of links. A shape yields one fault per action."""
    if operations := [fault for fault in OPERATIONS if name in (fault.name, "operations")]:
        return operations
    shapes = [
        shape
        for shape in list_shapes()
        if name in (shape.name, "shapes", "packets" if shape.by_packet else "connections")
    ]
    return [
        Fault(f"{shape.name} ({action})", shape.faulty_role, partial(block_links, shape, action))
        for shape in shapes or [Shape.parse(name)]
        for action in actions
    ]
