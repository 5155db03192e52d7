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

use wire::ids::{MemberId, PartitionIndex, TopicId, TopicIdPartition};

use super::input::Input;

pub(super) fn assign(input: &Input<'_>) -> BTreeMap<TopicIdPartition, MemberId> {
    share_out(input).targets()
}

/// Assigns all partitions, then moves partitions until no move improves the balance.
pub(super) fn share_out<'a>(input: &Input<'a>) -> Shares<'a> {
    let mut shares = Shares::new(input);
    let mut free = Vec::new();
    for at in input.partitions() {
        let holder = input.holders.get(&at).and_then(|member| shares.place(*member));
        match holder.filter(|place| shares.reads(*place, at.topic)) {
            Some(place) => shares.give(place, at),
            None => free.push(at),
        }
    }
    for at in free {
        if let Some((_, place)) = shares.least_reader(at.topic) {
            shares.give(place, at);
        }
    }
    while let Some((from, to, at)) = shares.worthwhile_move() {
        assert!(
            shares.loads[to] + 2 <= shares.loads[from],
            "each move must improve the balance, so that the loop terminates"
        );
        shares.take(from, at);
        shares.give(to, at);
    }
    shares
}

/// The working state of the sticky assignor. Members are indexed by load, so the cost of a move does not grow
/// with the number of partitions. Members with the same subscription form a class, so finding a topic's least
/// loaded subscriber examines a few classes instead of all members.
pub(super) struct Shares<'a> {
    members: &'a [(MemberId, BTreeSet<TopicId>)],
    holders: &'a BTreeMap<TopicIdPartition, MemberId>,
    places: BTreeMap<MemberId, usize>,
    held: Vec<Held>,
    loads: Vec<usize>,
    class_of: Vec<usize>,
    classes: Vec<BTreeSet<(usize, usize)>>,
    classes_of: BTreeMap<TopicId, Vec<usize>>,
    all: BTreeSet<(usize, usize)>,
    /// Members that may have a partition to give up, as `(load, index)`: all members except the `stuck` ones.
    givers: BTreeSet<(usize, usize)>,
    /// Members that have no partition that another member could take. This remains true until the minimum
    /// load of some class decreases.
    stuck: Vec<usize>,
    /// Number of topics examined while looking for moves.
    pub(super) looks: Cell<usize>,
}

/// The partitions assigned to one member.
#[derive(Clone, Default)]
struct Held {
    topics: BTreeMap<TopicId, OfTopic>,
    /// The member's topics, ordered by the number of partitions that it has of each.
    by_count: BTreeSet<(usize, TopicId)>,
}

/// A member's partitions of one topic.
#[derive(Clone, Default)]
struct OfTopic {
    /// Partitions that the member owned before this rebalance.
    kept: BTreeSet<PartitionIndex>,
    /// Partitions that are newly assigned in this rebalance, which the member is not reading yet.
    fresh: BTreeSet<PartitionIndex>,
}

impl OfTopic {
    fn len(&self) -> usize {
        self.kept.len() + self.fresh.len()
    }
}

impl Held {
    fn change(&mut self, topic: TopicId, change: impl FnOnce(&mut OfTopic)) {
        let of_topic = self.topics.entry(topic).or_default();
        self.by_count.remove(&(of_topic.len(), topic));
        change(of_topic);
        if of_topic.len() > 0 {
            self.by_count.insert((of_topic.len(), topic));
        }
    }
}

impl<'a> Shares<'a> {
    fn new(input: &Input<'a>) -> Self {
        let mut known: BTreeMap<&BTreeSet<TopicId>, usize> = BTreeMap::new();
        let mut shares = Self {
            members: input.members,
            holders: input.holders,
            places: BTreeMap::new(),
            held: vec![Held::default(); input.members.len()],
            loads: vec![0; input.members.len()],
            class_of: Vec::new(),
            classes: Vec::new(),
            classes_of: BTreeMap::new(),
            all: BTreeSet::new(),
            givers: BTreeSet::new(),
            stuck: Vec::new(),
            looks: Cell::default(),
        };
        for (place, (member, topics)) in input.members.iter().enumerate() {
            shares.places.insert(*member, place);
            let class = *known.entry(topics).or_insert_with(|| {
                shares.classes.push(BTreeSet::new());
                for topic in topics {
                    shares.classes_of.entry(*topic).or_default().push(shares.classes.len() - 1);
                }
                shares.classes.len() - 1
            });
            shares.class_of.push(class);
            for set in [&mut shares.all, &mut shares.givers, &mut shares.classes[class]] {
                set.insert((0, place));
            }
        }
        shares
    }

