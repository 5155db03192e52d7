"""The CPU times that Linux reports."""

import os
from pathlib import Path


def read_cpu_secs(pid: int) -> float:
    """Return the user and system time of a process, and of its children that have exited."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return sum(map(int, fields[11:15])) / os.sysconf("SC_CLK_TCK")


def read_idle_secs() -> float:
    """Return the time in which CPUs were idle or waited for I/O, summed over all of them."""
    return sum(map(int, Path("/proc/stat").read_text().split()[4:6])) / os.sysconf("SC_CLK_TCK")


def read_stolen_secs() -> float:
    """Return the time in which the host of a virtual machine used its CPUs, summed over all of them."""
    return int(Path("/proc/stat").read_text().split()[8]) / os.sysconf("SC_CLK_TCK")
