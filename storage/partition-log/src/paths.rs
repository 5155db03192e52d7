//! File and directory names of a partition log.

use std::path::{Path, PathBuf};

/// File name suffixes of a segment's files.
pub(crate) const SUFFIXES: [&str; 4] = ["log", "index", "timeindex", "sealed"];

pub(crate) fn segment_file(dir: &Path, base: u64, suffix: &str) -> PathBuf {
    dir.join(format!("{base:020}.{suffix}"))
}

/// Returns the directory that holds a segment's files. Each compacted segment has its own directory, so that
/// it can coexist with the segments it replaces.
pub(crate) fn segment_dir(dir: &Path, generation: u32) -> PathBuf {
    if generation == 0 { dir.to_path_buf() } else { dir.join(format!("{COMPACTED_DIR_PREFIX}{generation}")) }
}

const COMPACTED_DIR_PREFIX: &str = "compacted-";

/// Name of the directory for temporary files of a running compaction.
pub(crate) const COMPACTING_DIR: &str = "compacting";

/// Parses the generation from the name of a compacted segment's directory.
pub(crate) fn parse_generation(name: &str) -> Option<u32> {
    name.strip_prefix(COMPACTED_DIR_PREFIX)?.parse().ok()
}

/// Returns the directory that holds a segment's extent table and hard links to WAL files.
pub(crate) fn extents_dir(dir: &Path, base: u64) -> PathBuf {
    segment_file(dir, base, EXTENTS_SUFFIX)
}

const EXTENTS_SUFFIX: &str = "extents";

/// Parses the base offset from the name of a segment's file or directory.
pub(crate) fn parse_base_offset(name: &str) -> Option<u64> {
    let (base, suffix) = name.split_once('.')?;
    let known_suffix = SUFFIXES.contains(&suffix) || suffix == EXTENTS_SUFFIX;
    let is_segment_file = known_suffix && base.len() == 20 && base.bytes().all(|byte| byte.is_ascii_digit());
    if is_segment_file { base.parse().ok() } else { None }
}

pub(crate) fn floor_file(dir: &Path) -> PathBuf {
    dir.join("log-start.floor")
}

/// Returns the path of the file that stores the append times of each segment.
pub(crate) fn append_times_file(dir: &Path) -> PathBuf {
    dir.join("segments.taken")
}

pub(crate) fn incoming_dir(dir: &Path) -> PathBuf {
    dir.join("incoming")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn base_offset_is_parsed_only_from_segment_files() {
        assert_eq!(parse_base_offset("00000000000000000042.timeindex"), Some(42));
        for other in
            ["state-42.snap", "42.log", "00000000000000000042.tmp", "0000000000000000004x.log", "log"]
        {
            assert_eq!(parse_base_offset(other), None, "{other}");
        }
        let path = segment_file(Path::new("d"), 7, "log");
        assert_eq!(parse_base_offset(path.file_name().unwrap().to_str().unwrap()), Some(7));
    }
}
