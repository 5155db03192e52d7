//! What a filter leaves out counts as read: no client of a group can acknowledge it.

use std::collections::BTreeMap;

use wire::ids::TopicPartition;

/// How far the partitions of a member are read that have nothing with the client.
#[derive(Debug, Default)]
pub(super) struct LeftOut {
    /// Behind the last message that was sent and is not acknowledged.
    sent: BTreeMap<TopicPartition, u64>,
    /// What was committed without the client.
    passed: BTreeMap<TopicPartition, u64>,
}

impl LeftOut {
    /// Notes a message that the client got.
    pub(super) fn sent(&mut self, of: TopicPartition, next: u64) {
        self.sent.insert(of, next);
    }

    /// Notes what the client acknowledged.
    pub(super) fn acknowledged(&mut self, of: &TopicPartition, next: u64) {
        if self.sent.get(of).is_some_and(|sent| *sent <= next) {
            self.sent.remove(of);
        }
    }

    /// The partition is not read any more.
    pub(super) fn forget(&mut self, of: &TopicPartition) {
        self.sent.remove(of);
        self.passed.remove(of);
    }

    /// Where partitions can be committed that were read up to these offsets, unless that was said before.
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
