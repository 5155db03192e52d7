"""Decides whether a series of measurements has levelled off."""

from dataclasses import dataclass
from statistics import median

# The growth that counts as noise, as a share of the earlier level and an absolute amount.
TOLERANCES = {
    "memory_mib": (0.03, 4),
    "open_files": (0.05, 10),
    "files": (0.05, 30),
    # The write-ahead log grows and shrinks by whole files of 32 MiB.
    "disk_mib": (0.03, 32),
    "metric_series": (0.02, 30),
    # The duration of a restart depends on the machine's load, so the test judges its work.
    "restart_cpu_secs": (0.15, 0.2),
    "restart_read_mib": (0.03, 32),
}


@dataclass(frozen=True)
class Trend:
    """The levels of a series. The first quarter of a run fills the caches, and is not judged."""

    medians: list[float]
    """One for each quarter."""
    final: float
    """The lower quartile of the last quarter. A leak raises it, and a burst does not."""
    allowed: float

    @classmethod
    def from_series(cls, quantity: str, values: list[float]) -> Trend:
        """Summarize measurements that were taken at regular intervals."""
        if len(values) < 8:
            raise ValueError(f"{len(values)} samples of {quantity} are too few")
        quarters = [sorted(values[len(values) * n // 4 : len(values) * (n + 1) // 4]) for n in range(4)]
        medians = [median(quarter) for quarter in quarters]
        share, amount = TOLERANCES[quantity]
        return cls(medians, quarters[3][len(quarters[3]) // 4], max(medians[1:3]) * (1 + share) + amount)

    @property
    def is_level(self) -> bool:
        """Whether the series ends within the tolerance of its earlier level."""
        return self.final <= self.allowed

    def __str__(self) -> str:
        """Return a row of the report."""
        numbers = "".join(f"{value:10.2f}" for value in (*self.medians, self.final, self.allowed))
        return f"{numbers}  {'level' if self.is_level else 'RISING'}"
