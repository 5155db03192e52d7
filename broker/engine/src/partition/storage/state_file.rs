//! Reads and writes a replica's state files, `state-<raft index>.snap` next to its segments. The two newest
//! are kept.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use disk::framed_file::{FramedFileError, read_framed, write_framed};
use disk::{Disk, DiskError, locked};
use partition_log::LogError;

use super::manifest::{ManifestDecodeError, ReplicaStateManifest};
use crate::partition::apply::replica_log::ReplicaLog;
use crate::runtime::format_error_chain;

/// First bytes of a state file.
const MAGIC: [u8; 8] = *b"ALTRSTAT";
/// Version of the file's frame; the manifest inside has its own version.
const VERSION: u16 = 1;

/// Why a state file could not be written or read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StateFileError {
    /// The segments could not be fsynced.
    #[error("failed to flush segments")]
    Segments(#[source] LogError),
    /// The file could not be written.
    #[error("failed to write state file")]
    Write(#[source] DiskError),
    /// The file is missing or corrupt.
    #[error("failed to read state file {path}")]
    Read {
        /// Path of the state file.
        path: PathBuf,
        /// The underlying error.
        #[source]
        source: FramedFileError,
    },
    /// The content is intact but could not be decoded.
    #[error("failed to decode state file {path}")]
    Decode {
        /// Path of the state file.
        path: PathBuf,
        /// The underlying error.
        #[source]
        source: ManifestDecodeError,
    },
}

impl StateFileError {
    /// Returns true if the error is due to exhausted disk space or file descriptors, so that a retry may
    /// succeed.
    pub(crate) fn is_resource_exhausted(&self) -> bool {
        match self {
            Self::Segments(error) => error.is_resource_exhausted(),
            Self::Write(error) => error.is_resource_exhausted(),
            Self::Read { source: FramedFileError::Disk(error), .. } => error.is_resource_exhausted(),
            Self::Read { .. } | Self::Decode { .. } => false,
        }
    }
}

fn state_file_path(dir: &Path, index: u64) -> PathBuf {
    dir.join(format!("state-{index}.snap"))
}

fn parse_index(name: &str) -> Option<u64> {
    name.strip_prefix("state-")?.strip_suffix(".snap")?.parse().ok()
}

/// Writes a manifest to its state file; durable when this returns.
pub(crate) fn write(disk: &dyn Disk, dir: &Path, manifest: &ReplicaStateManifest) -> Result<(), DiskError> {
    let index = manifest.last_applied.map_or(0, |last| last.index);
    write_framed(disk, &state_file_path(dir, index), MAGIC, VERSION, &manifest.encode())
}

/// Reads the state file named by a checkpoint.
pub(crate) fn read(disk: &dyn Disk, dir: &Path, index: u64) -> Result<ReplicaStateManifest, StateFileError> {
    let path = state_file_path(dir, index);
    let (_, payload) = read_framed(disk, &path, MAGIC)
        .map_err(|source| StateFileError::Read { path: path.clone(), source })?;
    ReplicaStateManifest::decode(&payload).map_err(|source| StateFileError::Decode { path, source })
}

/// Removes all state files except those that the two retained checkpoints reference, and the compacted-away
/// segments that neither needs. A state file that cannot be removed wastes a few kilobytes until the next
/// flush.
pub(crate) fn remove_old_files(log: &ReplicaLog, newest: &ReplicaStateManifest) -> Result<(), String> {
    let mut result = Ok(());
    let kept = log.record_state_file((newest.last_applied.map_or(0, |last| last.index), newest.replacements));
    let indexes: Vec<u64> = kept.iter().map(|(index, _)| *index).collect();
    if let Err(error) = remove_all_except(log.env.disk.as_ref(), &log.env.identity.dir, &indexes) {
        tracing::warn!(raft_group = %log.group(), error = %error, "failed to remove old state files");
        result = Err(format_error_chain(&error));
    }
    let oldest = kept.first().filter(|_| kept.len() == 2);
    if let Some((_, replacements)) = oldest
        && let Err(error) = log.reader().remove_replaced(replacements + 1)
    {
        tracing::warn!(raft_group = %log.group(), error = %error, "failed to remove segments replaced by compaction");
        result = Err(format_error_chain(&error));
    }
    if log.reader().has_replaced_segments() {
        // An idle replica would not be flushed again, but the older checkpoint or a reader still needs the segments.
        log.lock().record_unflushed(0);
    }
    result
}

/// Rewrites the newest state file if it is damaged, removes older ones that are, and returns their paths. The
/// caller must hold the replica's file lock, and then write a checkpoint so that none needs a removed file.
pub(crate) fn repair(log: &ReplicaLog) -> Result<Vec<PathBuf>, DiskError> {
    let (disk, dir, mut repaired) = (&*log.env.disk, &log.env.identity.dir, Vec::new());
    let Some(durable) = log.durable() else { return Ok(repaired) };
    let newest = durable.last_applied.map_or(0, |last| last.index);
    let mut indexes: BTreeSet<u64> = locked(&log.state_files).iter().map(|(index, _)| *index).collect();
    indexes.extend(disk.list(dir)?.iter().filter_map(|entry| parse_index(&entry.name)));
    let generation = |manifest: &ReplicaStateManifest| {
        manifest.state.segments.iter().map(|segment| segment.generation).max()
    };
    for &index in indexes.range(..=newest).rev() {
        let path = state_file_path(dir, index);
        disk::evict_from_cache(disk, &path);
        // Compaction rewrites the file under the same name, and a flush that awaits its retry may have too.
        let is_current = |stored: &ReplicaStateManifest| {
            index < newest || generation(stored) == generation(&durable) || log.lock().unflushed.is_some()
        };
        match read(disk, dir, index).or_else(|_| read(disk, dir, index)) {
            Ok(stored)
                if stored.last_applied.is_none_or(|last| last.index == index) && is_current(&stored) =>
            {
                continue;
            }
            Err(StateFileError::Read { source: FramedFileError::Disk(error), .. })
                if error.is_resource_exhausted() =>
            {
                return Err(error);
            }
            _ if index == newest => write(disk, dir, &durable)?,
            _ => {
                disk.exists(&path).then(|| disk.remove(&path)).transpose()?;
                locked(&log.state_files).retain(|(other, _)| *other != index);
            }
        }
        repaired.push(path);
    }
    Ok(repaired)
}

fn remove_all_except(disk: &dyn Disk, dir: &Path, kept: &[u64]) -> Result<(), DiskError> {
    if kept.len() < 2 {
        return Ok(());
    }
    for entry in disk.list(dir)? {
        if parse_index(&entry.name).is_some_and(|index| !kept.contains(&index)) {
            disk.remove(&dir.join(&entry.name))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_name_round_trips_raft_index() {
        let path = state_file_path(Path::new("/g"), 42);
        assert_eq!(path, Path::new("/g/state-42.snap"));
        assert_eq!(parse_index("state-42.snap"), Some(42));
        assert_eq!(parse_index("state-42.snap.tmp"), None);
        assert_eq!(parse_index("00000000000000000000.log"), None);
    }
}
