"""A cell that damages a running broker, and requires a scrub to find and repair the damage."""

import copy
import signal
import tempfile
from contextlib import suppress
from pathlib import Path

from cell import Cell, add_spare_wal_file, check_recovery, has_logged_damage
from damage import list_series, read_sparse
from fixture import inspect_copies
from harness.cluster import BROKERS, Document
from harness.wait import eventually, require
from isolated_cluster import IsolatedCluster, isolated_cluster

# The broker keeps writing new versions of these files, which can replace the damage before a scrub sees it.
REWRITTEN = (
    "checkpoint/",
    "metadata/",
    "replica/state-",
    "replica/segments.taken",
    "replica/log-start.floor",
    "wal-end",
    "last-time",
    "scrub-progress",
)
# These files have bytes that nothing ever reads.
PARTLY_UNUSED = ("wal/recycle-", "key-index/")
# A segment reads only its own batches from a linked WAL file. The recovery check shows if any is missing.
PARTLY_UNUSED_EXTENTS = ("older", "zero-header")


class RunningCell(Cell):
    """No client reads a record between the damage and the scrub."""

    def __str__(self) -> str:
        """Return the name by which the cell is selected."""
        return super().__str__().replace(":leader:", ":running:")

    def run(self, binary: Path, logs: Path) -> str:
        """Return the outcome, or raise AssertionError or UnavailableError."""
        victim, workload = self.fixture.victim, copy.deepcopy(self.fixture.workload)
        with isolated_cluster(binary, logs) as cluster:
            cluster.load(self.fixture.directory)
            for broker in BROKERS:
                add_spare_wal_file(cluster.directory / str(broker) / "wal")
            cluster.settings["storage.scrub_interval_ms"] = "none"
            cluster.start(*BROKERS)
            cluster.gateway = max(BROKERS)
            eventually(cluster.require_health)
            assert not (findings := scrub(cluster)), f"false alarm: {findings}"
            if not (paths := self.apply_damage(cluster)):
                return "not applicable"
            damaged_files = self.read_files(cluster)
            for write in workload.writes(cluster, "damaged"):
                eventually(write)
            findings = scrub(cluster)
            # A checkpoint can release the oldest WAL file before the scrub reaches it.
            is_released = self.damage != "delete" and not any(path.exists() for path in paths)
            if self.kind == "wal/N.wal@oldest" and is_released and not findings:
                outcome = "released by the broker"
            else:
                outcome = self.judge(cluster, findings, damaged_files)

            # A start reads files that a running broker does not need, and is the remedy for `needs_restart`.
            assert victim in cluster.running(), "the damage has stopped the broker"
            cluster.stop(signal.SIGKILL, victim)
            (logs / f"{victim}.log").rename(logs / f"{victim}-before-restart.log")
            cluster.start(victim)
            check_recovery(cluster, workload, victim)
            assert victim in cluster.running(), "the broker does not start after the scrub"
            assert not has_logged_damage(cluster, victim), "the start has found damage that the scrub left"
            findings = scrub(cluster)
            assert not findings, f"damage remains: {findings}"
            return outcome

    def apply_damage(self, cluster: IsolatedCluster) -> list[Path]:
        """Damage the current files of the kind, and return their paths."""
        victim, paths = self.fixture.victim, []
        earlier = sorted(self.fixture.directory.parent.glob("copy-*"), reverse=True)
        with tempfile.TemporaryDirectory() as current:
            cluster.save(Path(current))
            copies = [Path(current), *earlier[earlier.index(self.fixture.directory) :]]
            targets = inspect_copies(cluster, victim, copies)[self.kind]
            with cluster.paused():
                for target in targets:
                    with suppress(FileNotFoundError):
                        if self.damage in target.damages:
                            target.apply(self.damage, cluster.directory / str(victim))
                            paths.append(cluster.directory / str(victim) / target.path)
        return paths

    def read_files(self, cluster: IsolatedCluster) -> dict[Path, tuple[int, bytes]]:
        """Return the content of all files of a kind that the broker rewrites."""
        data_dir, files = cluster.directory / str(self.fixture.victim), {}
        for kind, paths in list_series(data_dir):
            for path in paths if kind == self.kind.partition("@")[0] and kind.startswith(REWRITTEN) else []:
                with suppress(FileNotFoundError):
                    files[path] = read_sparse(data_dir / path)
        return files

    def judge(
        self, cluster: IsolatedCluster, findings: list[Document], damaged: dict[Path, tuple[int, bytes]]
    ) -> str:
        """Return the outcome of the scrub."""
        assert {finding["broker"] for finding in findings} <= {self.fixture.victim}, (
            f"false alarm: {findings}"
        )
        if remaining := [finding for finding in findings if not finding["resolved"]]:
            assert all(finding["state"] == "needs_restart" for finding in remaining), (
                f"unrepaired: {remaining}"
            )
            kinds = [condition["kind"] for condition in cluster.call("cluster/health")["conditions"]]
            assert "data-damaged" in kinds, "health does not report the damage"
            return "reported with a remedy"
        if findings:
            return "found and repaired"
        if self.kind.startswith(PARTLY_UNUSED) or (
            ".extents/" in self.kind and self.damage in PARTLY_UNUSED_EXTENTS
        ):
            return "no data affected"
        assert self.kind.startswith(REWRITTEN), "the scrub has found nothing"
        eventually(lambda: require(self.read_files(cluster) != damaged, "the scrub has found nothing"))
        return "rewritten by the broker"


def scrub(cluster: IsolatedCluster) -> list[Document]:
    """Run a complete scrub. Return the damage and all repairs since the brokers started."""

    def await_end(scrub_id: int) -> Document:
        report = cluster.call(f"scrubs/{scrub_id}")
        require(not report["running"], "the scrub is still running")
        return report

    def attempt() -> list[Document]:
        scrub_id = cluster.call("scrubs", {"remote": True})["id"]
        reports = [eventually(lambda: await_end(scrub_id)), cluster.call("scrubs")]
        errors = [broker["error"] for report in reports for broker in report["brokers"] if broker["error"]]
        require(not errors, f"the scrub is incomplete: {errors}")
        return list(reports[-1]["findings"])

    return eventually(attempt)
