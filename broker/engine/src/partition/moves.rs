//! Changes that a partition leader makes to its Raft group: leadership transfers to the preferred replica,
//! and replica reassignment.
//!
//! Each group has at most one change in progress (I10). Groups do not wait for each other, except that
//! leadership transfers are rate limited.
//!
//! A group that is led by its preferred replica and needs no changes is skipped until its Raft state or the
//! cluster state changes, so idle partitions cost almost nothing.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use disk::locked;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use openraft::async_runtime::WatchReceiver;
use openraft::type_config::alias::WatchReceiverOf;
use openraft::{ChangeMembers, RaftMetrics};
use raft_store::BrokerRef;
use tokio::task::coop::unconstrained;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;
use wire::ids::{BrokerId, RaftGroupId, ReplicaId};

use super::core::Core;
use super::isr_report::ClusterView;
use super::preferred_hand_overs::PreferredHandOvers;
use super::replica::Replica;
use super::shared::Shared;
use crate::metadata::command::Command;
use crate::metadata::image::{BrokerEntry, MetadataImage, Partition, Replica as MetaReplica};
use crate::metadata::job::Order;
use crate::metadata::level;
use crate::raft::{Group, GroupStatus, Member, Types, Verdict};

/// Interval between checks of the groups that this broker leads.
const LOOK_EVERY: Duration = Duration::from_millis(500);
/// Check interval during a reassignment. It takes four steps, and waiting between them would dominate for
/// small partitions.
const LOOK_AGAIN: Duration = Duration::from_millis(50);
/// Maximum number of groups changed concurrently. Each change waits for the disks of a majority,
/// independently of the others.
const AT_ONCE: usize = 32;
/// Delay before a new leader resumes its predecessor's unfinished membership change.
const TAKEN_UP_AFTER: Duration = Duration::from_secs(3);
/// Minimum interval between leadership transfers. Limited to 20 per second per broker, because clients must
/// discover each new leader.
const TRANSFER_PAUSE: Duration = Duration::from_millis(50);
/// Unused transfer slots stay available for this long, because a busy broker checks its groups less often.
const TRANSFERS_MADE_UP: Duration = Duration::from_millis(200);
/// Timeout for one leadership transfer.
const TRANSFER_WITHIN: Duration = Duration::from_secs(2);
/// How long to wait for a membership change. A slower change continues in the background and is checked again
/// later.
const CHANGE_WITHIN: Duration = Duration::from_secs(5);
/// How long the target broker of a reassignment may be offline before the reassignment is cancelled. Longer
/// than a restart, because the copy would start over on another broker.
const RECEIVER_AWAY: Duration = Duration::from_secs(30);
/// Timeout for one renewal of the leader lease.
const WARM_WITHIN: Duration = Duration::from_secs(1);
/// A learner that lags by at most this many entries may be promoted to voter.
const PROMOTE_WITHIN_ENTRIES: u64 = 64;

/// Signals changes to a group's Raft metrics.
type Happenings = WatchReceiverOf<Types, RaftMetrics<Types>>;
/// Groups that need no changes.
type IdleGroups = BTreeMap<RaftGroupId, Happenings>;

/// Rate limits the leadership transfers of this broker.
#[derive(Default)]
struct HandOvers {
    preferred: PreferredHandOvers,
    /// Earliest time at which the next transfer may start.
    next: Option<Instant>,
    /// Groups waiting for a transfer slot. They are not checked until one is available.
    waiting: BTreeSet<RaftGroupId>,
}

impl HandOvers {
    /// Takes a transfer slot for `group`. If none is available, queues the group and returns false.
    fn take_turn(&mut self, group: RaftGroupId) -> bool {
        let now = Instant::now();
        let next = self.next_turn(now);
        let has_come = next <= now;
        if has_come {
            self.next = Some(next + TRANSFER_PAUSE);
        } else {
            self.waiting.insert(group);
        }
        has_come
    }

