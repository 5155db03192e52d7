//! Chooses the deleted topics that must be purged so that a command stays within the brokers' replica limits.
//!
//! The plan comes from applying the command to copies of the state, so it follows the real placement, and a command
//! that would fail for another reason purges nothing.

use std::sync::Arc;

use wire::ids::TopicId;

use super::MetadataState;
use crate::metadata::command::Command;
use crate::metadata::command_error::MetadataCommandError;
use crate::metadata::image::MetadataImage;
use crate::metadata::mirror::{MirrorChange, MirrorCommand};

/// Returns true if the brokers' replica limits can reject the command.
pub(crate) fn adds_replicas(command: &Command) -> bool {
    matches!(
        command,
        Command::CreateTopic(_)
            | Command::CreateTopicWithAttributes { .. }
            | Command::AddPartitions { .. }
            | Command::WithReplicaAssignment(..)
            | Command::StartJob(_)
            | Command::Mirror { command: MirrorCommand::Change(_, MirrorChange::AddTopic(_)), .. }
    )
}

/// Returns the deleted topics to purge before `command`, oldest first. The command needs each of them, and a topic is
/// chosen only if the older ones do not suffice.
///
/// # Errors
/// The error with which the command fails even if all purgeable topics are purged.
pub(crate) fn plan_purges(
    image: &MetadataImage,
    command: &Command,
) -> Result<Vec<TopicId>, MetadataCommandError> {
    let candidates: Vec<TopicId> = image.purgeable_topics().iter().map(|topic| topic.id).collect();
    let next_group = image.groups.keys().last().map_or(1, |group| group.0 + 1);
    let mut state = MetadataState { image: image.clone(), next_group, ..MetadataState::default() };
    state.hosted_counts.refresh(&image.topics);
    state.without_topics(&candidates).check(command)?;
    Ok(state.needed_purges(&candidates, command))
}

impl MetadataImage {
    /// Returns the deleted topics that proposing `command` would purge now, oldest first.
    pub fn topics_purged_for(&self, command: &Command) -> Vec<TopicId> {
        if self.purgeable_topics().is_empty() {
            return Vec::new();
        }
        plan_purges(self, command).unwrap_or_default()
    }
}

impl MetadataState {
    /// Narrows `candidates`, whose purge lets the command succeed, by bisection.
    fn needed_purges(&self, candidates: &[TopicId], command: &Command) -> Vec<TopicId> {
        if self.check(command).is_ok() {
            return Vec::new();
        }
        if candidates.len() <= 1 {
            return candidates.to_vec();
        }
        let (older, newer) = candidates.split_at(candidates.len() / 2);
        let from_newer = self.without_topics(older).needed_purges(newer, command);
        let from_older = self.without_topics(&from_newer).needed_purges(older, command);
        [from_older, from_newer].concat()
    }

    /// Returns a copy in which the replicas of these topics do not count.
    fn without_topics(&self, ids: &[TopicId]) -> Self {
        let mut state = self.clone();
        let topics = Arc::make_mut(&mut state.image.topics);
        ids.iter().for_each(|id| _ = topics.remove(id));
        state.hosted_counts.refresh(&state.image.topics);
        state
    }

    fn check(&self, command: &Command) -> Result<(), MetadataCommandError> {
        self.clone().apply(self.image.version + 1, command).map(drop)
    }
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;
    use wire::ids::BrokerId;

    use super::*;
    use crate::metadata::job::{JobSpec, StartJob};
    use crate::metadata::replica_limit::tests::cluster_with_limits;
    use crate::metadata::state::test_fixture::{MetadataFixture, new_topic};

    fn id(number: u128) -> TopicId {
        TopicId(Uuid::from_u128(number))
    }

    fn on_broker(broker: u32, number: u128, partitions: u32) -> Command {
        let create = Command::CreateTopic(new_topic(number, &format!("t{number}"), partitions, 1));
        Command::WithReplicaAssignment(vec![vec![BrokerId(broker)]; partitions as usize], Box::new(create))
    }

    fn add_deleted(cluster: &mut MetadataFixture, broker: u32, number: u128, partitions: u32, time_ms: i64) {
        cluster.apply_ok(on_broker(broker, number, partitions));
        cluster.apply_ok(Command::DeleteTopic { id: id(number), time_ms });
    }

    fn plan(cluster: &MetadataFixture, command: &Command) -> Option<Vec<u128>> {
        let purges = plan_purges(cluster.state.image(), command).ok()?;
        Some(purges.iter().map(|id| id.0.as_u128()).collect())
    }

    #[test]
    fn oldest_topics_are_purged_and_only_those_that_are_needed() {
        let mut cluster = cluster_with_limits(&[10]);
        for (number, partitions, time_ms) in [(1, 1, 40), (2, 5, 30), (3, 1, 20), (4, 1, 10)] {
            add_deleted(&mut cluster, 1, number, partitions, time_ms);
        }
        cluster.apply_ok(on_broker(1, 5, 1));
        let create =
            |name, partitions| plan(&cluster, &Command::CreateTopic(new_topic(9, name, partitions, 1)));
        assert_eq!(create("new", 1), Some(vec![]));
        assert_eq!(create("new", 2), Some(vec![4]));
        assert_eq!(create("new", 3), Some(vec![4, 3]));
        assert_eq!(create("new", 4), Some(vec![2]), "the older topics would be purged in vain");
        assert_eq!(create("new", 7), Some(vec![4, 2]));
        assert_eq!(create("new", 9), Some(vec![4, 3, 2, 1]));
        assert_eq!(create("new", 10), None);
        assert_eq!(create("t5", 2), None, "the name is in use");
        assert_eq!(plan(&cluster, &Command::AddPartitions { id: id(5), total: 3 }), Some(vec![4]));
    }

    #[test]
    fn topics_on_brokers_with_capacity_are_kept() {
        let mut cluster = cluster_with_limits(&[10, 2]);
        add_deleted(&mut cluster, 1, 1, 2, 10);
        add_deleted(&mut cluster, 2, 2, 2, 20);
        cluster.apply_ok(on_broker(1, 3, 1));
        assert_eq!(plan(&cluster, &Command::CreateTopic(new_topic(9, "new", 1, 1))), Some(vec![]));
        assert_eq!(plan(&cluster, &Command::CreateTopic(new_topic(9, "new", 1, 2))), Some(vec![2]));
        assert_eq!(plan(&cluster, &on_broker(2, 9, 1)), Some(vec![2]));
        let group = cluster.state.image().topics[&id(3)].partitions[0].group;
        let spec = JobSpec::Reassign { group, to: vec![BrokerId(2)] };
        let start = StartJob { id: Uuid::max(), spec, started_by: String::new(), time_ms: 30 };
        assert_eq!(plan(&cluster, &Command::StartJob(start)), Some(vec![2]));
    }

    #[test]
    fn topics_whose_deletion_preceded_a_recovery_are_kept() {
        let mut cluster = cluster_with_limits(&[4]);
        add_deleted(&mut cluster, 1, 1, 2, 10);
        cluster.apply_ok(Command::SkipIds { count: crate::metadata::recovery::SKIPPED_IDS });
        add_deleted(&mut cluster, 1, 2, 2, i64::MAX / 2);
        assert_eq!(plan(&cluster, &on_broker(1, 9, 2)), Some(vec![2]));
        assert_eq!(plan(&cluster, &on_broker(1, 9, 3)), None);
    }
}
