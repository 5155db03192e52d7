//! Measures follower lag for each partition that this broker leads, and reports ISR changes to the metadata
//! group.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, OptionFuture};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use wire::ids::{RaftGroupId, ReplicaId};

use super::isr_lag_calculation::{LeaderLogEndHistory, VoterProgress};
use crate::metadata::command::{Command, IsrReport};
use crate::metadata::image::{MetadataImage, Replica as MetaReplica};
use crate::partition::manager_context::PartitionManagerContext;
use crate::partition::replica::Replica;
use crate::partition::replication_health::PartitionHealth;
use crate::raft::{ActiveGroups, PeerLiveness, Peers, RaftGroupStatus, RaftMember};
use crate::runtime::InternalBrokerEvent;

/// Interval between measurements.
const MEASURE_INTERVAL: Duration = Duration::from_millis(200);
/// Minimum interval between proposals.
const MIN_REPORT_INTERVAL: Duration = Duration::from_millis(400);
/// Maximum number of reports in one proposal.
const MAX_REPORTS_PER_PROPOSAL: usize = 2000;
/// Timeout for one proposal, after which it is retried.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(3);

/// Lag tracking for one group that this broker leads, valid for one term.
struct LagTracker {
    term: u64,
    history: LeaderLogEndHistory,
    /// True if every live voter was caught up and there was nothing to report. This holds until something changes,
    /// so idle partitions do not have to be measured five times per second.
    is_idle: bool,
}

/// The cluster-wide inputs of a measurement: the metadata image and peer liveness.
pub(crate) struct LagMeasurementInputs {
    pub(crate) image: Arc<MetadataImage>,
    /// Version counter of the peer liveness states.
    pub(crate) liveness_version: u64,
}

impl LagMeasurementInputs {
    /// Returns the groups affected by changes since `before`. `None` means all groups.
    pub(crate) fn changed_since(&self, before: &Self) -> Option<BTreeSet<RaftGroupId>> {
        if self.liveness_version != before.liveness_version || self.image.brokers != before.image.brokers {
            return None;
        }
        Some(self.image.groups_changed_since(&before.image))
    }
}

/// Measures lag and reports ISR changes until `stop` is cancelled.
pub(crate) async fn run(shared: Arc<PartitionManagerContext>, stop: CancellationToken) {
    let started = Instant::now();
    let mut trackers: BTreeMap<RaftGroupId, LagTracker> = BTreeMap::new();
    let mut active = shared.groups.active_groups();
    let mut next_report = started;
    let mut ticks = tokio::time::interval(MEASURE_INTERVAL);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    // At most one proposal is in flight. Measuring continues in the meantime, because a missed sample cannot
    // be recovered.
    let mut proposal: Option<BoxFuture<'_, ()>> = None;
    let liveness = shared.groups.peers().subscribe();
    let mut view =
        LagMeasurementInputs { image: shared.metadata.image(), liveness_version: *liveness.borrow() };
    loop {
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            Some(()) = OptionFuture::from(proposal.as_mut()) => {
                proposal = None;
                continue;
            }
            _ = ticks.tick() => {}
        }
        let now_ms = u64::try_from(started.elapsed().as_millis()).unwrap_or(u64::MAX);
        let current_view =
            LagMeasurementInputs { image: shared.metadata.image(), liveness_version: *liveness.borrow() };
        activate_changed(&mut active, current_view.changed_since(&view).as_ref());
        view = current_view;
        let mut reports = Vec::new();
        for (group, replica) in shared.take_active(&mut active) {
            match replica {
                Some(replica) => {
                    reports.extend(measure(&shared, &view.image, &replica, &mut trackers, now_ms))
                }
                None => _ = trackers.remove(&group),
            }
            if trackers.get(&group).is_some_and(|tracker| !tracker.is_idle) {
                active.activate(group);
            }
        }
        if reports.is_empty() || Instant::now() < next_report || proposal.is_some() {
            continue;
        }
        reports.truncate(MAX_REPORTS_PER_PROPOSAL);
        next_report = Instant::now() + MIN_REPORT_INTERVAL;
        proposal = Some(propose_reports(&shared, reports).boxed());
    }
}

/// Activates the `changed` groups. `None` means all groups.
pub(super) fn activate_changed(active: &mut ActiveGroups, changed: Option<&BTreeSet<RaftGroupId>>) {
    match changed {
        Some(changed) => changed.iter().for_each(|group| active.activate(*group)),
        None => active.activate_all(),
    }
}

async fn propose_reports(shared: &PartitionManagerContext, reports: Vec<IsrReport>) {
    if let Err(error) = shared.metadata.propose(Command::ReportIsr(reports), PROPOSE_TIMEOUT).await {
        tracing::debug!(error = %error, "failed to report ISR changes, will retry");
    }
}