    /// Wakes one waiting group per available slot. Waking all of them would recheck thousands of groups for
    /// each slot.
    fn call_up(&mut self) {
        let now = Instant::now();
        let mut next = self.next_turn(now);
        while next <= now && self.waiting.pop_first().is_some() {
            next += TRANSFER_PAUSE;
        }
    }

    fn next_turn(&self, now: Instant) -> Instant {
        let made_up_from = now.checked_sub(TRANSFERS_MADE_UP).unwrap_or(now);
        self.next.map_or(now, |next| next.max(made_up_from))
    }
}

/// Drives leadership transfers and reassignments until `stop` is cancelled.
pub(crate) async fn run(shared: Arc<Shared>, stop: CancellationToken) {
    let mut ticks = tokio::time::interval(LOOK_EVERY);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let hand_overs = Mutex::default();
    let mut idle = IdleGroups::new();
    let verdicts = shared.groups.peers().subscribe();
    let mut view = ClusterView { image: shared.metadata.image(), verdicts: *verdicts.borrow() };
    // Track all three values, because the rejection reason describes only one exhausted resource.
    let refusal = || (shared.gate.refuses(), shared.log_is_full(), shared.refusal());
    let mut refused = refusal();
    let (mut due, mut looks) = (VecDeque::<Arc<Replica>>::new(), FuturesUnordered::new());
    // Groups being checked, each with a flag that stays true while the cluster state relevant to it is
    // unchanged.
    let mut busy: BTreeMap<RaftGroupId, bool> = BTreeMap::new();
    loop {
        while looks.len() < AT_ONCE
            && let Some(replica) = due.pop_front()
        {
            busy.insert(replica.group(), true);
            looks.push(look_after(&shared, view.image.clone(), replica, &hand_overs));
        }
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            Some((group, calm)) = looks.next() => {
                let is_current = busy.remove(&group).unwrap_or_default();
                idle.extend(calm.filter(|_| is_current).map(|metrics| (group, metrics)));
                continue;
            }
            _ = ticks.tick() => {}
        }
        let now = ClusterView { image: shared.metadata.image(), verdicts: *verdicts.borrow() };
        let refuses = refusal();
        let changed = now.changed_since(&view).filter(|_| refuses == refused);
        let has_changed =
            |group: &RaftGroupId| changed.as_ref().is_none_or(|changed| changed.contains(group));
        idle.retain(|group, _| !has_changed(group));
        busy.iter_mut().for_each(|(group, is_current)| *is_current &= !has_changed(group));
        (view, refused) = (now, refuses);
        let mut open = shared.table.by_group();
        let waits = {
            let mut hand_overs = locked(&hand_overs);
            let waits = !hand_overs.waiting.is_empty();
            hand_overs.waiting.retain(|group| !has_changed(group));
            hand_overs.call_up();
            open.retain(|replica| !hand_overs.waiting.contains(&replica.group()));
            waits
        };
        open.retain(|replica| replica.is_leader() && !is_idle(&mut idle, replica));
        let is_moving = |replica: &Arc<Replica>| {
            // Without a majority no progress is possible, and faster checks would only repeat the same
            // warning.
            !replica.core().lacks_majority()
                && view.image.group(replica.group()).is_some_and(|(_, partition)| partition.is_moving())
        };
        if waits || open.iter().any(is_moving) {
            ticks.reset_after(LOOK_AGAIN);
        }
        open.retain(|replica| !busy.contains_key(&replica.group()));
        due = open.into();
    }
}

/// Makes the changes that a group needs. If it needs none, returns a receiver that signals later changes to
/// its Raft metrics.
async fn look_after(
    shared: &Arc<Shared>,
    image: Arc<MetadataImage>,
    replica: Arc<Replica>,
    hand_overs: &Mutex<HandOvers>,
) -> (RaftGroupId, Option<Happenings>) {
    // Subscribe before the check, so that changes during the check are not missed.
    let mut metrics = replica.core().group.metrics();
    drop(metrics.borrow_and_update());
    let is_calm = look(shared, &image, &replica, hand_overs).await;
    (replica.group(), is_calm.then_some(metrics))
}

