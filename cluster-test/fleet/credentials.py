"""Runs the procedures of docs/credentials.md as printed, under the fleet. No client may see an error."""

import argparse
import itertools
import re
import signal
import tempfile
import time
from contextlib import ExitStack, closing
from pathlib import Path

from access_probes import Credential, check_accepted, expecting_revocation
from clients import PARTITIONS, ClientSpec, list_clients
from fleet import Fleet
from fleet_cluster import TARGET_DIR
from harness.cluster import BIN_DIR, BROKERS, Cluster
from harness.wait import TIMEOUT_SECS, eventually
from history import History
from secured_cluster import PROCEDURES, SecuredCluster

RECORDS_PER_SECOND = 0.5
CREATE_RESOURCES = """
altair-cli topic create markers --partitions 3
altair-cli topic create exported --partitions 1
altair-cli acl add --principal role:shop,role:mirror --allow all \\
  --topic '*' --group '*' --subscription '*' --transactional-id '*'
altair-cli acl add --principal role:mirror --allow alter --cluster
# Unlike a role, an ACL for a certificate's subject outlives the user.
altair-cli acl add --principal role:reports --principal CN=ann --allow read --topic feed
altair-cli user create reports --role reports --no-password
altair certs user reports --out certs
for name in shop-1 billing ann bob; do
  altair-cli user create $name --role shop --password-stdin <$name.password
done
altair-cli user create mirror-1 --role mirror --password-stdin <mirror-1.password
ALTAIR_USER=ann ALTAIR_PASSWORD=password-of-ann altair-cli sub create export --topic markers --to exported
standby mirror create main --from "$ALTAIR_ADDR" --topic feed --topic markers --topic exported --users \\
  --source-user mirror-1 --source-password-file mirror-1.password --source-ca trust/ca.crt
for name in reports reports-2 ann; do altair certs user $name --out standby-certs; done
"""


class Applications:
    """The fleet as a deployment. Each release has its own processes, credentials, groups and queues."""

    def __init__(self, cluster: SecuredCluster, specs: list[ClientSpec], *, is_quick: bool) -> None:
        """Start the first release."""
        self.cluster, self.specs, self.user = cluster, specs, "shop-1"
        self.is_quick = is_quick
        self._numbers = itertools.count()
        self._start_release()

    def restart(self) -> None:
        """Start a new release, and stop the previous one when both work."""
        previous = self.fleet
        with self._cleanup:
            self._start_release()
            check_clients(previous)
            for name, client in list(previous.clients.items()):
                if client.spec.role == "webhook":
                    self.cluster.shell(f"altair-cli sub delete {name} --yes")
                else:
                    previous.stop(name)

    def check(self) -> None:
        """Fail unless the running clients work, and so do new ones with the same settings."""
        for name in self._start_clients(is_late=True):
            self.fleet.stop(name)

    def close(self) -> None:
        """Kill the clients."""
        self._cleanup.close()

    def _start_release(self) -> None:
        self.cluster.configure_drivers(self.user, next(self._numbers))
        self._cleanup = ExitStack()
        self.fleet = Fleet(self.cluster, self.specs, RECORDS_PER_SECOND, self._cleanup)
        self._start_clients(is_late=False)

    def _start_clients(self, *, is_late: bool) -> list[str]:
        number = next(self._numbers)
        specs = {f"{spec.name}-{number}": spec for spec in self.specs if spec.is_late == is_late}
        for name, spec in specs.items():
            self.cluster.prepare_client(name, spec)
            self.fleet.start(name, spec, BROKERS[number % len(BROKERS)], PARTITIONS)
        check_clients(self.fleet)
        return list(specs)


def check_clients(fleet: Fleet) -> None:
    """Fail unless each client completes its earlier records and a new one per partition, without errors."""
    now = time.monotonic()

    def list_unfinished(history: History) -> list[int]:
        return (
            []
            if history.errors
            else history.list_stalled_partitions(now) + history.list_pending_partitions(now)
        )

    stuck = fleet.wait_for_clients(list_unfinished, TIMEOUT_SECS)
    errors = {name: client.history.errors for name, client in fleet.clients.items() if client.history.errors}
    assert not errors, f"clients have seen errors: {errors}"
    assert not stuck, f"clients are stuck: {stuck}"


def restart_broker(cluster: Cluster) -> None:
    """Restart the last broker, so that it has to open its connections again."""
    cluster.stop(signal.SIGTERM, cluster.count)
    cluster.start(cluster.count)


def run_under_load(applications: Applications, steps: list[str]) -> None:
    """Follow the steps, and make the clients and the mirror open new connections after each."""
    cluster = applications.cluster
    mirror_changes = "new-certs/broker" if applications.is_quick else "to_brokers|mirror update main"
    for step in steps:
        print(f"  {step.splitlines()[0]}")
        cluster.run_step(step)
        if affects_mirror := re.search(mirror_changes, step):
            restart_broker(cluster.standby)
        if restart := re.search(
            r"Restart the applications(?: one by one as `(.*?)`)?", " ".join(step.split())
        ):
            applications.user = restart[1] or applications.user
            applications.restart()
        else:
            applications.check()
        if affects_mirror:
            cluster.wait_for_mirror()


def log_in_with_certificate(path: str) -> str:
    """Return a command that logs in with the certificate and the key at this path."""
    return f"ALTAIR_USER= ALTAIR_CERT={path}.crt ALTAIR_KEY={path}.key command altair-cli user whoami"