    fn place(&self, member: MemberId) -> Option<usize> {
        self.places.get(&member).copied()
    }

    fn reads(&self, place: usize, topic: TopicId) -> bool {
        self.members[place].1.contains(&topic)
    }

    /// Returns the load and index of a topic's least loaded subscriber. Ties go to the member that joined
    /// first.
    fn least_reader(&self, topic: TopicId) -> Option<(usize, usize)> {
        let classes = self.classes_of.get(&topic)?;
        classes.iter().filter_map(|class| self.classes[*class].first().copied()).min()
    }

    fn give(&mut self, place: usize, at: TopicIdPartition) {
        let had_it = self.holders.get(&at) == Some(&self.members[place].0);
        self.held[place].change(at.topic, |of_topic| {
            let set = if had_it { &mut of_topic.kept } else { &mut of_topic.fresh };
            set.insert(at.partition);
        });
        self.set_load(place, self.loads[place] + 1);
    }

    fn take(&mut self, place: usize, at: TopicIdPartition) {
        self.held[place].change(at.topic, |of_topic| {
            of_topic.kept.remove(&at.partition);
            of_topic.fresh.remove(&at.partition);
        });
        let least = |shares: &Self| shares.classes[shares.class_of[place]].first().map(|(load, _)| *load);
        let before = least(self);
        assert!(self.loads[place] > 0, "cannot remove a partition from a member that has none");
        self.set_load(place, self.loads[place] - 1);
        if least(self) < before {
            let stuck = std::mem::take(&mut self.stuck);
            self.givers.extend(stuck.into_iter().map(|place| (self.loads[place], place)));
        }
    }

    fn set_load(&mut self, place: usize, load: usize) {
        let old = std::mem::replace(&mut self.loads[place], load);
        for set in [&mut self.all, &mut self.givers, &mut self.classes[self.class_of[place]]] {
            set.remove(&(old, place));
            set.insert((load, place));
        }
    }

    /// Finds a move from the most loaded possible donor to a subscriber with at least two fewer partitions.
    fn worthwhile_move(&mut self) -> Option<(usize, usize, TopicIdPartition)> {
        let (least, _) = *self.all.first()?;
        loop {
            let (load, from) = *self.givers.last()?;
            if load < least + 2 {
                return None;
            }
            if let Some((to, at)) = self.gift(from, load) {
                return Some((from, to, at));
            }
            self.givers.remove(&(load, from));
            self.stuck.push(from);
        }
    }

    /// Picks a partition to move away from member `from`, and its recipient. Starts with the topic of which
    /// the member has the most partitions, so that every topic is spread out, and prefers newly assigned
    /// partitions.
    fn gift(&self, from: usize, load: usize) -> Option<(usize, TopicIdPartition)> {
        for (_, topic) in self.held[from].by_count.iter().rev() {
            self.looks.set(self.looks.get() + 1);
            let Some((_, to)) = self.least_reader(*topic).filter(|(least, _)| least + 2 <= load) else {
                continue;
            };
            let of_topic = self.held[from].topics.get(topic)?;
            let partition = *of_topic.fresh.last().or_else(|| of_topic.kept.last())?;
            return Some((to, TopicIdPartition { topic: *topic, partition }));
        }
        None
    }

    pub(super) fn targets(self) -> BTreeMap<TopicIdPartition, MemberId> {
        let mut targets = BTreeMap::new();
        for ((member, _), held) in self.members.iter().zip(self.held) {
            for (topic, of_topic) in held.topics {
                let partitions = of_topic.kept.into_iter().chain(of_topic.fresh);
                targets.extend(partitions.map(|partition| (TopicIdPartition { topic, partition }, *member)));
            }
        }
        targets
    }
}