/// Returns true if the group needed no changes and its state has not changed since.
fn is_idle(idle: &mut IdleGroups, replica: &Replica) -> bool {
    let Some(metrics) = idle.get_mut(&replica.group()) else { return false };
    // Bypass tokio's cooperative budget. Otherwise, after about a hundred consecutive changes, the poll would
    // wrongly report no change.
    let happened = unconstrained(metrics.changed()).now_or_never().is_some();
    if happened || replica.core().log.damage.found().is_some() {
        idle.remove(&replica.group());
        return false;
    }
    true
}

/// Makes the changes that a group led by this replica needs. Returns true if none are needed and none will
/// become due merely because time passes.
async fn look(
    shared: &Arc<Shared>,
    image: &MetadataImage,
    replica: &Replica,
    hand_overs: &Mutex<HandOvers>,
) -> bool {
    let Some((_, partition)) = image.group(replica.group()) else { return false };
    let Some(status) = shared.groups.status(replica.group()).filter(GroupStatus::is_leader) else {
        return false;
    };
    if let Some(adding) = partition.adding {
        // Wait until the image shows the current leader. From then on, reports from an earlier leader about
        // the new replica are rejected.
        if partition.leader != Some(replica.id()) || partition.leader_epoch != replica.leader_epoch() {
            return false;
        }
        replace(shared, image, replica, (partition, adding), (&status, hand_overs)).await;
    } else if let Some(leaver) = partition.removing {
        let_go(shared, image, replica, (partition, leaver), (&status, hand_overs)).await;
    } else if drop_strays(replica, image, partition, &status).await {
    } else if let Some(to) = successor(shared, (image, partition), &status, replica, hand_overs) {
        if transfer_in_turn(shared, replica, (partition, to), hand_overs).await && to == partition.preferred {
            locked(hand_overs).preferred.note(replica.group(), Instant::now());
        }
    } else {
        // A leader that must step down can also go idle: a new candidate shows up as a change in the Raft
        // metrics, the image or the peer states.
        let stays = partition.preferred == replica.id() || must_not_lead(shared, image, replica);
        return stays && !status.changing;
    }
    false
}

/// The next step of replacing a replica.
#[derive(Debug, PartialEq, Eq)]
enum Step {
    /// Add the new replica as a learner.
    AddLearner,
    /// The new replica is still catching up.
    Wait,
    /// Set the voters to exactly these replicas.
    Vote(BTreeSet<u64>),
    /// Report completion to the metadata group.
    Complete,
    /// The new replica can never join: remove it as a learner and report the cancellation to the metadata
    /// group.
    CallOff,
}

/// Returns the next step toward a membership in which `new` is a voter and no voter satisfies `is_leaving`.
/// Every step is idempotent, so a new leader continues where its predecessor stopped.
fn next_step(status: &GroupStatus, new: ReplicaId, goes: impl Fn(ReplicaId) -> bool) -> Step {
    let Some(member) = status.members.iter().find(|member| member.replica == new) else {
        return Step::AddLearner;
    };
    let all_gone = !status.members.iter().any(|member| member.votes && goes(member.replica));
    if member.votes && all_gone && !status.changing {
        return Step::Complete;
    }
    let matched = status.matched.get(&new).copied().flatten();
    let near =
        matched.is_some_and(|matched| matched + PROMOTE_WITHIN_ENTRIES >= status.last_index.unwrap_or(0));
    if !member.votes && !near {
        return Step::Wait;
    }
    let voters = status.members.iter().filter(|member| member.votes && !goes(member.replica));
    Step::Vote(voters.map(|member| member.replica.0).chain([new.0]).collect())
}

