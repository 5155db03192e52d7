//! Applies consumer group commands, and updates the groups when topics change.

mod offset_clearing;
mod record_loss_tracking;
mod subscription_history;

use std::collections::BTreeSet;
use std::sync::Arc;

use wire::ids::{GroupId, RaftGroupId, TopicId};

use self::subscription_history::JoiningMembers;
use super::MetadataState;
use crate::group::{
    GroupCommand, GroupReply, KafkaCommitCommand, OffsetCommitCommand, RebalanceStatus, RebalanceTiming,
    is_negative,
};
use crate::metadata::command::{Command, CommandReply};
use crate::metadata::command_error::MetadataCommandError;
use crate::metadata::feature_level;
use crate::metadata::image::GROUP_CREATION_TAG;
use crate::metadata::storage::tagged_fields::TaggedFields;

impl MetadataState {
    pub(super) fn apply_group_command(
        &mut self,
        id: &GroupId,
        command: &GroupCommand,
    ) -> Result<CommandReply, MetadataCommandError> {
        if let Some(queue) = self.image.queues.get(id) {
            return Err(MetadataCommandError::GroupExists {
                name: id.clone(),
                kind: queue.settings.mode.name().to_owned(),
            });
        }
        if let GroupCommand::RecordLoss { topic_partition: at, log_start, time_ms } = command {
            self.record_loss(id, *at, *log_start, *time_ms);
            return Ok(CommandReply::Group(GroupReply::Done));
        }
        match command {
            GroupCommand::Commit(OffsetCommitCommand { offsets, .. })
            | GroupCommand::CommitAsKafka(KafkaCommitCommand { offsets, .. }) => {
                self.record_reported_losses(id, offsets.iter().map(|offset| offset.topic_partition));
            }
            GroupCommand::Reset { offsets, .. } => {
                self.record_reported_losses(id, offsets.iter().map(|(partition, _)| *partition))
            }
            _ => {}
        }
        let joining =
            JoiningMembers::from_command(command, self.image.consumer_groups.get(id).map(Arc::as_ref));
        // Move the groups out of the image during the call, because they need to borrow the image to look up
        // topics.
        let mut groups = std::mem::take(&mut self.image.consumer_groups);
        let batch_rebalances = self.image.feature_level >= feature_level::SECOND_RELEASE;
        let timing = if batch_rebalances { RebalanceTiming::Batched } else { RebalanceTiming::Immediate };
        if !command.may_precede_rebalance()
            && let Some(pending) = self.pending_rebalances.remove(id)
        {
            groups.run_pending_rebalance(id, pending, &self.image);
        }
        let applied = if self.image.feature_level >= feature_level::MIXED_GROUPS {
            groups.apply_with_upgrade(id, command, &self.image, timing)
        } else {
            groups.apply(id, command, &self.image, timing)
        };
        self.image.consumer_groups = groups;
        self.sync_creation_marker(id);
        let (groups, with_marker) = (self.image.consumer_groups.all().len(), self.image.group_fields.len());
        let tracks_creation = self.image.feature_level >= feature_level::GROUP_CREATION_POINT;
        assert!(!tracks_creation || groups == with_marker, "every group must have a creation marker");
        let (reply, rebalance) = applied.map_err(MetadataCommandError::Group)?;
        self.discard_overridden_offsets(id, command, &reply);
        if let Some(members) = joining {
            self.record_subscriptions(id, members);
        }
        if let GroupCommand::DeleteOffsets { partitions } = command {
            self.prune_losses(id);
            self.forget_negative_offsets(id, partitions);
        }
        if let GroupCommand::CommitAsKafka(commit) = command {
            let cleared = commit.offsets.iter().filter(|commit| is_negative(commit.offset));
            self.clear_offsets(id, cleared.map(|commit| commit.topic_partition).collect());
        }
        match rebalance {
            RebalanceStatus::NotNeeded => {}
            RebalanceStatus::Completed => _ = self.pending_rebalances.remove(id),
            RebalanceStatus::Deferred(pending) => _ = self.pending_rebalances.insert(id.clone(), pending),
        }
        Ok(CommandReply::Group(reply))
    }

