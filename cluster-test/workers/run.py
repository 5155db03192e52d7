"""Runs the conformance suite for queue workers and producers. See README.md."""

import argparse
import os
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import examples
import isolation_scenarios
import job_scenarios
import network_scenarios
import prefetch_scenarios
import producer_load_scenarios
import producer_scenarios
import scenarios
from fixture import ScenarioFixture
from harness.cluster import BIN_DIR, ROOT, Broker, Cluster
from harness.report import reporting_failure
from harness.rest_api import RestApi
from harness.wait import wait_until
from installation import Installation

ADMIN_PASSWORD = "the-admin-password"
MIN_JOBS = 200
# The last release without crash isolation.
OLD_RELEASE = "4d419b84"
EXAMPLES = [examples.readme_examples, examples.manual_examples, examples.application]
# These scenarios mostly wait, so they run in other threads beside the rest.
BACKGROUND_SCENARIOS = [
    isolation_scenarios.crashes_among_failures,
    prefetch_scenarios.slow_handler,
    job_scenarios.hung_handlers,
    isolation_scenarios.hanging_suspect,
    prefetch_scenarios.crashing_job,
    prefetch_scenarios.crashing_keyed_job,
    network_scenarios.dropped_connections,
    prefetch_scenarios.stale_prefetch,
    isolation_scenarios.held_suspects,
    isolation_scenarios.suspect_beside_overdue_job,
    isolation_scenarios.killed_deployments,
    isolation_scenarios.slow_restart,
    job_scenarios.overdue_redelivery,
    job_scenarios.overdue_keyed_redelivery,
]
BACKGROUND_THREADS = 4
SCENARIOS = [
    scenarios.poison_record,
    scenarios.refused_rejection,
    scenarios.graceful_stop,
    scenarios.lost_lease,
    scenarios.killed_worker,
    scenarios.consumer_on_queue,
    prefetch_scenarios.prefetch_limit,
    isolation_scenarios.concurrent_last_attempts,
    job_scenarios.time_limit,
    job_scenarios.overdue_handler,
    job_scenarios.blocked_stop,
    job_scenarios.exiting_handler,
    job_scenarios.queue_priority,
    network_scenarios.false_success,
    network_scenarios.proxy_errors,
    network_scenarios.untrusted_address,
    producer_scenarios.shared_requests,
    producer_scenarios.gateway_without_shared_requests,
    producer_scenarios.invalid_records,
    producer_scenarios.cancelled_calls,
    producer_scenarios.repeated_requests,
    producer_scenarios.separate_backoffs,
    producer_scenarios.bounded_memory,
    producer_load_scenarios.sequential_calls,
]
RESTART_SCENARIOS = [isolation_scenarios.restarted_single_broker, isolation_scenarios.redelivered_keyed_job]
# These fill the memory for queues, which is a share of the broker's memory.
LOW_MEMORY_SCENARIOS = [scenarios.blocking_key]
# The old release creates the cluster for these. The value is True if the cluster is then upgraded.
UPGRADE_SCENARIOS = {
    isolation_scenarios.old_broker: False,
    isolation_scenarios.unfinalized_upgrade: True,
    producer_scenarios.separate_requests: False,
    producer_scenarios.unfinalized_separate_requests: True,
}
FAILOVER_SCENARIOS = [
    scenarios.rolling_restart,
    scenarios.killed_leader,
    scenarios.keyed_load,
    producer_scenarios.unavailable_partition,
    producer_scenarios.added_partitions,
    producer_load_scenarios.concurrent_calls,
]


def parse_arguments() -> argparse.Namespace:
    """Parse and validate the command line."""
    checks: list[Callable[..., object]] = [
        *BACKGROUND_SCENARIOS,
        *EXAMPLES,
        *SCENARIOS,
        *RESTART_SCENARIOS,
        *LOW_MEMORY_SCENARIOS,
        *UPGRADE_SCENARIOS,
        *FAILOVER_SCENARIOS,
        scenarios.revoked_credentials,
    ]
    names = [check.__name__ for check in checks]
    workers, programs = ["rust", "python", "asyncio", "js", "go"], ["python", "js", "go"]
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", nargs="+", choices=names, default=names)
    parser.add_argument("--workers", nargs="+", choices=workers, default=workers)
    parser.add_argument("--examples", nargs="+", choices=[*programs, "rust", "java"], default=programs)
    parser.add_argument(
        "--jobs", type=int, default=MIN_JOBS, help="the number of jobs under load and crashes"
    )
    parser.add_argument("--long-job", type=int, default=15, help="the job's least seconds in rolling_restart")
    parser.add_argument("--calls", type=int, default=5000, help="the produce calls per SDK under faults")
    arguments = parser.parse_args()
    if arguments.jobs < MIN_JOBS:
        parser.error(f"--jobs must be at least {MIN_JOBS}")
    return arguments


