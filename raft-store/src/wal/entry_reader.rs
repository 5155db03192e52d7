//! Reads log entries from the in-memory cache or from the WAL files.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use disk::{locked, saturating_usize};
use disk_scheduler::DiskWork;

use super::error::WalError;
use super::file_format::FRAME_HEADER_LEN;
use super::file_manager::WalFiles;
use super::group_state::{EntryLookupResult, EntrySlot, FrameLocation, WalGroup};
use super::shared_state::WalShared;
use crate::raft_type_codec;
use crate::types::{Entry, LogPosition, Payload};

/// Backoff before retrying a read that failed because file descriptors ran out.
const READ_RETRY_BACKOFF: Duration = Duration::from_millis(100);

impl WalShared {
    /// Reads the entries in `start..end` that exist in the log. Stops at `max_bytes`, but returns at least
    /// one entry if there is any.
    ///
    /// The range is resolved atomically under the group's lock, and entries that are not cached are read from
    /// disk afterwards. If such an entry is purged in the meantime, it and all earlier entries are omitted,
    /// as if the call had been made after the purge.
    pub(crate) async fn read(
        self: &Arc<Self>,
        group: &Arc<WalGroup>,
        start: u64,
        end: u64,
        max_bytes: u64,
    ) -> Result<Vec<Entry>, WalError> {
        let lookups = group.lock().lookup(start, end, max_bytes);
        if lookups.iter().all(|lookup| matches!(lookup, EntryLookupResult::Memory { .. })) {
            return Ok(lookups.into_iter().filter_map(cached_entry).collect());
        }
        loop {
            let (shared, group, lookups) = (Arc::clone(self), Arc::clone(group), lookups.clone());
            match self.scheduler.run(DiskWork::CatchUp, move || shared.load_entries(&group, lookups)).await {
                // Retry, because resource exhaustion does not mean that entries are lost, and openraft treats
                // any storage error as fatal to the group.
                Err(error) if error.is_resource_exhausted() => tokio::time::sleep(READ_RETRY_BACKOFF).await,
                other => return other,
            }
        }
    }

    fn load_entries(
        &self,
        group: &WalGroup,
        lookups: Vec<EntryLookupResult>,
    ) -> Result<Vec<Entry>, WalError> {
        let mut entries = Vec::with_capacity(lookups.len());
        for lookup in lookups {
            match lookup {
                EntryLookupResult::Memory { index, term, payload } => {
                    entries.push(build_entry(index, term, payload))
                }
                EntryLookupResult::Disk { index, slot, location } => {
                    match read_slot(&self.files, &slot, location)? {
                        Some(payload) => entries.push(build_entry(index, slot.term, payload)),
                        None => match self.retry_read(group, index, &slot) {
                            Some(Ok(payload)) => entries.push(build_entry(index, slot.term, payload)),
                            Some(Err(error)) => return Err(error),
                            None => entries.clear(),
                        },
                    }
                }
            }
        }
        Ok(entries)
    }

    /// Retries an entry that could not be read at its previous location. The entry was either purged (returns
    /// `None`), relocated, or is corrupt.
    fn retry_read(&self, group: &WalGroup, index: u64, old: &EntrySlot) -> Option<Result<Payload, WalError>> {
        let slot = group.lock().slot(index).filter(|slot| slot.append_id == old.append_id).cloned()?;
        let location = slot.location?;
        let corrupt = || {
            *locked(&self.corrupt_reads).entry(group.group).or_default() += 1;
            WalError::CorruptEntry { group: group.group, index, file: location.file }
        };
        Some(read_slot(&self.files, &slot, location).and_then(|payload| payload.ok_or_else(corrupt)))
    }
}

/// Reads and verifies the body of one entry. Returns `None` if it no longer exists or is corrupt.
///
/// # Errors
/// Fails only on resource exhaustion, which does not imply that the entry is corrupt.
fn read_slot(
    files: &WalFiles,
    slot: &EntrySlot,
    location: FrameLocation,
) -> Result<Option<Payload>, WalError> {
    let mut body = vec![0; saturating_usize(slot.body_len)];
    match files.read(location.file, location.offset + FRAME_HEADER_LEN as u64, &mut body) {
        Err(error) if error.is_resource_exhausted() => return Err(error.into()),
        Err(_) => return Ok(None),
        Ok(()) if crc32c::crc32c(&body) != slot.body_crc => return Ok(None),
        Ok(()) => {}
    }
    Ok(raft_type_codec::decode_payload(slot.kind, Bytes::from(body)).ok())
}

fn cached_entry(lookup: EntryLookupResult) -> Option<Entry> {
    match lookup {
        EntryLookupResult::Memory { index, term, payload } => Some(build_entry(index, term, payload)),
        EntryLookupResult::Disk { .. } => None,
    }
}

fn build_entry(index: u64, term: u64, payload: Payload) -> Entry {
    Entry { log_id: LogPosition { term, index }.log_id(), payload }
}
