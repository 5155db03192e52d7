//! Measures follower lag for each partition that this broker leads, and reports ISR changes to the metadata
//! group.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, OptionFuture};
use openraft::RaftMetrics;
use openraft::async_runtime::WatchReceiver;
use openraft::type_config::alias::WatchReceiverOf;
use tokio::task::coop::unconstrained;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use wire::ids::{RaftGroupId, ReplicaId};

use super::isr::{LagHistory, VoterProgress};
use super::replica::Replica;
use super::shared::Shared;
use super::standing::Standing;
use crate::metadata::command::{Command, IsrReport};
use crate::metadata::image::{MetadataImage, Replica as MetaReplica};
use crate::raft::{GroupStatus, Member, Peers, Types, Verdict};
use crate::runtime::ProbeEvent;

/// Interval between measurements.
const MEASURE_EVERY: Duration = Duration::from_millis(200);
/// Minimum interval between proposals.
const REPORT_EVERY: Duration = Duration::from_millis(400);
/// Maximum number of reports in one proposal.
const BATCH_MAX: usize = 2000;
/// Timeout for one proposal, after which it is retried.
const PROPOSE_WITHIN: Duration = Duration::from_secs(3);

/// Lag tracking for one group that this broker leads, valid for one term.
struct Watched {
    term: u64,
    history: LagHistory,
    /// Signals whether the group's Raft metrics changed since the last measurement.
    metrics: WatchReceiverOf<Types, RaftMetrics<Types>>,
    /// True if every voter was caught up and there was nothing to report. This holds until something changes,
    /// so idle partitions do not have to be measured five times per second.
    is_calm: bool,
}

impl Watched {
    fn is_calm(&mut self) -> bool {
        // Bypass tokio's cooperative budget. Otherwise, after about a hundred consecutive changes, the poll
        // would wrongly report no change.
        let happened = unconstrained(self.metrics.changed()).now_or_never().is_some();
        !happened && self.is_calm
    }
}

/// The cluster-wide inputs of a measurement: the metadata image and peer liveness.
pub(super) struct ClusterView {
    pub(super) image: Arc<MetadataImage>,
    /// Version counter of the peer liveness states.
    pub(super) verdicts: u64,
}

impl ClusterView {
    /// Returns the groups affected by changes since `before`. `None` means all groups.
    pub(super) fn changed_since(&self, before: &Self) -> Option<BTreeSet<RaftGroupId>> {
        if self.verdicts != before.verdicts || self.image.brokers != before.image.brokers {
            return None;
        }
        Some(self.image.groups_changed_since(&before.image))
    }
}

/// Measures lag and reports ISR changes until `stop` is cancelled.
pub(crate) async fn run(shared: Arc<Shared>, stop: CancellationToken) {
    let began = Instant::now();
    let mut watched: BTreeMap<RaftGroupId, Watched> = BTreeMap::new();
    let mut next_report = began;
    let mut ticks = tokio::time::interval(MEASURE_EVERY);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    // At most one proposal is in flight. Measuring continues in the meantime, because a missed sample cannot
    // be recovered.
    let mut proposal: Option<BoxFuture<'_, ()>> = None;
    let verdicts = shared.groups.peers().subscribe();
    let mut view = ClusterView { image: shared.metadata.image(), verdicts: *verdicts.borrow() };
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
        let now_ms = u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX);
        let now = ClusterView { image: shared.metadata.image(), verdicts: *verdicts.borrow() };
        measure_again(&mut watched, now.changed_since(&view));
        view = now;
        let replicas = shared.table.by_group();
        let mut reports = Vec::new();
        for replica in &replicas {
            if !watched.get_mut(&replica.group()).is_some_and(Watched::is_calm) {
                reports.extend(measure(&shared, &view.image, replica, &mut watched, now_ms));
            }
        }
        let open: BTreeSet<RaftGroupId> = replicas.iter().map(|replica| replica.group()).collect();
        watched.retain(|group, _| open.contains(group));
        if reports.is_empty() || Instant::now() < next_report || proposal.is_some() {
            continue;
        }
        reports.truncate(BATCH_MAX);
        next_report = Instant::now() + REPORT_EVERY;
        proposal = Some(report(&shared, reports).boxed());
    }
}

/// Marks the `changed` groups for another measurement. `None` means all groups.
fn measure_again(watched: &mut BTreeMap<RaftGroupId, Watched>, changed: Option<BTreeSet<RaftGroupId>>) {
    match changed {
        Some(changed) => {
            for group in changed {
                if let Some(lag) = watched.get_mut(&group) {
                    lag.is_calm = false;
                }
            }
        }
        None => watched.values_mut().for_each(|lag| lag.is_calm = false),
    }
}

