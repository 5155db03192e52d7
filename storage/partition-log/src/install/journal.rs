//! The redo journal of a snapshot installation: `incoming/journal`.
//!
//! An installation replaces and deletes files that the previous state references, so it cannot be rolled
//! back. The journal is durable before the first of these files changes, and lets the next startup complete
//! the installation. Older versions without journal support discard it with the rest of `incoming/`.
//!
//! | size | field of the framed payload, little endian |
//! |---|---|
//! | 4 | length c of the next field |
//! | c | base offset of each downloaded segment, 8 bytes each |
//! | 4 | length t of the next field |
//! | t | append times of the snapshot's segments, as in `segments.taken` |
//! | rest | the caller's encoding of the snapshot |

use std::path::{Path, PathBuf};

use bytes::BufMut;
use disk::framed_file::{FramedFileError, read_framed, write_framed};
use disk::{Disk, DiskError, saturating_usize};
use wire::ids::Offset;

use crate::LogError;
use crate::paths::incoming_dir;
use crate::segment_append_times::{AppendTimesBySegment, decode_times, encode_times};

const MAGIC: [u8; 8] = *b"ALTRINST";
const VERSION: u16 = 1;
/// File name in `incoming/`.
pub(super) const JOURNAL_FILE: &str = "journal";

/// Describes an installation that has started and may be incomplete.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct InstallJournal {
    pub(super) downloaded: Vec<Offset>,
    pub(super) times: AppendTimesBySegment,
    /// The bytes that were passed to [`crate::PeerSegmentInstaller::with_journal`].
    pub(super) snapshot: Vec<u8>,
}

impl InstallJournal {
    /// Reads the journal of the log in `dir`, if it has one.
    ///
    /// # Errors
    /// [`LogError::Unrestorable`] if it is corrupt: the files may then be a mix of two states.
    /// [`LogError::Disk`].
    pub(super) fn read(disk: &dyn Disk, dir: &Path) -> Result<Option<Self>, LogError> {
        let journal = match read_framed(disk, &journal_file(dir), MAGIC) {
            Ok((version, payload)) => Self::decode(&payload).filter(|_| version == VERSION),
            Err(FramedFileError::Missing { .. }) => return Ok(None),
            Err(FramedFileError::Corrupt { .. }) => None,
            Err(FramedFileError::Disk(error)) => return Err(error.into()),
        };
        let reason = "the journal of an interrupted snapshot installation is corrupt";
        let journal = journal.ok_or(LogError::Unrestorable { segment: Offset(0), reason })?;
        // The writer may have been killed between the rename and the sync.
        disk.sync_dir(&incoming_dir(dir))?;
        Ok(Some(journal))
    }

    /// Durably writes the journal, after syncing the directory entries of all segments that the installation
    /// needs.
    pub(super) fn write(&self, disk: &dyn Disk, dir: &Path) -> Result<(), DiskError> {
        disk.create_dir_all(&incoming_dir(dir))?;
        disk.sync_dir(&incoming_dir(dir))?;
        disk.sync_dir(dir)?;
        write_framed(disk, &journal_file(dir), MAGIC, VERSION, &self.encode())
    }

    fn encode(&self) -> Vec<u8> {
        let downloaded: Vec<u8> = self.downloaded.iter().flat_map(|base| base.0.to_le_bytes()).collect();
        let mut payload = Vec::<u8>::new();
        for field in [downloaded, encode_times(&self.times)] {
            payload.put_u32_le(u32::try_from(field.len()).unwrap_or(u32::MAX));
            payload.extend(field);
        }
        payload.extend(&self.snapshot);
        payload
    }

    fn decode(payload: &[u8]) -> Option<Self> {
        let (downloaded, rest) = split_field(payload)?;
        let (times, snapshot) = split_field(rest)?;
        let downloaded =
            downloaded.as_chunks().0.iter().map(|base| Offset(u64::from_le_bytes(*base))).collect();
        Some(Self { downloaded, times: decode_times(times), snapshot: snapshot.to_vec() })
    }
}

/// Splits a length-prefixed field from the bytes that follow it.
fn split_field(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (len, rest) = bytes.split_first_chunk()?;
    rest.split_at_checked(saturating_usize(u32::from_le_bytes(*len)))
}

fn journal_file(dir: &Path) -> PathBuf {
    incoming_dir(dir).join(JOURNAL_FILE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn journal_matches_its_golden_bytes() {
        let journal = InstallJournal {
            downloaded: vec![Offset(258)],
            times: AppendTimesBySegment::new(),
            snapshot: vec![7],
        };
        let golden = [8, 0, 0, 0, 2, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 7];
        assert_eq!(journal.encode(), golden);
        assert_eq!(InstallJournal::decode(&golden), Some(journal));
        assert!((0..16).all(|len| InstallJournal::decode(&golden[..len]).is_none()));
    }
}
