"""Child processes that end with their scenario."""

import os
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path


@contextmanager
def running(
    command: Sequence[str | Path], output: Path, **variables: str
) -> Iterator[subprocess.Popen[bytes]]:
    """Run a process in the directory of `output`, to which it appends. The process is killed on exit."""
    with output.open("ab") as file:
        environment = {**os.environ, "PYTHONUNBUFFERED": "1", **variables}
        process = subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=file, stderr=file, env=environment, cwd=output.parent
        )
    with process:
        try:
            yield process
        except Exception:
            print(f"--- {output.name}", *output.read_text().splitlines()[-12:], sep="\n")
            raise
        finally:
            process.kill()
