//! What the clients of a history have seen, and what the cluster therefore owes them.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use anyhow::{Result, bail};
use bytes::Buf as _;
use client::ConsumedRecord;
use wire::pb;

/// The topic that the applications use throughout a history.
pub(super) const TOPIC: &str = "history";
/// A reader's position can be this far beyond every known record, because of markers and aborted records.
const MAX_UNSEEN_OFFSETS: u64 = 10;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct RecordLocation {
    pub(super) topic: String,
    pub(super) partition: u32,
    pub(super) offset: u64,
}

/// The ID of the record at each location. A record's value begins with its ID.
pub(super) type Records = BTreeMap<RecordLocation, u64>;

#[derive(Default)]
pub(in crate::sim) struct RecordLedger {
    /// True while acknowledged records may be lost without a report.
    pub(super) allows_loss: Cell<bool>,
    /// True while the offsets that clients see may later be given to other records.
    pub(super) allows_reuse: Cell<bool>,
    /// True from shortly before a disaster until its last recovery, which may undo the commit of a transaction.
    pub(super) is_in_disaster: Cell<bool>,
    pub(super) writes_large_records: Cell<bool>,
    /// The IDs of the records whose transactions had to be complete when they were committed.
    pub(super) committed: RefCell<BTreeSet<u64>>,
    /// The IDs of the records whose transactions are never committed.
    pub(super) aborted: RefCell<BTreeSet<u64>>,
    /// The last error of each application.
    pub(super) last_errors: RefCell<BTreeMap<&'static str, String>>,
    state: RefCell<LedgerState>,
}

#[derive(Default)]
struct LedgerState {
    /// Every record whose offset a client has learned, including the lost ones.
    seen: Records,
    /// The acknowledged records that must not be lost.
    required: Records,
    /// The end of the offsets that may have been reused, for each partition of [`TOPIC`].
    reusable_ends: BTreeMap<u32, u64>,
    /// The IDs of the required records below those ends, which readers may skip.
    skippable: BTreeSet<u64>,
    /// The reader and the record ID of each delivery.
    deliveries: BTreeSet<(&'static str, u64)>,
    violation: Option<String>,
}

impl fmt::Display for RecordLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{} offset {}", self.topic, self.partition, self.offset)
    }
}

impl RecordLedger {
    /// Fails with the first violation that a client has observed.
    pub(super) fn check(&self) -> Result<()> {
        self.state.borrow().violation.as_ref().map_or(Ok(()), |violation| bail!("{violation}"))
    }

    pub(super) fn required(&self) -> Records {
        self.state.borrow().required.clone()
    }

    /// Returns the partitions that have been written to, except those of lost topics.
    pub(super) fn partitions(&self) -> BTreeSet<(String, u32)> {
        self.state.borrow().seen.keys().map(|location| (location.topic.clone(), location.partition)).collect()
    }

    pub(super) fn required_count(&self) -> u64 {
        self.state.borrow().required.len() as u64
    }

    pub(super) fn on_seen(&self, client: &str, location: &RecordLocation, id: u64) {
        let state = &mut *self.state.borrow_mut();
        if let Some(earlier) = state.seen.get(location).filter(|earlier| **earlier != id) {
            state.violation.get_or_insert(format!(
                "offsets-not-reused: the {client} saw record {id:x} at {location}, which had record {earlier:x}"
            ));
        } else if self.allows_reuse.get() {
            let end = state.reusable_ends.entry(location.partition).or_default();
            *end = (location.offset + MAX_UNSEEN_OFFSETS).max(*end);
        } else {
            state.seen.insert(location.clone(), id);
        }
    }

    pub(super) fn on_acknowledged(&self, location: RecordLocation, id: u64) {
        self.on_seen("producer", &location, id);
        let mut state = self.state.borrow_mut();
        if state.reusable_ends.get(&location.partition).is_some_and(|end| location.offset < *end) {
            state.skippable.insert(id);
        }
        if !self.allows_loss.get() {
            state.required.insert(location, id);
        }
    }

