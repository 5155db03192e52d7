//! Storage faults: full disks and bit flips.

use std::collections::BTreeMap;
use std::io::{Read as _, Seek as _, SeekFrom, Write as _};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use disk::Disk as _;
use engine::runtime::Random;

use crate::chaos::system_command;

/// Name of the file that is used to fill the disk.
const BALLAST_FILE: &str = "ballast";
/// Largest and smallest number of bytes by which the ballast file grows at a time.
const MAX_CHUNK_BYTES: u64 = 256 << 20;
const MIN_CHUNK_BYTES: u64 = 64 << 10;
/// Maximum number of attempts to find a non-zero byte to corrupt. The unused part of a log is zeroed and
/// never read.
const MAX_FLIP_ATTEMPTS: u32 = 64;

/// Fills the filesystem of `data_dir` until about `left_free` bytes remain. Returns the path of the ballast
/// file.
pub(super) fn fill_disk(data_dir: &Path, left_free: u64) -> Result<PathBuf> {
    let ballast = data_dir.join(BALLAST_FILE);
    let filled = grow_ballast(&ballast, left_free, || Ok(disk::OsDisk::new().space(data_dir)?.free));
    if filled.is_err() {
        // The file may not have been created at all.
        let _ = std::fs::remove_file(&ballast);
    }
    filled.map(|()| ballast)
}

/// Grows the ballast file in decreasing chunk sizes, because a filesystem needs an unknown share of its free
/// space for metadata.
fn grow_ballast(ballast: &Path, left_free: u64, free_bytes: impl Fn() -> Result<u64>) -> Result<()> {
    let (file, mut size, mut chunk) = (ballast.to_string_lossy(), 0, MAX_CHUNK_BYTES);
    while chunk >= MIN_CHUNK_BYTES {
        let available = free_bytes()?.saturating_sub(left_free);
        let args = ["-o", &size.to_string(), "-l", &chunk.to_string(), &file];
        if available >= chunk && system_command::run("fallocate", &args, "").is_ok() {
            size += chunk;
        } else {
            chunk /= 2;
        }
    }
    ensure!(size > 0, "the disk has no free space to fill");
    Ok(())
}

/// Selects the files in which bits may be flipped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum BitFlipFileScope {
    /// Any file.
    All,
    /// Only files that a running broker accesses through the page cache, where flipping a bit has no side
    /// effects. The write-ahead log bypasses the cache, so writing a cached page back could overwrite newer
    /// data in it.
    Cached,
}

/// Directory of the write-ahead log, relative to the data directory.
const WAL_DIR: &str = "wal";

/// The location of a flipped bit in a broker's files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct FlippedBit {
    /// Path of the file, relative to the data directory.
    file: PathBuf,
    offset: u64,
    bit: u8,
}

impl std::fmt::Display for FlippedBit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}@{}.{}", self.file.display(), self.offset, self.bit)
    }
}

/// Flips `count` random bits in a broker's files. Each kind of file is equally likely to be chosen.
pub(super) fn flip_bits(
    data_dir: &Path,
    selection: BitFlipFileScope,
    count: u64,
    random: &Random,
) -> Result<Vec<FlippedBit>> {
    let mut kinds: BTreeMap<String, Vec<(PathBuf, u64)>> = BTreeMap::new();
    for (path, len) in list_files(data_dir)? {
        if selection == BitFlipFileScope::Cached && path.starts_with(data_dir.join(WAL_DIR)) {
            continue;
        }
        kinds.entry(file_kind(data_dir, &path)).or_default().push((path, len));
    }
    ensure!(!kinds.is_empty(), "{} contains no files", data_dir.display());
    let kinds: Vec<Vec<(PathBuf, u64)>> = kinds.into_values().collect();
    let mut flips = Vec::new();
    for _ in 0..count {
        let files = &kinds[random_index(random, kinds.len())];
        let (path, len) = &files[random_index(random, files.len())];
        let (offset, bit) = flip_random_bit(path, *len, random)
            .with_context(|| format!("failed to flip a bit in {}", path.display()))?;
        let file = path.strip_prefix(data_dir).unwrap_or(path).to_owned();
        flips.push(FlippedBit { file, offset, bit });
    }
    Ok(flips)
}

fn random_index(random: &Random, len: usize) -> usize {
    usize::try_from(random.range(0..len as u64)).unwrap_or(0)
}

/// Flips a random bit of a file, preferably in a non-zero byte. Returns the byte offset and the bit number.
#[expect(clippy::disallowed_types, reason = "corruption must bypass the broker's disk abstraction")]
fn flip_random_bit(path: &Path, len: u64, random: &Random) -> Result<(u64, u8)> {
    let mut file = std::fs::File::options().read(true).write(true).open(path)?;
    let mut byte = [0];
    let mut offset = 0;
    for _ in 0..MAX_FLIP_ATTEMPTS {
        offset = random.range(0..len);
        file.seek(SeekFrom::Start(offset))?;
        file.read_exact(&mut byte)?;
        if byte != [0] {
            break;
        }
    }
    let bit = u8::try_from(random.range(0..8)).unwrap_or(0);
    file.seek(SeekFrom::Start(offset))?;
    file.write_all(&[byte[0] ^ 1 << bit])?;
    file.sync_all()?;
    Ok((offset, bit))
}

