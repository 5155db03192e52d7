//! The controller's reconciliation logic: a pure function from the image and the observed peer states to the
//! commands and membership change to propose.

use std::collections::{BTreeMap, BTreeSet};

use wire::collect_map::CollectMap;
use wire::ids::{BrokerId, ReplicaId};

use super::observed_state::{ObservedClusterState, is_current};
use super::voter_selection::select_voters;
use crate::metadata::command::Command;
use crate::metadata::feature_level;
use crate::metadata::image::{MetadataGroupMember, MetadataImage, Partition, Topic};
use crate::metadata::replica_limit::topics_displaced_by_moves;
use crate::raft::PeerLiveness;
use crate::transaction::{TransactionCommand, TxnState};

/// Maximum number of lost replicas that one broker rebuilds concurrently. Each rebuild copies a whole
/// partition. The limit is per broker, so rebuilds that wait for disk space do not block other brokers.
/// [`super::move_planner`] knows the partition sizes and starts further rebuilds that fit.
const MAX_REBUILDS_PER_BROKER: usize = 16;
/// Maximum number of commands per round. The next round handles the rest.
const MAX_COMMANDS_PER_ROUND: usize = 200;

/// A topic deletion time that is further in the future than this comes from a wrong clock. It is corrected,
/// so that the topic is not retained until then.
const MAX_CLOCK_SKEW_MS: i64 = 60 * 60 * 1000;

/// A change to the membership of the metadata group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum MetadataMembershipChange {
    /// Adds a broker as a learner, so that it starts to receive the log.
    AddLearner(MetadataGroupMember),
    /// Replaces the set of voters.
    SetVoters(BTreeSet<u64>),
    /// Removes the learners of lost disks and removed brokers.
    RemoveLearners(BTreeSet<u64>),
}

/// The actions that the controller takes in one round.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct ControllerPlan {
    pub(crate) commands: Vec<Command>,
    pub(crate) membership_change: Option<MetadataMembershipChange>,
}

/// Computes the actions that are needed to reconcile the cluster with `view`.
pub(crate) fn reconcile(view: &ObservedClusterState<'_>) -> ControllerPlan {
    if !view.image.is_formed() {
        return ControllerPlan::default();
    }
    let mut commands = Vec::new();
    commands.extend(feature_level::raise_if_unused(view.image, |broker| view.levels.get(&broker).copied()));
    update_fencing(view, &mut commands);
    replace_initializers(view, &mut commands);
    rebuild_lost_replicas(view, &mut commands);
    purge_deleted_topics(view, &mut commands);
    abort_expired_transactions(view, &mut commands);
    commands.truncate(MAX_COMMANDS_PER_ROUND);
    let membership_change = match &view.joint_voters {
        // Complete an unfinished joint consensus. Either a previous leader started it, or this leader timed
        // out waiting for it.
        Some(voters) if view.is_failure_detection_reliable => {
            Some(MetadataMembershipChange::SetVoters(voters.clone()))
        }
        _ if view.membership_changing => None,
        _ => next_membership_change(view),
    };
    ControllerPlan { commands, membership_change }
}

/// Fences brokers that have died and unfences those that have returned.
fn update_fencing(view: &ObservedClusterState<'_>, commands: &mut Vec<Command>) {
    let time_ms = view.now_ms;
    for broker in view.image.brokers.values() {
        let (id, incarnation) = (broker.id, broker.incarnation);
        let alive = if id == view.me {
            Some(true)
        } else {
            match view.peers.get(&id) {
                // A handshake from a different incarnation does not show that the registered one is alive.
                Some((PeerLiveness::Alive, Some(announced))) if *announced == incarnation => Some(true),
                Some((PeerLiveness::Dead, _)) | None => Some(false),
                Some((PeerLiveness::Alive, Some(_))) => Some(false),
                Some(_) => None,
            }
        };
        match alive {
            Some(true) if broker.fenced => {
                commands.push(Command::UnfenceBroker { broker: id, incarnation, time_ms });
            }
            Some(false) if !broker.fenced && view.is_failure_detection_reliable => {
                commands.push(Command::FenceBroker { broker: id, incarnation, time_ms });
            }
            _ => {}
        }
    }
}