    /// Returns the record's location and ID.
    pub(super) fn on_delivered(
        &self,
        reader: &'static str,
        record: &ConsumedRecord,
    ) -> (RecordLocation, u64) {
        let id = record.value.clone().unwrap_or_default().try_get_u64().unwrap_or_default();
        let location = RecordLocation {
            topic: record.topic.to_string(),
            partition: record.partition,
            offset: record.offset,
        };
        self.on_seen(reader, &location, id);
        let mut state = self.state.borrow_mut();
        state.deliveries.insert((reader, id));
        if self.aborted.borrow().contains(&id) {
            state.violation.get_or_insert(format!("aborted-invisible: the {reader} received {location}"));
        }
        (location, id)
    }

    /// Gives up the records that a recovery has reported as possibly lost. `earlier` are the partition's records from
    /// before that recovery.
    pub(super) fn on_partition_recovered(&self, earlier: &Records, report: &pb::RecoverPartitionResponse) {
        if report.missing != "nothing" {
            let required = &mut self.state.borrow_mut().required;
            required
                .retain(|location, _| location.offset < report.end_offset || !earlier.contains_key(location));
        }
    }

    pub(super) fn on_topic_lost(&self, topic: &str) {
        let mut state = self.state.borrow_mut();
        state.required.retain(|location, _| location.topic != topic);
        state.seen.retain(|location, _| location.topic != topic);
    }

    /// Returns those of `records` that `reader` has yet to receive.
    pub(super) fn undelivered(&self, reader: &'static str, mut records: Records) -> Records {
        let state = self.state.borrow();
        records.retain(|location, id| {
            location.topic == TOPIC
                && !state.skippable.contains(id)
                && !state.deliveries.contains(&(reader, *id))
        });
        records
    }
}

/// Formats the number and the range of the records in each partition.
pub(super) fn summarize(records: &Records) -> String {
    let locations = Vec::from_iter(records.keys());
    let partitions = locations.chunk_by(|a, b| a.topic == b.topic && a.partition == b.partition);
    let ranges =
        partitions.map(|all| format!("{} in {} to {}", all.len(), all[0], all[all.len() - 1].offset));
    Vec::from_iter(ranges).join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(offset: u64) -> RecordLocation {
        RecordLocation { topic: TOPIC.to_owned(), partition: 0, offset }
    }

    #[test]
    fn recovery_gives_up_only_the_reported_records_and_no_offset() {
        for (missing, expected) in [("nothing", vec![0, 1, 9]), ("unknown", vec![0, 9])] {
            let ledger = RecordLedger::default();
            (0..2).for_each(|offset| ledger.on_acknowledged(at(offset), offset));
            let earlier = ledger.required();
            ledger.on_acknowledged(at(9), 9);
            let report =
                pb::RecoverPartitionResponse { missing: missing.into(), end_offset: 1, ..Default::default() };
            ledger.on_partition_recovered(&earlier, &report);
            assert_eq!(Vec::from_iter(ledger.required().into_values()), expected);
            ledger.check().unwrap();
            ledger.on_acknowledged(at(1), 7);
            assert!(ledger.check().unwrap_err().to_string().starts_with("offsets-not-reused"));
        }
    }

    #[test]
    fn readers_may_skip_only_reusable_offsets() {
        let ledger = RecordLedger::default();
        ledger.on_acknowledged(at(0), 0);
        ledger.allows_reuse.set(true);
        ledger.on_seen("reader", &at(1), 1);
        ledger.allows_reuse.set(false);
        ledger.on_acknowledged(at(1), 2);
        ledger.on_acknowledged(at(50), 3);
        ledger.check().unwrap();
        assert_eq!(
            summarize(&ledger.undelivered("reader", ledger.required())),
            "2 in history/0 offset 0 to 50"
        );
    }
}