class LowMemoryCluster(Cluster):
    """A cluster whose brokers find a memory limit of 512 MiB, which is not enforced."""

    def command(self, broker: Broker) -> list[str]:
        """Run the broker in a mount namespace with its own cgroup files."""
        script = (
            f'mount -t tmpfs limit /sys/fs/cgroup; echo {512 << 20} >/sys/fs/cgroup/memory.max; exec "$@"'
        )
        as_root = [] if os.geteuid() == 0 else ["--map-root-user"]
        return ["unshare", "--mount", *as_root, "sh", "-ec", script, "sh", *super().command(broker)]


def secured_cluster() -> Cluster:
    """Return a cluster of one broker that requires authentication."""

    def configure(broker: Broker) -> None:
        broker.settings |= {"security.enabled": "true", "security.admin.password": ADMIN_PASSWORD}

    cluster = Cluster(1, configure, wait_until_healthy=False)
    cluster.environment = {"ALTAIR_USER": "admin", "ALTAIR_PASSWORD": ADMIN_PASSWORD}
    return cluster


def use_old_release(broker: Broker) -> None:
    """Give the broker the old release's binary, which is built if it is not cached."""
    path = subprocess.check_output([ROOT / "cluster-test/released-broker", OLD_RELEASE], text=True)
    broker.binary = Path(path.strip())


def restart_killed_brokers(cluster: Cluster) -> None:
    """Undo the faults of the previous scenario."""
    for broker in cluster.brokers:
        if broker.process is None:
            cluster.start(broker.number)
            cluster.wait_for_health()


def run_suite(arguments: argparse.Namespace, installation: Installation) -> None:
    """Run the selected checks, and raise an error at the first that fails."""
    drivers = {language: installation.driver(language) for language in arguments.workers}

    def run_scenario(scenario: Callable[[ScenarioFixture], None], cluster: Cluster) -> None:
        restart_killed_brokers(cluster)
        name, api, start = scenario.__name__, RestApi(cluster), time.monotonic()
        with tempfile.TemporaryDirectory() as directory, ExitStack() as processes:
            sizes = arguments.jobs, arguments.long_job, arguments.calls
            fixture = ScenarioFixture(name, api, drivers, Path(directory), *sizes, processes)
            with reporting_failure(name):
                scenario(fixture)
        print(f"passed: {name} ({time.monotonic() - start:.0f} s)", flush=True)

    with Cluster(1) as cluster, ExitStack() as cleanup:
        threads = ThreadPoolExecutor(BACKGROUND_THREADS)
        cleanup.callback(threads.shutdown, cancel_futures=True)
        background = [
            threads.submit(run_scenario, scenario, cluster)
            for scenario in BACKGROUND_SCENARIOS
            if scenario.__name__ in arguments.only
        ]
        for example in EXAMPLES:
            if example.__name__ in arguments.only:
                with reporting_failure(example.__name__):
                    example(RestApi(cluster), installation, arguments.examples)
                print(f"passed: {example.__name__}", flush=True)
        for scenario in SCENARIOS:
            if scenario.__name__ in arguments.only:
                run_scenario(scenario, cluster)
        for future in background:
            future.result()
        for scenario in RESTART_SCENARIOS:
            if scenario.__name__ in arguments.only:
                run_scenario(scenario, cluster)
    for scenario in LOW_MEMORY_SCENARIOS:
        if scenario.__name__ in arguments.only:
            with LowMemoryCluster(1) as cluster:
                run_scenario(scenario, cluster)
    for scenario, is_upgraded in UPGRADE_SCENARIOS.items():
        if scenario.__name__ in arguments.only:
            with Cluster(1, use_old_release) as cluster:
                # An unused cluster can start at the new binary's feature level.
                cluster.cli("topic", "create", "existing")
                cluster.kill(1)
                if is_upgraded:
                    cluster.brokers[0].binary = BIN_DIR / "altair"
                run_scenario(scenario, cluster)
    if selected := [scenario for scenario in FAILOVER_SCENARIOS if scenario.__name__ in arguments.only]:
        with Cluster(3) as cluster:
            for scenario in selected:
                run_scenario(scenario, cluster)
    if scenarios.revoked_credentials.__name__ in arguments.only:
        with secured_cluster() as cluster:
            wait_until("the administrator exists", lambda: cluster.run("user", "list").returncode == 0)
            run_scenario(scenarios.revoked_credentials, cluster)


if __name__ == "__main__":
    # Exiting with an exception also ends the child processes.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    with tempfile.TemporaryDirectory(prefix="altair-workers-") as application_dir:
        run_suite(parse_arguments(), Installation(Path(application_dir)))
