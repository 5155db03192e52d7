//! Applies consumer group commands, and updates the groups when topics change.

mod losses;

use std::collections::BTreeSet;
use std::sync::Arc;

use wire::ids::{GroupId, RaftGroupId, TopicId};

use super::MetadataState;
use crate::group::{GroupCommand, GroupReply, Rebalanced, Sharing};
use crate::metadata::command::{Command, CommandReply};
use crate::metadata::error::MetaError;
use crate::metadata::fields::Fields;
use crate::metadata::image::GROUP_BEGAN;
use crate::metadata::level;

impl MetadataState {
    pub(super) fn change_group(
        &mut self,
        id: &GroupId,
        command: &GroupCommand,
    ) -> Result<CommandReply, MetaError> {
        if let Some(queue) = self.image.queues.get(id) {
            return Err(MetaError::GroupExists {
                name: id.clone(),
                kind: queue.settings.mode.name().to_owned(),
            });
        }
        if let GroupCommand::RecordLoss { at, log_start, time_ms } = command {
            self.record_loss(id, *at, *log_start, *time_ms);
            return Ok(CommandReply::Group(GroupReply::Done));
        }
        // Move the groups out of the image during the call, because they need to borrow the image to look up
        // topics.
        let mut groups = std::mem::take(&mut self.image.consumer_groups);
        let together = self.image.feature_level >= level::SECOND;
        let sharing = if together { Sharing::Together } else { Sharing::Now };
        if !command.may_precede_rebalance()
            && let Some(owed) = self.owed.remove(id)
        {
            groups.share_out(id, owed, &self.image);
        }
        let applied = groups.apply(id, command, &self.image, sharing);
        self.image.consumer_groups = groups;
        self.date_group(id);
        let (groups, dated) = (self.image.consumer_groups.all().len(), self.image.group_fields.len());
        let knows_beginnings = self.image.feature_level >= level::GROUP_BEGINNINGS;
        assert!(!knows_beginnings || groups == dated, "every group must have a creation marker");
        let (reply, rebalance) = applied.map_err(MetaError::Group)?;
        self.overrule_transactions(id, command, &reply);
        if matches!(command, GroupCommand::DeleteOffsets { .. }) {
            self.prune_losses(id);
        }
        match rebalance {
            Rebalanced::Not => {}
            Rebalanced::Now => _ = self.owed.remove(id),
            Rebalanced::Later(owed) => _ = self.owed.insert(id.clone(), owed),
        }
        Ok(CommandReply::Group(reply))
    }

    /// Gives a new group a creation marker (the next Raft group id), which shows which partitions were
    /// created after the group. Removes the marker of a deleted group.
    pub(super) fn date_group(&mut self, id: &GroupId) {
        let is_there = self.image.consumer_groups.get(id).is_some();
        let is_dated = self.image.group_fields.contains_key(id);
        if is_there == is_dated || self.image.feature_level < level::GROUP_BEGINNINGS {
            return;
        }
        let fields = Arc::make_mut(&mut self.image.group_fields);
        if is_dated {
            fields.remove(id);
        } else if let Ok(dated) = Fields::default().with(GROUP_BEGAN, &RaftGroupId(self.next_group)) {
            fields.insert(id.clone(), dated);
        }
    }

    /// Adds creation markers to groups that predate the feature. These groups count as created now.
    pub(super) fn date_groups(&mut self) {
        let ids: Vec<GroupId> = self.image.consumer_groups.all().keys().cloned().collect();
        ids.iter().for_each(|id| self.date_group(id));
    }

    /// Rebalances each group whose membership changed in this entry, once for all changes, and updates the
    /// join replies with the result.
    pub(super) fn share_out(
        &mut self,
        commands: &[Command],
        replies: &mut [Result<CommandReply, MetaError>],
    ) {
        let owed = std::mem::take(&mut self.owed);
        if owed.is_empty() {
            return;
        }
        let mut groups = std::mem::take(&mut self.image.consumer_groups);
        let ids: BTreeSet<GroupId> = owed.keys().cloned().collect();
        for (id, owed) in owed {
            groups.share_out(&id, owed, &self.image);
        }
        for (command, reply) in commands.iter().zip(replies) {
            let Command::Group { id, command: GroupCommand::Join(join) } = command else { continue };
            if ids.contains(id)
                && reply.is_ok()
                && let Some(joined) = groups.joined(id, join.member)
            {
                *reply = Ok(CommandReply::Group(joined));
            }
        }
        self.image.consumer_groups = groups;
    }

