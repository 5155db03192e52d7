"""Takes a fleet through faults, in one round each."""

import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext, suppress
from dataclasses import dataclass, field
from functools import partial
from subprocess import SubprocessError

from audit import count_stored_values
from background_load import BackgroundLoad
from clients import PARTITIONS, ClientSpec
from faults import Fault
from fleet import Fleet
from fleet_cluster import ADDED_BROKER, Measurements, Roles
from harness.cluster import BROKERS
from harness.wait import TIMEOUT_SECS, UnavailableError, eventually, require
from history import ClientResult, Timeline

MAX_RECOVERY_SECS_FOR_REUSE = 15
"""Altair doubles its backoff each time that it returns a leadership. Beyond this, a new cluster is faster."""
MIN_DRAIN_TIMEOUT_SECS = 60
"""Exceeds a lease and a Kafka session, after which a record that seems lost can still be delivered."""
DISCONNECT_NOTICES = [
    ("librdkafka", "_TRANSPORT"),
    ("js-sdk-subscription", "disconnect"),
    ("go-sdk-subscription", "ALT-7002"),
]
"""These clients call an optional callback when a connection closes, and then reconnect by themselves."""


@dataclass(frozen=True)
class Schedule:
    """The durations of a round."""

    hold_secs: float
    """Only records that are sent this long after the injection count as progress during the fault."""
    late_secs: float
    """The time from the injection to the start of the late clients."""
    deadline_secs: float
    """The time after `hold_secs` at which a client without progress is stuck."""


@dataclass
class RoundResult:
    """The outcome of one fault."""

    fault: str
    logs: str
    roles: Roles = field(default_factory=dict)
    leaders: dict[str, list[int]] = field(default_factory=dict)
    phase_secs: dict[str, float] = field(default_factory=dict)
    measurements: Measurements = field(default_factory=dict)
    clients: dict[str, ClientResult] = field(default_factory=dict)
    stuck: dict[str, list[int]] = field(default_factory=dict)
    producers: dict[str, str] = field(default_factory=dict)
    """Whether each producer that ran during an unclean recovery continues without a restart."""
    problems: list[str] = field(default_factory=list)
    is_reusable: bool = False
    """Whether the cluster and the clients can be used for another round."""

    def list_clients_with_errors(self) -> list[str]:
        """Return the clients that have reported anything other than the end of a connection."""
        return [
            name
            for name, client in self.clients.items()
            if client.errors.keys() - {kind for prefix, kind in DISCONNECT_NOTICES if name.startswith(prefix)}
        ]


