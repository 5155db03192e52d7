//! The sticky assignor. Members keep their partitions, and unassigned partitions go to the least loaded
//! subscriber. Partitions then move one at a time, as long as a member has at least two more than another
//! member that could take one.
//!
//! If all members subscribe to the same topics, the result is balanced (loads differ by at most one) with the
//! fewest possible moves: a member that loses a partition was above its final load, and a member that gains
//! one never loses one.
//!
//! **Invariant:** the same members, topics and owners produce the same targets in every build, because each
//! broker computes the assignment itself. The tests compare this code with a naive reference implementation.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use wire::ids::{MemberId, PartitionIndex, TopicId, TopicIdPartition};

use super::input::AssignorInput;

pub(super) fn assign(input: &AssignorInput<'_>) -> BTreeMap<TopicIdPartition, MemberId> {
    balance(input).into_targets()
}

/// Assigns all partitions, then moves partitions until no move improves the balance.
pub(super) fn balance<'a>(input: &AssignorInput<'a>) -> StickyState<'a> {
    let mut state = StickyState::new(input);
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
    while let Some((from, to, tp)) = state.next_move() {
        assert!(
            state.loads[to] + 2 <= state.loads[from],
            "each move must improve the balance, so that the loop terminates"
        );
        state.remove_partition(from, tp);
        state.add_partition(to, tp);
    }
    state
}

/// The working state of the sticky assignor. Members are indexed by load, so the cost of a move does not grow
/// with the number of partitions. Members with the same subscription form a class, so finding a topic's least
/// loaded subscriber examines a few classes instead of all members.
pub(super) struct StickyState<'a> {
    members: &'a [(MemberId, Rc<BTreeSet<TopicId>>)],
    current_owners: &'a BTreeMap<TopicIdPartition, MemberId>,
    member_indexes: BTreeMap<MemberId, usize>,
    assigned: Vec<MemberPartitions>,
    loads: Vec<usize>,
    class_by_member: Vec<usize>,
    classes: Vec<BTreeSet<(usize, usize)>>,
    classes_by_topic: BTreeMap<TopicId, Vec<usize>>,
    members_by_load: BTreeSet<(usize, usize)>,
    /// Members that may have a partition to give up, as `(load, index)`: all members except the `stuck` ones.
    donors: BTreeSet<(usize, usize)>,
    /// Members that have no partition that another member could take. This remains true until the minimum
    /// load of some class decreases.
    stuck: Vec<usize>,
    /// Number of topics examined while looking for moves.
    pub(super) topics_examined: Cell<usize>,
}

/// The partitions assigned to one member.
#[derive(Clone, Default)]
struct MemberPartitions {
    topics: BTreeMap<TopicId, MemberTopicPartitions>,
    /// The member's topics, ordered by the number of partitions that it has of each.
    by_count: BTreeSet<(usize, TopicId)>,
}

/// A member's partitions of one topic.
#[derive(Clone, Default)]
struct MemberTopicPartitions {
    /// Partitions that the member owned before this rebalance.
    kept: BTreeSet<PartitionIndex>,
    /// Partitions that are newly assigned in this rebalance, which the member is not reading yet.
    added: BTreeSet<PartitionIndex>,
}

impl MemberTopicPartitions {
    fn len(&self) -> usize {
        self.kept.len() + self.added.len()
    }
}

impl MemberPartitions {
    fn change(&mut self, topic: TopicId, change: impl FnOnce(&mut MemberTopicPartitions)) {
        let topic_partitions = self.topics.entry(topic).or_default();
        self.by_count.remove(&(topic_partitions.len(), topic));
        change(topic_partitions);
        if topic_partitions.len() > 0 {
            self.by_count.insert((topic_partitions.len(), topic));
        }
    }
}