/// Measures the lag of one group. Returns a report if the ISR in the image is out of date.
fn measure(
    shared: &PartitionManagerContext,
    image: &MetadataImage,
    replica: &Replica,
    trackers: &mut BTreeMap<RaftGroupId, LagTracker>,
    now_ms: u64,
) -> Option<IsrReport> {
    let group = replica.group();
    let core = replica.core();
    let status = if replica.is_leader() { shared.groups.status(group) } else { None };
    let Some(status) = status.filter(RaftGroupStatus::is_leader) else {
        trackers.remove(&group);
        core.in_sync.store(1, Ordering::Relaxed);
        return None;
    };
    let (_, partition) = image.group(group)?;
    let new_tracker = |term| LagTracker {
        term,
        history: LeaderLogEndHistory::new(now_ms, partition.isr.iter().copied().collect()),
        is_idle: false,
    };
    // A newly tracked group starts from the ISR in the image, so it is always measured a second time.
    let is_known = trackers.get(&group).is_some_and(|tracker| tracker.term == status.term);
    if !is_known {
        trackers.insert(group, new_tracker(status.term));
    }
    let tracker = trackers.get_mut(&group)?;
    tracker.history.sample(
        now_ms,
        status.last_index.unwrap_or(0),
        core.proposed_bytes.load(Ordering::Relaxed),
    );
    let voters = voter_progress(shared, image, &status);
    let in_sync = tracker.history.in_sync(now_ms, replica.id(), &voters, shared.lag_limits());
    let is_caught_up =
        |voter: &VoterProgress| voter.replica == replica.id() || voter.matched >= status.last_index;
    let all_caught_up = voters
        .iter()
        .filter(|voter| voter.alive)
        .all(|voter| in_sync.contains(&voter.replica) && is_caught_up(voter));
    core.in_sync.store(in_sync.len(), Ordering::Relaxed);
    let min_isr = usize::try_from(core.config.load().min_insync_replicas).unwrap_or(usize::MAX);
    core.last_health
        .set(status.term, PartitionHealth::from_progress(replica.id(), &voters, in_sync.len(), min_isr));
    core.log.env.probe.emit(|of| InternalBrokerEvent::InSync {
        replica: of,
        term: status.term,
        replicas: in_sync.iter().map(|replica| replica.0).collect(),
    });
    let isr: Vec<ReplicaId> = in_sync.into_iter().filter(|id| partition.replica(*id).is_some()).collect();
    let mut image_isr = partition.isr.clone();
    image_isr.sort_unstable();
    let epoch = replica.leader_epoch();
    // The leader must be reported first, because the metadata group rejects an ISR from a leader that it does
    // not know.
    let leader_reported = partition.leader == Some(replica.id()) && partition.leader_epoch == epoch;
    tracker.is_idle = is_known && all_caught_up && leader_reported && image_isr == isr;
    (leader_reported && image_isr != isr).then_some(IsrReport { group, leader: replica.id(), epoch, isr })
}

fn voter_progress(
    shared: &PartitionManagerContext,
    image: &MetadataImage,
    status: &RaftGroupStatus,
) -> Vec<VoterProgress> {
    status
        .members
        .iter()
        .filter(|member| member.is_voter)
        .map(|member| VoterProgress {
            replica: member.replica,
            matched: status.matched.get(&member.replica).copied().flatten(),
            alive: is_available(&shared.groups.peers(), image, member),
        })
        .collect()
}

/// Returns true if a voter can still have the entries that it acknowledged: its broker is alive and has the
/// same disk. After a disk is lost, its replicas formally remain voters until they are replaced, even if the
/// broker has rejoined.
fn is_available(peers: &Peers, image: &MetadataImage, member: &RaftMember) -> bool {
    let registered = image.broker(member.broker).map(|broker| broker.incarnation);
    let announced = peers.hello(member.broker).map(|hello| hello.directory_id);
    peers.liveness(member.broker) != PeerLiveness::Dead
        && announced.is_none_or(|announced| registered.is_none_or(|registered| registered == announced))
        && !image.is_lost(MetaReplica { id: member.replica, broker: member.broker })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::state::test_fixture::{MetadataFixture, new_topic};

    #[test]
    fn new_topic_invalidates_only_its_own_partitions() {
        let mut cluster = MetadataFixture::with_brokers(3);
        cluster.apply_ok(Command::CreateTopic(new_topic(1, "large", 1_000, 3)));
        let view = |cluster: &MetadataFixture, liveness_version| LagMeasurementInputs {
            image: Arc::new(cluster.state.image().clone()),
            liveness_version,
        };
        let before = view(&cluster, 7);
        cluster.apply_ok(Command::CreateTopic(new_topic(2, "small", 2, 3)));
        let current_view = view(&cluster, 7);
        assert_eq!(current_view.changed_since(&before).map(|changed| changed.len()), Some(2));
        assert_eq!(
            view(&cluster, 8).changed_since(&current_view),
            None,
            "a liveness change can affect any group"
        );
    }
}
