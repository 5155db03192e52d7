//! Commits the offsets of filtered-out records for a group member, because the client never sees them and
//! cannot acknowledge them.

use std::collections::BTreeMap;

use wire::ids::TopicPartition;

/// Tracks which partitions have no unacknowledged records at the client and can be committed up to the read
/// position.
#[derive(Debug, Default)]
pub(crate) struct FilteredRecordCommitTracker {
    /// The offset after the last sent record, for partitions where that record is not yet acknowledged.
    unacked: BTreeMap<TopicPartition, u64>,
    /// The offsets already submitted for commit on the client's behalf.
    auto_committed: BTreeMap<TopicPartition, u64>,
}

impl FilteredRecordCommitTracker {
    /// Records that a record was sent to the client. `next` is the offset after it.
    pub(crate) fn record_sent(&mut self, tp: TopicPartition, next: u64) {
        self.unacked.insert(tp, next);
    }

    /// Records that the client acknowledged all offsets before `next`.
    pub(crate) fn record_ack(&mut self, tp: &TopicPartition, next: u64) {
        if self.unacked.get(tp).is_some_and(|sent| *sent <= next) {
            self.unacked.remove(tp);
        }
    }

    /// Removes the state of a partition that is no longer read.
    pub(crate) fn forget(&mut self, tp: &TopicPartition) {
        self.unacked.remove(tp);
        self.auto_committed.remove(tp);
    }

    /// Returns the read positions that can be committed and have not been returned before.
    pub(crate) fn take_committable(
        &mut self,
        positions: impl Iterator<Item = (TopicPartition, u64)>,
    ) -> Vec<(TopicPartition, u64)> {
        let mut committable = Vec::new();
        for (tp, next) in positions.filter(|(tp, next)| *next > 0 && !self.unacked.contains_key(tp)) {
            if self.auto_committed.insert(tp.clone(), next) != Some(next) {
                committable.push((tp, next));
            }
        }
        committable
    }
}

#[cfg(test)]
mod tests {
    use wire::ids::PartitionIndex;

    use super::*;

    #[test]
    fn offsets_are_not_committed_past_an_unacknowledged_record() {
        let tp = TopicPartition { topic: "t".into(), partition: PartitionIndex(0) };
        let mut filtered = FilteredRecordCommitTracker::default();
        let committable = |filtered: &mut FilteredRecordCommitTracker, next| {
            filtered.take_committable([(tp.clone(), next)].into_iter()).pop().map(|(_, next)| next)
        };
        assert_eq!(
            [committable(&mut filtered, 0), committable(&mut filtered, 5), committable(&mut filtered, 5)],
            [None, Some(5), None]
        );
        filtered.record_sent(tp.clone(), 8);
        filtered.record_ack(&tp, 7);
        assert_eq!(committable(&mut filtered, 9), None);
        filtered.record_ack(&tp, 8);
        assert_eq!(committable(&mut filtered, 9), Some(9));
        filtered.forget(&tp);
        assert_eq!(committable(&mut filtered, 9), Some(9), "the partition was reassigned");
    }
}
