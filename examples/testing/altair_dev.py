"""Runs a temporary Altair cluster as local processes."""

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from subprocess import PIPE
from tempfile import TemporaryDirectory


@contextmanager
def run_dev_cluster(brokers: int = 1) -> Iterator[dict[str, str]]:
    """Yield the addresses and the directory of a cluster that is ready."""
    with TemporaryDirectory() as directory:
        command = ["altair", "dev", "--free-ports", "--brokers", str(brokers), "--dir", directory]
        process = subprocess.Popen(command, stdin=PIPE, stdout=PIPE, text=True)
        try:
            assert process.stdout
            banner = {}
            for line in process.stdout:
                name, _, value = line.strip().partition(": ")
                banner[name] = value
                if name == "next":
                    break
            else:
                raise RuntimeError("the cluster did not start; see its standard error")
            yield {"http": banner["console"], "kafka": banner["Kafka clients"], "dir": directory}
        finally:
            process.communicate("quit\n")
