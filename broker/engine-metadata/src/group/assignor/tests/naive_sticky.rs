//! The reference for the optimized sticky assignor: the naive algorithm of brokers at feature level 1, which
//! scans everything for each move.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use wire::ids::{MemberId, PartitionIndex, TopicId, TopicIdPartition};

use super::super::AssignorInput;

pub(super) fn assign(input: &AssignorInput<'_>) -> BTreeMap<TopicIdPartition, MemberId> {
    let mut state = ReferenceStickyState::new(input);
    let mut unassigned = Vec::new();
    for tp in input.partitions() {
        let owner = input.current_owners.get(&tp).and_then(|member| state.member_index(*member));
        match owner.filter(|index| state.is_subscribed(*index, tp.topic)) {
            Some(index) => state.add_partition(index, tp),
            None => unassigned.push(tp),
        }
    }
    for tp in unassigned {
        if let Some((_, index)) = state.least_loaded_subscriber(tp.topic) {
            state.add_partition(index, tp);
        }
    }
    while let Some((from, to, tp)) = state.next_move(input) {
        state.remove_partition(from, tp);
        state.add_partition(to, tp);
    }
    state.into_targets()
}

/// Members indexed by load. Members with the same subscription form a class, so finding a topic's least
/// loaded subscriber examines a few classes instead of all members.
struct ReferenceStickyState<'a> {
    members: &'a [(MemberId, Rc<BTreeSet<TopicId>>)],
    member_indexes: BTreeMap<MemberId, usize>,
    assigned: Vec<BTreeMap<TopicId, BTreeSet<PartitionIndex>>>,
    loads: Vec<usize>,
    class_by_member: Vec<usize>,
    classes: Vec<BTreeSet<(usize, usize)>>,
    classes_by_topic: BTreeMap<TopicId, Vec<usize>>,
    members_by_load: BTreeSet<(usize, usize)>,
}

impl<'a> ReferenceStickyState<'a> {
    fn new(input: &AssignorInput<'a>) -> Self {
        let mut class_by_topics: BTreeMap<&BTreeSet<TopicId>, usize> = BTreeMap::new();
        let mut state = Self {
            members: input.members,
            member_indexes: BTreeMap::new(),
            assigned: vec![BTreeMap::new(); input.members.len()],
            loads: vec![0; input.members.len()],
            class_by_member: Vec::new(),
            classes: Vec::new(),
            classes_by_topic: BTreeMap::new(),
            members_by_load: BTreeSet::new(),
        };
        for (index, (member, topics)) in input.members.iter().enumerate() {
            state.member_indexes.insert(*member, index);
            let class = *class_by_topics.entry(topics).or_insert_with(|| {
                state.classes.push(BTreeSet::new());
                for topic in topics.iter() {
                    state.classes_by_topic.entry(*topic).or_default().push(state.classes.len() - 1);
                }
                state.classes.len() - 1
            });
            state.class_by_member.push(class);
            state.classes[class].insert((0, index));
            state.members_by_load.insert((0, index));
        }
        state
    }

    fn member_index(&self, member: MemberId) -> Option<usize> {
        self.member_indexes.get(&member).copied()
    }

    fn is_subscribed(&self, index: usize, topic: TopicId) -> bool {
        self.members[index].1.contains(&topic)
    }

    /// Returns the load and index of a topic's least loaded subscriber. Ties go to the member that joined
    /// first.
    fn least_loaded_subscriber(&self, topic: TopicId) -> Option<(usize, usize)> {
        let classes = self.classes_by_topic.get(&topic)?;
        classes.iter().filter_map(|class| self.classes[*class].first().copied()).min()
    }

    fn add_partition(&mut self, index: usize, tp: TopicIdPartition) {
        self.assigned[index].entry(tp.topic).or_default().insert(tp.partition);
        self.set_load(index, self.loads[index] + 1);
    }

    fn remove_partition(&mut self, index: usize, tp: TopicIdPartition) {
        if let Some(topic_partitions) = self.assigned[index].get_mut(&tp.topic) {
            topic_partitions.remove(&tp.partition);
        }
        self.set_load(index, self.loads[index] - 1);
    }

    fn set_load(&mut self, index: usize, load: usize) {
        let old = std::mem::replace(&mut self.loads[index], load);
        for set in [&mut self.members_by_load, &mut self.classes[self.class_by_member[index]]] {
            set.remove(&(old, index));
            set.insert((load, index));
        }
    }

    /// Finds a move from the most loaded possible donor to a subscriber with at least two fewer partitions.
    fn next_move(&self, input: &AssignorInput<'_>) -> Option<(usize, usize, TopicIdPartition)> {
        let (min_load, _) = *self.members_by_load.first()?;
        for (load, from) in self.members_by_load.iter().rev() {
            if *load < min_load + 2 {
                return None;
            }
            // Move from the topic of which the member has the most partitions, so that every topic is spread
            // out.
            let mut best: Option<(usize, TopicId, usize)> = None;
            for (topic, partitions) in &self.assigned[*from] {
                let recipient =
                    self.least_loaded_subscriber(*topic).filter(|(min_load, _)| min_load + 2 <= *load);
                let Some((_, to)) = recipient.filter(|_| !partitions.is_empty()) else { continue };
                if best.is_none_or(|(count, _, _)| partitions.len() >= count) {
                    best = Some((partitions.len(), *topic, to));
                }
            }
            if let Some((_, topic, to)) = best {
                return Some((*from, to, self.choose_partition(*from, topic, input)?));
            }
        }
        None
    }

    /// Chooses the partition to move, preferring those that were newly assigned in this rebalance.
    fn choose_partition(
        &self,
        from: usize,
        topic: TopicId,
        input: &AssignorInput<'_>,
    ) -> Option<TopicIdPartition> {
        let member = self.members[from].0;
        let partitions = self.assigned[from].get(&topic)?;
        let to_tp = |partition: &PartitionIndex| TopicIdPartition { topic, partition: *partition };
        let newly_assigned =
            partitions.iter().rev().map(to_tp).find(|tp| input.current_owners.get(tp) != Some(&member));
        newly_assigned.or_else(|| partitions.last().map(to_tp))
    }

    fn into_targets(self) -> BTreeMap<TopicIdPartition, MemberId> {
        let mut targets = BTreeMap::new();
        for ((member, _), assigned) in self.members.iter().zip(self.assigned) {
            for (topic, partitions) in assigned {
                let topic_partitions =
                    partitions.into_iter().map(|partition| TopicIdPartition { topic, partition });
                targets.extend(topic_partitions.map(|tp| (tp, *member)));
            }
        }
        targets
    }
}