impl<'a> StickyState<'a> {
    fn new(input: &AssignorInput<'a>) -> Self {
        let mut class_by_topics: BTreeMap<&BTreeSet<TopicId>, usize> = BTreeMap::new();
        // This spares members that share a set from comparing its topics.
        let mut class_by_address = BTreeMap::new();
        let mut state = Self {
            members: input.members,
            current_owners: input.current_owners,
            member_indexes: BTreeMap::new(),
            assigned: vec![MemberPartitions::default(); input.members.len()],
            loads: vec![0; input.members.len()],
            class_by_member: Vec::new(),
            classes: Vec::new(),
            classes_by_topic: BTreeMap::new(),
            members_by_load: BTreeSet::new(),
            donors: BTreeSet::new(),
            stuck: Vec::new(),
            topics_examined: Cell::default(),
        };
        for (index, (member, topics)) in input.members.iter().enumerate() {
            state.member_indexes.insert(*member, index);
            let add_class = || {
                state.classes.push(BTreeSet::new());
                for topic in topics.iter() {
                    state.classes_by_topic.entry(*topic).or_default().push(state.classes.len() - 1);
                }
                state.classes.len() - 1
            };
            let class = *class_by_address
                .entry(Rc::as_ptr(topics))
                .or_insert_with(|| *class_by_topics.entry(topics).or_insert_with(add_class));
            state.class_by_member.push(class);
            for set in [&mut state.members_by_load, &mut state.donors, &mut state.classes[class]] {
                set.insert((0, index));
            }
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
        let was_owner = self.current_owners.get(&tp) == Some(&self.members[index].0);
        self.assigned[index].change(tp.topic, |topic_partitions| {
            let set = if was_owner { &mut topic_partitions.kept } else { &mut topic_partitions.added };
            set.insert(tp.partition);
        });
        self.set_load(index, self.loads[index] + 1);
    }

    fn remove_partition(&mut self, index: usize, tp: TopicIdPartition) {
        self.assigned[index].change(tp.topic, |topic_partitions| {
            topic_partitions.kept.remove(&tp.partition);
            topic_partitions.added.remove(&tp.partition);
        });
        let min_load =
            |state: &Self| state.classes[state.class_by_member[index]].first().map(|(load, _)| *load);
        let before = min_load(self);
        assert!(self.loads[index] > 0, "cannot remove a partition from a member that has none");
        self.set_load(index, self.loads[index] - 1);
        if min_load(self) < before {
            let stuck = std::mem::take(&mut self.stuck);
            self.donors.extend(stuck.into_iter().map(|index| (self.loads[index], index)));
        }
    }

    fn set_load(&mut self, index: usize, load: usize) {
        let old = std::mem::replace(&mut self.loads[index], load);
        for set in
            [&mut self.members_by_load, &mut self.donors, &mut self.classes[self.class_by_member[index]]]
        {
            set.remove(&(old, index));
            set.insert((load, index));
        }
    }

    /// Finds a move from the most loaded possible donor to a subscriber with at least two fewer partitions.
    fn next_move(&mut self) -> Option<(usize, usize, TopicIdPartition)> {
        let (min_load, _) = *self.members_by_load.first()?;
        loop {
            let (load, from) = *self.donors.last()?;
            if load < min_load + 2 {
                return None;
            }
            if let Some((to, tp)) = self.pick_partition_to_move(from, load) {
                return Some((from, to, tp));
            }
            self.donors.remove(&(load, from));
            self.stuck.push(from);
        }
    }

    /// Picks a partition to move away from member `from`, and its recipient. Starts with the topic of which
    /// the member has the most partitions, so that every topic is spread out, and prefers newly assigned
    /// partitions.
    fn pick_partition_to_move(&self, from: usize, load: usize) -> Option<(usize, TopicIdPartition)> {
        for (_, topic) in self.assigned[from].by_count.iter().rev() {
            self.topics_examined.set(self.topics_examined.get() + 1);
            let Some((_, to)) =
                self.least_loaded_subscriber(*topic).filter(|(min_load, _)| min_load + 2 <= load)
            else {
                continue;
            };
            let topic_partitions = self.assigned[from].topics.get(topic)?;
            let partition = *topic_partitions.added.last().or_else(|| topic_partitions.kept.last())?;
            return Some((to, TopicIdPartition { topic: *topic, partition }));
        }
        None
    }

    pub(super) fn into_targets(self) -> BTreeMap<TopicIdPartition, MemberId> {
        let mut targets = BTreeMap::new();
        for ((member, _), assigned) in self.members.iter().zip(self.assigned) {
            for (topic, topic_partitions) in assigned.topics {
                let partitions = topic_partitions.kept.into_iter().chain(topic_partitions.added);
                targets.extend(partitions.map(|partition| (TopicIdPartition { topic, partition }, *member)));
            }
        }
        targets
    }
}
