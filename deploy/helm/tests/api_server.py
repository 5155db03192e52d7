"""A Kubernetes API server without controllers. Its processes end with the PID namespace of run.sh."""

import json
import os
import secrets
import subprocess
from pathlib import Path

from harness.wait import eventually

CHART = Path(__file__).resolve().parent.parent / "altair"
# Registered without schemas, so only the metadata of these resources is validated.
CUSTOM_KINDS = {
    "cert-manager.io": ["Certificate", "Issuer"],
    "monitoring.coreos.com": ["ServiceMonitor", "PrometheusRule"],
}


def run(words, *args, stdin=""):
    command = [*words.split(), *map(str, args)]
    result = subprocess.run(command, input=stdin, text=True, capture_output=True, timeout=360, check=False)
    assert result.returncode == 0, f"{command}: {result.stdout}{result.stderr}"
    return result.stdout


def wait_for(words, *args):
    return eventually(lambda: run(words, *args), timeout_secs=120, backoff_secs=1, retry_on=(AssertionError,))


def create(api_version, kind, metadata, **fields):
    run(
        "kubectl create -f -",
        stdin=json.dumps({"apiVersion": api_version, "kind": kind, "metadata": metadata, **fields}),
    )


def start(directory):
    assert os.getpid() == 1, "start the tests with run.sh"
    os.chdir(directory)
    os.environ["HOME"] = directory
    run("ip link set lo up")
    run("openssl ecparam -name prime256v1 -genkey -noout -out accounts.key")
    token = secrets.token_hex()
    Path("tokens").write_text(f"{token},admin,admin,system:masters\n")
    server = """kube-apiserver --etcd-servers=http://127.0.0.1:2379 --bind-address=127.0.0.1 --cert-dir=.
        --advertise-address=192.0.2.1 --service-cluster-ip-range=10.96.0.0/16 --authorization-mode=RBAC
        --token-auth-file=tokens --service-account-issuer=https://kubernetes.default.svc
        --service-account-key-file=accounts.key --service-account-signing-key-file=accounts.key"""
    with Path("servers.log").open("w") as log:
        processes = [subprocess.Popen(command.split(), stderr=log) for command in ("etcd", server)]
    wait_for("curl -fsS --cacert apiserver.crt https://127.0.0.1:6443/readyz")
    run(
        "kubectl config set-cluster test --server=https://127.0.0.1:6443",
        "--certificate-authority=apiserver.crt",
    )
    run("kubectl config set-credentials test --token", token)
    run("kubectl config set-context test --cluster=test --user=test")
    run("kubectl config use-context test")
    for group, kinds in CUSTOM_KINDS.items():
        for kind in kinds:
            register(group, kind)
    wait_for("kubectl wait --for=condition=Established crd --all")
    return processes


def register(group, kind):
    plural = kind.lower() + "s"
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    versions = [{"name": "v1", "served": True, "storage": True, "schema": schema}]
    spec = {
        "group": group,
        "scope": "Namespaced",
        "names": {"kind": kind, "plural": plural},
        "versions": versions,
    }
    create("apiextensions.k8s.io/v1", "CustomResourceDefinition", {"name": f"{plural}.{group}"}, spec=spec)


class Release:
    """The release `altair` in a new namespace, which checks the restricted Pod Security Standard."""

    def __init__(self, namespace):
        self.namespace = namespace
        self.cache = {}
        create(
            "v1",
            "Namespace",
            {"name": namespace, "labels": {"pod-security.kubernetes.io/warn": "restricted"}},
        )

    def helm(self, words, *args):
        self.cache.clear()
        return run(f"helm -n {self.namespace} {words}", *args)

    def kubectl(self, words, stdin=""):
        return run(f"kubectl -n {self.namespace} {words}", stdin=stdin)

    def upgrade(self, *args, chart=CHART):
        # Helm would wait forever for a Job that no controller runs.
        self.helm("upgrade --install --no-hooks altair", chart, *args)

    def get(self, resource):
        if resource not in self.cache:
            self.cache[resource] = json.loads(self.kubectl(f"get -o json {resource}"))
        return self.cache[resource]
