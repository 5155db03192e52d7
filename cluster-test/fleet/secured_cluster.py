"""The clusters and the operator's directory that docs/credentials.md assumes."""

import os
import re
import shutil
import ssl
import subprocess
from pathlib import Path

from altair_cluster import SMALL_BROKER_SETTINGS, AltairCluster
from harness.cluster import BASE_PORTS, BROKERS, ROOT, Cluster, Document
from harness.wait import RETRY_TIMEOUT_SECS, eventually, require

SETTINGS = SMALL_BROKER_SETTINGS | {
    "tls.mode": "required",
    "security.enabled": "true",
    "security.admin.password_file": "admin.password",
    "groups.initial_rebalance_delay_ms": "0s",
    # An overloaded machine must not cause leader changes, which some clients report as errors.
    "peer.beat_ms": "500ms",
    "peer.dead_ms": "10s",
}
SHELL_OVERRIDES = """
scp() { local to=${*: -1}; to=${to#root@}; cp "${@:1:$#-1}" "${to%:/etc/altair/}/"; }
altair-cli() { [ "$1" = --timeout ] || set -- --timeout 2m "$@"; command altair-cli "$@"; }
"""
CREATE_FILES = """
for name in admin standby shop-{1,2} mirror-{1,2} billing ann bob new; do
  echo "password-of-$name" >$name.password
done
for out in certs standby-certs; do altair certs create --out $out --host localhost; done
for host in altair-{1,2,3}; do mkdir $host; cp certs/{broker.*,ca.crt} $host; done
cp -r standby-certs standby-1
"""
INTRODUCTION, *SECTIONS = (ROOT / "docs/credentials.md").read_text().split("\n## ")
PROCEDURES = {text.partition("\n")[0]: re.split(r"\n\d\. ", text)[1:] for text in SECTIONS}
"""The text of the numbered steps, by heading."""


def extract_commands(text: str) -> str:
    """Return the content of the code blocks."""
    return "".join(re.findall(r"```\w*\n(.*?)```", text, re.S))


class SecuredCluster(AltairCluster):
    """Three brokers and a standby, with TLS and logins. A directory stands in for each `/etc/altair`."""

    def __init__(self, logs: Path, binary: Path) -> None:
        """Create the certificates and the passwords."""
        super().__init__(logs, [binary] * len(BROKERS), SETTINGS)
        self.environment = {
            "ALTAIR_ADDR": self.addresses("grpc"),
            "ALTAIR_USER": "admin",
            "ALTAIR_PASSWORD": "password-of-admin",
        }
        (logs / "standby").mkdir()
        self.standby = Cluster(
            1,
            wait_until_healthy=False,
            binary=binary,
            directory=self.directory,
            logs=logs / "standby",
            base_ports={name: port + 10 for name, port in BASE_PORTS.items()},
        )
        self.standby.settings = self.settings | {"security.admin.password_file": "standby.password"}
        self.hosts = {f"altair-{broker.number}": broker for broker in self.brokers}
        self.hosts["standby-1"] = self.standby.broker(1)
        for host, broker in self.hosts.items():
            broker.settings = {
                "storage.data_dir": f"{host}/data",
                "tls.cert": f"{host}/broker.crt",
                "tls.key": f"{host}/broker.key",
                "tls.ca": f"{host}/ca.crt",
            }
        self.shell("", setup=CREATE_FILES)

    def shell(self, commands: str, setup: str = "") -> str:
        """Run `setup`, the page's definitions and the commands, and return their output."""
        script = SHELL_OVERRIDES + setup + extract_commands(INTRODUCTION) + commands
        script = script.replace("--host ", "--host 127.0.0.1,")
        script = script.replace("standby-1:7400", self.standby.addresses("grpc"))
        result = subprocess.run(
            ["bash", "-euo", "pipefail", "-c", script],
            cwd=self.directory,
            env=os.environ | self.environment | {"PATH": f"{self.binary.parent}:{os.environ['PATH']}"},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=RETRY_TIMEOUT_SECS,
        )
        transcript = f"{commands}\n{result.stdout}{result.stderr}"
        with (self.logs / "commands.log").open("a") as log:
            print(transcript, file=log)
        require(result.returncode == 0, transcript)
        self.tls = ssl.create_default_context(cafile=self.directory / "trust/ca.crt")
        return result.stdout.strip()

    def run_step(self, text: str) -> str:
        """Run the commands of a step, and return their output."""
        return self.shell(extract_commands(text))

    def check_certificates(self) -> None:
        """Fail unless every listener for clients presents the latest certificate."""
        for broker in self.brokers:
            for listener in ("kafka", "grpc", "http"):
                presented = ssl.get_server_certificate(("127.0.0.1", broker.ports[listener]))
                assert presented == (self.directory / "certs/broker.crt").read_text(), (broker, listener)

    def configure_drivers(self, user: str, release: int) -> None:
        """Give the next drivers this user, and their own copy of the current `trust/ca.crt`."""
        ca = str(shutil.copy(self.directory / "trust/ca.crt", self.directory / f"release-{release}.crt"))
        login = {"FLEET_USER": user, "FLEET_PASSWORD": f"password-of-{user}"}
        self.driver_environment = login | {"FLEET_CA": ca, "NODE_EXTRA_CA_CERTS": ca}

    def wait_for_health(self, timeout_secs: float = RETRY_TIMEOUT_SECS) -> None:
        """Wait until the administrator can log in, and the cluster is healthy."""
        eventually(
            lambda: self.shell("altair-cli cluster health --wait --brokers 3"), timeout_secs=timeout_secs
        )

    def wait_for_mirror(self) -> None:
        """Write a record to each broker, and wait until the standby has them."""
        value = os.urandom(8).hex()
        markers: list[Document] = [{"partition": index, "value": value} for index in range(len(BROKERS))]
        self.create("messages/batch", {"topic": "markers", "messages": markers})
        read = "standby consume markers --from earliest"
        eventually(lambda: require(self.shell(read).count(value) >= len(markers), "the mirror does not copy"))