/// Designates a new initializer for Raft groups that have never had a leader and whose initializer is down, or
/// is impaired while another member is not.
fn replace_initializers(view: &ObservedClusterState<'_>, commands: &mut Vec<Command>) {
    let usable = |partition: &Partition, id: ReplicaId| {
        let member = partition.initial_members.iter().find(|member| member.id == id);
        member.is_some_and(|member| {
            let up = view.image.broker(member.broker).is_some_and(|broker| !broker.fenced);
            up && !view.image.is_lost(*member) && partition.replica(id).is_some()
        })
    };
    for partition in partitions(view.image) {
        let never_led = partition.leader.is_none() && partition.leader_epoch.0 == 0;
        if !never_led {
            continue;
        }
        let candidates = partition.initial_members.iter().filter(|member| usable(partition, member.id));
        let best = candidates.min_by_key(|member| {
            (view.impaired.contains(&member.broker), member.id != partition.initializer)
        });
        if let Some(next) = best.filter(|best| best.id != partition.initializer) {
            commands.push(Command::SetInitializer { group: partition.group, replica: next.id });
        }
    }
}

/// Rebuilds replicas that were lost with a disk, on brokers that have returned and accept writes. On other
/// brokers, the rebuild would stall and block the rebuilds of other brokers.
fn rebuild_lost_replicas(view: &ObservedClusterState<'_>, commands: &mut Vec<Command>) {
    let targets = view.image.brokers.values().filter(|broker| {
        broker.lost_below.0 > 0 && broker.is_eligible() && !view.rejecting_writes.contains(&broker.id)
    });
    let mut in_flight: BTreeMap<BrokerId, usize> = targets.map(|broker| (broker.id, 0)).collect_map();
    if in_flight.is_empty() {
        return;
    }
    // The new replica of a partition without a majority copies nothing. It only waits for an unclean recovery.
    let copying = partitions(view.image)
        .filter(|partition| partition.is_moving() && !view.image.has_lost_majority(partition));
    for adding in copying.filter_map(|partition| partition.adding) {
        in_flight.entry(adding.broker).and_modify(|count| *count += usize::from(!view.image.is_lost(adding)));
    }
    if in_flight.values().all(|count| *count >= MAX_REBUILDS_PER_BROKER) {
        return;
    }
    for partition in partitions(view.image) {
        if partition.adding.is_some_and(|adding| !view.image.is_lost(adding)) {
            continue;
        }
        let lost = partition
            .replicas
            .iter()
            .find(|replica| in_flight.contains_key(&replica.broker) && view.image.is_lost(**replica));
        let Some(lost) = lost else { continue };
        let rebuilds = in_flight.entry(lost.broker).or_default();
        if *rebuilds < MAX_REBUILDS_PER_BROKER {
            *rebuilds += 1;
            let group = partition.group;
            commands.push(Command::ReplaceReplica { group, old: lost.id, to: lost.broker });
        }
    }
}

/// Purges deleted topics whose retention has expired, or whose disk space or replicas are needed. A topic whose undelete a
/// recovery may have lost always stays for its retention.
fn purge_deleted_topics(view: &ObservedClusterState<'_>, commands: &mut Vec<Command>) {
    let can_correct_time = view.image.feature_level >= feature_level::SECOND_RELEASE;
    let displaced = BTreeSet::from_iter(topics_displaced_by_moves(view.image));
    for topic in view.image.topics.values() {
        let Some(deleted_ms) = topic.deleted_ms else { continue };
        if view.kept_topics.contains(&topic.id) {
            continue;
        }
        let is_needed = is_on_low_disk_broker(view, topic) || displaced.contains(&topic.id);
        if is_needed && !topic.attributes.may_have_lost_undelete {
            commands.push(Command::PurgeTopic { id: topic.id });
            continue;
        }
        let Some(now_ms) = view.retention_time_ms else { continue };
        let age = now_ms.saturating_sub(deleted_ms);
        if age >= view.delete_retention_ms {
            commands.push(Command::PurgeTopic { id: topic.id });
        } else if can_correct_time && age < -MAX_CLOCK_SKEW_MS {
            commands.push(if view.image.feature_level >= feature_level::OFFSET_GAPS {
                Command::BackdateDeletion { id: topic.id, time_ms: now_ms }
            } else {
                Command::DeleteTopic { id: topic.id, time_ms: now_ms }
            });
        }
    }
}