/// Returns true if a member should be removed from the group, because it is being replaced or belongs to an
/// abandoned reassignment. If such members kept their votes, lost disks would accumulate until they
/// outnumbered the live ones. A member whose id is newer than the image is kept.
fn has_no_place(image: &MetadataImage, partition: &Partition, id: ReplicaId) -> bool {
    let unlisted = id < image.next_replica && partition.replica(id).is_none();
    unlisted || partition.removing == Some(id)
}

async fn replace(
    shared: &Shared,
    image: &MetadataImage,
    replica: &Replica,
    (partition, new): (&Partition, MetaReplica),
    (status, hand_overs): (&GroupStatus, &Mutex<HandOvers>),
) {
    // The previous leader may have left a change unfinished; it is resumed after a delay.
    if status.changing && replica.led_for().is_none_or(|led| led < TAKEN_UP_AFTER) {
        return;
    }
    let votes = status.members.iter().any(|member| member.replica == new.id && member.votes);
    let lacks_room = lacks_room(shared, new.broker);
    let is_too_large = replica.core().log.no_room.lasts(new.id);
    let mut step = match next_step(status, new.id, |id| has_no_place(image, partition, id)) {
        _ if !votes && cannot_arrive(shared, image, new) => Step::CallOff,
        _ if !votes && (lacks_room || is_too_large) && fits_elsewhere(shared, image, partition, new) => {
            Step::CallOff
        }
        // Delay the promotion, because a replica on a full disk may soon fall behind. A lost voter is
        // replaced immediately, though, because one more failure would take the partition offline.
        Step::Vote(_) if !votes && lacks_room && !loses_one(shared, image, partition, status) => Step::Wait,
        step => step,
    };
    if let Step::Vote(voters) = &mut step
        && !voters.contains(&replica.id().0)
    {
        // A leader does not remove itself: it transfers leadership first. A sole voter first adds the new
        // replica as a second voter.
        if let Some(to) = best_other(shared, image, partition, status) {
            transfer_in_turn(shared, replica, (partition, to), hand_overs).await;
            return;
        }
        if votes && (lacks_room || cannot_arrive(shared, image, new)) {
            // The new replica cannot take over, and the partition would depend on it while it votes, so
            // remove it from the voters.
            *voters = ids(status.members.iter().filter(|member| member.votes && member.replica != new.id));
        } else if status.members.iter().filter(|member| member.votes).count() > 1 {
            return;
        } else {
            voters.insert(replica.id().0);
        }
    }
    let change = take_step(shared, replica, (partition, new), (status, &step));
    match timeout(CHANGE_WITHIN, change).await {
        Ok(Ok(())) if step == Step::Wait => {}
        Ok(Ok(())) => {
            tracing::info!(partition = %replica.name(), new = %new.id, ?step, "completed reassignment step")
        }
        Ok(Err(error)) => {
            tracing::warn!(partition = %replica.name(), new = %new.id, error, "reassignment step failed, will retry")
        }
        Err(_) => {
            tracing::warn!(partition = %replica.name(), new = %new.id, "reassignment step timed out waiting for a majority")
        }
    }
}

/// Returns true if an outgoing voter is already unavailable, because its broker is unresponsive or lost its
/// disk.
fn loses_one(shared: &Shared, image: &MetadataImage, partition: &Partition, status: &GroupStatus) -> bool {
    let peers = shared.groups.peers();
    let is_lost = |member: &Member| {
        let replica = MetaReplica { id: member.replica, broker: member.broker };
        let is_here = member.replica == status.replica;
        image.is_lost(replica) || !is_here && peers.verdict(member.broker) != Verdict::Alive
    };
    let goes = |member: &&Member| member.votes && has_no_place(image, partition, member.replica);
    status.members.iter().filter(goes).any(is_lost)
}

