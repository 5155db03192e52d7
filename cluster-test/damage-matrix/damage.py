"""Derives the kinds of files from the listing of a data directory, and the ways to damage each kind."""

import os
import re
import shutil
from collections import defaultdict
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from isolated_cluster import copy_tree
from workload import LARGE_RECORD

BLOCK_BYTES = 4096
REPLICA_DIRECTORY = re.compile(r"^(groups/\w+/\w+-\w+)(?:/compacted-\d+)?")
NUMBER = re.compile(r"[0-9a-fA-F]{16,}|\d+")
# Recovery treats these files differently from the rest of their kind, so they are also damaged alone.
NEWEST_ALONE = {"wal/N.wal", "checkpoint/N.ckpt", "metadata/N.snap"}
OLDEST_ALONE = {"wal/N.wal", "replica/N.log"}
# The kind that stands for the whole data directory.
DIRECTORY = "directory"


@dataclass(frozen=True)
class Target:
    """A file to damage."""

    path: Path
    """Relative to the data directory."""
    position: int
    """The position of a byte that holds data, as opposed to padding or preallocated space."""
    older: Path | None
    damages: tuple[str, ...]
    """The damages that change this file, each in a different way."""

    def apply(self, damage: str, data_dir: Path) -> None:
        """Damage the file in a copy of its data directory."""
        path = data_dir / self.path
        if path.is_dir() and self.older:
            shutil.rmtree(path)
            copy_tree(self.older, path)
            return
        if self.path.parts[0] != "wal" and path.stat().st_nlink > 1:
            # The cells of `wal/` damage the shared file. This models a file that the WAL has released.
            copy_tree(path, data_dir / "unshared")
            (data_dir / "unshared").replace(path)
        with path.open("r+b") as file:
            match damage:
                case "delete":
                    path.unlink()
                case "empty" | "truncate":
                    file.truncate(self.position if damage == "truncate" else 0)
                case "zero-header" | "zero-block":
                    start = file.seek(
                        self.position // BLOCK_BYTES * BLOCK_BYTES if damage == "zero-block" else 0
                    )
                    file.write(bytes(min(BLOCK_BYTES, path.stat().st_size - start)))
                case "flip-bit":
                    flipped = os.pread(file.fileno(), 1, self.position)[0] ^ 1
                    os.pwrite(file.fileno(), bytes([flipped]), self.position)
                case _:
                    assert damage == "older" and self.older
                    copy_tree(self.older, path)


def list_series(data_dir: Path) -> list[tuple[str, list[Path]]]:
    """Group the files by replica and by kind, which is the path without its numbers. The newest is first."""
    series = defaultdict(list)
    for directory, _, names in os.walk(data_dir):
        for path in (Path(directory, name).relative_to(data_dir) for name in names):
            replica = "".join(REPLICA_DIRECTORY.findall(str(path)))
            name = REPLICA_DIRECTORY.sub("replica", str(path))
            numbers = [int(number, 16) for number in NUMBER.findall(name)]
            series[NUMBER.sub("N", name), replica].append((numbers, path))
    return [(key[0], [path for _, path in sorted(series[key], reverse=True)]) for key in sorted(series)]


def find_targets(data_dir: Path, plaintext_dir: Path, earlier_dirs: list[Path]) -> dict[str, list[Target]]:
    """Return the files of each kind.

    `plaintext_dir` is the decrypted data directory. `earlier_dirs` are its earlier copies, newest first.
    """
    targets = defaultdict(list, {DIRECTORY: [Target(Path(), 0, earlier_dirs[0], ("older",))]})
    for kind, paths in list_series(data_dir):
        for age, path in enumerate(paths):
            # The older version of a file that is never rewritten is its predecessor.
            versions = [earlier / path for earlier in earlier_dirs] + [data_dir / p for p in paths[age + 1 :]]
            target = inspect(path, data_dir, plaintext_dir, versions)
            targets[kind].append(target)
            if kind in NEWEST_ALONE and path == paths[0]:
                targets[f"{kind}@newest"].append(target)
            if kind in OLDEST_ALONE and path == paths[-1] != paths[0]:
                targets[f"{kind}@oldest"].append(target)
    return targets


def inspect(path: Path, data_dir: Path, plaintext_dir: Path, versions: list[Path]) -> Target:
    """Determine how a file can be damaged."""
    size, stored = read_sparse(data_dir / path)
    # Keyrings and the key index have no decrypted copy.
    has_copy = (plaintext_dir / path).exists()
    plaintext_size, plaintext = read_sparse(plaintext_dir / path) if has_copy else (size, stored)
    header_bytes = max(size - plaintext_size, 0) // BLOCK_BYTES * BLOCK_BYTES
    position = header_bytes + (find_data(path, plaintext) if plaintext else plaintext_size // 2)
    block = position // BLOCK_BYTES * BLOCK_BYTES
    older = next((old for old in versions if old.exists() and read_sparse(old) != (size, stored)), None)
    applies = {
        "delete": True,
        "empty": size,
        "truncate": position,
        "zero-header": block and any(stored[:BLOCK_BYTES]),
        "zero-block": any(stored[block : block + BLOCK_BYTES]),
        "flip-bit": size,
        "older": older,
    }
    return Target(path, position, older, tuple(damage for damage in applies if applies[damage]))


def read_sparse(path: Path) -> tuple[int, bytes]:
    """Return the size of a file and its content without trailing zeros. Most of a WAL file is a hole."""
    with path.open("rb", buffering=0) as file:
        end = 0
        with suppress(OSError):
            while True:
                end = file.seek(file.seek(end, os.SEEK_DATA), os.SEEK_HOLE)
        return path.stat().st_size, os.pread(file.fileno(), end, 0).rstrip(b"\0")


def find_data(path: Path, content: bytes) -> int:
    """Return a position in the newest large record, or else that of the median nonzero byte."""
    records = {int(match[1]): match.end() for match in re.finditer(LARGE_RECORD, content)}
    if records and path.parent.suffix == ".extents":
        # A linked WAL file also has the records of other segments.
        return records[min(offset for offset in records if offset >= int(path.parent.stem))]
    if records:
        return records[max(records)]
    nonzero = [match.start() for match in re.finditer(rb"[^\0]", content)]
    return nonzero[len(nonzero) // 2]
