//! The controller's reconciliation logic: a pure function from the image and the observed peer states to the
//! commands and membership change to propose.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use uuid::Uuid;
use wire::ids::{BrokerId, ReplicaId};

use super::command::Command;
use super::image::{MetadataImage, MetadataMember, Partition, Topic};
use super::level;
use crate::raft::Verdict;
use crate::transaction::{State, TransactionCommand};

/// Maximum number of lost replicas that one broker rebuilds concurrently. Each rebuild copies a whole
/// partition. The limit is per broker, so rebuilds that wait for disk space do not block other brokers.
/// [`super::balance`] knows the partition sizes and starts further rebuilds that fit.
const REPLACING_MAX: usize = 16;
/// Maximum number of commands per round. The next round handles the rest.
const COMMANDS_MAX: usize = 200;
/// Maximum number of entries by which a learner may lag to be promoted to voter.
const PROMOTE_LAG: u64 = 100;
/// An even voter count is only reduced above this number. Two voters tolerate no more failures than one, but
/// they store every change on two disks.
const FEW_VOTERS: usize = 2;

/// A topic deletion time that is further in the future than this comes from a wrong clock. It is corrected,
/// so that the topic is not retained until then.
const AHEAD_MAX_MS: i64 = 60 * 60 * 1000;

/// The cluster state as observed by the metadata leader.
#[derive(Debug)]
pub(crate) struct View<'a> {
    pub(crate) image: &'a MetadataImage,
    /// This broker, which is always considered alive.
    pub(crate) me: BrokerId,
    /// Each peer's liveness, and the incarnation in its latest handshake.
    pub(crate) peers: BTreeMap<BrokerId, (Verdict, Option<Uuid>)>,
    /// The feature level that each live broker announced in its handshake, including this broker.
    pub(crate) levels: BTreeMap<BrokerId, u32>,
    /// Brokers that report low disk space.
    pub(crate) short_of_room: BTreeSet<BrokerId>,
    /// Brokers that report that they currently reject writes.
    pub(crate) refusing: BTreeSet<BrokerId>,
    /// Whether this broker has been the leader long enough for its failure detection to be reliable.
    pub(crate) settled: bool,
    /// The last index of the metadata log, and the last index that each member is known to have replicated.
    pub(crate) last_index: u64,
    pub(crate) matched: BTreeMap<ReplicaId, u64>,
    /// Whether a membership change is in progress.
    pub(crate) changing: bool,
    /// The new voter set, if the group is in joint consensus.
    pub(crate) joint: Option<BTreeSet<u64>>,
    /// Brokers that have been dead long enough to be replaced as voters.
    pub(crate) long_away: BTreeSet<BrokerId>,
    /// The target number of voters, if there are enough brokers.
    pub(crate) voters_wanted: u32,
    /// The timestamp for the planned commands, as Unix time in milliseconds.
    pub(crate) now_ms: i64,
    /// The time used to decide when deleted topics are purged, or `None` while the cluster time is uncertain.
    pub(crate) removal_ms: Option<i64>,
    pub(crate) delete_retention_ms: i64,
}

/// A change to the membership of the metadata group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum MemberChange {
    /// Adds a broker as a learner, so that it starts to receive the log.
    AddLearner(MetadataMember),
    /// Replaces the set of voters.
    SetVoters(BTreeSet<u64>),
    /// Removes the learners of lost disks and removed brokers.
    RemoveLearners(BTreeSet<u64>),
}

/// The actions that the controller takes in one round.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Plan {
    pub(crate) commands: Vec<Command>,
    pub(crate) members: Option<MemberChange>,
}

/// Computes the actions that are needed to reconcile the cluster with `view`.
pub(crate) fn plan(view: &View<'_>) -> Plan {
    if !view.image.is_formed() {
        return Plan::default();
    }
    let mut commands = Vec::new();
    commands.extend(level::raise_unused(view.image, |broker| view.levels.get(&broker).copied()));
    fence(view, &mut commands);
    initializers(view, &mut commands);
    replace_lost(view, &mut commands);
    purge(view, &mut commands);
    time_out(view, &mut commands);
    commands.truncate(COMMANDS_MAX);
    let members = match &view.joint {
        // Complete an unfinished joint consensus. Either a previous leader started it, or this leader timed
        // out waiting for it.
        Some(voters) if view.settled => Some(MemberChange::SetVoters(voters.clone())),
        _ if view.changing => None,
        _ => members(view),
    };
    Plan { commands, members }
}

