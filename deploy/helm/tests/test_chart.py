"""Installs and upgrades the chart, and connects clients to the brokers that it configures."""

import json
import tempfile
import unittest
from pathlib import Path

import api_server
import nodes
from api_server import CHART, Release, run, wait_for

EXAMPLES = CHART.parent / "values"
PREVIOUS_RELEASE = "8ed96b16"
SWITCHES = "--set=security.enabled=true,externalAccess.enabled=true,ingress.enabled=true"


def stop(process):
    process.kill()
    process.wait()


def extract_previous_chart():
    run(
        "git -C",
        CHART.parents[2],
        "archive",
        "-o",
        Path("previous.tar").resolve(),
        PREVIOUS_RELEASE,
        "deploy",
    )
    run("tar -xf previous.tar")
    return "deploy/helm/altair"


def create_certificate(name: str, issuer: str = "", hosts: str = "") -> None:
    """Creates a CA or, with `hosts`, a certificate followed by its issuer, as cert-manager does."""
    command = (
        "openssl req -x509 -config /dev/null -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 90"
    )
    command += f" -subj /CN={name} -keyout {name}.key -out {name}.crt"
    command += f" -CA {issuer}.crt -CAkey {issuer}.key" if issuer else ""
    run(command, "-addext", f"subjectAltName={hosts}" if hosts else "basicConstraints=critical,CA:TRUE")
    if hosts:
        Path(f"{name}.crt").write_text(Path(f"{name}.crt").read_text() + Path(f"{issuer}.crt").read_text())


def setUpModule():
    directory = tempfile.TemporaryDirectory()
    unittest.addModuleCleanup(directory.cleanup)
    for process in api_server.start(directory.name):
        unittest.addModuleCleanup(stop, process)
    nodes.create_network()


class ChartTest(unittest.TestCase):
    def install(self, namespace, *args, chart=CHART):
        release = Release(namespace)
        release.upgrade(*args, chart=chart)
        self.addCleanup(release.helm, "uninstall altair")
        return release


