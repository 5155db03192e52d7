"""Blocks links between brokers that share the loopback interface of a private network namespace."""

import os
import re
import subprocess
from collections.abc import Iterable

GROUP_ID_BASE = 61_000
"""Each broker runs with this group ID plus its number, which identifies the connections that it opens."""


class Firewall:
    """The namespace's iptables rules. They affect only the ports on which brokers accept their peers."""

    def __init__(self, peer_ports: dict[int, list[int]]) -> None:
        """Start to mark connections, which must precede the start of the brokers."""
        namespace = os.readlink("/proc/self/ns/net")
        if os.environ.get("FLEET_OUTER_NAMESPACE", namespace) == namespace:
            raise RuntimeError("the fleet needs its own network namespace; use cluster-test/fleet/run")
        self.peer_ports = peer_ports
        self.heal()

    def block(self, links: Iterable[tuple[int, int]], *, by_packet: bool, reject: bool) -> None:
        """Replace the set of blocked links. Established connections are affected too."""
        # Rules apply on input, because the kernel tells the sender about a packet that is dropped on output.
        rules = ["-A INPUT -p tcp --tcp-flags RST RST -j ACCEPT"] if reject else []
        action = "REJECT --reject-with tcp-reset" if reject else "DROP"
        for source, target in links:
            responses = (target, "sport", source) if by_packet else (source, "sport", target)
            for opener, side, listener in ((source, "dport", target), responses):
                rules += [
                    f"-A INPUT -p tcp --{side} {port} -m connmark --mark {opener} -j {action}"
                    for port in self.peer_ports[listener]
                ]
        self._replace_rules(rules)

    def heal(self) -> None:
        """Unblock all links."""
        self._replace_rules([])

    def count_blocked_packets(self) -> int:
        """Return the number of packets that the current rules have blocked."""
        rules = subprocess.check_output(["iptables-save", "--counters"], text=True)
        return sum(map(int, re.findall(r"(?m)^\[(\d+):.* -j (?:DROP|REJECT)", rules)))

    def _replace_rules(self, rules: list[str]) -> None:
        marks = [
            f"-A OUTPUT -p tcp --syn -m owner --gid-owner {GROUP_ID_BASE + broker}"
            f" -j CONNMARK --set-mark {broker}"
            for broker in self.peer_ports
        ]
        table = "\n".join(["*filter", *marks, *rules, "COMMIT\n"])
        subprocess.run(["iptables-restore"], input=table, text=True, check=True)
