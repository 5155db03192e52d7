"""The delays of `just perf latency`: 2 ms for each fsync, and 1 ms for each round trip between brokers."""

from contextlib import ExitStack
from pathlib import Path

from harness.cluster import ROOT
from sandbox import create_directory, run, spawn


def start_delays(cleanup: ExitStack) -> dict[str, str]:
    """Delay packets in this network namespace, and return the variables that delay a broker's fsyncs."""
    directory = create_directory(cleanup)
    library, delayer = directory / "slow-sync.so", directory / "delay-packets"
    # The library's switch is always on, because its own file exists.
    switch = f'-DSWITCH_FILE="{library}"'
    run("cc", "-O2", "-shared", "-fPIC", switch, "-o", library, ROOT / "cluster-test/slow-sync.c")
    run("cc", "-O2", "-o", delayer, Path(__file__).with_name("delay-packets.c"))
    process = spawn(cleanup, [delayer])
    if not (process.stdout and process.stdout.readline()):
        raise RuntimeError("this kernel cannot queue packets with NFQUEUE; use --no-delays")
    # The Go client connects from another address. Without `--queue-bypass`, the loads fail if the delayer
    # exits, instead of reporting results without delays.
    run("iptables", "-A", "OUTPUT", "-s", "127.0.0.1", "-d", "127.0.0.1", "-j", "NFQUEUE")
    return {"LD_PRELOAD": str(library)}