class Installation(ChartTest):
    def test_api_server_accepts_every_example(self):
        release = Release("examples")
        options = [f"--values={path}" for path in EXAMPLES.glob("*.yaml")]
        options += [f"--set={key}.enabled=true" for key in ("security", "externalAccess", "ingress")]
        options += [
            f"{SWITCHES},externalAccess.type=LoadBalancer,externalAccess.hosts.2=2001:db8::2,replicas=12"
        ]
        create = "create --dry-run=server --validate=strict --warnings-as-errors -f -"
        for option in options:
            with self.subTest(option):
                release.kubectl(create, release.helm("template altair", CHART, option))
        release.kubectl(create, (CHART.parents[1] / "kubernetes/altair.yaml").read_text())

    def test_credentials_survive_scaling_and_reinstallation(self):
        release = self.install("credentials", SWITCHES)

        def state():
            credentials = [nodes.read_secret(release, name) for name in ("altair-admin", "altair-ca")]
            return credentials, release.get("statefulset/altair")["spec"]["template"]

        before = state()
        release.upgrade(SWITCHES, "--set=replicas=5")
        self.assertEqual(state(), before, "scaling must not restart the brokers either")
        release.get("service/altair-5-external")
        release.helm("uninstall altair")
        release.upgrade(SWITCHES)
        self.assertEqual(state(), before)
        with self.assertRaisesRegex(AssertionError, "immutable"):
            release.kubectl("apply -f -", release.helm("template altair", CHART, SWITCHES))

    def test_previous_chart_upgrades_with_the_same_configuration(self):
        chart = extract_previous_chart()
        for name, option in {
            "secured": "--values=deploy/helm/values/secured.yaml",
            "password": "--set=security.secret=mine",
        }.items():
            release = self.install(name, option, chart=chart)
            before = release.get("configmap/altair")["data"]
            release.upgrade("--reuse-values")
            self.assertEqual(release.get("statefulset/altair")["spec"]["minReadySeconds"], 10)
            self.assertEqual(release.get("pdb/altair")["spec"]["unhealthyPodEvictionPolicy"], "AlwaysAllow")
            self.assertEqual(release.get("configmap/altair")["data"], before)
            brokers, clients = release.get("networkpolicy/altair")["spec"]["ingress"]
            self.assertEqual(
                brokers["from"], [{"podSelector": release.get("statefulset/altair")["spec"]["selector"]}]
            )
            self.assertEqual([port["port"] for port in clients["ports"]], [7400, 8080, 9092])
        release.upgrade("--reuse-values", SWITCHES, "--set=updateStrategy.type=OnDelete")

    def test_remote_storage_uses_a_service_account_or_a_secret(self):
        release = self.install("tiered", f"--values={EXAMPLES / 'tiered.yaml'}")
        self.assertIn("s3://altair-data/prod", release.get("configmap/altair")["data"]["altair.yaml"])
        pod = release.get("statefulset/altair")["spec"]["template"]["spec"]
        account = release.get(f"serviceaccount/{pod['serviceAccountName']}")
        self.assertIn("eks.amazonaws.com/role-arn", account["metadata"]["annotations"])
        self.assertNotIn("Egress", release.get("networkpolicy/altair")["spec"]["policyTypes"])
        release.upgrade("--reuse-values", "--set=remoteStorage.secret=s3")
        variables = release.get("statefulset/altair")["spec"]["template"]["spec"]["containers"][0]["env"]
        self.assertIn({"name": "AWS_REGION", "value": "eu-west-1"}, variables)
        for key in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"):
            self.assertIn({"name": key, "valueFrom": {"secretKeyRef": {"name": "s3", "key": key}}}, variables)

    def test_upgrade_fails_if_it_could_stop_a_second_broker(self):
        release = self.install("rollout", "--set=updateStrategy.rollingUpdate.partition=1")
        release.kubectl("create serviceaccount default")
        for number in nodes.BROKERS:
            release.kubectl(f"run altair-{number} --image=altair")

        def set_ready(*ready):
            statuses = {"statefulset/altair": {"replicas": 3, "readyReplicas": len(ready)}}
            for number in nodes.BROKERS:
                condition = {"type": "Ready", "status": str(number in ready)}
                statuses[f"pod/altair-{number}"] = {"conditions": [condition]}
            for name, status in statuses.items():
                patch = f"patch {name} --subresource=status --patch-file=/dev/stdin"
                release.kubectl(patch, json.dumps({"status": status}))

        set_ready(2, 3)
        with self.assertRaisesRegex(AssertionError, "altair-1 is not ready"):
            release.upgrade()
        release.upgrade("--set=updateStrategy.type=OnDelete")
        release.upgrade("--set=allowUnreadyUpgrade=true")
        for ready in [(1, 2), (), (1, 2, 3)]:
            set_ready(*ready)
            release.upgrade()

    def assert_downgrade_fails(self, release, features, *args):
        message = f"would turn off {features}\\. (?s:.*)helm -n {release.namespace} get values altair"
        with self.assertRaisesRegex(AssertionError, message):
            release.upgrade(*args)

    def test_security_downgrade_fails_unless_allowed(self):
        secured = "--set=security.enabled=true,encryption.secret=keys"
        features = "TLS, authentication, encryption at rest"
        for namespace, chart in {"current": CHART, "previous": extract_previous_chart()}.items():
            with self.subTest(namespace):
                release = self.install(namespace, secured, chart=chart)
                self.assert_downgrade_fails(release, features, "--set=replicas=5")
                # The procedure for expanding volumes deletes the StatefulSet while its pods keep running.
                release.kubectl("delete statefulset altair")
                self.assert_downgrade_fails(release, features, "--set=storage.size=200Gi")
                Path("saved.yaml").write_text(release.helm("get values altair -o yaml"))
                release.upgrade("--values=saved.yaml", "--set=replicas=5")
                release.upgrade("--reuse-values", "--set=replicas=4")
                release.helm("template altair --is-upgrade", CHART)
                release.upgrade("--set=allowSecurityDowngrade=true")
                self.assertNotIn("tls:", release.get("configmap/altair")["data"]["altair.yaml"])
                release.upgrade("--set=replicas=5")

    def test_security_downgrade_is_detected_in_every_source_of_settings(self):
        release = self.install("sources")
        key = {"name": "ALTAIR_ENCRYPTION__KEYS", "valueFrom": {"secretKeyRef": {"name": "a", "key": "b"}}}
        secured = {"security": {"enabled": True}}
        disabled = {"name": "ALTAIR_SECURITY__ENABLED", "value": "false"}
        for features, before, after in [
            ("TLS", secured, {"security": {"secret": "mine"}}),
            ("TLS", secured, {**secured, "config": {"tls": {"mode": False}}}),
            ("TLS", {"config": {"tls": {"mode": "both"}}}, {}),
            ("the rejection of plaintext connections", secured, {**secured, "config": {"tls.mode": "both"}}),
            ("authentication", secured, {"tls": {"certManager": {"enabled": True}}}),
            ("authentication", secured, {**secured, "config": {"security.enabled": False}}),
            ("authentication", secured, {**secured, "extraEnv": [disabled]}),
            ("encryption at rest", {"config": {"Encryption": {"keys-command": ["/keys"]}}}, {}),
            ("encryption at rest", {"extraEnv": [key]}, {}),
            ("networkPolicy.clients", {"networkPolicy": {"clients": [{"podSelector": {}}]}}, {}),
        ]:
            with self.subTest(before=before, after=after):
                Path("before.json").write_text(json.dumps(before))
                Path("after.json").write_text(json.dumps(after))
                release.upgrade("--values=before.json", "--set=allowSecurityDowngrade=true")
                self.assert_downgrade_fails(release, features, "--values=after.json", "--set=replicas=3")
                release.upgrade("--values=before.json")

    def test_security_downgrade_check_accepts_migrations(self):
        release = self.install("migrations")
        for values in [
            "security.enabled=true,config.tls.mode=both,config.security.enabled=false",
            "security.enabled=true,encryption.secret=keys,networkPolicy.clients[0].ipBlock.cidr=10.0.0.0/8",
            "security.secret=a,tls.secret=b,config.encryption.keys_command={/keys},networkPolicy.enabled=false",
        ]:
            release.upgrade("--set", values)

    def test_clients_ca_is_mounted_and_configured(self):
        manifests = run("helm template altair", CHART, "--set=tls.secret=own,tls.clientsCaSecret=apps")
        self.assertIn("clients_ca: /etc/altair/clients-ca.crt", manifests)
        self.assertIn('"apps", items: [{ key: ca.crt, path: clients-ca.crt }]', manifests)

    def test_invalid_values_are_rejected(self):
        for values, message in [
            ("externalAccess.type=ClusterIP", "NodePort"),
            ("tls.clientsCaSecret=apps", "requires TLS"),
            ("tls.caSecret=both", "requires TLS"),
            ("remoteStorage.url=altair-data", "pattern"),
            ("externalAccess.hosts.1=broker:9092", "pattern"),
            ("externalAccess.enabled=true,tls.certManager.enabled=true", "address of broker 1"),
        ]:
            with self.assertRaisesRegex(AssertionError, message):
                run("helm template altair", CHART, "--set", values)


