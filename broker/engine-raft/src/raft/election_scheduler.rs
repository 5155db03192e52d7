//! The election scheduler: decides when a local replica starts an election, either because the leader's
//! broker died or restarted or because the group has no leader.
//!
//! Partition groups have no election timers, so all their elections start here. There are three triggers: the
//! leader's broker is declared dead, a group opens without a leader, or the periodic sweep finds a group that
//! the other two triggers missed. The sweep also tells the failure detector which peers the groups depend
//! on.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use tokio::sync::mpsc;
use tokio::time::Instant;
use wire::ids::{BrokerId, RaftGroupId, ReplicaId};

use super::active_groups::ActiveGroups;
use super::leader_announcement::LeaderAnnouncement;
use super::peer::failure_detector::PeerLiveness;
use super::peer::partner_table::{PartnerTable, group_partners};
use super::peer::peer_registry::{ElectionTrigger, PeerTransportState};
use super::pre_vote::elect_after_pre_vote;
use super::running_group::{GroupElectionView, RunningGroup, RunningGroupTable};
use super::service::state::ServiceState;

/// Interval between sweeps over the active groups.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// How long a group that opens without a leader waits for one before it starts an election. An existing
/// leader sends a heartbeat as soon as its link is up.
const LEADER_WAIT_TIMEOUT: Duration = Duration::from_millis(700);
/// Election delay in milliseconds, indexed by candidate rank. Even the first candidate waits briefly, because
/// a voter that has not detected the leader's failure yet would reject the vote request.
const STAGGER_MS: [u64; 4] = [10, 300, 900, 1_500];
/// Initial backoff between election attempts. It doubles with each attempt, up to sixteen times this value.
const RETRY_BACKOFF_MS: u64 = 120;
/// Additional retry delay per candidate rank.
const RANK_DELAY_MS: u64 = 150;
/// How long a candidate holds off after a voter reported a longer log, so that it does not disrupt that
/// voter's election.
const OUTRANKED_BACKOFF: Duration = Duration::from_millis(1_000);
/// Number of groups that start an election or send heartbeats at once, with a delay between batches. Limits
/// the burst of votes that must be fsynced.
const BATCH_SIZE: usize = 500;
const BATCH_DELAY: Duration = Duration::from_millis(10);
/// Timeout for submitting a batch of commands to the groups. Only a stuck group takes this long.
const ENQUEUE_TIMEOUT: Duration = Duration::from_millis(100);

/// Delay before a fast retry, which follows a rejection by a voter that had not detected the leader's failure
/// yet.
const FAST_RETRY_MS: u64 = 20;
const MAX_FAST_RETRIES: u32 = 5;

/// Election state of a group that needs a leader.
struct PendingElection {
    due: Instant,
    attempts: u32,
    /// Number of fast retries after a rejected vote request. They do not count towards `attempts`.
    fast_retries: u32,
    /// The previous leader, which determines the order of the candidates.
    old_leader: Option<ReplicaId>,
}

impl PendingElection {
    /// Brings the next attempt forward to `at`, unless the fast retries are used up or no leader has failed.
    fn schedule_fast_retry(&mut self, at: Instant) {
        if self.old_leader.is_some() && self.attempts > 0 && self.fast_retries < MAX_FAST_RETRIES {
            self.fast_retries += 1;
            self.attempts -= 1;
            self.due = self.due.min(at);
        }
    }
}

/// How an election begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ElectionStart {
    /// A new group has no leader to disrupt.
    WithoutPreVote,
    /// See [`elect_after_pre_vote`].
    PreVoteIgnoringLease,
    /// openraft's own pre-vote.
    PreVoteAfterLease,
}

impl ElectionStart {
    /// An impaired broker may not know the current leader. Its election can also wait behind a hung disk, and would depose
    /// that leader when the disk recovers (I18). Lost links alone are no reason to wait for the lease, because they impair
    /// every survivor when half of the brokers fail.
    fn select(term: u64, has_lost_leader: bool, state: ServiceState, has_storage_fault: bool) -> Self {
        match (state, term) {
            (ServiceState::Serving, 0) => Self::WithoutPreVote,
            (ServiceState::Serving | ServiceState::Impaired, 1..)
                if has_lost_leader && !has_storage_fault =>
            {
                Self::PreVoteIgnoringLease
            }
            _ => Self::PreVoteAfterLease,
        }
    }
}

/// Last known state of a peer.
#[derive(Clone, Copy, PartialEq, Eq)]
struct ObservedPeer {
    liveness: PeerLiveness,
    /// How many of the peer and this broker have withdrawn.
    withdrawn_count: usize,
    process_count: u64,
    link_count: u64,
}