def renew_certificates(applications: Applications, steps: list[str]) -> None:
    """Check that the brokers present a new certificate, and accept both of a client's."""
    cluster = applications.cluster
    cluster.shell("cp -r certs expiring")
    run_under_load(applications, steps)
    cluster.check_certificates()
    for name in ("broker", "reports"):
        cluster.shell(f"! cmp certs/{name}.crt expiring/{name}.crt")
    for directory in ("certs", "expiring"):
        cluster.shell(log_in_with_certificate(f"{directory}/reports"))


def change_ca(applications: Applications, steps: list[str]) -> None:
    """Check that only the new CA remains."""
    cluster = applications.cluster
    run_under_load(applications, steps)
    cluster.check_certificates()
    for address in cluster.addresses("grpc").split(","):
        cluster.shell(f"{log_in_with_certificate('certs/reports')} --addr {address}")
        cluster.shell(f"! {log_in_with_certificate('old-certs/reports')} --addr {address}")


def change_password(applications: Applications, steps: list[str]) -> None:
    """Check that only the new users remain."""
    run_under_load(applications, steps)
    users = set(applications.cluster.shell("altair-cli user list -q").split())
    assert not users & {"shop-1", "mirror-1"}, users
    applications.cluster.wait_for_mirror()


def create_token(cluster: SecuredCluster, login: Credential) -> Credential:
    """Create a token, as anyone with the password can."""
    variables = f"ALTAIR_USER={login.user} ALTAIR_PASSWORD={login.password}"
    return Credential(
        login.user, token=cluster.shell(f"{variables} altair-cli token create {login.user} -o value")
    )


def replace_leaked_credential(applications: Applications, steps: list[str]) -> None:
    """Revoke a password, a token, a certificate, and the password of the mirror that has to copy all that."""
    cluster = applications.cluster
    billing, mirror = (Credential(user, f"password-of-{user}") for user in ("billing", "mirror-2"))
    with expecting_revocation(
        cluster, billing, mirror, Credential("reports"), create_token(cluster, billing)
    ):
        cluster.run_step(steps[0].replace("billing", "mirror-2"))
        outputs = [cluster.run_step(step) for step in steps]
    assert "create_key" in outputs[-1], f"the audit log lacks the thief's token: {outputs[-1]}"
    check_accepted(cluster, Credential("billing", "password-of-new"), Credential("reports-2"))
    cluster.wait_for_mirror()


def remove_person(applications: Applications, steps: list[str]) -> None:
    """Remove a person with every kind of credential and a route, and another while the mirror is paused."""
    cluster = applications.cluster
    ann, bob = (Credential(user, f"password-of-{user}") for user in ("ann", "bob"))
    cluster.shell("altair certs user ann --out certs; standby sub describe export")
    with expecting_revocation(cluster, ann, Credential("ann"), create_token(cluster, ann)):
        output = "\n".join(cluster.run_step(step) for step in steps[:-1])
    cluster.run_step(steps[-1])
    assert re.search(r"SET BY(?s:.*)\nexport .*\bann\b", output), (
        f"no list names the route's author: {output}"
    )
    assert "export" not in cluster.shell("altair-cli sub list -q; standby sub list -q").split()
    if applications.is_quick:
        return
    cluster.shell("standby mirror pause main")
    with expecting_revocation(cluster, bob):
        for command in ("altair-cli", "standby"):
            cluster.run_step(steps[0].replace(" ann ", " bob ").replace("altair-cli", command))
    cluster.shell("standby mirror resume main")


SCENARIOS = {
    "Renew certificates": renew_certificates,
    "Change the CA": change_ca,
    "Change an application's password": change_password,
    "Replace a leaked credential": replace_leaked_credential,
    "Remove a person": remove_person,
}


def main() -> None:
    """Run the procedures in order, on one pair of clusters."""
    parser = argparse.ArgumentParser("just check credentials", description=__doc__)
    parser.add_argument(
        "--clients", default="", metavar="REGEX", help="run only the clients whose names match"
    )
    parser.add_argument("--binary", type=Path, default=BIN_DIR / "altair", help="a broker beside altair-cli")
    parser.add_argument("--output", type=Path, default=TARGET_DIR / "credentials", help="for the logs")
    parser.add_argument("--quick", action="store_true", help="restart the standby once, and pause no mirror")
    options, started_at = parser.parse_args(), time.monotonic()
    specs = [spec for spec in list_clients() if re.search(options.clients, spec.name) and not spec.is_pinned]
    if {spec.is_late for spec in specs} != {False, True}:
        parser.error("--clients must match both a late client and another one")
    assert list(PROCEDURES) == list(SCENARIOS), "each procedure of the page needs a scenario"
    options.output.mkdir(parents=True, exist_ok=True)
    logs = Path(tempfile.mkdtemp(prefix="logs-", dir=options.output))
    print(f"The logs are in {logs}")
    with SecuredCluster(logs, options.binary.absolute()) as cluster, cluster.standby:
        eventually(cluster.create_topics)
        eventually(lambda: cluster.shell("standby cluster health --wait"))
        cluster.shell(CREATE_RESOURCES)
        eventually(cluster.require_spread_leaders)
        with closing(Applications(cluster, specs, is_quick=options.quick)) as applications:
            for title, scenario in SCENARIOS.items():
                print(f"{title} (at {time.monotonic() - started_at:.0f} s)")
                scenario(applications, PROCEDURES[title])
            applications.check()
        # The links between the brokers still date from the first CA.
        restart_broker(cluster)
        cluster.wait_for_health()
        cluster.wait_for_mirror()
    print(f"All procedures have passed with {len(specs)} clients in {time.monotonic() - started_at:.0f} s")


if __name__ == "__main__":
    main()