class Clients(ChartTest):
    TOPIC = '--set-json=apply.resources={"topics":[{"name":"orders","partitions":6}]}'

    def test_node_ports_and_ingress_host(self):
        values = "externalAccess.enabled=true,ingress.enabled=true"
        values += ",ingress.host=a.example.com,config.http.hosts=b.example.com"
        release = self.start("plain", "--set", values, self.TOPIC)
        self.check_clients(release, "192.0.2.12:30011", "192.0.2.12:30041", secured=False)
        for host, status in {"a": "200", "b": "200", "c": "403"}.items():
            request = f"curl -so /dev/null -w %{{http_code}} -H accept-language:en -H host:{host}.example.com"
            self.assertEqual(run(request, "http://10.244.1.2:8080/api/v1/topics"), status)

    def test_secured_node_ports(self):
        release = self.start("node-ports", SWITCHES, self.TOPIC)
        self.check_clients(release, "192.0.2.11:30011", "192.0.2.11:30041", secured=True)

    def test_load_balancers_and_racks(self):
        release = self.start("balanced", "--values", EXAMPLES / "external.yaml")
        host = "altair-1.brokers.example.com"
        status = self.check_clients(release, f"{host}:9092", f"{host}:7400", secured=True)
        for number in nodes.BROKERS:
            self.assertIn(f"zone-{number}", status)

    def test_brokers_of_the_old_and_the_new_ca_form_one_cluster(self):
        release = self.install("new-ca", SWITCHES, self.TOPIC)
        hosts = "*.altair-peers.new-ca.svc,altair.new-ca.svc,192.0.2.11,192.0.2.12,192.0.2.13"
        run("altair certs create --out new --host", hosts)
        old_ca = nodes.read_secret(release, "altair-ca")["ca.crt"]
        Path("both.crt").write_text(old_ca + Path("new/ca.crt").read_text())
        release.kubectl("create secret generic trusted --from-file=ca.crt=both.crt")
        release.kubectl("create secret tls new --cert=new/broker.crt --key=new/broker.key")
        release.upgrade("--reuse-values", "--set=tls.caSecret=trusted")
        old_pod = nodes.Pod(release, release.get("statefulset/altair")["spec"]["template"], 1)
        release.upgrade("--reuse-values", "--set=tls.secret=new")
        self.start_pods(release, [old_pod])
        self.check_clients(release, "192.0.2.11:30011", "192.0.2.11:30041", secured=True, ca_secret="trusted")

    def test_ca_secret_with_the_intermediate_excludes_other_issuers_of_its_root(self):
        hosts = (
            "DNS:*.altair-peers.issuer.svc,DNS:altair.issuer.svc,IP:192.0.2.11,IP:192.0.2.12,IP:192.0.2.13"
        )
        create_certificate("root")
        for issuer, name in [("only-altair", "broker"), ("other-team", "admin")]:
            create_certificate(issuer, "root")
            create_certificate(name, issuer, hosts)
        release = self.install("issuer", SWITCHES, self.TOPIC, "--set=tls.secret=issued,tls.caSecret=issuer")
        issued = "--from-file=tls.crt=broker.crt,tls.key=broker.key,ca.crt=root.crt"
        release.kubectl(f"create secret generic issued {issued}")
        release.kubectl("create secret generic issuer --from-file=ca.crt=only-altair.crt")
        self.start_pods(release, [])
        self.check_clients(release, "192.0.2.11:30011", "192.0.2.11:30041", secured=True, ca_secret="issued")
        request = "curl -sS --cacert root.crt --cert admin.crt --key admin.key"
        request += (
            " --resolve altair.issuer.svc:8080:10.244.1.2 https://altair.issuer.svc:8080/api/v1/session"
        )
        with self.assertRaisesRegex(AssertionError, "unknown ca|reset by peer|Broken pipe"):
            run(request)

    def start(self, namespace, *args):
        return self.start_pods(self.install(namespace, *args), [])

    def start_pods(self, release, old_pods):
        """Starts `old_pods` as the first brokers, the others from the current template, and then the job."""
        release.kubectl("create configmap kube-root-ca.crt --from-file=ca.crt=apiserver.crt")
        spec = release.get("statefulset/altair")["spec"]
        brokers = old_pods + [nodes.Pod(release, spec["template"], n) for n in nodes.BROKERS[len(old_pods) :]]
        nodes.route_services(release, brokers)
        for pod in brokers:
            self.addCleanup(stop, pod.start())
        release.kubectl("create -f -", release.helm("get hooks altair"))
        job = nodes.Pod(release, release.get("job/altair-apply")["spec"]["template"], nodes.CLIENT)
        self.assertFalse(spec["selector"]["matchLabels"].items() <= job.labels.items())
        probe = spec["template"]["spec"]["containers"][0]["readinessProbe"]["httpGet"]
        for number in nodes.BROKERS:
            wait_for(f"curl -fksS {probe['scheme']}://10.244.{number}.2:8080{probe['path']}")
        self.assertEqual(job.start().wait(), 0, (job.directory / "log").read_text())
        return release

    def check_clients(self, release, kafka, grpc, secured, ca_secret="altair-ca"):
        """Writes and reads every partition with both clients on both sides. Returns the status."""
        cli, kcat = "altair-cli --timeout 60s", "kcat -m 60"
        if secured:
            Path("ca.crt").write_text(nodes.read_secret(release, ca_secret)["ca.crt"])
            with self.assertRaisesRegex(AssertionError, "authenticat"):
                run(*nodes.client_command("outside", f"{cli} --ca ca.crt --addr {grpc} topic list"))
            password = nodes.read_secret(release, "altair-admin")["password"]
            cli = f"ALTAIR_PASSWORD={password} {cli} --user admin --ca ca.crt"
            kcat += " -X security.protocol=SASL_SSL -X ssl.ca.location=ca.crt -X sasl.mechanism=SCRAM-SHA-256"
            kcat += f" -X sasl.username=admin -X sasl.password={password}"
            kcat += " -X ssl.endpoint.identification.algorithm=https"
        service, written = f"altair.{release.namespace}.svc", []
        sides = {"outside": (kafka, grpc), f"pod{nodes.CLIENT}": (f"{service}:9092", f"{service}:7400")}
        for side, addresses in sides.items():
            kafka_client, grpc_client = f"{kcat} -b {addresses[0]} -t orders", f"{cli} --addr {addresses[1]}"
            brokers = json.loads(run(*nodes.client_command(side, f"{kafka_client} -L -J")))["brokers"]
            self.assertEqual([".svc:" in broker["name"] for broker in brokers], [side != "outside"] * 3)
            for partition in range(6):
                written += [f"{side}-kafka-{partition}", f"{side}-grpc-{partition}"]
                run(
                    *nodes.client_command(side, f"{kafka_client} -P -p {partition}"), stdin=written[-2] + "\n"
                )
                run(
                    *nodes.client_command(
                        side, f"{grpc_client} produce orders --partition {partition} {written[-1]}"
                    )
                )
            for consume in (
                f"{kafka_client} -C -e",
                f"{grpc_client} consume orders --from earliest -n {len(written)} -o value",
            ):
                self.assertCountEqual(run(*nodes.client_command(side, consume)).split(), written)
        return run(*nodes.client_command("outside", f"{cli} --addr {grpc} cluster status"))
