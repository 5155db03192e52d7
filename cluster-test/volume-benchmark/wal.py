"""Observes the directory of Altair's write-ahead log (WAL), without reading the contents of its files."""

import errno
import fcntl
import os
import threading
from contextlib import ExitStack, suppress
from pathlib import Path

from volume import MIB, SECTOR_BYTES

SPARE_PREFIX = "recycle-"
FS_IOC_GETVERSION = 0x80087601
POLL_INTERVAL_SECS = 0.05

FileId = tuple[int, bytes]
"""An inode's number and generation. ext4 reuses the number at once."""


def list_live_files(data_directory: Path) -> set[Path]:
    """Return the files that the WAL has not released yet. Kafka has none."""
    return set(data_directory.glob("wal/[0-9]*.wal"))


def read_wal_bytes(data_directory: Path) -> int:
    """Return the space of the WAL's live and spare files."""
    total = 0
    for path in data_directory.glob("wal/*"):
        with suppress(FileNotFoundError):
            total += path.stat().st_blocks * SECTOR_BYTES
    return total


class ZeroedFileCounter:
    """Counts the bytes of the new spare files that the WAL fills with zeros.

    The WAL zeroes a new file only if the previous one filled slowly, and creates one only if no released file
    can be reused. These bytes therefore depend on timing, and a warm-up cannot exclude them.
    """

    def __init__(self, cleanup: ExitStack, data_directory: Path) -> None:
        """Watch the directory until `cleanup` ends. Start before the broker does."""
        self.directory = data_directory / "wal"
        self.total_bytes = 0
        self.zeroed: dict[FileId, int] = {}
        self.used: set[FileId] = set()
        self.used_names: set[str] = set()
        self.stop = threading.Event()
        thread = threading.Thread(target=self.watch, daemon=True)
        thread.start()
        cleanup.callback(thread.join)
        cleanup.callback(self.stop.set)

    def watch(self) -> None:
        """Poll the files. A spare file keeps its name at least while the WAL fills another file."""
        while not self.stop.wait(POLL_INTERVAL_SECS):
            with suppress(FileNotFoundError):
                for name in set(os.listdir(self.directory)) - self.used_names:
                    with suppress(FileNotFoundError), (self.directory / name).open("rb") as file:
                        self.inspect(name, file.fileno())

    def inspect(self, name: str, descriptor: int) -> None:
        """Count a file that has data although the WAL has never used it."""
        status = os.fstat(descriptor)
        file_id = (status.st_ino, fcntl.ioctl(descriptor, FS_IOC_GETVERSION, bytes(8)))
        if not name.startswith(SPARE_PREFIX) or file_id in self.used:
            self.used.add(file_id)
            self.used_names.add(name)
        if file_id in self.zeroed or (file_id not in self.used and has_data_after_header(descriptor)):
            self.total_bytes += status.st_size - self.zeroed.get(file_id, 0)
            self.zeroed[file_id] = status.st_size


def has_data_after_header(descriptor: int) -> bool:
    """Tell a zeroed file from a preallocated one, whose blocks count as a hole."""
    try:
        os.lseek(descriptor, MIB, os.SEEK_DATA)
    except OSError as error:
        if error.errno != errno.ENXIO:
            raise
        return False
    return True
