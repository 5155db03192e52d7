"""Private namespaces, child processes, and cleanup that a signal cannot interrupt."""

import ctypes
import os
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from types import FrameType
from typing import IO

CLONE_NEWNS, CLONE_NEWNET = 0x20000, 0x40000000
TOOLS = ("ip", "losetup", "mkfs.ext4", "mount", "setpriv")
DIE_WITH_PARENT = ("setpriv", "--pdeathsig", "KILL")
"""A command prefix that ends the process even if this one gets SIGKILL. Use it only on the main thread."""

deferred_signals: list[list[int]] = []
"""The signals that have arrived in each open `deferring_signals` block."""


def enter_namespaces(*tools: str) -> None:
    """Give this process its own ports, packet filter and mounts. Exit if it lacks root or a tool."""
    missing = [tool for tool in (*TOOLS, *tools) if not shutil.which(tool)]
    if os.geteuid() != 0:
        problem = "creating and limiting loop devices needs root"
    elif missing:
        problem = f"{', '.join(missing)} not found; `just check tools` installs the missing tools"
    elif ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWNS | CLONE_NEWNET) != 0:
        problem = f"cannot create mount and network namespaces: {os.strerror(ctypes.get_errno())}"
    else:
        run("mount", "--make-rprivate", "/")
        run("ip", "link", "set", "lo", "up")
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            signal.signal(number, exit_on_signal)
        return
    print(problem, file=sys.stderr)
    sys.exit(2)


def exit_on_signal(number: int, _frame: FrameType | None = None) -> None:
    """Unwind the stack, now or at the end of `deferring_signals`."""
    if not deferred_signals:
        sys.exit(128 + number)
    deferred_signals[-1].append(number)


@contextmanager
def deferring_signals() -> Iterator[None]:
    """Complete a block that acquires or releases resources, even after Ctrl-C."""
    deferred_signals.append([])
    try:
        yield
    finally:
        if numbers := deferred_signals.pop():
            exit_on_signal(numbers[0])


@contextmanager
def cleaning_up() -> Iterator[ExitStack]:
    """Return a stack whose callbacks all run to their end."""
    cleanup = ExitStack()
    try:
        yield cleanup
    finally:
        with deferring_signals():
            cleanup.close()


def create_directory(cleanup: ExitStack) -> Path:
    """Create a temporary directory."""
    with deferring_signals():
        return Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="altair-volumes-")))


def run(*command: str | Path) -> str:
    """Run a command outside the reach of Ctrl-C, and return its output."""
    return subprocess.check_output(command, text=True, start_new_session=True).strip()


def start_helper(cleanup: ExitStack, source: str, *arguments: str | float | Path) -> None:
    """Compile and start a C program of this directory, and wait until it prints that it is ready."""
    program = create_directory(cleanup) / Path(source).stem
    run("cc", "-O2", "-pthread", "-o", program, Path(__file__).with_name(source), "-lm")
    process = spawn(cleanup, [program, *map(str, arguments)])
    if not (process.stdout and process.stdout.readline()):
        raise RuntimeError(f"{program.name} failed; see docs/benchmarks.md for the kernel features it needs")


def spawn(
    cleanup: ExitStack,
    command: Sequence[str | Path],
    environment: dict[str, str] | None = None,
    log: IO[str] | None = None,
) -> subprocess.Popen[str]:
    """Start a process that `cleanup` kills. Without a log, its standard output is a pipe."""
    with deferring_signals():
        process = subprocess.Popen(
            [*DIE_WITH_PARENT, *command],
            env=os.environ | (environment or {}),
            stdin=subprocess.PIPE,
            stdout=log or subprocess.PIPE,
            stderr=log,
            text=True,
            start_new_session=True,
        )
        cleanup.enter_context(process)
        cleanup.callback(process.kill)
    return process