    /// Gives a new group a creation marker (the next Raft group id), which shows which partitions were
    /// created after the group. Removes the marker of a deleted group.
    pub(super) fn sync_creation_marker(&mut self, id: &GroupId) {
        if self.update_creation_marker(id) {
            self.start_subscription_history(id);
        }
    }

    /// Returns true if the group got a marker.
    fn update_creation_marker(&mut self, id: &GroupId) -> bool {
        let exists = self.image.consumer_groups.get(id).is_some();
        let has_marker = self.image.group_fields.contains_key(id);
        if exists == has_marker || self.image.feature_level < feature_level::GROUP_CREATION_POINT {
            return false;
        }
        let fields = Arc::make_mut(&mut self.image.group_fields);
        if has_marker {
            fields.remove(id);
        } else if let Ok(marker) =
            TaggedFields::default().with(GROUP_CREATION_TAG, &RaftGroupId(self.next_group))
        {
            fields.insert(id.clone(), marker);
        }
        exists
    }

    /// Stores a tagged field of a group. The callers' limits keep it far below the size at which encoding fails.
    fn set_group_field(&mut self, id: &GroupId, tag: u32, value: &impl serde::Serialize) {
        if let Some(fields) = Arc::make_mut(&mut self.image.group_fields).get_mut(id)
            && let Ok(changed) = fields.clone().with(tag, value)
        {
            *fields = changed;
        }
    }

    /// Adds creation markers to groups that predate the feature. These groups count as created now.
    pub(super) fn backfill_creation_markers(&mut self) {
        let ids: Vec<GroupId> = self.image.consumer_groups.all().keys().cloned().collect();
        ids.iter().for_each(|id| _ = self.update_creation_marker(id));
    }

    /// Rebalances each group whose membership changed in this entry, once for all changes, and updates the
    /// join replies with the result.
    pub(super) fn run_pending_rebalances(
        &mut self,
        commands: &[Command],
        replies: &mut [Result<CommandReply, MetadataCommandError>],
    ) {
        let pending = std::mem::take(&mut self.pending_rebalances);
        if pending.is_empty() {
            return;
        }
        let mut groups = std::mem::take(&mut self.image.consumer_groups);
        let ids: BTreeSet<GroupId> = pending.keys().cloned().collect();
        for (id, pending) in pending {
            groups.run_pending_rebalance(&id, pending, &self.image);
        }
        for (command, reply) in commands.iter().zip(replies) {
            if let Command::Group { id, command } = command
                && let Some(fields) = command.as_join()
                && ids.contains(id)
                && reply.is_ok()
                && let Some(joined) = groups.join_reply(id, fields.join.member)
            {
                *reply = Ok(CommandReply::Group(joined));
            }
        }
        self.image.consumer_groups = groups;
    }

    /// Updates the consumer groups after a topic was created, expanded or deleted.
    pub(super) fn notify_groups_of_topic_change(&mut self, id: TopicId, time_ms: Option<i64>) {
        let Some(name) = self.image.topic_by_id(id).map(|topic| topic.name.clone()) else { return };
        let mut groups = std::mem::take(&mut self.image.consumer_groups);
        groups.topic_changed(&name, id, time_ms, &self.image);
        self.image.consumer_groups = groups;
    }
}

#[cfg(test)]
mod tests {
    //! Goal: members that join in the same entry cause a single rebalance, with the same result as joining
    //! one by one.

    use std::collections::BTreeMap;

    use uuid::Uuid;
    use wire::ids::{MemberId, PartitionIndex, TopicIdPartition};

    use super::*;
    use crate::group::{Group, JoinCommand, Subscription};
    use crate::metadata::state::tests::{MetadataFixture, new_topic};