async fn report(shared: &Shared, reports: Vec<IsrReport>) {
    if let Err(error) = shared.metadata.propose(Command::ReportIsr(reports), PROPOSE_WITHIN).await {
        tracing::debug!(error = %error, "failed to report ISR changes, will retry");
    }
}

/// Measures the lag of one group. Returns a report if the ISR in the image is out of date.
fn measure(
    shared: &Shared,
    image: &MetadataImage,
    replica: &Replica,
    watched: &mut BTreeMap<RaftGroupId, Watched>,
    now_ms: u64,
) -> Option<IsrReport> {
    let group = replica.group();
    let core = replica.core();
    let status = if replica.is_leader() { shared.groups.status(group) } else { None };
    let Some(status) = status.filter(GroupStatus::is_leader) else {
        watched.remove(&group);
        core.in_sync.store(1, Ordering::Relaxed);
        return None;
    };
    let (_, partition) = image.group(group)?;
    let fresh = |term| Watched {
        term,
        history: LagHistory::new(now_ms, partition.isr.iter().copied().collect()),
        metrics: core.group.metrics(),
        is_calm: false,
    };
    // The status of a newly tracked group may predate its metrics receiver, so the group is always measured a
    // second time.
    let is_known = watched.get(&group).is_some_and(|lag| lag.term == status.term);
    if !is_known {
        watched.insert(group, fresh(status.term));
    }
    let lag = watched.get_mut(&group)?;
    lag.history.sample(now_ms, status.last_index.unwrap_or(0), core.proposed_bytes.load(Ordering::Relaxed));
    let voters = voters(shared, image, &status);
    let in_sync = lag.history.in_sync(now_ms, replica.id(), &voters, shared.lag_limits());
    let has_all = |voter: &VoterProgress| voter.replica == replica.id() || voter.matched >= status.last_index;
    let all_have_all = in_sync.len() == voters.len() && voters.iter().all(has_all);
    core.in_sync.store(in_sync.len(), Ordering::Relaxed);
    let least = usize::try_from(core.config.load().min_insync_replicas).unwrap_or(usize::MAX);
    core.measured.set(status.term, Standing::of(replica.id(), &voters, in_sync.len(), least));
    core.log.seams.probe.note(|of| ProbeEvent::InSync {
        of,
        term: status.term,
        replicas: in_sync.iter().map(|replica| replica.0).collect(),
    });
    let isr: Vec<ReplicaId> = in_sync.into_iter().filter(|id| partition.replica(*id).is_some()).collect();
    let mut known = partition.isr.clone();
    known.sort_unstable();
    let epoch = replica.leader_epoch();
    // The leader must be reported first, because the metadata group rejects an ISR from a leader that it does
    // not know.
    let reported = partition.leader == Some(replica.id()) && partition.leader_epoch == epoch;
    lag.is_calm = is_known && all_have_all && reported && known == isr;
    (reported && known != isr).then_some(IsrReport { group, leader: replica.id(), epoch, isr })
}

fn voters(shared: &Shared, image: &MetadataImage, status: &GroupStatus) -> Vec<VoterProgress> {
    status
        .members
        .iter()
        .filter(|member| member.votes)
        .map(|member| VoterProgress {
            replica: member.replica,
            matched: status.matched.get(&member.replica).copied().flatten(),
            alive: is_there(&shared.groups.peers(), image, member),
        })
        .collect()
}

/// Returns true if a voter can still have the entries that it acknowledged: its broker is alive and has the
/// same disk. After a disk is lost, its replicas formally remain voters until they are replaced, even if the
/// broker has rejoined.
fn is_there(peers: &Peers, image: &MetadataImage, member: &Member) -> bool {
    let disk = image.broker(member.broker).map(|broker| broker.incarnation);
    let greeted = peers.hello(member.broker).map(|hello| hello.incarnation);
    peers.verdict(member.broker) != Verdict::Dead
        && greeted.is_none_or(|greeted| disk.is_none_or(|disk| disk == greeted))
        && !image.is_lost(MetaReplica { id: member.replica, broker: member.broker })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::state::tests::{Cluster, create};

    #[test]
    fn a_new_topic_has_no_other_partition_measured() {
        let mut cluster = Cluster::of(3);
        cluster.fine(Command::CreateTopic(create(1, "large", 1_000, 3)));
        let view = |cluster: &Cluster, verdicts| ClusterView {
            image: Arc::new(cluster.state.image().clone()),
            verdicts,
        };
        let before = view(&cluster, 7);
        cluster.fine(Command::CreateTopic(create(2, "small", 2, 3)));
        let now = view(&cluster, 7);
        assert_eq!(now.changed_since(&before).map(|changed| changed.len()), Some(2));
        assert_eq!(view(&cluster, 8).changed_since(&now), None, "a liveness change can affect any group");
    }
}