/// Executes one step of a reassignment.
async fn take_step(
    shared: &Shared,
    replica: &Replica,
    (partition, new): (&Partition, MetaReplica),
    (status, step): (&GroupStatus, &Step),
) -> Result<(), String> {
    let core = replica.core();
    match step {
        Step::Wait => Ok(()),
        Step::AddLearner => {
            let node = BrokerRef { broker: new.broker.0 };
            let done = warmed(core).await.add_learner(new.id.0, node, false).await;
            done.map(drop).map_err(|error| error.to_string())
        }
        Step::Vote(voters) => {
            let done = warmed(core).await.change_membership(voters.clone(), false).await;
            done.map(drop).map_err(|error| error.to_string())
        }
        Step::CallOff => {
            if status.members.iter().any(|member| member.replica == new.id) {
                let change = ChangeMembers::RemoveNodes(BTreeSet::from([new.id.0]));
                let done = warmed(core).await.change_membership(change, false).await;
                done.map_err(|error| error.to_string())?;
            }
            let (group, epoch) = (replica.group(), partition.leader_epoch);
            let command = Command::CancelArrival { group, new: new.id, epoch };
            let done = shared.metadata.propose(command, CHANGE_WITHIN).await;
            done.map(drop).map_err(|error| error.to_string())
        }
        Step::Complete => {
            let command = Command::CompleteReplace { group: replica.group(), new: new.id };
            let done = shared.metadata.propose(command, CHANGE_WITHIN).await;
            done.map(drop).map_err(|error| error.to_string())
        }
    }
}

/// Returns true if a broker rejects records because it is low on disk space, and not merely because it has
/// just started.
fn lacks_room(shared: &Shared, broker: BrokerId) -> bool {
    let hello = shared.groups.peers().hello(broker);
    hello.is_some_and(|hello| hello.refuses_records && hello.short_of_room)
}

/// Returns true if another broker could host a replica that does not fit on its target. A replica that is
/// tied to its target keeps its partial copy and waits instead, because otherwise it would be copied over and
/// over.
fn fits_elsewhere(shared: &Shared, image: &MetadataImage, partition: &Partition, new: MetaReplica) -> bool {
    let is_named = |order: &Order| matches!(order, Order::Move { group, .. } if *group == partition.group);
    let comes_back = partition.replicas.iter().any(|replica| replica.broker == new.broker);
    let takes_it = |broker: &BrokerEntry| {
        let hello = shared.groups.peers().hello(broker.id);
        let has_room = hello.is_some_and(|hello| !hello.refuses_records && !hello.short_of_room);
        has_room && broker.is_eligible() && partition.replica_on(broker.id).is_none()
    };
    image.feature_level >= level::SECOND
        && !comes_back
        && !image.running_jobs().any(|job| is_named(&job.start.order))
        && image.brokers.values().any(|broker| takes_it(broker))
}

/// Returns true if a new replica can never join, because its broker is removed, draining or offline for too
/// long, or lost its disk.
fn cannot_arrive(shared: &Shared, image: &MetadataImage, new: MetaReplica) -> bool {
    let away = |since_ms: i64| {
        // `since_ms` is in cluster time, so compare it with cluster time.
        let away = shared.groups.peers().time().now_ms().saturating_sub(since_ms);
        u64::try_from(away).is_ok_and(|away| Duration::from_millis(away) >= RECEIVER_AWAY)
    };
    let broker = image.broker(new.broker);
    image.feature_level >= level::SECOND
        && (image.is_lost(new)
            || broker.is_none_or(|broker| broker.draining || broker.fenced && away(broker.since_ms)))
}