/// The background task that starts elections.
pub(crate) struct ElectionScheduler {
    links: Arc<PeerTransportState>,
    triggers: mpsc::Receiver<(u64, ElectionTrigger)>,
    pending: BTreeMap<u64, PendingElection>,
    peers: BTreeMap<BrokerId, ObservedPeer>,
    announcements: BTreeMap<BrokerId, LeaderAnnouncement>,
    active: ActiveGroups,
    partners: PartnerTable,
}

impl ElectionScheduler {
    /// Creates the scheduler. `triggers` delivers the groups that may need a leader.
    pub(crate) fn new(
        links: Arc<PeerTransportState>,
        triggers: mpsc::Receiver<(u64, ElectionTrigger)>,
    ) -> Self {
        Self {
            active: ActiveGroups::new(links.clone()),
            partners: PartnerTable::default(),
            links,
            triggers,
            pending: BTreeMap::new(),
            peers: BTreeMap::new(),
            announcements: BTreeMap::new(),
        }
    }

    /// Runs until the task scope is cancelled.
    pub(crate) async fn run(mut self) {
        let stop = self.links.tasks.token();
        let mut changes = self.links.failure_detector.subscribe();
        let mut sweep_at = Instant::now() + SWEEP_INTERVAL;
        loop {
            let next = self.pending.values().map(|election| election.due).min();
            let wake = next.map_or(sweep_at, |due| due.min(sweep_at));
            tokio::select! {
                biased;
                () = stop.cancelled() => return,
                changed = changes.changed() => {
                    if changed.is_err() {
                        return;
                    }
                    self.on_peers_changed().await;
                }
                Some((group, trigger)) = self.triggers.recv() => match trigger {
                    ElectionTrigger::NoLeader => self.on_no_leader(group),
                    ElectionTrigger::VoteRejected => self.on_vote_rejected(group),
                },
                () = tokio::time::sleep_until(wake) => {
                    self.elect_due().await;
                    if Instant::now() >= sweep_at {
                        self.sweep().await;
                        self.repeat_announcements().await;
                        sweep_at = Instant::now() + SWEEP_INTERVAL;
                    }
                }
            }
        }
    }

    async fn on_peers_changed(&mut self) {
        for (broker, health) in self.links.failure_detector.health() {
            let current = ObservedPeer {
                liveness: health.liveness,
                withdrawn_count: [broker, self.links.local_id()]
                    .into_iter()
                    .filter(|end| self.links.service_state(*end).withdrawal().is_some())
                    .count(),
                process_count: health.process_count,
                link_count: health.link_count,
            };
            let previous = self.peers.insert(broker, current);
            let died = current.liveness == PeerLiveness::Dead
                && previous.is_none_or(|b| b.liveness != PeerLiveness::Dead);
            let restarted =
                previous.is_some_and(|b| b.process_count > 0 && current.process_count > b.process_count);
            let linked = previous.is_none_or(|b| current.link_count > b.link_count) && current.link_count > 0;
            if died || restarted {
                self.active.activate_all();
                self.on_broker_lost(broker, restarted);
            }
            // An idle leader may have been replaced by a broker that it cannot reach. The response tells it so.
            let has_withdrawn = previous.is_some_and(|b| b.withdrawn_count < current.withdrawn_count);
            let revived = current.liveness != PeerLiveness::Dead
                && previous.is_some_and(|b| b.liveness == PeerLiveness::Dead);
            if linked || has_withdrawn || revived && health.connected {
                let announcement = LeaderAnnouncement::new(&self.links.groups, broker);
                announce(&self.links.groups, &announcement).await;
                self.announcements.insert(broker, announcement);
            }
        }
        if let Some(metadata) = self.links.groups.get(RaftGroupId::METADATA.0) {
            self.update_partners(RaftGroupId::METADATA, &metadata.summary());
            self.publish_partners();
        }
        self.elect_due().await;
    }

    fn update_partners(&mut self, group: RaftGroupId, summary: &GroupElectionView) {
        self.partners.set(group, group_partners(group, summary, |broker| self.links.is_alive(broker)));
    }

    fn publish_partners(&self) {
        self.links.failure_detector.set_partners(|broker| self.partners.contains(broker));
    }