/// Fences brokers that have died and unfences those that have returned.
fn fence(view: &View<'_>, commands: &mut Vec<Command>) {
    let time_ms = view.now_ms;
    for broker in view.image.brokers.values() {
        let (id, incarnation) = (broker.id, broker.incarnation);
        let alive = if id == view.me {
            Some(true)
        } else {
            match view.peers.get(&id) {
                // A handshake from a different incarnation does not show that the registered one is alive.
                Some((Verdict::Alive, Some(greeted))) if *greeted == incarnation => Some(true),
                Some((Verdict::Dead, _)) | None => Some(false),
                Some((Verdict::Alive, Some(_))) => Some(false),
                Some(_) => None,
            }
        };
        match alive {
            Some(true) if broker.fenced => {
                commands.push(Command::UnfenceBroker { broker: id, incarnation, time_ms });
            }
            Some(false) if !broker.fenced && view.settled => {
                commands.push(Command::FenceBroker { broker: id, incarnation, time_ms });
            }
            _ => {}
        }
    }
}

/// Designates a new initializer for Raft groups that have never had a leader and whose initializer is down.
fn initializers(view: &View<'_>, commands: &mut Vec<Command>) {
    let usable = |partition: &Partition, id: ReplicaId| {
        let member = partition.initial_members.iter().find(|member| member.id == id);
        member.is_some_and(|member| {
            let up = view.image.broker(member.broker).is_some_and(|broker| !broker.fenced);
            up && !view.image.is_lost(*member) && partition.replica(id).is_some()
        })
    };
    for partition in partitions(view.image) {
        let never_led = partition.leader.is_none() && partition.leader_epoch.0 == 0;
        if !never_led || usable(partition, partition.initializer) {
            continue;
        }
        let next = partition.initial_members.iter().find(|member| usable(partition, member.id));
        if let Some(next) = next {
            commands.push(Command::SetInitializer { group: partition.group, replica: next.id });
        }
    }
}

/// Rebuilds replicas that were lost with a disk, on brokers that have returned and accept writes. On other
/// brokers, the rebuild would stall and block the rebuilds of other brokers.
fn replace_lost(view: &View<'_>, commands: &mut Vec<Command>) {
    if view.image.brokers.values().all(|broker| broker.lost_below.0 == 0) {
        return;
    }
    let mut under_way: BTreeMap<BrokerId, usize> = BTreeMap::new();
    for adding in partitions(view.image).filter_map(|partition| partition.adding) {
        *under_way.entry(adding.broker).or_default() += usize::from(!view.image.is_lost(adding));
    }
    for partition in partitions(view.image) {
        if partition.adding.is_some_and(|adding| !view.image.is_lost(adding)) {
            continue;
        }
        let lost = partition.replicas.iter().find(|replica| {
            let back = view.image.broker(replica.broker).is_some_and(|broker| broker.is_eligible());
            back && !view.refusing.contains(&replica.broker) && view.image.is_lost(**replica)
        });
        let Some(lost) = lost else { continue };
        let busy = under_way.entry(lost.broker).or_default();
        if *busy < REPLACING_MAX {
            *busy += 1;
            let group = partition.group;
            commands.push(Command::ReplaceReplica { group, old: lost.id, to: lost.broker });
        }
    }
}

/// Purges deleted topics whose retention has expired or whose disk space is needed, so that writes are never
/// rejected because deleted topics fill the disk.
fn purge(view: &View<'_>, commands: &mut Vec<Command>) {
    let dates_back = view.image.feature_level >= level::SECOND;
    for topic in view.image.topics.values() {
        let Some(deleted) = topic.deleted_ms else { continue };
        if is_in_the_way(view, topic) {
            commands.push(Command::PurgeTopic { id: topic.id });
            continue;
        }
        let Some(now_ms) = view.removal_ms else { continue };
        let age = now_ms.saturating_sub(deleted);
        if age >= view.delete_retention_ms {
            commands.push(Command::PurgeTopic { id: topic.id });
        } else if dates_back && age < -AHEAD_MAX_MS {
            commands.push(Command::DeleteTopic { id: topic.id, time_ms: now_ms });
        }
    }
}

