//! Makes each due record wait for the write of the one before it with the same topic and key.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use crate::queues::request_response_types::LeasedRecord;

/// A due record's target topic and key.
pub(super) type OrderingKey = (String, Bytes);

/// The records that wait, for each key that has a write in flight.
#[derive(Default)]
pub(super) struct DueRecordQueues {
    by_key: BTreeMap<OrderingKey, VecDeque<LeasedRecord>>,
    len: usize,
}

impl DueRecordQueues {
    /// The number of records that wait.
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Returns the record if its write can start.
    pub(super) fn admit(&mut self, key: Option<OrderingKey>, record: LeasedRecord) -> Option<LeasedRecord> {
        match key.map(|key| self.by_key.entry(key)) {
            Some(Entry::Occupied(mut waiting)) => {
                waiting.get_mut().push_back(record);
                self.len += 1;
                return None;
            }
            Some(Entry::Vacant(entry)) => _ = entry.insert(VecDeque::new()),
            None => {}
        }
        Some(record)
    }

    /// Ends the key's write in flight, and returns the record whose write can start.
    pub(super) fn advance(&mut self, key: &OrderingKey) -> Option<LeasedRecord> {
        let next = self.by_key.get_mut(key)?.pop_front();
        match next {
            Some(_) => self.len -= 1,
            None => _ = self.by_key.remove(key),
        }
        next
    }
}