    /// Schedules elections for the groups that were led by a broker that died or restarted.
    fn on_broker_lost(&mut self, broker: BrokerId, restarted: bool) {
        let mut count = 0_u32;
        for (group, running) in self.links.groups.all() {
            let summary = running.summary();
            if summary.is_leader || summary.leader.is_none_or(|(_, host)| host != broker) {
                continue;
            }
            if restarted {
                self.links.mark_leader_lost(group, summary.term);
            }
            if self.needs_leader(group, &summary) {
                self.pending.remove(&group);
                self.schedule_election(group, &summary);
                count += 1;
            }
        }
        if count > 0 {
            tracing::info!(broker = %broker, groups = count, restarted, "scheduling elections for groups led by a lost broker");
        }
    }

    /// Repeats the heartbeats that newly connected brokers have not acknowledged.
    async fn repeat_announcements(&mut self) {
        self.announcements.retain(|broker, announcement| {
            !self.links.is_dead(*broker) && announcement.update(&self.links.groups, Instant::now())
        });
        for announcement in self.announcements.values() {
            announce(&self.links.groups, announcement).await;
        }
    }

    /// Schedules a fast retry if the only other live voter rejected the vote request.
    fn on_vote_rejected(&mut self, group: u64) {
        let summary = self.links.groups.get(group).map(|running| running.summary());
        let Some((summary, old_leader)) =
            summary.zip(self.pending.get(&group).map(|election| election.old_leader))
        else {
            return;
        };
        // With more voters, one rejection is not decisive, and a new attempt could abort an election.
        if self.candidates(&summary, old_leader).len() > 2 {
            return;
        }
        let delay_ms = FAST_RETRY_MS + self.links.env.random.range(0..FAST_RETRY_MS);
        if let Some(election) = self.pending.get_mut(&group) {
            election.schedule_fast_retry(Instant::now() + Duration::from_millis(delay_ms));
        }
    }

    fn on_no_leader(&mut self, group: u64) {
        let Some(running) = self.links.groups.get(group) else { return };
        let summary = running.summary();
        // A group that was just opened gets fast failure detection without waiting for the next sweep.
        self.update_partners(RaftGroupId(group), &summary);
        self.publish_partners();
        if !self.needs_leader(group, &summary) {
            return;
        }
        let Some(old_leader) = self.pending.get(&group).map(|election| election.old_leader) else {
            self.schedule_election(group, &summary);
            return;
        };
        // The group is known to have been leaderless for a while, so this replica tries now. A candidate
        // triggers all voters with a longer log at the same time, so the highest-ranked one gets a head
        // start; otherwise they would split the vote every time. With at most two live voters, no delay is
        // needed.
        let delay_ms = match self.candidates(&summary, old_leader).len() {
            0..=2 => 0,
            _ => {
                RETRY_BACKOFF_MS / 8
                    + self.rank_delay_ms(&summary, old_leader)
                    + self.links.env.random.range(0..RETRY_BACKOFF_MS / 8)
            }
        };
        if let Some(election) = self.pending.get_mut(&group) {
            election.due = election.due.min(Instant::now() + Duration::from_millis(delay_ms));
        }
    }

    /// Finds stopped groups, stuck leadership transfers, and leaderless groups that no other trigger
    /// reported.
    async fn sweep(&mut self) {
        let mut stuck = Vec::new();
        for RaftGroupId(group) in self.active.take() {
            let Some(running) = self.links.groups.get(group) else {
                self.partners.set(RaftGroupId(group), BTreeSet::new());
                continue;
            };
            let summary = running.summary();
            self.update_partners(RaftGroupId(group), &summary);
            if running.transfer_target().is_some() || self.needs_leader(group, &summary) {
                self.active.activate(RaftGroupId(group));
            }
            if let Some(reason) = &summary.fatal {
                let stopped = format!("raft group {} stopped: {reason}", RaftGroupId(group));
                self.links.env.fatal.stop(stopped);
            }
            if summary.transfer_stuck {
                stuck.push(running);
            } else if self.needs_leader(group, &summary) {
                self.schedule_election(group, &summary);
            }
        }
        self.publish_partners();
        if !stuck.is_empty() {
            tracing::warn!(groups = stuck.len(), "leadership transfers are stuck; stepping down");
        }
        run_in_batches(stuck, |running| async move { running.step_down().await }).await;
    }

    fn needs_leader(&self, group: u64, summary: &GroupElectionView) -> bool {
        if summary.is_leader
            || summary.fatal.is_some()
            || !summary.voters().any(|(replica, _)| replica == summary.replica_id)
        {
            return false;
        }
        match summary.leader {
            None => true,
            Some((_, broker)) => self.links.is_dead(broker) || self.links.is_leader_lost(group, summary.term),
        }
    }

