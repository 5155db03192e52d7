//! The retry state of many records, by offset.

use serde::de::{MapAccess, Visitor};
use serde::ser::SerializeMap as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::ack_change::RecordRetryState;
use super::packed_table::{PackedTable, from_column, to_column};

/// Maps offsets to their [`RecordRetryState`], in about six bytes each. Cheap to clone, and serialized as a map.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RetryStates(PackedTable<4, 1>);

fn from_row([offset, due, attempts, failures]: [u64; 4]) -> (u64, RecordRetryState) {
    let count = |column: u64| u32::try_from(column).unwrap_or(u32::MAX);
    let (due_ms, rejected) = (from_column(due), failures & 1 == 1);
    (offset, RecordRetryState { attempts: count(attempts), failures: count(failures >> 1), due_ms, rejected })
}

impl RetryStates {
    /// Number of records.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// True if no record has a retry state.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The size on the heap.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        self.0.memory_bytes()
    }

    /// The retry state of a record.
    #[must_use]
    pub fn get(&self, offset: u64) -> Option<RecordRetryState> {
        self.0.get([offset]).map(|row| from_row(row).1)
    }

    /// Sets the retry state of a record.
    pub fn insert(&mut self, offset: u64, retry: RecordRetryState) {
        let failures = u64::from(retry.failures) << 1 | u64::from(retry.rejected);
        self.0.insert([offset, to_column(retry.due_ms), retry.attempts.into(), failures]);
    }

    /// Removes the records in `first..end`.
    pub fn remove_range(&mut self, first: u64, end: u64) {
        self.0.remove_range([first], [end]);
    }

    /// The records in offset order.
    pub fn iter(&self) -> impl Iterator<Item = (u64, RecordRetryState)> + '_ {
        self.iter_from(0)
    }

    /// The records from offset `from` on.
    pub fn iter_from(&self, from: u64) -> impl Iterator<Item = (u64, RecordRetryState)> + '_ {
        self.0.iter_from([from]).map(from_row)
    }

    /// Returns a copy in which every due time is `step_ms` earlier.
    #[must_use]
    pub fn moved_back(&self, step_ms: i64) -> Self {
        let moved = |retry: RecordRetryState| RecordRetryState {
            due_ms: retry.due_ms.saturating_sub(step_ms),
            ..retry
        };
        self.iter().map(|(offset, retry)| (offset, moved(retry))).collect()
    }
}

impl Extend<(u64, RecordRetryState)> for RetryStates {
    fn extend<I: IntoIterator<Item = (u64, RecordRetryState)>>(&mut self, records: I) {
        records.into_iter().for_each(|(offset, retry)| self.insert(offset, retry));
    }
}

impl FromIterator<(u64, RecordRetryState)> for RetryStates {
    fn from_iter<I: IntoIterator<Item = (u64, RecordRetryState)>>(records: I) -> Self {
        let mut states = Self::default();
        states.extend(records);
        states
    }
}

impl Serialize for RetryStates {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(Some(self.len()))?;
        self.iter().try_for_each(|(offset, retry)| map.serialize_entry(&offset, &retry))?;
        map.end()
    }
}

impl<'de> Deserialize<'de> for RetryStates {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(RetryStatesVisitor)
    }
}

struct RetryStatesVisitor;

impl<'de> Visitor<'de> for RetryStatesVisitor {
    type Value = RetryStates;

    fn expecting(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("a map from offsets to retry states")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<RetryStates, A::Error> {
        std::iter::from_fn(|| map.next_entry::<u64, RecordRetryState>().transpose()).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use raft_store::envelope_codec::encode;

    use super::*;

    #[test]
    fn encoding_is_that_of_the_map_that_releases_have_stored() {
        let extreme =
            RecordRetryState { attempts: u32::MAX, failures: u32::MAX, due_ms: i64::MIN, rejected: true };
        let usual = RecordRetryState { attempts: 2, failures: 1, due_ms: 1 << 41, rejected: false };
        let map = BTreeMap::from([(0, usual), (7, extreme), (u64::MAX, RecordRetryState::default())]);
        let states: RetryStates = map.clone().into_iter().collect();
        assert_eq!(encode(1, 1, &states).unwrap(), encode(1, 1, &map).unwrap());
    }
}
