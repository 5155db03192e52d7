//! Reads log entries from the in-memory cache or from the WAL files.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use disk::memory_len;

use super::error::WalError;
use super::files::WalFiles;
use super::frame::FRAME_HEADER;
use super::group::{Found, Group, Place, Slot};
use super::shared::Shared;
use crate::entry;
use crate::types::{Entry, LogPosition, Payload};

/// Backoff before retrying a read that failed because file descriptors ran out.
const SHORTAGE_PAUSE: Duration = Duration::from_millis(100);

impl Shared {
    /// Reads the entries in `start..end` that exist in the log. Stops at `max_bytes`, but returns at least
    /// one entry if there is any.
    ///
    /// The range is resolved atomically under the group's lock, and entries that are not cached are read from
    /// disk afterwards. If such an entry is purged in the meantime, it and all earlier entries are omitted,
    /// as if the call had been made after the purge.
    pub(crate) async fn read(
        self: &Arc<Self>,
        group: &Arc<Group>,
        start: u64,
        end: u64,
        max_bytes: u64,
    ) -> Result<Vec<Entry>, WalError> {
        let found = group.lock().find(start, end, max_bytes);
        if found.iter().all(|found| matches!(found, Found::Memory { .. })) {
            return Ok(found.into_iter().filter_map(in_memory).collect());
        }
        loop {
            let (shared, group, found) = (Arc::clone(self), Arc::clone(group), found.clone());
            match self.io.run(move || shared.read_found(&group, found)).await {
                // Retry, because resource exhaustion does not mean that entries are lost, and openraft treats
                // any storage error as fatal to the group.
                Err(error) if error.is_shortage() => tokio::time::sleep(SHORTAGE_PAUSE).await,
                other => return other,
            }
        }
    }

    fn read_found(&self, group: &Group, found: Vec<Found>) -> Result<Vec<Entry>, WalError> {
        let mut entries = Vec::with_capacity(found.len());
        for one in found {
            match one {
                Found::Memory { index, term, payload } => entries.push(entry_of(index, term, payload)),
                Found::Disk { index, slot, place } => match read_slot(&self.files, &slot, place)? {
                    Some(payload) => entries.push(entry_of(index, slot.term, payload)),
                    None => match self.read_again(group, index, &slot) {
                        Some(Ok(payload)) => entries.push(entry_of(index, slot.term, payload)),
                        Some(Err(error)) => return Err(error),
                        None => entries.clear(),
                    },
                },
            }
        }
        Ok(entries)
    }

    /// Retries an entry that could not be read at its previous location. The entry was either purged (returns
    /// `None`), relocated, or is corrupt.
    fn read_again(&self, group: &Group, index: u64, old: &Slot) -> Option<Result<Payload, WalError>> {
        let slot = group.lock().slot(index).filter(|slot| slot.ticket == old.ticket).cloned()?;
        let place = slot.place?;
        let damaged = WalError::DamagedEntry { group: group.group, index, file: place.file };
        Some(read_slot(&self.files, &slot, place).and_then(|payload| payload.ok_or(damaged)))
    }
}

/// Reads and verifies the body of one entry. Returns `None` if it no longer exists or is corrupt.
///
/// # Errors
/// Fails only on resource exhaustion, which does not imply that the entry is corrupt.
fn read_slot(files: &WalFiles, slot: &Slot, place: Place) -> Result<Option<Payload>, WalError> {
    let mut body = vec![0; memory_len(slot.body_len)];
    match files.read(place.file, place.offset + FRAME_HEADER as u64, &mut body) {
        Err(error) if error.is_shortage() => return Err(error.into()),
        Err(_) => return Ok(None),
        Ok(()) if crc32c::crc32c(&body) != slot.body_crc => return Ok(None),
        Ok(()) => {}
    }
    Ok(entry::decode_payload(slot.kind, Bytes::from(body)).ok())
}

fn in_memory(found: Found) -> Option<Entry> {
    match found {
        Found::Memory { index, term, payload } => Some(entry_of(index, term, payload)),
        Found::Disk { .. } => None,
    }
}

fn entry_of(index: u64, term: u64, payload: Payload) -> Entry {
    Entry { log_id: LogPosition { term, index }.log_id(), payload }
}