/// Returns the kind of a file: its relative path with every run of hexadecimal digits replaced by `0`.
fn file_kind(data_dir: &Path, path: &Path) -> String {
    let relative = path.strip_prefix(data_dir).unwrap_or(path);
    let text = relative.to_string_lossy();
    let mut kind: String =
        text.chars().map(|character| if character.is_ascii_hexdigit() { '0' } else { character }).collect();
    while kind.contains("00") {
        kind = kind.replace("00", "0");
    }
    kind
}

/// Recursively lists the non-empty files in a directory with their lengths, sorted by path. The ballast file
/// is excluded.
fn list_files(dir: &Path) -> Result<Vec<(PathBuf, u64)>> {
    let mut files = Vec::new();
    let entries = std::fs::read_dir(dir).with_context(|| format!("failed to list {}", dir.display()))?;
    for entry in entries {
        let entry = entry?;
        // A running broker may have deleted the file in the meantime.
        let Ok(metadata) = entry.metadata() else { continue };
        if metadata.is_dir() {
            files.extend(list_files(&entry.path())?);
        } else if metadata.is_file() && metadata.len() > 0 && entry.file_name() != BALLAST_FILE {
            files.push((entry.path(), metadata.len()));
        }
    }
    files.sort();
    Ok(files)
}

/// Removes the contents of a directory but not the directory itself, which may be a mount point.
pub(super) fn clear_dir(dir: &Path) -> Result<()> {
    for entry in std::fs::read_dir(dir).with_context(|| format!("failed to list {}", dir.display()))? {
        let path = entry?.path();
        let removed =
            if path.is_dir() { std::fs::remove_dir_all(&path) } else { std::fs::remove_file(&path) };
        removed.with_context(|| format!("failed to remove {}", path.display()))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fill_disk_leaves_the_requested_free_space() {
        let data_dir = tempfile::tempdir().unwrap();
        let ballast = data_dir.path().join(BALLAST_FILE);
        let size = || std::fs::metadata(&ballast).map_or(0, |file| file.len());
        // The free space is simulated, because other processes change that of the real disk.
        grow_ballast(&ballast, 60 << 20, || Ok((100 << 20) - size())).unwrap();
        assert_eq!(size(), 40 << 20);
        assert!(fill_disk(&data_dir.path().join("nowhere"), 0).is_err());
    }

    #[test]
    fn exactly_one_bit_is_flipped_and_its_location_is_reported() {
        let data_dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(data_dir.path().join("wal")).unwrap();
        let before = vec![0x55_u8; 4_096];
        std::fs::write(data_dir.path().join("wal/1.wal"), &before).unwrap();
        std::fs::write(data_dir.path().join("empty"), "").unwrap();
        let flips = flip_bits(data_dir.path(), BitFlipFileScope::All, 1, &Random::from_seed(3)).unwrap();
        let after = std::fs::read(data_dir.path().join("wal/1.wal")).unwrap();
        let changed: Vec<usize> =
            (0..before.len()).filter(|offset| before[*offset] != after[*offset]).collect();
        assert_eq!(changed.len(), 1);
        assert_eq!((before[changed[0]] ^ after[changed[0]]).count_ones(), 1);
        assert!(flips[0].to_string().starts_with(&format!("wal/1.wal@{}.", changed[0])), "{}", flips[0]);
    }

    #[test]
    fn wal_of_a_running_broker_is_not_corrupted() {
        let data_dir = tempfile::tempdir().unwrap();
        for dir in ["wal", "groups"] {
            std::fs::create_dir(data_dir.path().join(dir)).unwrap();
            std::fs::write(data_dir.path().join(dir).join("1"), "bytes").unwrap();
        }
        let flips = flip_bits(data_dir.path(), BitFlipFileScope::Cached, 20, &Random::from_seed(5)).unwrap();
        assert!(flips.iter().all(|flip| flip.file.starts_with("groups")), "{flips:?}");
    }

    #[test]
    fn non_zero_bytes_are_preferred() {
        let data_dir = tempfile::tempdir().unwrap();
        let mut bytes = vec![0_u8; 64];
        bytes[..32].fill(0xff);
        std::fs::write(data_dir.path().join("log"), &bytes).unwrap();
        let flips = flip_bits(data_dir.path(), BitFlipFileScope::All, 20, &Random::from_seed(5)).unwrap();
        assert!(flips.iter().all(|flip| flip.offset < 32), "{flips:?}");
    }

    #[test]
    fn paths_that_differ_only_in_numbers_have_the_same_kind() {
        let data_dir = Path::new("/d");
        let kind = |path: &str| file_kind(data_dir, &data_dir.join(path));
        assert_eq!(kind("groups/1f/17-3/0000.log"), kind("groups/a/2-1/0042.log"));
        assert_ne!(kind("groups/1/0.log"), kind("groups/1/0.index"));
        assert_ne!(kind("wal/1"), kind("meta/1"));
    }

    #[test]
    fn clear_dir_keeps_the_directory_itself() {
        let data_dir = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(data_dir.path().join("a/b")).unwrap();
        std::fs::write(data_dir.path().join("a/b/c"), "x").unwrap();
        std::fs::write(data_dir.path().join("d"), "x").unwrap();
        clear_dir(data_dir.path()).unwrap();
        assert_eq!(std::fs::read_dir(data_dir.path()).unwrap().count(), 0);
    }
}