/// Aborts transactions that have exceeded their timeout, because they block `read_committed` consumers.
fn time_out(view: &View<'_>, commands: &mut Vec<Command>) {
    // At worst, a wrong clock aborts a transaction too early, and the producer retries it.
    let time_ms = view.now_ms;
    for (id, one) in view.image.transactions.open() {
        if let State::Open { number, began_ms, .. } = one.state
            && time_ms.saturating_sub(began_ms) > i64::from(one.timeout_ms)
        {
            let command = if view.image.feature_level >= level::TRANSACTION_EXPIRY {
                TransactionCommand::Expire { number, time_ms }
            } else {
                TransactionCommand::TimeOut { number, time_ms }
            };
            commands.push(Command::Transaction { id: id.clone(), command });
        }
    }
}

/// Returns true if the topic has a replica on a broker that is low on disk space.
fn is_in_the_way(view: &View<'_>, topic: &Topic) -> bool {
    let mut replicas = topic.partitions.iter().flat_map(|partition| partition.all_replicas());
    replicas.any(|replica| view.short_of_room.contains(&replica.broker))
}

fn partitions(image: &MetadataImage) -> impl Iterator<Item = &Partition> {
    // Iterating by id is faster than by name, and this runs after every change.
    let live = image.topics.values().filter(|topic| topic.deleted_ms.is_none());
    live.flat_map(|topic| &topic.partitions).map(|partition| &**partition)
}

/// Returns the next membership change. In order: add missing brokers as learners, adjust the voters to an odd
/// number, and remove obsolete learners.
fn members(view: &View<'_>) -> Option<MemberChange> {
    let present: BTreeSet<ReplicaId> = all_members(view.image).map(|member| member.replica).collect();
    let missing = view
        .image
        .brokers
        .values()
        .find(|broker| !broker.fenced && !present.contains(&broker.metadata_replica));
    if let Some(broker) = missing {
        let member = MetadataMember { replica: broker.metadata_replica, broker: broker.id };
        return Some(MemberChange::AddLearner(member));
    }
    let current: BTreeSet<u64> = view.image.metadata_voters.iter().map(|member| member.replica.0).collect();
    let wanted = voters(view, &current);
    if wanted != current {
        return Some(MemberChange::SetVoters(wanted));
    }
    let gone: BTreeSet<u64> = view
        .image
        .metadata_learners
        .iter()
        .filter(|member| !is_current(view.image, **member) || has_left(view, **member))
        .map(|member| member.replica.0)
        .collect();
    (!gone.is_empty()).then_some(MemberChange::RemoveLearners(gone))
}

fn all_members(image: &MetadataImage) -> impl Iterator<Item = &MetadataMember> {
    image.metadata_voters.iter().chain(&image.metadata_learners)
}

/// Returns true if the member's broker was removed from the cluster, and has either replicated its removal or
/// is not alive to do so.
fn has_left(view: &View<'_>, member: MetadataMember) -> bool {
    let image = view.image;
    let removed = image.removed.values().any(|broker| *broker == member.broker);
    let alive = matches!(view.peers.get(&member.broker), Some((Verdict::Alive, _)));
    let heard = view.matched.get(&member.replica).is_some_and(|matched| *matched >= view.last_index);
    removed && image.broker(member.broker).is_none() && (heard || !alive)
}

/// Returns true if the member is its broker's currently registered metadata replica, or if the broker is not
/// registered.
fn is_current(image: &MetadataImage, member: MetadataMember) -> bool {
    image.broker(member.broker).is_none_or(|broker| broker.metadata_replica == member.replica)
}

