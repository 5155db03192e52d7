"""The loads, and the clients that run them."""

import os
import sys
from dataclasses import dataclass
from pathlib import Path

HERE = Path(__file__).resolve().parent
# The operations that only one driver has. A webhook needs no SDK.
SOLE_DRIVER_BY_OPERATION = {"webhook": "go", "finish-mixed": "python"}


@dataclass(frozen=True)
class Load:
    """An operation of the drivers, with a number of concurrent callers or handlers."""

    operation: str
    concurrency: int = 1
    needs_altair: bool = False

    @property
    def name(self) -> str:
        """The name for `--only`."""
        return self.operation if self.concurrency == 1 else f"{self.operation}-{self.concurrency}"


@dataclass(frozen=True)
class Language:
    """A driver, which runs Altair's SDK or the job library with which that is compared."""

    name: str
    peer: str
    command: tuple[str, ...]

    def runs(self, load: Load) -> bool:
        """Return whether the driver has a load."""
        if self.name == "asyncio":
            return load.operation.startswith("add")
        return SOLE_DRIVER_BY_OPERATION.get(load.operation, self.name) == self.name


LOADS = [
    Load("add"),
    Load("add", 64),
    Load("add-delayed", 64),
    Load("finish", 50),
    Load("finish-mixed", 4, needs_altair=True),
    Load("start"),
    Load("subscribe", needs_altair=True),
    Load("lookup", 64, needs_altair=True),
    Load("webhook", needs_altair=True),
]
LANGUAGES = [
    Language("javascript", "bullmq", ("node", str(HERE / "javascript/driver.js"))),
    Language("python", "celery", (sys.executable, "-u", str(HERE / "python_driver.py"))),
    Language("asyncio", "celery", (sys.executable, "-u", str(HERE / "asyncio_driver.py"))),
    Language("go", "asynq", (os.environ["GO_DRIVER"],)),
]
