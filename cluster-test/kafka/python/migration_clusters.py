"""The two clusters of the migration test, and the guide whose commands the test runs."""

import json
import os
import re
import shutil
import subprocess
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

from harness import wait
from harness.cluster import BASE_PORTS, Cluster

HERE = Path(__file__).resolve().parent
TIMEOUT_S = 180
KAFKA = "127.0.0.1:19092"
"""Kafka's listener without authentication, which the test's own clients use."""
SECURE_KAFKA = "localhost:19292"
"""Kafka's SASL_SSL listener."""
MTLS_KAFKA = "localhost:19392"
"""Kafka's SSL listener, which requires a client certificate."""
ALTAIR = "127.0.0.1:9092"
PASSWORD = "correct-horse"

wait_until = partial(wait.wait_until, timeout_secs=TIMEOUT_S, backoff_secs=0.3)


class KafkaCluster:
    """Apache Kafka with two more listeners: one requires TLS and SASL, the other a client certificate."""

    def __init__(self, installation: Path, directory: Path, brokers: int) -> None:
        """Write the configuration, and the files that the guide's commands expect in `directory`."""
        self.directory, self.brokers = directory / "kafka", brokers
        self.directory.mkdir()
        for name in ("libraries", "installed"):
            (self.directory / name).symlink_to(installation / name)
        certs = directory / "certs"
        for authority in (certs, directory / "other-ca"):
            command = ["altair", "certs", "create", "--out", str(authority), "--host", "localhost"]
            subprocess.run(command, check=True, capture_output=True)
            command = ["altair", "certs", "user", "mirror", "--out", str(authority)]
            subprocess.run(command, check=True, capture_output=True)
        keystore = certs / "keystore.pem"
        keystore.write_text((certs / "broker.key").read_text() + (certs / "broker.crt").read_text())
        shutil.copy(certs / "ca.crt", directory / "kafka-ca.crt")
        (directory / "password.txt").write_text(f"{PASSWORD}\n")
        plain = "org.apache.kafka.common.security.plain.PlainLoginModule required"
        scram = "org.apache.kafka.common.security.scram.ScramLoginModule required;"
        (directory / "admin.properties").write_text(
            "security.protocol=SASL_SSL\nsasl.mechanism=PLAIN\n"
            f'sasl.jaas.config={plain} username="admin" password="{PASSWORD}";\n'
            "ssl.truststore.type=PEM\nssl.truststore.location=kafka-ca.crt\n"
        )
        protocols = "PLAINTEXT:PLAINTEXT,SASL_SSL:SASL_SSL,SSL:SSL,CONTROLLER:PLAINTEXT"
        for index in range(brokers):
            listeners = f"PLAINTEXT://127.0.0.1:{19092 + index},SASL_SSL://localhost:{19292 + index}"
            listeners += f",SSL://localhost:{19392 + index}"
            users = f'user_admin="{PASSWORD}" user_mirror="{PASSWORD}"'
            settings = {
                "listeners": f"{listeners},CONTROLLER://127.0.0.1:{19192 + index}",
                "advertised.listeners": listeners,
                "listener.security.protocol.map": protocols,
                "sasl.enabled.mechanisms": "PLAIN,SCRAM-SHA-256,SCRAM-SHA-512",
                "listener.name.sasl_ssl.plain.sasl.jaas.config": f"{plain} {users};",
                "listener.name.sasl_ssl.scram-sha-256.sasl.jaas.config": scram,
                "listener.name.sasl_ssl.scram-sha-512.sasl.jaas.config": scram,
                "ssl.keystore.type": "PEM",
                "ssl.keystore.location": keystore,
                "listener.name.ssl.ssl.client.auth": "required",
                "ssl.truststore.type": "PEM",
                "ssl.truststore.location": certs / "ca.crt",
                "ssl.principal.mapping.rules": "RULE:^CN=([^,]+).*$/$1/",
                "super.users": "User:ANONYMOUS;User:admin",
                # Sessions expire several times during a migration.
                "connections.max.reauth.ms": 10_000,
                "auto.create.topics.enable": "false",
                "group.initial.rebalance.delay.ms": 0,
                "log.cleaner.backoff.ms": 200,
                "log.cleaner.dedupe.buffer.size": 4 << 20,
                "log.retention.hours": 1000,
            }
            text = "".join(f"{key}={value}\n" for key, value in settings.items())
            (self.directory / f"{index + 1}.overrides").write_text(text)

    def control(self, *arguments: str) -> None:
        """Run a command of the `oracle` script, such as `start` or `kill 2`."""
        environment = {**os.environ, "BROKERS": str(self.brokers), "PORT": "19092"}
        subprocess.run([HERE.parent / "oracle", self.directory, *arguments], env=environment, check=True)


class AltairCluster(Cluster):
    """Altair brokers whose Kafka listeners start at port 9092."""

    def __init__(self, directory: Path, brokers: int) -> None:
        """Start the brokers."""
        super().__init__(
            brokers, binary=Path("altair"), directory=directory, base_ports=BASE_PORTS | {"kafka": 9091}
        )
        # Like the guide, the test uses the binaries in PATH with their defaults.
        self.settings, self.cli_options = {}, []
        os.environ["ALTAIR_ADDR"] = self.addresses("grpc")
        self.start(*range(1, brokers + 1))

    def run(self, *arguments: str, **environment: str) -> subprocess.CompletedProcess[str]:
        """Run `altair-cli` with the words of the arguments."""
        return super().run(*" ".join(arguments).split(), **environment)

    def wait_for_topics(
        self, mirror: str, topics: list[str], condition: Callable[[dict[str, Any]], object]
    ) -> None:
        """Wait until the status of each of a mirror's topics meets a condition."""

        def is_met() -> bool:
            result = self.run(f"mirror status {mirror} -o json")
            statuses = json.loads(result.stdout)["topics"] if result.returncode == 0 else []
            return set(topics) <= {status["topic"] for status in statuses if condition(status)}

        try:
            wait_until(f"{topics} have the expected status", is_met)
        except wait.UnavailableError:
            print(self.cli(f"mirror status {mirror}"))
            raise


class Guide:
    """The shell commands of the migration guide, by section."""

    def __init__(self, directory: Path) -> None:
        """Read the guide. Its commands run in `directory`."""
        self.directory = directory
        self.remaining: dict[str, str] = {}
        for section in (HERE.parents[2] / "docs/migrating-from-kafka.md").read_text().split("\n## "):
            if blocks := re.findall(r"```sh\n(.*?)```", section, re.DOTALL):
                self.remaining[section.partition("\n")[0]] = "".join(blocks)

    def run(self, heading: str) -> str:
        """Run the commands of a section as written, except for Kafka's address, and return their output."""
        script = self.remaining.pop(heading).replace("kafka-1:9093", SECURE_KAFKA)
        result = subprocess.run(
            ["bash", "-euc", script],
            cwd=self.directory,
            stdout=subprocess.PIPE,
            text=True,
            timeout=TIMEOUT_S,
            check=True,
        )
        print(f"== {heading}\n{result.stdout}", flush=True)
        return result.stdout