/// Aborts transactions that have exceeded their timeout, because they block `read_committed` consumers.
fn abort_expired_transactions(view: &ObservedClusterState<'_>, commands: &mut Vec<Command>) {
    // At worst, a wrong clock aborts a transaction too early, and the producer retries it. A start time in
    // the future comes from clocks that have since been set back, and must not keep the transaction open.
    let time_ms = view.now_ms;
    for (id, transaction) in view.image.transactions.open() {
        if let TxnState::Open { number, began_ms, .. } = transaction.state
            && time_ms.abs_diff(began_ms) > u64::from(transaction.timeout_ms)
        {
            let command = if view.image.feature_level >= feature_level::TRANSACTION_EXPIRY {
                TransactionCommand::Expire { number, time_ms }
            } else {
                TransactionCommand::TimeOut { number, time_ms }
            };
            commands.push(Command::Transaction { id: id.clone(), command });
        }
    }
}

/// Returns true if the topic has a replica on a broker that is low on disk space.
fn is_on_low_disk_broker(view: &ObservedClusterState<'_>, topic: &Topic) -> bool {
    let mut replicas = topic.partitions.iter().flat_map(|partition| partition.all_replicas());
    replicas.any(|replica| view.low_on_disk.contains(&replica.broker))
}

fn partitions(image: &MetadataImage) -> impl Iterator<Item = &Partition> {
    // Iterating by id is faster than by name, and this runs after every change.
    let live = image.topics.values().filter(|topic| topic.deleted_ms.is_none());
    live.flat_map(|topic| &topic.partitions).map(|partition| &**partition)
}

/// Returns the next membership change. In order: add missing brokers as learners, adjust the voters,
/// and remove obsolete learners.
fn next_membership_change(view: &ObservedClusterState<'_>) -> Option<MetadataMembershipChange> {
    let present: BTreeSet<ReplicaId> = all_members(view.image).map(|member| member.replica).collect();
    let missing = view
        .image
        .brokers
        .values()
        .find(|broker| !broker.fenced && !present.contains(&broker.metadata_replica));
    if let Some(broker) = missing {
        let member = MetadataGroupMember { replica: broker.metadata_replica, broker: broker.id };
        return Some(MetadataMembershipChange::AddLearner(member));
    }
    let current: BTreeSet<u64> = view.image.metadata_voters.iter().map(|member| member.replica.0).collect();
    let target = select_voters(view);
    if target != current {
        return Some(MetadataMembershipChange::SetVoters(target));
    }
    let obsolete: BTreeSet<u64> = view
        .image
        .metadata_learners
        .iter()
        .filter(|member| !is_current(view.image, **member) || has_left(view, **member))
        .map(|member| member.replica.0)
        .collect();
    (!obsolete.is_empty()).then_some(MetadataMembershipChange::RemoveLearners(obsolete))
}

fn all_members(image: &MetadataImage) -> impl Iterator<Item = &MetadataGroupMember> {
    image.metadata_voters.iter().chain(&image.metadata_learners)
}