    fn schedule_election(&mut self, group: u64, summary: &GroupElectionView) {
        if self.pending.contains_key(&group) {
            return;
        }
        let old_leader = summary.leader.map(|(replica, _)| replica);
        let rank = self.rank(summary, old_leader);
        let is_new_group = summary.term == 0;
        let delay = match (is_new_group, old_leader) {
            // In term 0, only the replica that initialized the group has a membership, so it need not wait.
            (true, _) => Duration::ZERO,
            (false, Some(_)) => self.stagger(summary, rank),
            // The election of a leadership transfer may be in progress.
            (false, None) => {
                LEADER_WAIT_TIMEOUT
                    + Duration::from_millis(self.election_duration_ms(summary))
                    + self.stagger(summary, rank)
            }
        };
        self.pending.insert(
            group,
            PendingElection { due: Instant::now() + delay, attempts: 0, fast_retries: 0, old_leader },
        );
    }

    /// Returns the live voters in rank order. The order starts at the previous leader's ID and wraps around,
    /// so that the groups of a dead broker are spread over the remaining brokers. Demoted and then withdrawn
    /// brokers come last.
    fn candidates(&self, summary: &GroupElectionView, old_leader: Option<ReplicaId>) -> Vec<ReplicaId> {
        let mut ranked: Vec<_> = summary
            .voters()
            .filter(|(replica, broker)| *replica == summary.replica_id || self.links.is_alive(*broker))
            .map(|(replica, broker)| {
                (
                    // Brokers can disagree on which of them is impaired, but must agree on the order.
                    self.links.service_state(broker).max(ServiceState::Impaired),
                    old_leader.is_some_and(|old_leader| replica < old_leader),
                    replica,
                )
            })
            .collect();
        ranked.sort_unstable();
        ranked.into_iter().map(|(.., replica)| replica).collect()
    }

    /// Position of this replica among the live candidates.
    fn rank(&self, summary: &GroupElectionView, old_leader: Option<ReplicaId>) -> usize {
        let ranked = self.candidates(summary, old_leader);
        ranked.iter().position(|replica| *replica == summary.replica_id).unwrap_or(0)
    }

    /// Returns how long this replica waits for higher-ranked candidates, in milliseconds.
    fn rank_delay_ms(&self, summary: &GroupElectionView, old_leader: Option<ReplicaId>) -> u64 {
        u64::try_from(self.rank(summary, old_leader)).unwrap_or(0)
            * (RANK_DELAY_MS + self.election_duration_ms(summary))
    }

    /// Returns the time for which an election must not be disturbed, in milliseconds: one round trip each for the
    /// pre-vote, the votes and the first append.
    fn election_duration_ms(&self, summary: &GroupElectionView) -> u64 {
        let round_trip = self.links.quorum_response_time(summary.voters().map(|(_, broker)| broker));
        3 * u64::try_from(round_trip.as_millis()).unwrap_or(0)
    }

    fn stagger(&self, summary: &GroupElectionView, rank: usize) -> Duration {
        let base = STAGGER_MS.get(rank).or(STAGGER_MS.last()).copied().unwrap_or(0);
        let jitter = if rank == 0 { 0 } else { self.links.env.random.range(0..100) };
        Duration::from_millis(base + jitter + rank as u64 * self.election_duration_ms(summary))
    }

    /// Starts the elections that are due.
    async fn elect_due(&mut self) {
        let now = Instant::now();
        let due: Vec<u64> = self
            .pending
            .iter()
            .filter(|(_, election)| election.due <= now)
            .map(|(group, _)| *group)
            .collect();
        let elections =
            due.into_iter().filter_map(|group| Some((group, self.try_start_election(group, now)?))).collect();
        let links = &self.links;
        run_in_batches(elections, |(group, (running, start))| async move {
            if start == ElectionStart::PreVoteIgnoringLease {
                let shared = links.clone();
                let election = async move { elect_after_pre_vote(&shared, group, &running).await };
                links.tasks.spawn_until_stopped("pre-vote", election);
            } else {
                running.elect(start == ElectionStart::PreVoteAfterLease).await;
            }
        })
        .await;
    }