/// Computes the target voter set. It keeps the current voters, replaces those that lost their disk or have
/// been dead for long, and adds more up to the target odd count.
fn voters(view: &View<'_>, current: &BTreeSet<u64>) -> BTreeSet<u64> {
    let image = view.image;
    let caught_up = |member: &&MetadataMember| {
        // Require a known match index. In a short log, a learner that has replicated nothing would otherwise
        // seem to be caught up.
        let matched = view.matched.get(&member.replica);
        let is_near = matched.is_some_and(|matched| matched.saturating_add(PROMOTE_LAG) >= view.last_index);
        let eligible = image.broker(member.broker).is_some_and(|broker| broker.is_eligible());
        eligible && lives(view, member) && is_current(image, **member) && is_near
    };
    let mut ready: Vec<u64> = image.metadata_learners.iter().filter(caught_up).map(|m| m.replica.0).collect();
    let mut wanted = current.clone();
    // A voter is only removed if a learner can replace it, because fewer voters tolerate fewer failures. If
    // it returns, it becomes a learner and can replace the next voter that fails.
    let lost = image.metadata_voters.iter().filter(|member| !is_current(image, **member));
    let away = image.metadata_voters.iter().filter(|member| {
        is_current(image, **member) && view.long_away.contains(&member.broker) && member.broker != view.me
    });
    for gone in lost.chain(away) {
        if let Some(new) = ready.pop() {
            wanted.remove(&gone.replica.0);
            wanted.insert(new);
        }
    }
    // A voter that is being decommissioned is removed even without a replacement, provided that the remaining
    // voters keep a quorum.
    for leaver in image.metadata_voters.iter().filter(|member| image.is_leaving(member.broker)) {
        if leaver.broker == view.me {
            // The leader does not remove itself. The next leader does, so make sure that there is another
            // voter to become leader.
            if wanted.len() == 1 {
                wanted.extend(ready.pop());
            }
            continue;
        }
        let next = ready.pop();
        if (next.is_some() || bears_leaving(view, &wanted, leaver)) && wanted.remove(&leaver.replica.0) {
            wanted.extend(next);
        }
    }
    let most = usize::try_from(view.voters_wanted).unwrap_or(usize::MAX).min(wanted.len() + ready.len());
    let odd = if most % 2 == 0 { most.saturating_sub(1) } else { most };
    while wanted.len() < odd {
        let Some(new) = ready.pop() else { break };
        wanted.insert(new);
    }
    if wanted.len() > FEW_VOTERS && wanted.len().is_multiple_of(2) {
        // An even number of voters tolerates no more failures than one fewer, so remove the least useful
        // voter.
        let worth = |member: &&MetadataMember| {
            (
                member.broker == view.me,
                lives(view, member),
                view.matched.get(&member.replica).copied(),
                Reverse(member.replica),
            )
        };
        let voters = image.metadata_voters.iter().filter(|member| wanted.contains(&member.replica.0));
        if let Some(least) = voters.min_by_key(worth) {
            wanted.remove(&least.replica.0);
        }
    }
    wanted
}

/// Returns true if a majority of the other voters is alive, so that the group keeps its quorum without
/// `leaving`.
fn bears_leaving(view: &View<'_>, wanted: &BTreeSet<u64>, leaver: &MetadataMember) -> bool {
    let others = view.image.metadata_voters.iter().filter(|member| wanted.contains(&member.replica.0));
    let others: Vec<_> = others.filter(|member| member.replica != leaver.replica).collect();
    2 * others.iter().filter(|member| lives(view, member)).count() > others.len()
}

