//! The range assignor: splits each topic into one range of consecutive partitions per subscriber.

use std::collections::BTreeMap;

use wire::ids::{MemberId, PartitionIndex, TopicIdPartition};

use super::input::AssignorInput;

pub(super) fn assign(input: &AssignorInput<'_>) -> BTreeMap<TopicIdPartition, MemberId> {
    let mut targets = BTreeMap::new();
    for (topic, count) in input.topics {
        let subscribers = input.members.iter().filter(|(_, topics)| topics.contains(topic));
        // Further subscribers would get no partition.
        let subscribers: Vec<MemberId> = subscribers.map(|(id, _)| *id).take(*count as usize).collect();
        let Ok(subscriber_count) = u32::try_from(subscribers.len()) else { continue };
        if subscriber_count == 0 {
            continue;
        }
        let (per_member, remainder) = (count / subscriber_count, count % subscriber_count);
        let mut next = 0;
        for (index, subscriber) in (0..).zip(subscribers) {
            let end = next + per_member + u32::from(index < remainder);
            for n in next..end {
                targets.insert(TopicIdPartition { topic: *topic, partition: PartitionIndex(n) }, subscriber);
            }
            next = end;
        }
        assert_eq!(next, *count, "the ranges must cover all partitions of the topic");
    }
    targets
}
