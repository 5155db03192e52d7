"""Runs the conformance suite for queue workers. See README.md."""

import argparse
import signal
import sys
import tempfile
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import examples
import scenarios
from cluster import Broker, Cluster
from fixture import ScenarioFixture
from installation import Installation
from support import RestApi, wait_until

ADMIN_PASSWORD = "the-admin-password"
MIN_JOBS = 200
EXAMPLES = [examples.readme_examples, examples.manual_examples, examples.application]
SCENARIOS = [
    scenarios.poison_record,
    scenarios.refused_rejection,
    scenarios.graceful_stop,
    scenarios.lost_lease,
    scenarios.killed_worker,
    scenarios.consumer_on_queue,
]
FAILOVER_SCENARIOS = [scenarios.killed_leader, scenarios.keyed_load]


def parse_arguments() -> argparse.Namespace:
    """Parse and validate the command line."""
    checks: list[Callable[..., object]] = [
        scenarios.slow_handler,
        *EXAMPLES,
        *SCENARIOS,
        *FAILOVER_SCENARIOS,
        scenarios.revoked_credentials,
    ]
    names = [check.__name__ for check in checks]
    workers, programs = ["rust", "python", "asyncio", "js", "go"], ["python", "js", "go"]
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", nargs="+", choices=names, default=names)
    parser.add_argument("--workers", nargs="+", choices=workers, default=workers)
    parser.add_argument("--examples", nargs="+", choices=[*programs, "rust", "java"], default=programs)
    parser.add_argument("--jobs", type=int, default=MIN_JOBS, help="the number of jobs in keyed_load")
    arguments = parser.parse_args()
    if arguments.jobs < MIN_JOBS:
        parser.error(f"--jobs must be at least {MIN_JOBS}")
    return arguments


def secured_cluster() -> Cluster:
    """Return a cluster of one broker that requires authentication."""

    def configure(broker: Broker) -> None:
        broker.settings["security"] = {"enabled": True, "admin": {"password": ADMIN_PASSWORD}}

    cluster = Cluster(1, configure, wait_until_healthy=False)
    cluster.environment = {"ALTAIR_USER": "admin", "ALTAIR_PASSWORD": ADMIN_PASSWORD}
    return cluster


def restart_killed_brokers(cluster: Cluster) -> None:
    """Undo the faults of the previous scenario."""
    for broker in cluster.brokers:
        if broker.process is None:
            cluster.start(broker.number)
            cluster.cli("cluster", "health", "--wait", "--brokers", str(len(cluster.brokers)))


def run_suite(arguments: argparse.Namespace, installation: Installation) -> None:
    """Run the selected checks, and raise an error at the first that fails."""
    drivers = {language: installation.driver(language) for language in arguments.workers}

    @contextmanager
    def open_fixture(name: str, cluster: Cluster) -> Iterator[ScenarioFixture]:
        restart_killed_brokers(cluster)
        with tempfile.TemporaryDirectory() as directory, ExitStack() as processes:
            yield ScenarioFixture(name, RestApi(cluster), drivers, Path(directory), arguments.jobs, processes)
        print(f"passed: {name}", flush=True)

    def run_scenario(scenario: Callable[[ScenarioFixture], None], cluster: Cluster) -> None:
        with open_fixture(scenario.__name__, cluster) as fixture:
            scenario(fixture)

    with Cluster(1) as cluster, ExitStack() as background:
        if (name := scenarios.slow_handler.__name__) in arguments.only:
            fixture = background.enter_context(open_fixture(name, cluster))
            background.enter_context(scenarios.slow_handler(fixture))
        for example in EXAMPLES:
            if example.__name__ in arguments.only:
                example(RestApi(cluster), installation, arguments.examples)
                print(f"passed: {example.__name__}", flush=True)
        for scenario in SCENARIOS:
            if scenario.__name__ in arguments.only:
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