fn lives(view: &View<'_>, member: &MetadataMember) -> bool {
    member.broker == view.me || matches!(view.peers.get(&member.broker), Some((Verdict::Alive, _)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::command::CommandReply;
    use crate::metadata::job::{Order, StartJob};
    use crate::metadata::state::MetadataState;
    use crate::metadata::state::tests::{Cluster, create, registration};
    use wire::ids::{LeaderEpoch, RaftGroupId, TopicId};

    fn member(id: u32) -> MetadataMember {
        MetadataMember { replica: ReplicaId(u64::from(id) * 1000), broker: BrokerId(id) }
    }

    fn with_members(state: &mut MetadataState, voters: &[u32], learners: &[u32]) {
        let all = |ids: &[u32]| ids.iter().map(|id| member(*id)).collect();
        state.set_membership(all(voters), all(learners));
    }

    /// Returns a view in which all brokers are alive and caught up.
    fn view(image: &MetadataImage) -> View<'_> {
        let alive = |b: &std::sync::Arc<crate::metadata::image::BrokerEntry>| {
            (b.id, (Verdict::Alive, Some(b.incarnation)))
        };
        View {
            image,
            me: BrokerId(1),
            peers: image.brokers.values().map(alive).collect(),
            levels: BTreeMap::new(),
            short_of_room: BTreeSet::new(),
            refusing: BTreeSet::new(),
            settled: true,
            last_index: 500,
            matched: all_members(image).map(|member| (member.replica, 490)).collect(),
            changing: false,
            joint: None,
            long_away: BTreeSet::new(),
            voters_wanted: 3,
            now_ms: 1_000,
            removal_ms: Some(1_000),
            delete_retention_ms: 100,
        }
    }

    #[test]
    fn healthy_cluster_needs_nothing() {
        let mut cluster = Cluster::of(3);
        cluster.fine(Command::CreateTopic(create(1, "t", 6, 3)));
        with_members(&mut cluster.state, &[1, 2, 3], &[]);
        assert_eq!(plan(&view(cluster.state.image())), Plan::default());
    }

    #[test]
    fn dead_broker_is_fenced_once_the_leader_is_settled_and_comes_back_by_its_own_disk() {
        let mut cluster = Cluster::of(3);
        with_members(&mut cluster.state, &[1, 2, 3], &[]);
        let (broker, incarnation) = (BrokerId(2), Uuid::from_u128(2));
        let fence = Command::FenceBroker { broker, incarnation, time_ms: 1_000 };
        let image = cluster.state.image().clone();
        let mut seen = view(&image);
        seen.peers.insert(broker, (Verdict::Dead, Some(incarnation)));
        assert_eq!(plan(&seen).commands, std::slice::from_ref(&fence));
        seen.peers.insert(broker, (Verdict::Alive, Some(Uuid::from_u128(99))));
        assert_eq!(
            plan(&seen).commands,
            std::slice::from_ref(&fence),
            "a different incarnation does not count as alive"
        );
        seen.peers.insert(broker, (Verdict::Suspect, Some(incarnation)));
        assert!(plan(&seen).commands.is_empty());
        seen.peers.insert(broker, (Verdict::Dead, Some(incarnation)));
        seen.settled = false;
        assert!(plan(&seen).commands.is_empty());
        cluster.fine(fence);
        let image = cluster.state.image();
        let unfence = Command::UnfenceBroker { broker, incarnation, time_ms: 1_000 };
        assert_eq!(plan(&view(image)).commands, [unfence]);
    }

    #[test]
    fn group_that_was_never_led_gets_another_initializer() {
        let mut cluster = Cluster::of(3);
        cluster.fine(Command::CreateTopic(create(1, "t", 1, 3)));
        with_members(&mut cluster.state, &[1, 2, 3], &[]);
        let group = RaftGroupId(1);
        let first = cluster.state.image().group(group).unwrap().1.replicas[0];
        let id = first.broker.0;
        let incarnation = Uuid::from_u128(u128::from(id));
        cluster.fine(Command::FenceBroker { broker: first.broker, incarnation, time_ms: 1 });
        let mut seen = view(cluster.state.image());
        seen.peers.insert(first.broker, (Verdict::Dead, None));
        let second = cluster.state.image().group(group).unwrap().1.replicas[1];
        seen.me = second.broker;
        assert_eq!(plan(&seen).commands, [Command::SetInitializer { group, replica: second.id }]);
        let report =
            crate::metadata::command::LeaderReport { group, replica: second.id, epoch: LeaderEpoch(1) };
        cluster.fine(Command::ReportLeaders(vec![report]));
        let mut seen = view(cluster.state.image());
        seen.me = second.broker;
        seen.peers.insert(first.broker, (Verdict::Dead, None));
        assert!(plan(&seen).commands.is_empty(), "the group has had a leader");
    }

    #[test]
    fn replicas_of_a_lost_disk_are_replaced_a_few_at_a_time() {
        let mut cluster = Cluster::of(3);
        cluster.fine(Command::CreateTopic(create(1, "t", 40, 3)));
        with_members(&mut cluster.state, &[1, 2, 3], &[]);
        let (broker, incarnation) = (BrokerId(2), Uuid::from_u128(2));
        cluster.fine(Command::FenceBroker { broker, incarnation, time_ms: 1 });
        let mut fresh = registration(2, 222);
        fresh.metadata_replica = ReplicaId(2222);
        cluster.fine(Command::RegisterBroker { broker: fresh, time_ms: 2 });
        let full = View { refusing: BTreeSet::from([broker]), ..view(cluster.state.image()) };
        let is_replacing = |command: &Command| matches!(command, Command::ReplaceReplica { .. });
        assert!(!plan(&full).commands.iter().any(is_replacing), "the broker rejects writes");
        let first = plan(&view(cluster.state.image()));
        let learner = MetadataMember { replica: ReplicaId(2222), broker };
        assert_eq!(first.members, Some(MemberChange::AddLearner(learner)));
        let mut replaced = 0;
        for command in first.commands {
            let replaces = matches!(command, Command::ReplaceReplica { .. });
            let reply = cluster.fine(command);
            assert_eq!(matches!(reply, CommandReply::Replacing { new } if new.0 > 120), replaces);
            replaced += usize::from(replaces);
        }
        assert_eq!(replaced, REPLACING_MAX);
        assert!(
            plan(&view(cluster.state.image())).commands.is_empty(),
            "the concurrency limit has been reached"
        );
    }

    /// Returns a view whose time is long before the deletion time, as if a wrong clock had set that time.
    fn long_before(image: &MetadataImage) -> View<'_> {
        View { removal_ms: Some(-AHEAD_MAX_MS), ..view(image) }
    }

    #[test]
    fn deleted_topic_is_purged_when_its_time_is_up() {
        let mut cluster = Cluster::of(3);
        with_members(&mut cluster.state, &[1, 2, 3], &[]);
        let id = TopicId(Uuid::from_u128(1));
        cluster.fine(Command::CreateTopic(create(1, "t", 1, 1)));
        cluster.fine(Command::DeleteTopic { id, time_ms: 950 });
        assert!(plan(&view(cluster.state.image())).commands.is_empty());
        let mut later = view(cluster.state.image());
        (later.now_ms, later.removal_ms) = (1_050, None);
        assert!(plan(&later).commands.is_empty(), "nothing is purged while the cluster time is uncertain");
        later.removal_ms = Some(1_050);
        assert_eq!(plan(&later).commands, [Command::PurgeTopic { id }]);
        // A wrong clock set the deletion time far in the future. Below feature level 10, that time is not
        // corrected.
        assert!(plan(&long_before(cluster.state.image())).commands.is_empty());
        let delete = Command::DeleteTopic { id, time_ms: -AHEAD_MAX_MS };
        cluster.fine(delete.clone());
        assert_eq!(cluster.state.image().topic_by_id(id).unwrap().deleted_ms, Some(950));
        cluster.fine(Command::RaiseLevel { level: level::SECOND });
        assert_eq!(plan(&long_before(cluster.state.image())).commands, std::slice::from_ref(&delete));
        cluster.fine(delete);
        assert!(plan(&long_before(cluster.state.image())).commands.is_empty());
    }

    #[test]
    fn deleted_topic_goes_at_once_where_its_room_is_needed() {
        let mut cluster = Cluster::of(3);
        with_members(&mut cluster.state, &[1, 2, 3], &[]);
        let id = TopicId(Uuid::from_u128(1));
        cluster.fine(Command::CreateTopic(create(1, "t", 1, 1)));
        let holder = cluster.state.image().topics[&id].partitions[0].replicas[0].broker;
        fn short(image: &MetadataImage, broker: BrokerId) -> Vec<Command> {
            plan(&View { short_of_room: BTreeSet::from([broker]), ..view(image) }).commands
        }
        assert!(short(cluster.state.image(), holder).is_empty(), "the topic is not deleted");
        cluster.fine(Command::DeleteTopic { id, time_ms: 950 });
        let other = BrokerId(holder.0 % 3 + 1);
        assert!(short(cluster.state.image(), other).is_empty(), "the broker has no replica of the topic");
        assert_eq!(short(cluster.state.image(), holder), [Command::PurgeTopic { id }]);
    }

    #[test]
    fn cluster_of_one_grows_to_three_voters_in_one_step() {
        let mut cluster = Cluster::of(3);
        with_members(&mut cluster.state, &[1], &[]);
        let next = plan(&view(cluster.state.image())).members;
        assert_eq!(next, Some(MemberChange::AddLearner(member(2))));
        with_members(&mut cluster.state, &[1], &[2]);
        let next = plan(&view(cluster.state.image())).members;
        assert_eq!(next, Some(MemberChange::AddLearner(member(3))));
        with_members(&mut cluster.state, &[1], &[2, 3]);
        let image = cluster.state.image();
        let mut seen = view(image);
        assert_eq!(plan(&seen).members, Some(MemberChange::SetVoters(BTreeSet::from([1000, 2000, 3000]))));
        seen.matched.insert(ReplicaId(3000), 7);
        assert_eq!(plan(&seen).members, None, "two voters tolerate no more failures than one");
        seen.matched.insert(ReplicaId(3000), 500);
        seen.changing = true;
        assert_eq!(plan(&seen).members, None, "one change at a time");
        let new = BTreeSet::from([1000, 2000, 4000]);
        seen.joint = Some(new.clone());
        assert_eq!(
            plan(&seen).members,
            Some(MemberChange::SetVoters(new)),
            "an unfinished change is completed"
        );
        seen.settled = false;
        assert_eq!(plan(&seen).members, None, "the change may still be in progress");
        (seen.changing, seen.joint, seen.settled) = (false, None, true);
        seen.voters_wanted = 1;
        assert_eq!(plan(&seen).members, None);
    }

    #[test]
    fn three_voters_become_five_and_three_again_as_brokers_come_and_go() {
        let mut cluster = Cluster::of(5);
        with_members(&mut cluster.state, &[1, 2, 3], &[4, 5]);
        let image = cluster.state.image().clone();
        let mut seen = view(&image);
        seen.voters_wanted = 5;
        let all = BTreeSet::from([1000, 2000, 3000, 4000, 5000]);
        assert_eq!(members(&seen), Some(MemberChange::SetVoters(all)));

        // The fifth broker has left, and four voters tolerate no more failures than three.
        let mut cluster = Cluster::of(4);
        with_members(&mut cluster.state, &[1, 2, 3, 4], &[]);
        let image = cluster.state.image().clone();
        let mut seen = view(&image);
        assert_eq!(members(&seen), Some(MemberChange::SetVoters(BTreeSet::from([1000, 2000, 3000]))));
        seen.peers.insert(BrokerId(2), (Verdict::Dead, None));
        assert_eq!(members(&seen), Some(MemberChange::SetVoters(BTreeSet::from([1000, 3000, 4000]))));
        with_members(&mut cluster.state, &[1, 2, 3], &[4]);
        assert_eq!(members(&view(cluster.state.image())), None);
    }

    #[test]
    fn broker_that_has_just_died_does_not_begin_to_vote() {
        let mut cluster = Cluster::of(3);
        with_members(&mut cluster.state, &[1], &[2, 3]);
        let image = cluster.state.image().clone();
        let mut seen = view(&image);
        for id in [2, 3] {
            seen.peers.insert(BrokerId(id), (Verdict::Dead, None));
        }
        assert_eq!(members(&seen), None, "the group would lose its quorum");
    }

    #[test]
    fn a_timeout_is_proposed_in_the_form_that_the_feature_level_allows() {
        let mut cluster = Cluster::of(1);
        cluster.fine(Command::RaiseLevel { level: level::TRANSACTIONS });
        let with_id = |command| Command::Transaction { id: "pay".to_owned(), command };
        let begin = TransactionCommand::Begin { known: None, timeout_ms: 1, time_ms: 0, request: None };
        cluster.fine(with_id(begin));
        let by = cluster.state.image().transactions.get("pay").unwrap().producer;
        cluster.fine(with_id(TransactionCommand::Join { by, after: 0, partitions: Vec::new(), time_ms: 0 }));
        let number = cluster.state.image().transactions.get("pay").unwrap().state.number().unwrap();
        for (level, expected) in [
            (level::TRANSACTIONS, TransactionCommand::TimeOut { number, time_ms: 1_000 }),
            (level::TRANSACTION_EXPIRY, TransactionCommand::Expire { number, time_ms: 1_000 }),
        ] {
            cluster.fine(Command::RaiseLevel { level });
            let mut commands = Vec::new();
            time_out(&view(cluster.state.image()), &mut commands);
            assert_eq!(commands, [with_id(expected)]);
        }
    }

    #[test]
    fn voter_that_leaves_stays_until_the_others_can_decide_without_it() {
        let mut cluster = Cluster::of(3);
        cluster.fine(Command::RaiseLevel { level: level::NEWEST });
        with_members(&mut cluster.state, &[1, 2, 3], &[]);
        let order = Order::Remove { broker: BrokerId(3) };
        let start = StartJob { id: Uuid::from_u128(9), order, by: String::new(), time_ms: 1 };
        cluster.fine(Command::StartJob(start));
        let image = cluster.state.image().clone();
        let mut seen = view(&image);
        assert_eq!(members(&seen), Some(MemberChange::SetVoters(BTreeSet::from([1000, 2000]))));
        seen.peers.insert(BrokerId(2), (Verdict::Dead, None));
        assert_eq!(members(&seen), None, "one live voter of two is not a quorum");
    }

    #[test]
    fn learner_votes_in_the_place_of_a_broker_that_is_long_away_if_it_has_caught_up() {
        let mut cluster = Cluster::of(5);
        with_members(&mut cluster.state, &[1, 2, 3], &[4, 5]);
        for id in [2, 3] {
            let (broker, incarnation) = (BrokerId(id), Uuid::from_u128(u128::from(id)));
            cluster.fine(Command::FenceBroker { broker, incarnation, time_ms: 1 });
        }
        let image = cluster.state.image().clone();
        let mut seen = view(&image);
        assert_eq!(members(&seen), None, "the brokers may only be restarting");
        seen.long_away.insert(BrokerId(2));
        assert_eq!(members(&seen), Some(MemberChange::SetVoters(BTreeSet::from([1000, 3000, 5000]))));
        seen.matched.insert(ReplicaId(5000), 7);
        assert_eq!(members(&seen), Some(MemberChange::SetVoters(BTreeSet::from([1000, 3000, 4000]))));
        seen.matched.insert(ReplicaId(4000), 7);
        assert_eq!(members(&seen), None, "fewer voters would tolerate fewer failures");
        cluster.state.set_membership(vec![member(1), member(3), member(5)], vec![member(4)]);
        let (broker, incarnation) = (BrokerId(2), Uuid::from_u128(2));
        cluster.fine(Command::UnfenceBroker { broker, incarnation, time_ms: 2 });
        let back = members(&view(cluster.state.image()));
        assert_eq!(back, Some(MemberChange::AddLearner(member(2))), "the broker returns as a learner");
    }

    #[test]
    fn voter_of_a_lost_disk_is_exchanged_and_then_leaves() {
        let mut cluster = Cluster::of(3);
        let (broker, incarnation) = (BrokerId(3), Uuid::from_u128(3));
        cluster.fine(Command::FenceBroker { broker, incarnation, time_ms: 1 });
        let mut fresh = registration(3, 333);
        fresh.metadata_replica = ReplicaId(3333);
        cluster.fine(Command::RegisterBroker { broker: fresh, time_ms: 2 });
        let new = MetadataMember { replica: ReplicaId(3333), broker };
        cluster.state.set_membership(vec![member(1), member(2), member(3)], vec![new]);
        let next = plan(&view(cluster.state.image())).members;
        assert_eq!(next, Some(MemberChange::SetVoters(BTreeSet::from([1000, 2000, 3333]))));
        cluster.state.set_membership(vec![member(1), member(2), new], vec![member(3)]);
        let next = plan(&view(cluster.state.image())).members;
        assert_eq!(next, Some(MemberChange::RemoveLearners(BTreeSet::from([3000]))));
    }
}
