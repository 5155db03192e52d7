"""The faults and operations. To add one, write a context manager and list it in one of the `GROUPS`."""

import signal
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, contextmanager, nullcontext
from dataclasses import dataclass, replace
from functools import partial

import planned_operations as planned
from fleet import Fleet
from fleet_cluster import FleetCluster, Measurements, Roles
from shapes import Shape, list_shapes
from unclean_recovery import lose_majority_and_recover, replace_lost_brokers
from zone_loss import lose_zone, set_up_zones

Step = Callable[[FleetCluster, Roles], Measurements | None]

FLAP_SECS = 2


@dataclass(frozen=True)
class Fault:
    """Something that happens to a cluster. Entering `inject` causes it, and leaving heals it."""

    name: str
    faulty_role: str
    inject: Callable[[FleetCluster, Roles], AbstractContextManager[Measurements | None]]
    set_up: Step = lambda *_: None
    """Prepares a new cluster for the measurement."""
    is_planned: bool = False
    """No client may report an error in a planned operation."""
    follows: str = ""
    """The planned operation whose cluster it can continue to use, because that has added little data."""
    starts_with_last_release: bool = False
    needs_altair: bool = False
    needs_own_cluster: bool = False
    lose_data: Callable[[Fleet, Roles], Measurements] | None = None
    """A disaster and its recovery, which precede `inject`. They may fence transactional producers."""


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
def run_steps(steps: list[Step], cluster: FleetCluster, roles: Roles) -> Iterator[Measurements]:
    """Run a procedure until the leaders have moved back."""
    started, measurements = time.monotonic(), Measurements()
    for step in steps:
        measurements |= step(cluster, roles) or {}
    cluster.wait_until_balanced()
    yield measurements | {"duration_secs": round(time.monotonic() - started)}


def define_planned(name: str, *steps: Step, follows: str = "") -> Fault:
    """Return a planned operation."""
    return Fault(name, "X", partial(run_steps, list(steps)), is_planned=True, follows=follows)


PLANNED_OPERATIONS = [
    replace(
        define_planned("rolling-upgrade", planned.upgrade_brokers),
        starts_with_last_release=True,
        needs_altair=True,
    ),
    define_planned("baseline", planned.do_nothing, follows="rolling-upgrade"),
    define_planned("rolling-restart", partial(planned.restart_brokers, "XYC"), follows="baseline"),
    define_planned("outage", planned.begin_outage, planned.catch_up, follows="rolling-restart"),
    define_planned("new-disk", planned.erase_disk, planned.catch_up),
    define_planned("add-broker", planned.add_broker),
    replace(define_planned("remove-broker", planned.remove_broker), set_up=planned.add_broker),
]
INTERRUPTED_COPIES = [
    Fault(name, "X", partial(run_steps, [stop, planned.catch_up_with_kills]), needs_altair=True)
    for name, stop in [
        ("outage-with-kills", planned.begin_outage),
        ("new-disk-with-kills", planned.erase_disk),
    ]
]
OPERATIONS = [
    Fault("none", "X", lambda *_: nullcontext()),
    Fault("kill", "X", partial(stop_broker, signal.SIGKILL)),
    Fault("kill-controller", "C", partial(stop_broker, signal.SIGKILL)),
    Fault("pause", "X", pause_broker),
    Fault("pause-controller", "C", pause_broker),
    Fault("restart", "X", partial(run_steps, [partial(planned.restart_brokers, "X")])),
    Fault("restart-controller", "C", partial(run_steps, [partial(planned.restart_brokers, "C")])),
    Fault("flapping-link", "X", flap_link),
    Fault("zone-loss", "X", lose_zone, set_up=set_up_zones, needs_altair=True, needs_own_cluster=True),
]
DISASTERS = [
    Fault(name, "X", replace_lost_brokers, needs_altair=True, lose_data=lose_data)
    for name, lose_data in [
        ("unclean-recovery", partial(lose_majority_and_recover, pauses_clients=False)),
        ("unclean-recovery-paused", partial(lose_majority_and_recover, pauses_clients=True)),
    ]
]
GROUPS = {
    "operations": OPERATIONS,
    "planned": PLANNED_OPERATIONS,
    "interrupted": INTERRUPTED_COPIES,
    "disasters": DISASTERS,
}


def select_faults(name: str, actions: list[str]) -> list[Fault]:
    """Resolve the name of a fault or a group, or a list of links. A shape yields one fault per action."""
    if operations := [fault for group in GROUPS for fault in GROUPS[group] if name in (fault.name, group)]:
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