/// Performs the next step of removing a replica without a replacement.
async fn let_go(
    shared: &Shared,
    image: &MetadataImage,
    replica: &Replica,
    (partition, leaver): (&Partition, ReplicaId),
    (status, hand_overs): (&GroupStatus, &Mutex<HandOvers>),
) {
    if status.changing && replica.led_for().is_none_or(|led| led < TAKEN_UP_AFTER) {
        return;
    }
    if leaver == replica.id() {
        // Transfer leadership first. The next leader removes this replica.
        if let Some(to) = best_other(shared, image, partition, status) {
            transfer_in_turn(shared, replica, (partition, to), hand_overs).await;
        }
        return;
    }
    let staying: Vec<&Member> = status
        .members
        .iter()
        .filter(|member| member.votes && !has_no_place(image, partition, member.replica))
        .collect();
    // The change also needs a majority of the remaining voters.
    let peers = shared.groups.peers();
    let lives =
        |member: &&&Member| member.replica == replica.id() || peers.verdict(member.broker) == Verdict::Alive;
    if !status.changing && 2 * staying.iter().filter(lives).count() <= staying.len() {
        return;
    }
    let change = async {
        if status.members.iter().any(|member| member.replica == leaver) || status.changing {
            let voters = ids(staying.iter().copied());
            let change = ChangeMembers::ReplaceAllVoters(voters);
            let done = warmed(replica.core()).await.change_membership(change, false).await;
            done.map(drop).map_err(|error| error.to_string())
        } else {
            let command = Command::CompleteDrop { group: replica.group(), replica: leaver };
            let done = shared.metadata.propose(command, CHANGE_WITHIN).await;
            done.map(drop).map_err(|error| error.to_string())
        }
    };
    match timeout(CHANGE_WITHIN, change).await {
        Ok(Ok(())) => tracing::info!(partition = %replica.name(), %leaver, "completed replica removal step"),
        Ok(Err(error)) => {
            tracing::warn!(partition = %replica.name(), %leaver, error, "failed to remove replica, will retry")
        }
        Err(_) => {
            tracing::warn!(partition = %replica.name(), %leaver, "replica removal timed out waiting for a majority")
        }
    }
}

/// Renews the leader lease and returns the Raft group. openraft rejects membership changes without a valid
/// lease, and nothing else renews the lease of an idle partition.
async fn warmed(core: &Core) -> &Group {
    core.warm(WARM_WITHIN).await;
    &core.group
}

/// Removes members that an abandoned replacement left behind, and finishes an unfinished membership change.
/// True if there was anything to do.
async fn drop_strays(
    replica: &Replica,
    image: &MetadataImage,
    partition: &Partition,
    status: &GroupStatus,
) -> bool {
    let stray = |member: &&Member| has_no_place(image, partition, member.replica);
    // The previous leader's unfinished change is resumed after a delay.
    let half_way = status.changing && replica.led_for().is_some_and(|led| led >= TAKEN_UP_AFTER);
    let strays = status.members.iter().any(|member| stray(&member));
    if !half_way && (status.changing || !strays) {
        return false;
    }
    let voters: BTreeSet<u64> = ids(status.members.iter().filter(|member| member.votes && !stray(member)));
    let outvoted = status.members.iter().any(|member| member.votes && stray(&member));
    let change = if half_way || outvoted {
        ChangeMembers::ReplaceAllVoters(voters)
    } else {
        ChangeMembers::RemoveNodes(ids(status.members.iter().filter(stray)))
    };
    let change = async { warmed(replica.core()).await.change_membership(change, false).await };
    if let Ok(Err(error)) = timeout(CHANGE_WITHIN, change).await {
        tracing::warn!(partition = %replica.name(), error = %error, "failed to remove stray members");
    }
    true
}

fn ids<'a>(members: impl Iterator<Item = &'a Member>) -> BTreeSet<u64> {
    members.map(|member| member.replica.0).collect()
}

/// Returns true if this replica should transfer leadership to any other eligible replica.
fn must_not_lead(shared: &Shared, image: &MetadataImage, replica: &Replica) -> bool {
    let draining = image.broker(shared.broker).is_some_and(|broker| broker.draining);
    // A leader with corrupt records also cannot send them to followers that need them.
    let damaged = replica.core().log.damage.found().is_some();
    draining || damaged || replica.core().shortage().is_some() || shared.log_is_full()
}

