//! Bounds the memory of committed entries that wait to be applied.
//!
//! openraft reads committed entries ahead without a limit in bytes, and they can be most of the WAL, for example while
//! the disk is full. It therefore gets placeholders, and the state machine reads each entry when it applies it.
//! A placeholder has the log ID of its entry and an empty body. A real entry with an empty body is treated as a
//! placeholder, which only costs a second read.

use std::io;

use crate::log_store::RaftGroupLogStore;
use crate::types::{Entry, Payload, SupportedRaftTypeConfig};
use crate::wal::error::WalError;

/// Replaces the placeholders of one stream with their entries.
#[derive(Debug)]
pub struct PlaceholderLoader<'a, C> {
    log: &'a RaftGroupLogStore<C>,
    read_ahead: std::vec::IntoIter<Entry>,
}

impl<'a, C: SupportedRaftTypeConfig> PlaceholderLoader<'a, C> {
    /// Creates a loader for a stream of `log`.
    pub fn new(log: &'a RaftGroupLogStore<C>) -> Self {
        Self { log, read_ahead: Vec::new().into_iter() }
    }

    /// Returns the entry that a placeholder stands for, and any other entry unchanged.
    ///
    /// # Errors
    /// Fails if the WAL cannot be read, or no longer has the entry.
    pub async fn load(&mut self, entry: Entry) -> io::Result<Entry> {
        if !matches!(&entry.payload, Payload::Normal(data) if data.body.is_empty()) {
            return Ok(entry);
        }
        let has_same_log_id = |stored: &Entry| stored.log_id == entry.log_id;
        if let Some(stored) = self.read_ahead.find(has_same_log_id) {
            return Ok(stored);
        }
        let index = entry.log_id.index;
        self.read_ahead = Box::pin(self.log.read_committed_from(index)).await?.into_iter();
        let missing = WalError::MissingEntry { group: self.log.group(), index };
        Ok(self.read_ahead.find(has_same_log_id).ok_or(missing)?)
    }
}
