"""Adds 1 ms to each round trip between brokers, as between zones."""

from contextlib import ExitStack

from sandbox import run, start_helper


def delay_packets(cleanup: ExitStack) -> None:
    """Delay packets in this network namespace, until `cleanup` ends."""
    start_helper(cleanup, "delay-packets.c")
    # The Go client connects from another address. Without `--queue-bypass`, the loads fail if the delayer
    # exits, instead of reporting results without delays.
    rule = ["OUTPUT", "-s", "127.0.0.1", "-d", "127.0.0.1", "-j", "NFQUEUE"]
    run("iptables", "-A", *rule)
    cleanup.callback(run, "iptables", "-D", *rule)