/// Returns the replica that should take over leadership, or `None` if this replica should keep it or no other
/// is eligible.
fn successor(
    shared: &Shared,
    (image, partition): (&MetadataImage, &Partition),
    status: &GroupStatus,
    replica: &Replica,
    hand_overs: &Mutex<HandOvers>,
) -> Option<ReplicaId> {
    if must_not_lead(shared, image, replica) {
        return best_other(shared, image, partition, status);
    }
    let preferred = partition.preferred;
    let wait = locked(hand_overs).preferred.wait(replica.group(), Instant::now());
    let has_led = replica.led_for().is_some_and(|led| led >= wait);
    (preferred != replica.id() && has_led && fit(shared, image, partition, status, preferred))
        .then_some(preferred)
}

/// Picks the transfer target for a leader that must step down: the preferred replica if it is eligible,
/// otherwise the most up-to-date one.
pub(crate) fn best_other(
    shared: &Shared,
    image: &MetadataImage,
    partition: &Partition,
    status: &GroupStatus,
) -> Option<ReplicaId> {
    let mut candidates: Vec<ReplicaId> = partition
        .all_replicas()
        .map(|replica| replica.id)
        .filter(|id| *id != status.replica && partition.removing != Some(*id))
        .filter(|id| fit(shared, image, partition, status, *id))
        .collect();
    candidates.sort_by_key(|id| {
        (*id != partition.preferred, std::cmp::Reverse(status.matched.get(id).copied().flatten()))
    });
    candidates.first().copied()
}

/// Returns true if a replica can take over leadership immediately: it is alive, accepts records, is in the
/// ISR and is caught up. A transfer to a dead replica would block the group.
fn fit(
    shared: &Shared,
    image: &MetadataImage,
    partition: &Partition,
    status: &GroupStatus,
    id: ReplicaId,
) -> bool {
    let Some(target) = partition.replica(id) else { return false };
    let peers = shared.groups.peers();
    let alive = peers.verdict(target.broker) == Verdict::Alive;
    // A broker that rejects records would immediately transfer leadership again.
    let refuses = peers.hello(target.broker).is_some_and(|hello| hello.refuses_records);
    let eligible = image.broker(target.broker).is_some_and(|broker| broker.is_eligible());
    let votes = status.members.iter().any(|member| member.replica == id && member.votes);
    let matched = status.matched.get(&id).copied().flatten();
    let near =
        matched.is_some_and(|matched| matched + PROMOTE_WITHIN_ENTRIES >= status.last_index.unwrap_or(0));
    alive && !refuses && eligible && votes && near && partition.isr.contains(&id) && !image.is_lost(target)
}

/// Transfers leadership to the best eligible replica, if there is one.
pub(crate) async fn give_away(shared: &Shared, replica: &Replica) {
    let image = shared.metadata.image();
    let Some((_, partition)) = image.group(replica.group()) else { return };
    let Some(status) = shared.groups.status(replica.group()).filter(GroupStatus::is_leader) else { return };
    if let Some(to) = best_other(shared, &image, partition, &status) {
        transfer(shared, replica, partition, to).await;
    }
}

/// Transfers leadership of one group if the rate limit allows it. Returns false if the group has to wait.
async fn transfer_in_turn(
    shared: &Shared,
    replica: &Replica,
    (partition, to): (&Partition, ReplicaId),
    hand_overs: &Mutex<HandOvers>,
) -> bool {
    let has_come = locked(hand_overs).take_turn(replica.group());
    if has_come {
        transfer(shared, replica, partition, to).await;
    }
    has_come
}