    const MEMBERS: u128 = 100;
    const PARTITIONS: u32 = 2_000;

    fn member(n: u128) -> MemberId {
        MemberId(Uuid::from_u128(n))
    }

    fn group_command(command: GroupCommand) -> Command {
        Command::Group { id: GroupId("g".into()), command }
    }

    fn join(n: u128, topic: &str) -> Command {
        let topics = BTreeSet::from([topic.to_owned()]);
        group_command(GroupCommand::Join(JoinCommand {
            member: member(n),
            instance: None,
            client_id: "c".into(),
            host: "h".into(),
            subscription: Subscription { topics, ..Subscription::default() },
            assignor: None,
            session_timeout_ms: 10_000,
            take_over: false,
            time_ms: 3,
        }))
    }

    fn state(feature_level: u32) -> MetadataState {
        let mut cluster = MetadataFixture::with_brokers(1);
        cluster.apply_ok(Command::RaiseLevel { level: feature_level });
        cluster.apply_ok(Command::CreateTopic(new_topic(1, "big", PARTITIONS, 1)));
        cluster.apply_ok(Command::CreateTopic(new_topic(2, "other", 4, 1)));
        cluster.state
    }

    fn group(state: &MetadataState) -> &Group {
        &state.image().consumer_groups.get(&GroupId("g".into())).unwrap().group
    }

    fn target_counts(state: &MetadataState) -> BTreeMap<MemberId, usize> {
        let mut counts = BTreeMap::new();
        for target in group(state).assignment.slots().values().filter_map(|slot| slot.target) {
            *counts.entry(target).or_default() += 1;
        }
        counts
    }

    #[test]
    fn joins_in_one_entry_share_a_rebalance() {
        let mut state = state(feature_level::SECOND_RELEASE);
        let joins: Vec<Command> = (1..=MEMBERS).map(|n| join(n, "big")).collect();
        let replies = state.apply_all(50, &joins);
        assert_eq!(
            group(&state).generation.0,
            2,
            "one rebalance for the first member, which adds the topic, and one for all others"
        );
        let per_member = usize::try_from(PARTITIONS).unwrap() / joins.len();
        assert_eq!(target_counts(&state), (1..=MEMBERS).map(|n| (member(n), per_member)).collect());
        for (n, reply) in (1..).zip(replies) {
            let epoch = group(&state).members[&member(n)].epoch;
            let joined = GroupReply::Joined { epoch, generation: 2.into() };
            assert_eq!(
                reply,
                Ok(CommandReply::Group(joined)),
                "member {n} must receive the final epoch and generation"
            );
        }
        let leave =
            |n| group_command(GroupCommand::Leave { member: member(n), keep_assignment: false, time_ms: 9 });
        state.apply_all(51, &(2..=MEMBERS).map(leave).collect::<Vec<_>>());
        assert_eq!((group(&state).generation.0, target_counts(&state).len()), (3, 1));
        assert_eq!(target_counts(&state)[&member(1)], usize::try_from(PARTITIONS).unwrap());
    }

    #[test]
    fn pending_rebalance_runs_before_a_command_that_needs_the_assignment() {
        let mut state = state(feature_level::SECOND_RELEASE);
        state.apply_all(50, &[join(1, "big")]);
        let leave =
            group_command(GroupCommand::Leave { member: member(1), keep_assignment: false, time_ms: 9 });
        let replies = state
            .apply_all(51, &[leave, join(2, "big"), join(3, "other"), group_command(GroupCommand::Delete)]);
        assert!(matches!(replies[3], Err(MetadataCommandError::Group(_))), "the group still has members");
        assert_eq!(target_counts(&state), BTreeMap::from([(member(2), 2_000), (member(3), 4)]));
        assert!(state.pending_rebalances.is_empty());
    }