class RoundRunner:
    """Runs consecutive rounds on one cluster."""

    def __init__(self, fleet: Fleet, schedule: Schedule, load: BackgroundLoad | None) -> None:
        """Use a fleet that has no clients yet."""
        self.fleet, self.cluster, self.schedule, self.load = fleet, fleet.cluster, schedule, load
        self._round = self._generation = 0
        self._stored: Counter[str] = Counter()

    def run(self, fault: Fault, *, compares_replicas: bool) -> RoundResult:
        """Inject and heal a fault, and check the clients and the stored records."""
        self._round += 1
        result = RoundResult(fault.name, str(self.cluster.logs))
        try:
            with self._phase("prepare", result):
                if self.load and self._round == 1:
                    self.load.fill(self.cluster)
                if self._round == 1:
                    fault.set_up(self.cluster, result.roles)
                eventually(lambda: self._prepare(fault, result), backoff_secs=0.5)
            if fault.lose_data:
                with self._phase("disaster", result):
                    result.measurements |= fault.lose_data(self.fleet, result.roles)
                    self.fleet.allows_fencing = True
            with self.load.running(self.cluster, result.measurements) if self.load else nullcontext():
                injected_at = time.monotonic()
                with self._phase("fault", result), fault.inject(self.cluster, result.roles) as measurements:
                    result.measurements |= measurements or {}
                    self._hold(result)
                    healed_at = time.monotonic()
                with self._phase("recover", result):
                    has_recovered_quickly = fault.is_planned or self._recover(fault, result)
            with self._phase("drain", result):
                cutoff, has_drained = self._drain(result)
            if fault.lose_data:
                result.producers = {
                    spec.name: "needs a restart"
                    if history.list_stalled_partitions(healed_at)
                    else "continues"
                    for spec, history in self.fleet.list_histories().items()
                    if spec.is_producer and not spec.is_late
                }
            with self._phase("audit", result):
                self._audit(Timeline(injected_at, healed_at, cutoff, time.monotonic()), result)
                if compares_replicas:
                    self.cluster.compare_replicas()
            if fault.is_planned:
                self._check_planned_operation(result)
            result.is_reusable = has_recovered_quickly and has_drained
        except (UnavailableError, RuntimeError, OSError, SubprocessError) as error:
            result.problems.append(f"in the phase {list(result.phase_secs)[-1]}: {error}")
        return result

    def _check_planned_operation(self, result: RoundResult) -> None:
        if names := result.list_clients_with_errors():
            result.problems.append(f"errors in a planned operation: {', '.join(names)}")
        for broker in self.cluster.brokers:
            if "a background task keeps failing" in self.cluster.log(broker.number):
                result.problems.append(f"broker {broker.number} has reported a failing task")

    @contextmanager
    def _phase(self, name: str, result: RoundResult) -> Iterator[None]:
        self.fleet.log("phase", name, result.fault, result.roles)
        started = time.monotonic()
        try:
            yield
        finally:
            result.phase_secs[name] = round(time.monotonic() - started, 1)

    def _prepare(self, fault: Fault, result: RoundResult) -> None:
        for name, client in list(self.fleet.clients.items()):
            if not client.spec.is_reused:
                self.fleet.stop(name)
        has_grown = ADDED_BROKER in self.cluster.processes
        result.leaders = self.cluster.find_leaders() if has_grown else self.cluster.require_spread_leaders()
        controller = self.cluster.find_controller()
        # Taking turns slows the growth of each broker's backoff.
        x, y = sorted(set(BROKERS) - {controller}, reverse=self._round % 2 == 0)
        result.roles = {"C": controller, "X": x, "Y": y}
        result.roles["faulty"] = ADDED_BROKER if has_grown else result.roles[fault.faulty_role]
        self._generation += 1
        for spec in self.fleet.specs:
            if self._name_client(spec) not in self.fleet.clients:
                self.cluster.prepare_client(self._name_client(spec), spec)
                if not spec.is_late:
                    self._start_client(spec, result)
        if stalled := self._wait_for_progress(TIMEOUT_SECS):
            raise RuntimeError(f"no progress without a fault: {stalled}")
        current = (self.cluster.find_leaders(), self.cluster.find_controller())
        require(current == (result.leaders, controller), "the leaders keep changing without a fault")

    def _name_client(self, spec: ClientSpec) -> str:
        return spec.name if spec.is_reused else f"{spec.name}-{self._generation}"

    def _start_client(self, spec: ClientSpec, result: RoundResult) -> None:
        faulty = result.roles["faulty"]
        leaders = result.leaders[spec.topic]
        partitions = [leaders.index(faulty)] if spec.is_pinned and faulty in leaders else PARTITIONS
        self.fleet.start(self._name_client(spec), spec, faulty, partitions)

    def _wait_for_progress(self, timeout_secs: float) -> dict[str, list[int]]:
        now = time.monotonic()
        return self.fleet.wait_for_clients(lambda history: history.list_stalled_partitions(now), timeout_secs)

    def _hold(self, result: RoundResult) -> None:
        time.sleep(self.schedule.late_secs)
        for spec in self.fleet.specs:
            if spec.is_late:
                self._start_client(spec, result)
        time.sleep(max(self.schedule.hold_secs - self.schedule.late_secs, 0))
        result.stuck = self._wait_for_progress(self.schedule.deadline_secs)
        if result.stuck:
            result.problems.append(f"stuck during the fault: {', '.join(result.stuck)}")

    def _recover(self, fault: Fault, result: RoundResult) -> bool:
        """Wait for health and for leaders on every broker. Return whether the cluster is worth reusing."""
        reuse_deadline = time.monotonic() + MAX_RECOVERY_SECS_FOR_REUSE
        try:
            self.cluster.wait_for_health()
            self.fleet.log("healthy")
            if fault.lose_data or fault.needs_own_cluster:
                return False
            wait_for_leaders = partial(eventually, self.cluster.require_spread_leaders, backoff_secs=0.5)
            if self._round == 1:
                wait_for_leaders()
            else:
                with suppress(UnavailableError):
                    wait_for_leaders(timeout_secs=reuse_deadline - time.monotonic())
        except (UnavailableError, RuntimeError) as error:
            result.problems.append(f"the cluster has not recovered: {error}")
            return False
        return time.monotonic() < reuse_deadline

    def _drain(self, result: RoundResult) -> tuple[float, bool]:
        # The cutoff includes one record per partition that follows the last leader change.
        recovered_at = time.monotonic()
        time.sleep(1 / self.fleet.rate)
        cutoff = time.monotonic()
        stalled = self.fleet.wait_for_clients(
            lambda history: (
                history.list_stalled_partitions(recovered_at) or history.list_pending_partitions(cutoff)
            ),
            max(self.schedule.deadline_secs, MIN_DRAIN_TIMEOUT_SECS),
        )
        if stalled:
            result.problems.append(f"still waiting after healing: {stalled}")
        return cutoff, not stalled

    def _audit(self, timeline: Timeline, result: RoundResult) -> None:
        stored = count_stored_values(self.cluster)
        if missing := self._stored - stored:
            result.problems.append(f"{missing.total()} records of earlier rounds are missing")
        self._stored = stored
        for spec, history in self.fleet.list_histories().items():
            client = history.finish_round(timeline, stored if spec.is_producer else None)
            result.clients[spec.name] = client
            if client.lost:
                result.problems.append(f"{spec.name} misses acknowledged records, such as {client.lost[0]}")
            if client.aborted_but_visible:
                result.problems.append(f"aborted records are visible: {client.aborted_but_visible}")
            if client.duplicated and spec.is_idempotent:
                result.problems.append(f"records of {spec.name} are stored twice")
            if client.reordered and spec.keeps_order:
                result.problems.append(f"records of {spec.name} are out of order: {client.reordered}")
