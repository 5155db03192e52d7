"""Checks the format, lints and types of the Python code, and runs the tests that need no broker."""

import subprocess
import sys
import tomllib
from collections.abc import Iterator

from harness.cluster import ROOT

CONFIG = ROOT / "cluster-test/pyproject.toml"
SUITES = [f"cluster-test/{name}" for name in tomllib.loads(CONFIG.read_text())["tool"]["ruff"]["src"]]
# These directories use the settings of examples/python, and are relative to it.
SCRIPTS = [".", "../push", "../signup", "../testing", "../../deploy/monitoring", "../../docs/site"]


def list_commands() -> Iterator[tuple[str, list[str]]]:
    """Yield each command after its working directory."""
    for ruff in (["ruff", "format", "--check"], ["ruff", "check"]):
        ruff += ["--quiet", "--no-cache"]
        yield ".", [*ruff, "cluster-test/harness", *SUITES, "clients/python", "deploy/helm/tests"]
        yield "examples/python", [*ruff, "--config=pyproject.toml", *SCRIPTS]
    mypy = ["mypy", "--no-error-summary", f"--cache-dir={sys.prefix}/mypy"]
    yield "clients/python", mypy
    yield "examples/python", [*mypy, *SCRIPTS]
    yield "cluster-test", [*mypy, "harness"]
    # Checking each suite alone rejects imports from another suite.
    for suite in SUITES:
        yield suite, [*mypy, f"--config-file={CONFIG}", "."]
    for directory in ["cluster-test/harness", *SUITES, "examples/push"]:
        if any((ROOT / directory).glob("test_*.py")):
            yield directory, ["unittest", "--quiet"]


def main() -> int:
    """Run all commands, and return the exit code."""
    status = 0
    for directory, command in list_commands():
        if subprocess.run([sys.executable, "-m", *command], cwd=ROOT / directory).returncode != 0:
            print(f"FAIL {command[0]} in {directory}: {' '.join(command)}", flush=True)
            status = 1
    return status


if __name__ == "__main__":
    sys.exit(main())