    #[test]
    fn group_tracks_partitions_created_after_it() {
        let mut cluster = MetadataFixture::with_brokers(1);
        cluster.apply_ok(Command::CreateTopic(new_topic(1, "big", 1, 1)));
        cluster.apply_ok(join(1, "big"));
        cluster.apply_ok(Command::CreateTopic(new_topic(2, "other", 1, 1)));
        let is_newer = |cluster: &MetadataFixture, topic: u128, partition: u32| {
            let topic = TopicId(Uuid::from_u128(topic));
            let at = TopicIdPartition { topic, partition: PartitionIndex(partition) };
            cluster.state.image().is_newer_than_group(&GroupId("g".into()), at)
        };
        assert!(!is_newer(&cluster, 2, 0), "the feature level is too low");
        cluster.apply_ok(Command::RaiseLevel { level: feature_level::GROUP_CREATION_POINT });
        assert!(!is_newer(&cluster, 2, 0), "the group's creation was not recorded at the time");
        cluster.apply_ok(Command::AddPartitions { id: TopicId(Uuid::from_u128(1)), total: 2 });
        assert_eq!([0, 1].map(|partition| is_newer(&cluster, 1, partition)), [false, true]);
        // A new group with the same name gets a new creation marker.
        cluster.apply_ok(group_command(GroupCommand::Leave {
            member: member(1),
            keep_assignment: false,
            time_ms: 9,
        }));
        cluster.apply_ok(group_command(GroupCommand::Delete));
        assert!(cluster.state.image().group_fields.is_empty());
        cluster.apply_ok(join(2, "big"));
        cluster.apply_ok(Command::CreateTopic(new_topic(3, "third", 1, 1)));
        assert_eq!(
            [is_newer(&cluster, 1, 1), is_newer(&cluster, 3, 0), is_newer(&cluster, 3, 1)],
            [false, true, false]
        );
    }

    #[test]
    fn rebalances_are_not_batched_at_feature_level_1() {
        let (mut batched, mut single) = (state(1), state(1));
        let joins: Vec<Command> = (1..=9).map(|n| join(n, "big")).collect();
        let replies = batched.apply_all(50, &joins);
        let one_by_one: Vec<_> = joins.iter().map(|command| single.apply(50, command)).collect();
        assert_eq!((replies, batched.image()), (one_by_one, single.image()));
        assert_eq!(group(&single).generation.0, 9);
    }

    #[test]
    fn partition_is_new_only_if_it_appears_during_the_subscription() {
        let current = feature_level::KAFKA_GROUP_RULES;
        for (level, replay_added_topics, is_replayed, timeout_ms) in [
            (current, false, false, 45_000),
            (current, true, true, 45_000),
            (current - 1, false, true, 10_000),
        ] {
            let (mut cluster, id) = (MetadataFixture::with_brokers(1), GroupId("g".into()));
            cluster.apply_ok(Command::RaiseLevel { level });
            cluster.apply_ok(join(1, "awaited"));
            cluster.apply_ok(Command::RaiseLevel { level: current });
            for (number, name) in (1..).zip(["awaited", "added", "discovered"]) {
                cluster.apply_ok(Command::CreateTopic(new_topic(number, name, 1, 1)));
            }
            for command in [join(1, "discovered"), join(2, "added"), join(3, "awaited")] {
                cluster.apply_ok(command);
            }
            cluster.apply_ok(Command::AddPartitions { id: TopicId(Uuid::from_u128(2)), total: 2 });
            let (image, config) = (
                cluster.state.image(),
                crate::config::GroupsConfig { replay_added_topics, ..Default::default() },
            );
            let is_new = [(1, 0), (2, 0), (2, 1), (3, 0)].map(|(topic, index)| {
                let partition = TopicIdPartition {
                    topic: TopicId(Uuid::from_u128(topic)),
                    partition: PartitionIndex(index),
                };
                image.is_new_partition(&id, partition, &config)
            });
            assert_eq!(is_new, [true, is_replayed, true, true]);
            assert_eq!(image.kafka_group_defaults(&id, &config).session_timeout_ms, timeout_ms);
        }
    }
}
