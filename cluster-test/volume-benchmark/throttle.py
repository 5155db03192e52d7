"""Limits the requests and bytes per second of volumes, with cgroup v1 or v2.

Reads and writes each get the whole allowance, because neither version can limit their sum.
"""

import os
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

from sandbox import deferring_signals

CGROUPS = Path("/sys/fs/cgroup")
THIS_PROCESS = "0"


@dataclass(frozen=True)
class Limits:
    """The allowance of each device."""

    iops: int
    bytes_per_second: int


def limit_devices(cleanup: ExitStack, device_numbers: list[str], limits: Limits) -> None:
    """Limit the I/O of this process and its later children, including write-back, until `cleanup` ends."""
    controllers = CGROUPS / "cgroup.controllers"
    with deferring_signals():
        if (CGROUPS / "blkio/blkio.throttle.read_iops_device").exists():
            limit_with_v1(cleanup, device_numbers, limits)
        elif controllers.exists() and {"io", "memory"} <= set(controllers.read_text().split()):
            limit_with_v2(cleanup, device_numbers, limits)
        else:
            raise RuntimeError(f"{CGROUPS} has neither blkio (cgroup v1) nor io and memory (cgroup v2)")


def limit_with_v1(cleanup: ExitStack, device_numbers: list[str], limits: Limits) -> None:
    """Use the root group, to which v1 charges all write-back. A rule affects only its own device."""
    root = CGROUPS / "blkio"
    if find_own_group("blkio"):
        join_group(cleanup, root, root / find_own_group("blkio"))
    for number in device_numbers:
        for direction in ("read", "write"):
            for unit, limit in {"iops": limits.iops, "bps": limits.bytes_per_second}.items():
                rules = root / f"blkio.throttle.{direction}_{unit}_device"
                rules.write_text(f"{number} {limit}")
                cleanup.callback(rules.write_text, f"{number} 0")


def limit_with_v2(cleanup: ExitStack, device_numbers: list[str], limits: Limits) -> None:
    """Use a new group, because the root has no limits. With `memory`, v2 charges write-back to the writer."""
    enabled = CGROUPS / "cgroup.subtree_control"
    for controller in sorted({"io", "memory"} - set(enabled.read_text().split())):
        enabled.write_text(f"+{controller}")
        cleanup.callback(enabled.write_text, f"-{controller}")
    group = CGROUPS / f"altair-volumes-{os.getpid()}"
    group.mkdir()
    cleanup.callback(group.rmdir)
    join_group(cleanup, group, CGROUPS / find_own_group(""))
    iops, rate, rules = limits.iops, limits.bytes_per_second, group / "io.max"
    for number in device_numbers:
        rules.write_text(f"{number} riops={iops} wiops={iops} rbps={rate} wbps={rate}")
        # Dirty pages outlive the group, and would slow down the unmount.
        cleanup.callback(rules.write_text, f"{number} riops=max wiops=max rbps=max wbps=max")


def find_own_group(controller: str) -> str:
    """Return the relative path of this process's group. The controller of cgroup v2 is the empty string."""
    lines = (line.split(":", 2) for line in Path("/proc/self/cgroup").read_text().splitlines())
    return next(path.lstrip("/") for _, controllers, path in lines if controller in controllers.split(","))


def join_group(cleanup: ExitStack, group: Path, previous: Path) -> None:
    """Move this process into a group, until `cleanup` ends."""
    (group / "cgroup.procs").write_text(THIS_PROCESS)
    cleanup.callback((previous / "cgroup.procs").write_text, THIS_PROCESS)