    /// Updates the consumer groups after a topic was created, expanded or deleted.
    pub(super) fn topic_changed(&mut self, id: TopicId, time_ms: Option<i64>) {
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
    use crate::group::{Group, Join, Subscription};
    use crate::metadata::state::tests::{Cluster, create};

    const MEMBERS: u128 = 100;
    const PARTITIONS: u32 = 2_000;

    fn member(n: u128) -> MemberId {
        MemberId(Uuid::from_u128(n))
    }

    fn of(command: GroupCommand) -> Command {
        Command::Group { id: GroupId("g".into()), command }
    }

    fn join(n: u128, topic: &str) -> Command {
        let topics = BTreeSet::from([topic.to_owned()]);
        of(GroupCommand::Join(Join {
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
        let mut cluster = Cluster::of(1);
        cluster.fine(Command::RaiseLevel { level: feature_level });
        cluster.fine(Command::CreateTopic(create(1, "big", PARTITIONS, 1)));
        cluster.fine(Command::CreateTopic(create(2, "other", 4, 1)));
        cluster.state
    }

    fn group(state: &MetadataState) -> &Group {
        &state.image().consumer_groups.get(&GroupId("g".into())).unwrap().group
    }

    fn targets(state: &MetadataState) -> BTreeMap<MemberId, usize> {
        let mut counts = BTreeMap::new();
        for target in group(state).assignment.slots().values().filter_map(|slot| slot.target) {
            *counts.entry(target).or_default() += 1;
        }
        counts
    }

    #[test]
    fn members_that_come_in_one_entry_share_a_rebalance() {
        let mut state = state(level::SECOND);
        let joins: Vec<Command> = (1..=MEMBERS).map(|n| join(n, "big")).collect();
        let replies = state.apply_all(50, &joins);
        assert_eq!(
            group(&state).generation.0,
            2,
            "one rebalance for the first member, which adds the topic, and one for all others"
        );
        let even = usize::try_from(PARTITIONS).unwrap() / joins.len();
        assert_eq!(targets(&state), (1..=MEMBERS).map(|n| (member(n), even)).collect());
        for (n, reply) in (1..).zip(replies) {
            let epoch = group(&state).members[&member(n)].epoch;
            let joined = GroupReply::Joined { epoch, generation: 2.into() };
            assert_eq!(
                reply,
                Ok(CommandReply::Group(joined)),
                "member {n} must receive the final epoch and generation"
            );
        }
        let leave = |n| of(GroupCommand::Leave { member: member(n), keep_place: false, time_ms: 9 });
        state.apply_all(51, &(2..=MEMBERS).map(leave).collect::<Vec<_>>());
        assert_eq!((group(&state).generation.0, targets(&state).len()), (3, 1));
        assert_eq!(targets(&state)[&member(1)], usize::try_from(PARTITIONS).unwrap());
    }

    #[test]
    fn a_command_that_asks_who_owns_what_finds_the_partitions_shared_out() {
        let mut state = state(level::SECOND);
        state.apply_all(50, &[join(1, "big")]);
        let leave = of(GroupCommand::Leave { member: member(1), keep_place: false, time_ms: 9 });
        let replies =
            state.apply_all(51, &[leave, join(2, "big"), join(3, "other"), of(GroupCommand::Delete)]);
        assert!(matches!(replies[3], Err(MetaError::Group(_))), "the group still has members");
        assert_eq!(targets(&state), BTreeMap::from([(member(2), 2_000), (member(3), 4)]));
        assert!(state.owed.is_empty());
    }

    #[test]
    fn a_group_knows_which_partitions_came_after_it() {
        let mut cluster = Cluster::of(1);
        cluster.fine(Command::CreateTopic(create(1, "big", 1, 1)));
        cluster.fine(join(1, "big"));
        cluster.fine(Command::CreateTopic(create(2, "other", 1, 1)));
        let later = |cluster: &Cluster, topic: u128, partition: u32| {
            let topic = TopicId(Uuid::from_u128(topic));
            let at = TopicIdPartition { topic, partition: PartitionIndex(partition) };
            cluster.state.image().is_later(&GroupId("g".into()), at)
        };
        assert!(!later(&cluster, 2, 0), "the feature level is too low");
        cluster.fine(Command::RaiseLevel { level: level::GROUP_BEGINNINGS });
        assert!(!later(&cluster, 2, 0), "the group's creation was not recorded at the time");
        cluster.fine(Command::AddPartitions { id: TopicId(Uuid::from_u128(1)), total: 2 });
        assert_eq!([0, 1].map(|partition| later(&cluster, 1, partition)), [false, true]);
        // A new group with the same name gets a new creation marker.
        cluster.fine(of(GroupCommand::Leave { member: member(1), keep_place: false, time_ms: 9 }));
        cluster.fine(of(GroupCommand::Delete));
        assert!(cluster.state.image().group_fields.is_empty());
        cluster.fine(join(2, "big"));
        cluster.fine(Command::CreateTopic(create(3, "third", 1, 1)));
        assert_eq!(
            [later(&cluster, 1, 1), later(&cluster, 3, 0), later(&cluster, 3, 1)],
            [false, true, false]
        );
    }

    #[test]
    fn below_that_level_an_entry_does_what_its_commands_do_one_by_one() {
        let (mut together, mut single) = (state(1), state(1));
        let joins: Vec<Command> = (1..=9).map(|n| join(n, "big")).collect();
        let replies = together.apply_all(50, &joins);
        let one_by_one: Vec<_> = joins.iter().map(|command| single.apply(50, command)).collect();
        assert_eq!((replies, together.image()), (one_by_one, single.image()));
        assert_eq!(group(&single).generation.0, 9);
    }
}
