"""Replaces the kubelet, kube-proxy and DNS: runs a release's pods in network namespaces behind NAT.

Pod N has the address 10.244.N.2 and runs on the node 192.0.2.1N. Its load balancer is 192.0.2.2N.
The namespace `outside` has no route to the pods and cannot resolve the names of Services.
"""

import base64
import re
import shlex
import shutil
import subprocess
import tempfile
from pathlib import Path

from api_server import create, run

BROKERS = (1, 2, 3)
CLIENT = 4


def create_network():
    run("mount -t tmpfs tmpfs /run")
    run("sysctl net.ipv4.ip_forward=1 net.ipv4.conf.all.route_localnet=1")
    connect("outside", "192.0.2")
    for number in (*BROKERS, CLIENT):
        connect(f"pod{number}", f"10.244.{number}")
        run(f"ip -n pod{number} route add default via 10.244.{number}.1")
        for address in (f"192.0.2.1{number}", f"192.0.2.2{number}"):
            run(f"ip address add {address} dev outside")
        create(
            "v1",
            "Node",
            {"name": f"node{number}", "labels": {"topology.kubernetes.io/zone": f"zone-{number}"}},
        )


def connect(name, subnet):
    run(f"ip netns add {name}")
    run(f"ip link add name {name} type veth peer name eth0 netns {name}")
    run("ip -batch -", stdin=f"address add {subnet}.1/24 dev {name}\nlink set dev {name} up\n")
    run(
        f"ip -n {name} -batch -",
        stdin=f"address add {subnet}.2/24 dev eth0\nlink set eth0 up\nlink set lo up\n",
    )


def translate(address, port, target):
    run(f"iptables -t nat -A PREROUTING -p tcp -d {address} --dport {port} -j DNAT --to {target}")


def route_services(release, brokers):
    """Translates each Service to the first broker that it selects, and writes the hosts files."""
    run("iptables -t nat -F")
    translate("10.96.0.1", 443, "127.0.0.1:6443")
    public, private = ["127.0.0.1 localhost"], ["10.96.0.1 kubernetes.default.svc"]
    for service in release.get("services")["items"]:
        metadata, spec = service["metadata"], service["spec"]
        name = f"{metadata['name']}.{release.namespace}.svc"
        pods = [pod for pod in brokers if spec["selector"].items() <= pod.labels.items()]
        if spec["clusterIP"] == "None":
            private += [f"10.244.{pod.number}.2 altair-{pod.number}.{name}" for pod in pods]
            continue
        route_ports(spec, pods[0])
        private.append(f"{spec['clusterIP']} {name}")
        if host := metadata["annotations"].get("external-dns.alpha.kubernetes.io/hostname"):
            public.append(f"192.0.2.2{pods[0].number} {host}")
    Path("public-hosts").write_text("\n".join([*public, ""]))
    Path("cluster-hosts").write_text("\n".join([*public, *private, ""]))


def route_ports(service, pod):
    targets = {port["name"]: port["containerPort"] for port in pod.spec["containers"][0]["ports"]}
    for port in service["ports"]:
        target = f"10.244.{pod.number}.2:{targets[port['targetPort']]}"
        translate(service["clusterIP"], port["port"], target)
        if service["type"] == "LoadBalancer":
            translate(f"192.0.2.2{pod.number}", port["port"], target)
        if "nodePort" in port:
            translate(",".join(f"192.0.2.1{node}" for node in BROKERS), port["nodePort"], target)


def client_command(network, words):
    hosts = "public-hosts" if network == "outside" else "cluster-hosts"
    return f"ip netns exec {network} sh -c", f"mount --bind {hosts} /etc/hosts && {words}"


def read_secret(release, name):
    return {
        key: base64.b64decode(value).decode() for key, value in release.get(f"secret/{name}")["data"].items()
    }


class Pod:
    def __init__(self, release, template, number):
        self.release, self.spec, self.number = release, template["spec"], number
        self.labels = template["metadata"]["labels"] | {
            "apps.kubernetes.io/pod-index": str(number),
            "statefulset.kubernetes.io/pod-name": f"altair-{number}",
        }
        self.directory = Path(tempfile.mkdtemp(dir=Path.cwd()))
        self.user = self.spec["securityContext"]["runAsUser"]
        for volume in [*self.spec["volumes"], {"name": "data"}]:
            path = self.directory / volume["name"]
            path.mkdir()
            shutil.chown(path, self.user)
            for source in volume.get("projected", {"sources": [volume]})["sources"]:
                for name, text in self.read_files(source).items():
                    (path / name).write_text(text)

    def read_files(self, source):
        if config := source.get("configMap"):
            return self.release.get(f"configmap/{config['name']}")["data"]
        if secret := source.get("secret"):
            files = read_secret(self.release, secret.get("name") or secret["secretName"])
            return {item["path"]: files[item["key"]] for item in secret.get("items", [])} or files
        if token := source.get("serviceAccountToken"):
            return {token["path"]: self.release.kubectl(f"create token {self.spec['serviceAccountName']}")}
        return {}

    def resolve(self, variable):
        if "value" in variable:
            return variable["value"]
        if secret := variable["valueFrom"].get("secretKeyRef"):
            return read_secret(self.release, secret["name"])[secret["key"]]
        fields = {f"metadata.labels['{key}']": value for key, value in self.labels.items()} | {
            "metadata.name": f"altair-{self.number}",
            "metadata.namespace": self.release.namespace,
            "spec.nodeName": f"node{self.number}",
            "status.hostIP": f"192.0.2.1{self.number}",
        }
        return fields.get(variable["valueFrom"]["fieldRef"]["fieldPath"], "")

    def command(self, container):
        """The mounts exist only in the mount namespace that `ip netns exec` creates for the container."""
        root = self.directory / f"root-{container['name']}"
        mounts = [
            (path, path, True) for path in ("/usr", "/bin", "/lib", "/lib64", "/proc") if Path(path).exists()
        ]
        mounts += [(shutil.which("altair"), "/altair", True), ("cluster-hosts", "/etc/hosts", True)]
        # Every container runtime provides these devices, and a static binary reads them.
        mounts += [(path, path, True) for path in ("/dev/random", "/dev/urandom")]
        for mount in container["volumeMounts"]:
            source = self.directory / mount["name"] / mount.get("subPath", "")
            mounts.append((source, mount["mountPath"], mount.get("readOnly")))
        script = []
        for source, path, read_only in mounts:
            target = Path(f"{root}{path}")
            script += [
                ["mkdir", "-p", target.parent],
                ["mkdir" if Path(source).is_dir() else "touch", target],
            ]
            script.append(["mount", "--bind", "-r" if read_only else "-w", source, target])
        env = {variable["name"]: self.resolve(variable) for variable in container["env"]}
        words = container.get("command", ["/altair"]) + container["args"]
        words = [re.sub(r"\$\((\w+)\)", lambda match: env.get(match[1], match[0]), word) for word in words]
        script.append(
            [
                "exec",
                "env",
                *map("=".join, env.items()),
                "chroot",
                f"--userspec={self.user}:{self.user}",
                root,
                *words,
            ]
        )
        return [
            "ip",
            "netns",
            "exec",
            f"pod{self.number}",
            "sh",
            "-ec",
            "\n".join(shlex.join(map(str, line)) for line in script),
        ]

    def start(self):
        for container in self.spec.get("initContainers", []):
            run(*self.command(container))
        with (self.directory / "log").open("w") as log:
            return subprocess.Popen(self.command(self.spec["containers"][0]), stdout=log, stderr=log)
