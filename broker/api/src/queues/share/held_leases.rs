//! Maps the offsets that a share session holds in one partition to their leases.

use std::collections::BTreeMap;

use crate::queues::lease_token::LeaseToken;

/// Disjoint offset ranges by first offset, each with its lease and the lease's expiry in Unix milliseconds.
#[derive(Debug, Default)]
pub(super) struct HeldLeases(BTreeMap<u64, (LeaseToken, i64)>);

impl HeldLeases {
    /// Adds a lease, which replaces any earlier lease on the same offsets.
    pub(super) fn insert(&mut self, lease: LeaseToken, until_ms: i64) {
        self.take(lease.first, lease.last);
        self.0.insert(lease.first, (lease, until_ms));
    }

    pub(super) fn remove_expired(&mut self, now_ms: i64) {
        self.0.retain(|_, (_, until_ms)| *until_ms > now_ms);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// True if every offset from `first` to `last` is held. The cost does not depend on the range's length.
    pub(super) fn holds(&self, first: u64, last: u64) -> bool {
        let overlap = |lease: &LeaseToken| lease.last.min(last) - lease.first.max(first) + 1;
        let held: u64 = self.overlapping(first, last).map(overlap).sum();
        held > last - first
    }

    /// Removes the offsets from `first` to `last`, and returns their leases.
    pub(super) fn take(&mut self, first: u64, last: u64) -> Vec<LeaseToken> {
        let keys: Vec<u64> = self.overlapping(first, last).map(|lease| lease.first).collect();
        let mut taken = Vec::with_capacity(keys.len());
        for key in keys {
            let Some((lease, until_ms)) = self.0.remove(&key) else { continue };
            if lease.first < first {
                self.0.insert(lease.first, (lease.with_range(lease.first, first - 1), until_ms));
            }
            if lease.last > last {
                self.0.insert(last + 1, (lease.with_range(last + 1, lease.last), until_ms));
            }
            taken.push(lease.with_range(lease.first.max(first), lease.last.min(last)));
        }
        taken
    }

    fn overlapping(&self, first: u64, last: u64) -> impl Iterator<Item = &LeaseToken> {
        let leases = self.0.range(..=last).rev().map(|(_, (lease, _))| lease);
        leases.take_while(move |lease| lease.last >= first)
    }
}

#[cfg(test)]
mod tests {
    use engine::queue::QueueId;
    use proptest::prelude::*;
    use wire::ids::{PartitionIndex, TopicPartition};

    use super::*;

    proptest! {
        #[test]
        fn ranges_behave_like_a_map_from_offset_to_lease(
            steps in proptest::collection::vec((any::<bool>(), 0_u64..40, 0_u64..12), 0..40),
        ) {
            let (mut held, mut model) = (HeldLeases::default(), BTreeMap::new());
            for (number, (is_insert, first, extra)) in (0_u64..).zip(steps) {
                let last = first + extra;
                prop_assert_eq!(held.holds(first, last), (first..=last).all(|offset| model.contains_key(&offset)));
                prop_assert!(!held.holds(0, u64::MAX));
                if is_insert {
                    let tp = TopicPartition { topic: "t".into(), partition: PartitionIndex(0) };
                    let lease = LeaseToken::new(QueueId(uuid::Uuid::nil()), None, tp, first, number, None);
                    held.insert(lease.with_range(first, last), 1);
                    model.extend((first..=last).map(|offset| (offset, number)));
                } else {
                    let expand = |lease: LeaseToken| (lease.first..=lease.last).map(move |offset| (offset, lease.number));
                    let taken: BTreeMap<u64, u64> = held.take(first, last).into_iter().flat_map(expand).collect();
                    let expected: BTreeMap<u64, u64> = (first..=last).filter_map(|offset| model.remove_entry(&offset)).collect();
                    prop_assert_eq!(taken, expected);
                }
            }
        }
    }
}
