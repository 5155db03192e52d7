"""The loads, and the clients that run them."""

import os
import sys
from dataclasses import dataclass
from pathlib import Path

HERE = Path(__file__).resolve().parent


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
        """Return whether the driver has a load. A webhook needs no SDK, so only one driver receives it."""
        if self.name == "asyncio":
            return load.operation.startswith("add")
        return load.operation != "webhook" or self.name == "go"


LOADS = [
    Load("add"),
    Load("add", 64),
    Load("add-delayed", 64),
    Load("finish", 50),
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