/// Returns true if the member's broker was removed from the cluster, and has either replicated its removal or
/// is not alive to do so.
fn has_left(view: &ObservedClusterState<'_>, member: MetadataGroupMember) -> bool {
    let image = view.image;
    let removed = image.removed_brokers.values().any(|broker| *broker == member.broker);
    let alive = matches!(view.peers.get(&member.broker), Some((PeerLiveness::Alive, _)));
    let is_caught_up = view.matched.get(&member.replica).is_some_and(|matched| *matched >= view.last_index);
    removed && image.broker(member.broker).is_none() && (is_caught_up || !alive)
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::metadata::command::CommandReply;
    use crate::metadata::job::{JobSpec, StartJob};
    use crate::metadata::state::MetadataState;
    use crate::metadata::state::tests::{MetadataFixture, new_topic, registration};
    use uuid::Uuid;
    use wire::ids::{LeaderEpoch, RaftGroupId, TopicId};

    fn member(id: u32) -> MetadataGroupMember {
        MetadataGroupMember { replica: ReplicaId(u64::from(id) * 1000), broker: BrokerId(id) }
    }

    pub(in super::super) fn set_members(state: &mut MetadataState, voters: &[u32], learners: &[u32]) {
        let all = |ids: &[u32]| ids.iter().map(|id| member(*id)).collect();
        state.set_membership(all(voters), all(learners));
    }

    /// Returns a view in which all brokers are alive and caught up.
    pub(in super::super) fn healthy_view(image: &MetadataImage) -> ObservedClusterState<'_> {
        let alive = |b: &std::sync::Arc<crate::metadata::image::BrokerEntry>| {
            (b.id, (PeerLiveness::Alive, Some(b.incarnation)))
        };
        ObservedClusterState {
            image,
            me: BrokerId(1),
            peers: image.brokers.values().map(alive).collect(),
            levels: BTreeMap::new(),
            low_on_disk: BTreeSet::new(),
            rejecting_writes: BTreeSet::new(),
            impaired: BTreeSet::new(),
            is_failure_detection_reliable: true,
            last_index: 500,
            matched: all_members(image).map(|member| (member.replica, 490)).collect(),
            membership_changing: false,
            joint_voters: None,
            long_dead: BTreeSet::new(),
            target_voters: 3,
            now_ms: 1_000,
            retention_time_ms: Some(1_000),
            kept_topics: BTreeSet::new(),
            delete_retention_ms: 100,
        }
    }

    #[test]
    fn healthy_cluster_needs_no_changes() {
        let mut cluster = MetadataFixture::with_brokers(3);
        cluster.apply_ok(Command::CreateTopic(new_topic(1, "t", 6, 3)));
        set_members(&mut cluster.state, &[1, 2, 3], &[]);
        assert_eq!(reconcile(&healthy_view(cluster.state.image())), ControllerPlan::default());
    }

    #[test]
    fn dead_broker_is_fenced_after_the_grace_period_and_unfenced_by_its_own_incarnation() {
        let mut cluster = MetadataFixture::with_brokers(3);
        set_members(&mut cluster.state, &[1, 2, 3], &[]);
        let (broker, incarnation) = (BrokerId(2), Uuid::from_u128(2));
        let fence = Command::FenceBroker { broker, incarnation, time_ms: 1_000 };
        let image = cluster.state.image().clone();
        let mut view = healthy_view(&image);
        view.peers.insert(broker, (PeerLiveness::Dead, Some(incarnation)));
        assert_eq!(reconcile(&view).commands, std::slice::from_ref(&fence));
        view.peers.insert(broker, (PeerLiveness::Alive, Some(Uuid::from_u128(99))));
        assert_eq!(
            reconcile(&view).commands,
            std::slice::from_ref(&fence),
            "a different incarnation does not count as alive"
        );
        view.peers.insert(broker, (PeerLiveness::Suspect, Some(incarnation)));
        assert!(reconcile(&view).commands.is_empty());
        view.peers.insert(broker, (PeerLiveness::Dead, Some(incarnation)));
        view.is_failure_detection_reliable = false;
        assert!(reconcile(&view).commands.is_empty());
        cluster.apply_ok(fence);
        let image = cluster.state.image();
        let unfence = Command::UnfenceBroker { broker, incarnation, time_ms: 1_000 };
        assert_eq!(reconcile(&healthy_view(image)).commands, [unfence]);
    }

    #[test]
    fn group_without_a_first_leader_gets_a_new_initializer() {
        let mut cluster = MetadataFixture::with_brokers(3);
        cluster.apply_ok(Command::CreateTopic(new_topic(1, "t", 1, 3)));
        set_members(&mut cluster.state, &[1, 2, 3], &[]);
        let group = RaftGroupId(1);
        let first = cluster.state.image().group(group).unwrap().1.replicas[0];
        let id = first.broker.0;
        let incarnation = Uuid::from_u128(u128::from(id));
        cluster.apply_ok(Command::FenceBroker { broker: first.broker, incarnation, time_ms: 1 });
        let mut view = healthy_view(cluster.state.image());
        view.peers.insert(first.broker, (PeerLiveness::Dead, None));
        let second = cluster.state.image().group(group).unwrap().1.replicas[1];
        view.me = second.broker;
        assert_eq!(reconcile(&view).commands, [Command::SetInitializer { group, replica: second.id }]);
        let report =
            crate::metadata::command::LeaderReport { group, replica: second.id, epoch: LeaderEpoch(1) };
        cluster.apply_ok(Command::ReportLeaders(vec![report]));
        let mut view = healthy_view(cluster.state.image());
        view.me = second.broker;
        view.peers.insert(first.broker, (PeerLiveness::Dead, None));
        assert!(reconcile(&view).commands.is_empty(), "the group has had a leader");
    }

    #[test]
    fn lost_replicas_are_rebuilt_with_limited_concurrency() {
        let mut cluster = MetadataFixture::with_brokers(3);
        cluster.apply_ok(Command::CreateTopic(new_topic(1, "t", 40, 3)));
        set_members(&mut cluster.state, &[1, 2, 3], &[]);
        let (broker, incarnation) = (BrokerId(2), Uuid::from_u128(2));
        cluster.apply_ok(Command::FenceBroker { broker, incarnation, time_ms: 1 });
        let mut fresh = registration(2, 222);
        fresh.metadata_replica = ReplicaId(2222);
        cluster.apply_ok(Command::RegisterBroker { broker: fresh, time_ms: 2 });
        let full = ObservedClusterState {
            rejecting_writes: BTreeSet::from([broker]),
            ..healthy_view(cluster.state.image())
        };
        let is_replacing = |command: &Command| matches!(command, Command::ReplaceReplica { .. });
        assert!(!reconcile(&full).commands.iter().any(is_replacing), "the broker rejects writes");
        let first = reconcile(&healthy_view(cluster.state.image()));
        let learner = MetadataGroupMember { replica: ReplicaId(2222), broker };
        assert_eq!(first.membership_change, Some(MetadataMembershipChange::AddLearner(learner)));
        let mut replaced = 0;
        for command in first.commands {
            let replaces = matches!(command, Command::ReplaceReplica { .. });
            let reply = cluster.apply_ok(command);
            assert_eq!(matches!(reply, CommandReply::Replacing { new } if new.0 > 120), replaces);
            replaced += usize::from(replaces);
        }
        assert_eq!(replaced, MAX_REBUILDS_PER_BROKER);
        assert!(
            reconcile(&healthy_view(cluster.state.image())).commands.is_empty(),
            "the concurrency limit has been reached"
        );
    }

    /// Returns a view whose time is long before the deletion time, as if a wrong clock had set that time.
    fn view_before_deletion(image: &MetadataImage) -> ObservedClusterState<'_> {
        ObservedClusterState { retention_time_ms: Some(-MAX_CLOCK_SKEW_MS), ..healthy_view(image) }
    }

    #[test]
    fn deleted_topic_is_purged_after_its_retention() {
        let mut cluster = MetadataFixture::with_brokers(3);
        set_members(&mut cluster.state, &[1, 2, 3], &[]);
        let id = TopicId(Uuid::from_u128(1));
        cluster.apply_ok(Command::CreateTopic(new_topic(1, "t", 1, 1)));
        cluster.apply_ok(Command::DeleteTopic { id, time_ms: 950 });
        assert!(reconcile(&healthy_view(cluster.state.image())).commands.is_empty());
        let mut later = healthy_view(cluster.state.image());
        (later.now_ms, later.retention_time_ms) = (1_050, None);
        assert!(
            reconcile(&later).commands.is_empty(),
            "nothing is purged while the cluster time is uncertain"
        );
        later.retention_time_ms = Some(1_050);
        assert_eq!(reconcile(&later).commands, [Command::PurgeTopic { id }]);
        // A wrong clock set the deletion time far in the future. Below feature level 10, that time is not
        // corrected.
        assert!(reconcile(&view_before_deletion(cluster.state.image())).commands.is_empty());
        let delete = Command::DeleteTopic { id, time_ms: -MAX_CLOCK_SKEW_MS };
        cluster.apply_ok(delete.clone());
        assert_eq!(cluster.state.image().topic_by_id(id).unwrap().deleted_ms, Some(950));
        cluster.apply_ok(Command::RaiseLevel { level: feature_level::SECOND_RELEASE });
        assert_eq!(
            reconcile(&view_before_deletion(cluster.state.image())).commands,
            std::slice::from_ref(&delete)
        );
        cluster.apply_ok(delete);
        assert!(reconcile(&view_before_deletion(cluster.state.image())).commands.is_empty());
    }

    #[test]
    fn correction_of_a_deletion_time_does_not_undo_a_concurrent_undelete() {
        let mut cluster = MetadataFixture::with_brokers(3);
        set_members(&mut cluster.state, &[1, 2, 3], &[]);
        cluster.apply_ok(Command::RaiseLevel { level: feature_level::NEWEST });
        let id = TopicId(Uuid::from_u128(1));
        cluster.apply_ok(Command::CreateTopic(new_topic(1, "t", 1, 1)));
        cluster.apply_ok(Command::DeleteTopic { id, time_ms: 950 });
        let mut planned = Vec::new();
        purge_deleted_topics(&view_before_deletion(cluster.state.image()), &mut planned);
        let [correction] = &planned[..] else { panic!("expected one correction: {planned:?}") };
        let deleted_ms = |cluster: &MetadataFixture| cluster.state.image().topics[&id].deleted_ms;
        cluster.apply_ok(correction.clone());
        assert_eq!(deleted_ms(&cluster), Some(-MAX_CLOCK_SKEW_MS));
        cluster.apply_ok(Command::UndeleteTopic { id, time_ms: 0 });
        cluster.apply_ok(correction.clone());
        assert_eq!(deleted_ms(&cluster), None);
    }

    #[test]
    fn deleted_topic_is_purged_immediately_when_disk_space_is_low() {
        let mut cluster = MetadataFixture::with_brokers(3);
        set_members(&mut cluster.state, &[1, 2, 3], &[]);
        let id = TopicId(Uuid::from_u128(1));
        cluster.apply_ok(Command::CreateTopic(new_topic(1, "t", 1, 1)));
        let holder = cluster.state.image().topics[&id].partitions[0].replicas[0].broker;
        fn plan_with_low_disk(image: &MetadataImage, broker: BrokerId) -> Vec<Command> {
            reconcile(&ObservedClusterState { low_on_disk: BTreeSet::from([broker]), ..healthy_view(image) })
                .commands
        }
        assert!(plan_with_low_disk(cluster.state.image(), holder).is_empty(), "the topic is not deleted");
        cluster.apply_ok(Command::DeleteTopic { id, time_ms: 950 });
        let other = BrokerId(holder.0 % 3 + 1);
        assert!(
            plan_with_low_disk(cluster.state.image(), other).is_empty(),
            "the broker has no replica of the topic"
        );
        assert_eq!(plan_with_low_disk(cluster.state.image(), holder), [Command::PurgeTopic { id }]);
    }

    #[test]
    fn cluster_of_one_grows_to_three_voters_in_one_step() {
        let mut cluster = MetadataFixture::with_brokers(3);
        set_members(&mut cluster.state, &[1], &[]);
        let next = reconcile(&healthy_view(cluster.state.image())).membership_change;
        assert_eq!(next, Some(MetadataMembershipChange::AddLearner(member(2))));
        set_members(&mut cluster.state, &[1], &[2]);
        let next = reconcile(&healthy_view(cluster.state.image())).membership_change;
        assert_eq!(next, Some(MetadataMembershipChange::AddLearner(member(3))));
        set_members(&mut cluster.state, &[1], &[2, 3]);
        let image = cluster.state.image();
        let mut view = healthy_view(image);
        assert_eq!(
            reconcile(&view).membership_change,
            Some(MetadataMembershipChange::SetVoters(BTreeSet::from([1000, 2000, 3000])))
        );
        view.matched.insert(ReplicaId(3000), 7);
        assert_eq!(reconcile(&view).membership_change, None, "two voters tolerate no more failures than one");
        view.matched.insert(ReplicaId(3000), 500);
        view.membership_changing = true;
        assert_eq!(reconcile(&view).membership_change, None, "one change at a time");
        let new = BTreeSet::from([1000, 2000, 4000]);
        view.joint_voters = Some(new.clone());
        assert_eq!(
            reconcile(&view).membership_change,
            Some(MetadataMembershipChange::SetVoters(new)),
            "an unfinished change is completed"
        );
        view.is_failure_detection_reliable = false;
        assert_eq!(reconcile(&view).membership_change, None, "the change may still be in progress");
        (view.membership_changing, view.joint_voters, view.is_failure_detection_reliable) =
            (false, None, true);
        view.target_voters = 1;
        assert_eq!(reconcile(&view).membership_change, None);
    }

    #[test]
    fn voter_count_grows_to_five_and_shrinks_to_three_with_the_cluster() {
        let mut cluster = MetadataFixture::with_brokers(5);
        set_members(&mut cluster.state, &[1, 2, 3], &[4, 5]);
        let image = cluster.state.image().clone();
        let mut view = healthy_view(&image);
        view.target_voters = 5;
        let all = BTreeSet::from([1000, 2000, 3000, 4000, 5000]);
        assert_eq!(next_membership_change(&view), Some(MetadataMembershipChange::SetVoters(all)));

        // The fifth broker has left, and four voters tolerate no more failures than three.
        let mut cluster = MetadataFixture::with_brokers(4);
        set_members(&mut cluster.state, &[1, 2, 3, 4], &[]);
        let image = cluster.state.image().clone();
        let mut view = healthy_view(&image);
        assert_eq!(
            next_membership_change(&view),
            Some(MetadataMembershipChange::SetVoters(BTreeSet::from([1000, 2000, 3000])))
        );
        view.peers.insert(BrokerId(2), (PeerLiveness::Dead, None));
        assert_eq!(
            next_membership_change(&view),
            Some(MetadataMembershipChange::SetVoters(BTreeSet::from([1000, 3000, 4000])))
        );
        set_members(&mut cluster.state, &[1, 2, 3], &[4]);
        assert_eq!(next_membership_change(&healthy_view(cluster.state.image())), None);
    }

    #[test]
    fn dead_learner_is_not_promoted() {
        let mut cluster = MetadataFixture::with_brokers(3);
        set_members(&mut cluster.state, &[1], &[2, 3]);
        let image = cluster.state.image().clone();
        let mut view = healthy_view(&image);
        for id in [2, 3] {
            view.peers.insert(BrokerId(id), (PeerLiveness::Dead, None));
        }
        assert_eq!(next_membership_change(&view), None, "the group would lose its quorum");
    }

    #[test]
    fn transaction_timeout_depends_on_the_time_and_the_feature_level() {
        let mut cluster = MetadataFixture::with_brokers(1);
        cluster.apply_ok(Command::RaiseLevel { level: feature_level::TRANSACTIONS });
        let with_id = |command| Command::Transaction { id: "pay".to_owned(), command };
        let begin = TransactionCommand::InitProducer {
            previous: None,
            timeout_ms: 1,
            time_ms: 0,
            request_checksum: None,
        };
        cluster.apply_ok(with_id(begin));
        let producer = cluster.state.image().transactions.get("pay").unwrap().producer;
        cluster.apply_ok(with_id(TransactionCommand::AddPartitions {
            producer,
            last_ended: 0,
            partitions: std::iter::empty().collect(),
            time_ms: 0,
        }));
        let number = cluster.state.image().transactions.get("pay").unwrap().state.number().unwrap();
        for (level, expected) in [
            (feature_level::TRANSACTIONS, TransactionCommand::TimeOut { number, time_ms: 1_000 }),
            (feature_level::TRANSACTION_EXPIRY, TransactionCommand::Expire { number, time_ms: 1_000 }),
        ] {
            cluster.apply_ok(Command::RaiseLevel { level });
            let mut commands = Vec::new();
            abort_expired_transactions(&healthy_view(cluster.state.image()), &mut commands);
            assert_eq!(commands, [with_id(expected)]);
        }
        for (now_ms, aborts, case) in [(0, 0, "within the timeout"), (-60_000, 1, "the clocks were set back")]
        {
            let (view, mut commands) = (healthy_view(cluster.state.image()), Vec::new());
            abort_expired_transactions(&ObservedClusterState { now_ms, ..view }, &mut commands);
            assert_eq!(commands.len(), aborts, "{case}");
        }
    }

    #[test]
    fn leaving_voter_is_kept_until_the_others_have_a_quorum() {
        let mut cluster = MetadataFixture::with_brokers(3);
        cluster.apply_ok(Command::RaiseLevel { level: feature_level::NEWEST });
        set_members(&mut cluster.state, &[1, 2, 3], &[]);
        let spec = JobSpec::Remove { broker: BrokerId(3) };
        let start = StartJob { id: Uuid::from_u128(9), spec, started_by: String::new(), time_ms: 1 };
        cluster.apply_ok(Command::StartJob(start));
        let image = cluster.state.image().clone();
        let mut view = healthy_view(&image);
        assert_eq!(
            next_membership_change(&view),
            Some(MetadataMembershipChange::SetVoters(BTreeSet::from([1000, 2000])))
        );
        view.peers.insert(BrokerId(2), (PeerLiveness::Dead, None));
        assert_eq!(next_membership_change(&view), None, "one live voter of two is not a quorum");
    }

    #[test]
    fn caught_up_learner_replaces_a_long_dead_voter() {
        let mut cluster = MetadataFixture::with_brokers(5);
        set_members(&mut cluster.state, &[1, 2, 3], &[4, 5]);
        for id in [2, 3] {
            let (broker, incarnation) = (BrokerId(id), Uuid::from_u128(u128::from(id)));
            cluster.apply_ok(Command::FenceBroker { broker, incarnation, time_ms: 1 });
        }
        let image = cluster.state.image().clone();
        let mut view = healthy_view(&image);
        assert_eq!(next_membership_change(&view), None, "the brokers may only be restarting");
        view.long_dead.insert(BrokerId(2));
        assert_eq!(
            next_membership_change(&view),
            Some(MetadataMembershipChange::SetVoters(BTreeSet::from([1000, 3000, 5000])))
        );
        view.matched.insert(ReplicaId(5000), 7);
        assert_eq!(
            next_membership_change(&view),
            Some(MetadataMembershipChange::SetVoters(BTreeSet::from([1000, 3000, 4000])))
        );
        view.matched.insert(ReplicaId(4000), 7);
        assert_eq!(next_membership_change(&view), None, "fewer voters would tolerate fewer failures");
        cluster.state.set_membership(vec![member(1), member(3), member(5)], vec![member(4)]);
        let (broker, incarnation) = (BrokerId(2), Uuid::from_u128(2));
        cluster.apply_ok(Command::UnfenceBroker { broker, incarnation, time_ms: 2 });
        let change = next_membership_change(&healthy_view(cluster.state.image()));
        assert_eq!(
            change,
            Some(MetadataMembershipChange::AddLearner(member(2))),
            "the broker returns as a learner"
        );
    }

    #[test]
    fn voter_with_a_lost_disk_is_replaced_and_then_removed() {
        let mut cluster = MetadataFixture::with_brokers(3);
        let (broker, incarnation) = (BrokerId(3), Uuid::from_u128(3));
        cluster.apply_ok(Command::FenceBroker { broker, incarnation, time_ms: 1 });
        let mut fresh = registration(3, 333);
        fresh.metadata_replica = ReplicaId(3333);
        cluster.apply_ok(Command::RegisterBroker { broker: fresh, time_ms: 2 });
        let new = MetadataGroupMember { replica: ReplicaId(3333), broker };
        cluster.state.set_membership(vec![member(1), member(2), member(3)], vec![new]);
        let next = reconcile(&healthy_view(cluster.state.image())).membership_change;
        assert_eq!(next, Some(MetadataMembershipChange::SetVoters(BTreeSet::from([1000, 2000, 3333]))));
        cluster.state.set_membership(vec![member(1), member(2), new], vec![member(3)]);
        let next = reconcile(&healthy_view(cluster.state.image())).membership_change;
        assert_eq!(next, Some(MetadataMembershipChange::RemoveLearners(BTreeSet::from([3000]))));
    }
}
