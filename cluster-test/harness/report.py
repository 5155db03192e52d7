"""Names the failed case in a suite's output."""

from collections.abc import Iterator
from contextlib import contextmanager


@contextmanager
def reporting_failure(name: str) -> Iterator[None]:
    """Print a line with `FAIL` and the name if the block raises an error, which is raised again."""
    try:
        yield
    except Exception as error:
        print(f"FAIL {name}: {error}", flush=True)
        raise
