"""An ext4 file system on its own loop device."""

import os
from contextlib import ExitStack, suppress
from dataclasses import astuple, dataclass
from pathlib import Path

from sandbox import deferring_signals, run, start_helper

KIB, MIB, GIB = 1 << 10, 1 << 20, 1 << 30
SECTOR_BYTES = 512
QUEUE_SETTINGS = {
    # A network volume has no volatile cache, so a flush costs no request.
    "write_cache": "write through",
    # The usual default. That of a loop device can be much larger, which would hide scattered reads.
    "read_ahead_kb": "128",
    # A network volume counts a larger request as several.
    "max_sectors_kb": "256",
}


@dataclass(frozen=True)
class Limits:
    """The allowances of a volume, which reads and writes share, and the latency of each request."""

    iops: int
    bytes_per_second: int
    latency_secs: float


@dataclass(frozen=True)
class DeviceCounters:
    """Completed requests of block devices, and their bytes."""

    reads: int = 0
    read_bytes: int = 0
    writes: int = 0
    written_bytes: int = 0

    def __add__(self, other: DeviceCounters) -> DeviceCounters:
        """Add the counters of another device."""
        return DeviceCounters(**{name: value + vars(other)[name] for name, value in vars(self).items()})

    def __sub__(self, other: DeviceCounters) -> DeviceCounters:
        """Subtract an earlier sample."""
        return DeviceCounters(**{name: value - vars(other)[name] for name, value in vars(self).items()})


class Volume:
    """A mounted, initially empty volume. Its sparse image is beside the mount point."""

    def __init__(self, cleanup: ExitStack, path: Path, size_gib: int, limits: Limits | None) -> None:
        """Create and mount the volume, until `cleanup` ends."""
        self.path, image = path, path.with_suffix(".img")
        path.mkdir()
        with image.open("wb") as file:
            file.truncate(size_gib * GIB)
        # Lazy initialization would write in the background, during the measurements.
        run("mkfs.ext4", "-q", "-b4096", "-m0", "-Elazy_itable_init=0,lazy_journal_init=0,nodiscard", image)
        with deferring_signals(), ExitStack() as attaching:
            if limits:
                start_helper(cleanup, "limit-image.c", image, *astuple(limits))
                attaching.callback(run, "umount", "--lazy", image)
            # Without direct I/O, the image's own page cache would serve the cold reads.
            device = Path(run("losetup", "--find", "--show", "--direct-io=on", image))
            # An open device is detached when its last user closes it. Not even SIGKILL can then leak
            # the device or the image, and no other process gets the device before its settings are restored.
            cleanup.enter_context(device.open("rb"))
            run("losetup", "--detach", device)
            attaching.close()
            image.unlink()
            self.sysfs = Path("/sys/block", device.name)
            for name, value in QUEUE_SETTINGS.items():
                setting = self.sysfs / "queue" / name
                cleanup.callback(setting.write_text, setting.read_text())
                setting.write_text(value)
            run("mount", "-o", "noatime", device, path)
            cleanup.callback(run, "umount", path)
        (path / "lost+found").rmdir()
        self.initially_free_bytes = self.read_free_bytes()

    def read_counters(self) -> DeviceCounters:
        """Return the device's counters, which include the file system's journal and metadata."""
        fields = [int(field) for field in (self.sysfs / "stat").read_text().split()]
        return DeviceCounters(fields[0], fields[2] * SECTOR_BYTES, fields[4], fields[6] * SECTOR_BYTES)

    def read_free_bytes(self) -> int:
        """Return the free space, as `df` does."""
        status = os.statvfs(self.path)
        return status.f_bfree * status.f_frsize

    def read_used_bytes(self) -> int:
        """Return the space of all files, including deleted ones that are still open."""
        return self.initially_free_bytes - self.read_free_bytes()

    def evict(self) -> None:
        """Drop the contents of synced files from the page cache, without reading or writing the device."""
        for directory, _, names in os.walk(self.path):
            for name in names:
                with suppress(FileNotFoundError), Path(directory, name).open("rb") as file:
                    os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
