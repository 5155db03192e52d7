//! Indexes over the consumer groups, so that regular work does not visit the idle ones. They are not stored.

use std::cmp::Reverse;

use wire::ids::{GroupId, TopicId};

use crate::chunked_map::ChunkedMap;

/// The time of a group's last activity is rounded to this step, so that most commits leave the index unchanged.
const ACTIVITY_STEP_MS: i64 = 10_000;
/// The step of the groups that have members.
const IN_USE: i64 = i64::MAX;

/// The keys under which one group is indexed.
#[derive(Debug, Default)]
pub(super) struct GroupIndexKeys {
    /// `None` for a group that does not exist.
    activity_step: Option<i64>,
    /// The topics with committed offsets, in ascending order.
    topics: Vec<TopicId>,
}

impl GroupIndexKeys {
    pub(super) fn new(idle_since_ms: Option<i64>, topics: Vec<TopicId>) -> Self {
        Self {
            activity_step: Some(idle_since_ms.map_or(IN_USE, |time_ms| time_ms / ACTIVITY_STEP_MS)),
            topics,
        }
    }

    fn topics_not_in<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = TopicId> + 'a {
        self.topics.iter().copied().filter(|topic| other.topics.binary_search(topic).is_err())
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct GroupIndex {
    by_activity: ChunkedMap<(Reverse<i64>, GroupId), ()>,
    by_topic: ChunkedMap<(TopicId, GroupId), ()>,
}

impl GroupIndex {
    pub(super) fn update(&mut self, id: &GroupId, before: &GroupIndexKeys, after: &GroupIndexKeys) {
        if before.activity_step != after.activity_step {
            if let Some(step) = before.activity_step {
                self.by_activity.remove(&(Reverse(step), id.clone()));
            }
            self.by_activity.extend(after.activity_step.map(|step| ((Reverse(step), id.clone()), ())));
        }
        for topic in before.topics_not_in(after) {
            self.by_topic.remove(&(topic, id.clone()));
        }
        self.by_topic.extend(after.topics_not_in(before).map(|topic| ((topic, id.clone()), ())));
    }

    pub(super) fn with_members(&self) -> impl Iterator<Item = &GroupId> {
        self.by_activity.keys().take_while(|(step, _)| step.0 == IN_USE).map(|(_, id)| id)
    }

    /// Returns the groups that were last active in the step of `time_ms` or earlier, the most recent first.
    pub(super) fn idle_since(&self, time_ms: i64) -> impl Iterator<Item = &GroupId> {
        let first = (Reverse(time_ms / ACTIVITY_STEP_MS), GroupId(String::new()));
        self.by_activity.iter_from(&first).map(|((_, id), ())| id)
    }

    pub(super) fn with_offsets_in(&self, topic: TopicId) -> impl Iterator<Item = &GroupId> {
        let entries = self.by_topic.iter_from(&(topic, GroupId(String::new())));
        entries.map_while(move |((other, id), ())| (*other == topic).then_some(id))
    }
}