    /// Decides whether a pending group starts an election now. If so, returns the group and how it begins.
    fn try_start_election(&mut self, group: u64, now: Instant) -> Option<(Arc<RunningGroup>, ElectionStart)> {
        let running = self.links.groups.get(group);
        let summary = running.as_ref().map(|running| running.summary());
        let (Some(running), Some(summary)) =
            (running, summary.filter(|summary| self.needs_leader(group, summary)))
        else {
            self.pending.remove(&group);
            self.links.clear_election_state(group);
            return None;
        };
        let rank_delay_ms =
            self.pending.get(&group).map_or(0, |election| self.rank_delay_ms(&summary, election.old_leader));
        let jitter = self.links.env.random.range(0..80);
        let duration_ms = self.election_duration_ms(&summary);
        let quorum = self.has_quorum(&summary);
        let outranked = self.links.is_outranked(group, OUTRANKED_BACKOFF);
        let election = self.pending.get_mut(&group)?;
        if outranked {
            election.due = now + OUTRANKED_BACKOFF / 2;
            return None;
        }
        // Two replicas that restart together could elect one of themselves even though they were fenced in
        // the meantime, so wait for current metadata.
        if group != RaftGroupId::METADATA.0 && self.links.is_awaiting_metadata() {
            election.due = now + Duration::from_millis(RETRY_BACKOFF_MS / 2);
            return None;
        }
        if !quorum {
            election.due = now + Duration::from_millis(RETRY_BACKOFF_MS + jitter);
            return None;
        }
        let has_lost_leader = summary.leader.is_some() || election.old_leader.is_some();
        let has_storage_fault = self.links.identity().borrow().has_storage_fault();
        let start =
            ElectionStart::select(summary.term, has_lost_leader, self.links.local_state(), has_storage_fault);
        election.due = now
            + Duration::from_millis(
                (RETRY_BACKOFF_MS << election.attempts.min(4)) + duration_ms + rank_delay_ms + jitter,
            );
        election.attempts += 1;
        tracing::debug!(group = %RaftGroupId(group), attempt = election.attempts, ?start, "starting election");
        Some((running, start))
    }

    fn has_quorum(&self, summary: &GroupElectionView) -> bool {
        let total = summary.voters().count();
        let alive = summary
            .voters()
            .filter(|(replica, broker)| *replica == summary.replica_id || self.links.is_alive(*broker))
            .count();
        alive > total / 2
    }
}

/// Sends a heartbeat and resumes replication to each replica that has not responded.
async fn announce(groups: &RunningGroupTable, announcement: &LeaderAnnouncement) {
    run_in_batches(announcement.recipients(groups), |(running, replica)| async move {
        running.reset_backoff(vec![replica]).await;
        running.send_heartbeat().await;
    })
    .await;
}

async fn run_in_batches<T, F: Future<Output = ()>>(work: Vec<T>, start: impl Fn(T) -> F) {
    let mut work = work.into_iter().peekable();
    while work.peek().is_some() {
        let batch = join_all(work.by_ref().take(BATCH_SIZE).map(&start));
        let _ = tokio::time::timeout(ENQUEUE_TIMEOUT, batch).await;
        if work.peek().is_some() {
            tokio::time::sleep(BATCH_DELAY).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn impaired_broker_never_skips_the_pre_vote_and_waits_for_the_lease_unless_it_has_only_lost_links() {
        use ElectionStart::{PreVoteAfterLease, PreVoteIgnoringLease, WithoutPreVote};
        for (state, has_storage_fault, expected) in [
            (ServiceState::Serving, false, [WithoutPreVote, PreVoteIgnoringLease]),
            (ServiceState::Impaired, false, [PreVoteAfterLease, PreVoteIgnoringLease]),
            (ServiceState::Impaired, true, [PreVoteAfterLease; 2]),
            (ServiceState::Demoted, false, [PreVoteAfterLease; 2]),
        ] {
            let starts = [0, 1].map(|term| ElectionStart::select(term, term > 0, state, has_storage_fault));
            assert_eq!(starts, expected, "{state:?}");
        }
    }

    #[test]
    fn rejected_candidate_gets_a_limited_number_of_fast_retries() {
        let now = Instant::now();
        let late = now + Duration::from_secs(1);
        let mut election =
            PendingElection { due: late, attempts: 1, fast_retries: 0, old_leader: Some(ReplicaId(1)) };
        for _ in 0..MAX_FAST_RETRIES {
            election.schedule_fast_retry(now);
            assert_eq!((election.due, election.attempts), (now, 0));
            (election.due, election.attempts) = (late, 1);
        }
        election.schedule_fast_retry(now);
        assert_eq!((election.due, election.attempts), (late, 1));
        let mut without_failure = PendingElection { fast_retries: 0, old_leader: None, ..election };
        without_failure.schedule_fast_retry(now);
        assert_eq!(without_failure.due, late, "the leader may still be alive");
    }
}
