//! Makes each due record wait for the write in flight with the same topic and key.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use bytes::Bytes;

use crate::queues::request_response_types::LeasedRecord;

/// A due record's target topic and key.
pub(super) type OrderingKey = (String, Bytes);

/// The records that wait, for each key that has a write in flight.
#[derive(Default)]
pub(super) struct DueRecordQueues(BTreeMap<OrderingKey, Vec<LeasedRecord>>);

impl DueRecordQueues {
    /// Returns the record if its write can start.
    pub(super) fn admit(&mut self, key: Option<OrderingKey>, record: LeasedRecord) -> Option<LeasedRecord> {
        match key.map(|key| self.0.entry(key)) {
            Some(Entry::Occupied(mut waiting)) => {
                waiting.get_mut().push(record);
                return None;
            }
            Some(Entry::Vacant(entry)) => _ = entry.insert(Vec::new()),
            None => {}
        }
        Some(record)
    }

    /// Ends the key's write in flight, and returns the records of its next write.
    pub(super) fn advance(&mut self, key: &OrderingKey) -> Option<Vec<LeasedRecord>> {
        let next = std::mem::take(self.0.get_mut(key)?);
        if next.is_empty() {
            self.0.remove(key);
            return None;
        }
        Some(next)
    }
}
