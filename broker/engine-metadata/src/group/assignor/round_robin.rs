//! The round-robin assignor: assigns each partition to the next member that subscribes to its topic.

use std::collections::BTreeMap;

use wire::ids::{MemberId, TopicIdPartition};

use super::input::AssignorInput;

pub(super) fn assign(input: &AssignorInput<'_>) -> BTreeMap<TopicIdPartition, MemberId> {
    let mut targets = BTreeMap::new();
    let mut cursor = 0;
    for tp in input.partitions() {
        let count = input.members.len();
        let next = (0..count)
            .map(|step| (cursor + step) % count)
            .find(|index| input.members.get(*index).is_some_and(|(_, topics)| topics.contains(&tp.topic)));
        if let Some((index, (member, _))) = next.and_then(|index| Some((index, input.members.get(index)?))) {
            targets.insert(tp, *member);
            cursor = index + 1;
        }
    }
    targets
}
