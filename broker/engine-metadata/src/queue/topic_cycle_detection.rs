//! Detects cycles in the topic graph, in which each queue has edges from its source topics to its target
//! topic, dead-letter topic and log topic. A record in such a cycle would be copied forever.

use std::collections::{BTreeMap, VecDeque};

use wire::collect_map::CollectMap;

use super::settings::{QueueDefinition, QueueSettings};

fn output_topics(settings: &QueueSettings) -> impl Iterator<Item = &str> {
    settings
        .target_topic()
        .into_iter()
        .chain(settings.dead_letters.as_deref())
        .chain(settings.log_topic.as_deref())
}

/// True if both settings connect the same topics. A change that keeps them is always allowed, so that a queue in an existing cycle
/// can still be paused.
#[must_use]
pub fn has_same_edges(left: &QueueSettings, right: &QueueSettings) -> bool {
    left.topics == right.topics && output_topics(left).eq(output_topics(right))
}

/// The shortest cycle through the queue `name` if it had these settings, as in `a → b → a`. Its entry in `queues` is ignored.
#[must_use]
pub fn find_cycle<'a>(
    queues: impl Iterator<Item = &'a QueueDefinition>,
    name: &str,
    settings: &'a QueueSettings,
) -> Option<String> {
    let mut pending: VecDeque<&str> = output_topics(settings).collect();
    // Maps each visited topic to its predecessor in the search.
    let mut predecessors: BTreeMap<&str, Option<&str>> =
        pending.iter().map(|topic| (*topic, None)).collect_map();
    let others = queues.filter(|queue| queue.name.0 != name).map(|queue| &queue.settings);
    let mut unvisited: Vec<&QueueSettings> =
        others.filter(|other| output_topics(other).next().is_some()).collect();
    while let Some(topic) = pending.pop_front() {
        if settings.topics.covers(topic) {
            let reverse_path =
                std::iter::successors(Some(topic), |topic| predecessors.get(topic).copied().flatten());
            let mut path: Vec<&str> = reverse_path.chain([topic]).collect();
            path.reverse();
            return Some(path.join(" → "));
        }
        for next in unvisited.extract_if(.., |other| other.topics.covers(topic)).flat_map(output_topics) {
            predecessors.entry(next).or_insert_with(|| {
                pending.push_back(next);
                Some(topic)
            });
        }
    }
    None
}