/// Transfers the leadership of one group.
async fn transfer(shared: &Shared, replica: &Replica, partition: &Partition, to: ReplicaId) {
    let broker = partition.replica(to).map(|replica| replica.broker.0);
    match shared.groups.transfer(replica.group(), to, TRANSFER_WITHIN).await {
        Ok(()) => tracing::info!(partition = %replica.name(), broker, "transferred leadership"),
        Err(error) => {
            tracing::warn!(partition = %replica.name(), broker, error = %error, "failed to transfer leadership")
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::raft::{Member, Role};

    fn status(members: &[(u64, bool)], matched: &[(u64, u64)], changing: bool) -> GroupStatus {
        GroupStatus {
            replica: ReplicaId(1),
            role: Role::Leader,
            term: 1,
            leader: None,
            last_index: Some(1000),
            committed: None,
            told_committed: None,
            applied: None,
            snapshot: None,
            purged: None,
            members: members
                .iter()
                .map(|(id, votes)| Member { replica: ReplicaId(*id), broker: BrokerId(1), votes: *votes })
                .collect(),
            changing,
            membership_index: None,
            running: Ok(()),
            matched: matched
                .iter()
                .map(|(id, index)| (ReplicaId(*id), Some(*index)))
                .collect::<BTreeMap<_, _>>(),
            quorum_age_ms: None,
        }
    }

    #[tokio::test(start_paused = true)]
    async fn no_more_groups_are_looked_at_again_than_there_are_turns() {
        let mut hand_overs = HandOvers::default();
        let begun = (0..100).filter(|id| hand_overs.take_turn(RaftGroupId(*id))).count();
        assert_eq!((begun, hand_overs.waiting.len()), (1, 99));
        hand_overs.call_up();
        assert_eq!(hand_overs.waiting.len(), 99);
        tokio::time::advance(2 * TRANSFER_PAUSE).await;
        hand_overs.call_up();
        assert_eq!(hand_overs.waiting.len(), 97);
        assert!([1, 2].into_iter().all(|id| hand_overs.take_turn(RaftGroupId(id))));
        assert!(!hand_overs.take_turn(RaftGroupId(3)));
    }

    #[test]
    fn a_replacement_goes_from_learner_to_voter_to_done() {
        let (new, goes) = (ReplicaId(4), |id| id == ReplicaId(3));
        let three = [(1, true), (2, true), (3, true)];
        let step =
            |members: &[(u64, bool)], matched| next_step(&status(members, &[(4, matched)], false), new, goes);
        assert_eq!(step(&three, 0), Step::AddLearner);
        let with_learner = [three.as_slice(), &[(4, false)]].concat();
        assert_eq!(step(&with_learner, 10), Step::Wait);
        assert_eq!(step(&with_learner, 990), Step::Vote(BTreeSet::from([1, 2, 4])));
        assert_eq!(step(&[(1, true), (2, true), (4, true)], 990), Step::Complete);
    }

    #[test]
    fn a_change_that_stopped_half_way_is_taken_up() {
        let joint = status(&[(1, true), (2, true), (3, true), (4, true)], &[(4, 1000)], true);
        let step = next_step(&joint, ReplicaId(4), |id| id == ReplicaId(3));
        assert_eq!(step, Step::Vote(BTreeSet::from([1, 2, 4])));
    }

    #[test]
    fn a_replacement_that_was_overtaken_by_another_does_not_stay_a_voter() {
        // The disk of replica 3 was lost. Replica 4 had begun to replace it when its disk was lost as well.
        let goes = |id| [ReplicaId(3), ReplicaId(4)].contains(&id);
        let half = [(1, true), (2, true), (3, true), (4, true), (5, false)];
        let step = next_step(&status(&half, &[(5, 1000)], true), ReplicaId(5), goes);
        assert_eq!(step, Step::Vote(BTreeSet::from([1, 2, 5])));
        let left = [(1, true), (2, true), (4, true), (5, true)];
        let step = next_step(&status(&left, &[(5, 1000)], false), ReplicaId(5), goes);
        assert_eq!(step, Step::Vote(BTreeSet::from([1, 2, 5])));
    }
}
