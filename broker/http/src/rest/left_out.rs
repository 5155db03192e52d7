//! Commits the offsets of filtered-out records for a group member, because the client never sees them and
//! cannot acknowledge them.

use std::collections::BTreeMap;

use wire::ids::TopicPartition;

/// Tracks which partitions have no unacknowledged records at the client and can be committed up to the read
/// position.
#[derive(Debug, Default)]
pub(super) struct LeftOut {
    /// The offset after the last sent record, for partitions where that record is not yet acknowledged.
    sent: BTreeMap<TopicPartition, u64>,
    /// The offsets already submitted for commit on the client's behalf.
    passed: BTreeMap<TopicPartition, u64>,
}

impl LeftOut {
    /// Records that a record was sent to the client. `next` is the offset after it.
    pub(super) fn sent(&mut self, of: TopicPartition, next: u64) {
        self.sent.insert(of, next);
    }

    /// Records that the client acknowledged all offsets before `next`.
    pub(super) fn acknowledged(&mut self, of: &TopicPartition, next: u64) {
        if self.sent.get(of).is_some_and(|sent| *sent <= next) {
            self.sent.remove(of);
        }
    }

    /// Removes the state of a partition that is no longer read.
    pub(super) fn forget(&mut self, of: &TopicPartition) {
        self.sent.remove(of);
        self.passed.remove(of);
    }

    /// Returns the read positions that can be committed and have not been returned before.
    pub(super) fn due(
        &mut self,
        reached: impl Iterator<Item = (TopicPartition, u64)>,
    ) -> Vec<(TopicPartition, u64)> {
        let mut due = Vec::new();
        for (of, next) in reached.filter(|(of, next)| *next > 0 && !self.sent.contains_key(of)) {
            if self.passed.insert(of.clone(), next) != Some(next) {
                due.push((of, next));
            }
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use wire::ids::PartitionIndex;

    use super::*;

    #[test]
    fn nothing_is_committed_behind_a_message_that_the_client_works_on() {
        let at = TopicPartition { topic: "t".into(), partition: PartitionIndex(0) };
        let mut left_out = LeftOut::default();
        let due = |left_out: &mut LeftOut, next| {
            left_out.due([(at.clone(), next)].into_iter()).pop().map(|(_, next)| next)
        };
        assert_eq!(
            [due(&mut left_out, 0), due(&mut left_out, 5), due(&mut left_out, 5)],
            [None, Some(5), None]
        );
        left_out.sent(at.clone(), 8);
        left_out.acknowledged(&at, 7);
        assert_eq!(due(&mut left_out, 9), None);
        left_out.acknowledged(&at, 8);
        assert_eq!(due(&mut left_out, 9), Some(9));
        left_out.forget(&at);
        assert_eq!(due(&mut left_out, 9), Some(9), "the partition was reassigned");
    }
}
