//! The election scheduler: decides when a local replica starts an election, either because the leader's
//! broker died or restarted or because the group has no leader.
//!
//! Partition groups have no election timers, so all their elections start here. There are three triggers: the
//! leader's broker is declared dead, a group opens without a leader, or the periodic sweep finds a group that
//! the other two triggers missed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use tokio::sync::mpsc;
use tokio::time::Instant;
use wire::ids::{BrokerId, RaftGroupId, ReplicaId};

use super::liveness::Verdict;
use super::peer_links::{Nudge, PeerLinks};
use super::running_group::{GroupSummary, RunningGroup};

/// Interval between sweeps over all groups. A sweep takes well under a microsecond per group.
const SWEEP: Duration = Duration::from_secs(1);
/// How long a group that opens without a leader waits for one before it starts an election. An existing
/// leader sends a heartbeat as soon as its link is up.
const WAIT_FOR_LEADER: Duration = Duration::from_millis(700);
/// A restarted broker rejects heartbeats for groups that it has not opened yet, so leaders repeat them. They stop
/// when no further replica there has responded for this long: the remaining ones are probably lost.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(10);
/// Election delay in milliseconds, indexed by candidate rank. Even the first candidate waits briefly, because
/// a voter that has not detected the leader's failure yet would reject the vote request.
const STAGGER: [u64; 4] = [10, 300, 900, 1_500];
/// Initial backoff between election attempts. It doubles with each attempt, up to sixteen times this value.
const RETRY_MS: u64 = 120;
/// Additional retry delay per candidate rank.
const BEHIND_MS: u64 = 150;
/// Number of election attempts that skip the pre-vote after the leader has died. Later attempts start with a
/// pre-vote, so that the term does not grow needlessly.
const ATTEMPTS_WITHOUT_PRE_VOTE: u32 = 4;
/// How long a candidate holds off after a voter reported a longer log, so that it does not disrupt that
/// voter's election.
const STAND_BACK: Duration = Duration::from_millis(1_000);
/// Number of groups that start an election or send heartbeats at once, with a delay between batches. Limits
/// the burst of votes that must be fsynced.
const BATCH: usize = 500;
const BATCH_PAUSE: Duration = Duration::from_millis(10);
/// Timeout for submitting a batch of commands to the groups. Only a stuck group takes this long.
const ENQUEUE_DEADLINE: Duration = Duration::from_millis(100);

/// Delay before a fast retry, which follows a rejection by a voter that had not detected the leader's failure
/// yet.
const ASK_AGAIN_MS: u64 = 20;
const ASKED_AGAIN_MAX: u32 = 5;

/// Election state of a group that needs a leader.
struct Watched {
    due: Instant,
    attempts: u32,
    /// Number of fast retries after a rejected vote request. They do not count towards `attempts`.
    asked_again: u32,
    /// The leader is known to be gone, so no pre-vote is needed.
    skips_pre_vote: bool,
    /// The previous leader, which determines the order of the candidates.
    lost: Option<ReplicaId>,
}

impl Watched {
    /// Brings the next attempt forward to `at`, unless the fast retries are used up or a pre-vote is
    /// required.
    fn ask_again(&mut self, at: Instant) {
        if self.skips_pre_vote && self.attempts > 0 && self.asked_again < ASKED_AGAIN_MAX {
            self.asked_again += 1;
            self.attempts -= 1;
            self.due = self.due.min(at);
        }
    }
}

/// Last known state of a peer.
#[derive(Clone, Copy, PartialEq, Eq)]
struct LastSeen {
    verdict: Verdict,
    starts: u64,
    links: u64,
}

/// A newly connected broker whose replicas have not all responded to their local leaders yet.
struct NewLink {
    opened: Instant,
    /// Number of groups in which the broker has not responded.
    unacked: usize,
    /// When `unacked` last decreased.
    progressed: Instant,
}

/// The background task that starts elections.
pub(crate) struct Elections {
    links: Arc<PeerLinks>,
    nudged: mpsc::Receiver<(u64, Nudge)>,
    watched: BTreeMap<u64, Watched>,
    peers: BTreeMap<BrokerId, LastSeen>,
    new_links: BTreeMap<BrokerId, NewLink>,
}

impl Elections {
    /// Creates the scheduler. `triggers` delivers the groups that may need a leader.
    pub(crate) fn new(links: Arc<PeerLinks>, nudged: mpsc::Receiver<(u64, Nudge)>) -> Self {
        Self { links, nudged, watched: BTreeMap::new(), peers: BTreeMap::new(), new_links: BTreeMap::new() }
    }

    /// Runs until the task scope is cancelled.
    pub(crate) async fn run(mut self) {
        let stop = self.links.tasks.token();
        let mut changes = self.links.liveness.subscribe();
        let mut sweep_at = Instant::now() + SWEEP;
        loop {
            let next = self.watched.values().map(|watched| watched.due).min();
            let wake = next.map_or(sweep_at, |due| due.min(sweep_at));
            tokio::select! {
                biased;
                () = stop.cancelled() => return,
                changed = changes.changed() => {
                    if changed.is_err() {
                        return;
                    }
                    self.peers_changed().await;
                }
                Some((group, why)) = self.nudged.recv() => match why {
                    Nudge::NoLeader => self.nudged(group),
                    Nudge::Refused => self.refused(group),
                },
                () = tokio::time::sleep_until(wake) => {
                    self.elect_due().await;
                    if Instant::now() >= sweep_at {
                        self.sweep().await;
                        self.repeat_announcements().await;
                        sweep_at = Instant::now() + SWEEP;
                    }
                }
            }
        }
    }

    async fn peers_changed(&mut self) {
        for (broker, health) in self.links.liveness.all() {
            let now = LastSeen { verdict: health.verdict, starts: health.starts, links: health.links };
            let before = self.peers.insert(broker, now);
            let died = now.verdict == Verdict::Dead && before.is_none_or(|b| b.verdict != Verdict::Dead);
            let restarted = before.is_some_and(|b| b.starts > 0 && now.starts > b.starts);
            let linked = before.is_none_or(|b| now.links > b.links) && now.links > 0;
            if died || restarted {
                self.broker_lost(broker, restarted);
            }
            if linked {
                let opened = Instant::now();
                let unacked = self.announce_leaders(broker, Duration::ZERO).await;
                self.new_links.insert(broker, NewLink { opened, unacked, progressed: opened });
            }
        }
        self.elect_due().await;
    }

    /// Schedules elections for the groups that were led by a broker that died or restarted.
    fn broker_lost(&mut self, broker: BrokerId, restarted: bool) {
        let mut count = 0_u32;
        for (group, port) in self.links.ports.all() {
            let summary = port.summary();
            if summary.leading || summary.leader.is_none_or(|(_, at)| at != broker) {
                continue;
            }
            if restarted {
                self.links.note_lost_leader(group, summary.term);
            }
            if self.needs_leader(group, &summary) {
                self.watched.remove(&group);
                self.watch(group, &summary);
                count += 1;
            }
        }
        if count > 0 {
            tracing::info!(broker = %broker, groups = count, restarted, "scheduling elections for groups led by a lost broker");
        }
    }

    /// Sends a heartbeat and resumes replication in each locally led group whose replica on `broker` has not
    /// responded within `window`. Returns the number of such groups.
    async fn announce_leaders(&self, broker: BrokerId, window: Duration) -> usize {
        let mut led: Vec<(Arc<RunningGroup>, Vec<u64>)> = Vec::new();
        for (_, port) in self.links.ports.all() {
            let summary = port.summary();
            let there: Vec<u64> = summary
                .members
                .iter()
                .filter(|(_, at, _)| *at == broker)
                .map(|(replica, _, _)| replica.0)
                .filter(|replica| window.is_zero() || !port.acked_within(*replica, window))
                .collect();
            if summary.leading && !there.is_empty() {
                led.push((port, there));
            }
        }
        let announced = led.len();
        in_batches(led, |(port, there)| async move {
            port.reset_backoff(there).await;
            port.beat().await;
        })
        .await;
        announced
    }

    /// Repeats the heartbeats that newly connected brokers have not acknowledged.
    async fn repeat_announcements(&mut self) {
        for (broker, link) in std::mem::take(&mut self.new_links) {
            if link.unacked == 0 || link.progressed.elapsed() > ANNOUNCE_TIMEOUT || self.links.is_dead(broker)
            {
                continue;
            }
            let unacked = self.announce_leaders(broker, link.opened.elapsed()).await;
            let progressed = if unacked < link.unacked { Instant::now() } else { link.progressed };
            self.new_links.insert(broker, NewLink { unacked, progressed, ..link });
        }
    }

    /// Schedules a fast retry if the only other live voter rejected the vote request.
    fn refused(&mut self, group: u64) {
        let summary = self.links.ports.get(group).map(|port| port.summary());
        let Some((summary, lost)) = summary.zip(self.watched.get(&group).map(|watched| watched.lost)) else {
            return;
        };
        // With more voters, one rejection is not decisive, and a new attempt would abort the current one.
        if self.candidates(&summary, lost).len() > 2 {
            return;
        }
        let wait = ASK_AGAIN_MS + self.links.seams.random.range(0..ASK_AGAIN_MS);
        if let Some(watched) = self.watched.get_mut(&group) {
            watched.ask_again(Instant::now() + Duration::from_millis(wait));
        }
    }

    fn nudged(&mut self, group: u64) {
        let Some(port) = self.links.ports.get(group) else { return };
        let summary = port.summary();
        if !self.needs_leader(group, &summary) {
            return;
        }
        let Some(lost) = self.watched.get(&group).map(|watched| watched.lost) else {
            self.watch(group, &summary);
            return;
        };
        // The group is known to have been leaderless for a while, so this replica tries now. A candidate
        // triggers all voters with a longer log at the same time, so the highest-ranked one gets a head
        // start; otherwise they would split the vote every time. With at most two live voters, no delay is
        // needed.
        let wait = match self.candidates(&summary, lost).len() {
            0..=2 => 0,
            _ => RETRY_MS / 8 + self.behind(&summary, lost) + self.links.seams.random.range(0..RETRY_MS / 8),
        };
        if let Some(watched) = self.watched.get_mut(&group) {
            watched.due = watched.due.min(Instant::now() + Duration::from_millis(wait));
        }
    }

    /// Finds stopped groups, stuck leadership transfers, and leaderless groups that no other trigger
    /// reported.
    async fn sweep(&mut self) {
        let mut stuck = Vec::new();
        for (group, port) in self.links.ports.all() {
            let summary = port.summary();
            if let Some(reason) = &summary.fatal {
                let stopped = format!("raft group {} stopped: {reason}", RaftGroupId(group));
                self.links.seams.fatal.stop(stopped);
            }
            if summary.stuck {
                let group = RaftGroupId(group);
                tracing::warn!(group = %group, "leadership transfer is stuck; stepping down");
                stuck.push(port);
            } else if self.needs_leader(group, &summary) {
                self.watch(group, &summary);
            }
        }
        in_batches(stuck, |port| async move { port.step_down().await }).await;
    }

    fn needs_leader(&self, group: u64, summary: &GroupSummary) -> bool {
        if summary.leading
            || summary.fatal.is_some()
            || !summary.voters().any(|(replica, _)| replica == summary.me)
        {
            return false;
        }
        match summary.leader {
            None => true,
            Some((_, broker)) => self.links.is_dead(broker) || self.links.lost_leader(group, summary.term),
        }
    }

    fn watch(&mut self, group: u64, summary: &GroupSummary) {
        if self.watched.contains_key(&group) {
            return;
        }
        let lost = summary.leader.map(|(replica, _)| replica);
        let rank = self.rank(summary, lost);
        let newborn = summary.term == 0;
        let wait = match (newborn, lost) {
            // In term 0, only the replica that initialized the group has a membership, so it need not wait.
            (true, _) => Duration::ZERO,
            (false, Some(_)) => self.stagger(rank),
            (false, None) => WAIT_FOR_LEADER + self.stagger(rank),
        };
        let skips_pre_vote = newborn || lost.is_some();
        self.watched.insert(
            group,
            Watched { due: Instant::now() + wait, attempts: 0, asked_again: 0, skips_pre_vote, lost },
        );
    }

    /// Returns the live voters in rank order. The order starts at the previous leader's ID and wraps around,
    /// so that the groups of a dead broker are spread over the remaining brokers.
    fn candidates(&self, summary: &GroupSummary, lost: Option<ReplicaId>) -> Vec<ReplicaId> {
        let mut line: Vec<ReplicaId> = summary
            .voters()
            .filter(|(replica, broker)| *replica == summary.me || self.links.is_alive(*broker))
            .map(|(replica, _)| replica)
            .collect();
        line.sort_by_key(|replica| (lost.is_some_and(|lost| *replica < lost), *replica));
        line
    }

    /// Position of this replica among the live candidates.
    fn rank(&self, summary: &GroupSummary, lost: Option<ReplicaId>) -> usize {
        let line = self.candidates(summary, lost);
        line.iter().position(|replica| *replica == summary.me).unwrap_or(0)
    }

    /// Returns how long this replica waits for higher-ranked candidates, in milliseconds.
    fn behind(&self, summary: &GroupSummary, lost: Option<ReplicaId>) -> u64 {
        u64::try_from(self.rank(summary, lost)).unwrap_or(0) * BEHIND_MS
    }

    fn stagger(&self, rank: usize) -> Duration {
        let base = STAGGER.get(rank).or(STAGGER.last()).copied().unwrap_or(0);
        let jitter = if rank == 0 { 0 } else { self.links.seams.random.range(0..100) };
        Duration::from_millis(base + jitter)
    }

    /// Starts the elections that are due.
    async fn elect_due(&mut self) {
        let now = Instant::now();
        let due: Vec<u64> =
            self.watched.iter().filter(|(_, watched)| watched.due <= now).map(|(group, _)| *group).collect();
        let mut elections: Vec<(Arc<RunningGroup>, bool)> = Vec::new();
        for group in due {
            elections.extend(self.consider(group, now));
        }
        in_batches(elections, |(port, pre)| async move { port.elect(pre).await }).await;
    }

    /// Decides whether a pending group starts an election now. If so, returns the group and whether to run a
    /// pre-vote first.
    fn consider(&mut self, group: u64, now: Instant) -> Option<(Arc<RunningGroup>, bool)> {
        let port = self.links.ports.get(group);
        let summary = port.as_ref().map(|port| port.summary());
        let (Some(port), Some(summary)) = (port, summary.filter(|summary| self.needs_leader(group, summary)))
        else {
            self.watched.remove(&group);
            self.links.adopted(group);
            return None;
        };
        let behind = self.watched.get(&group).map_or(0, |watched| self.behind(&summary, watched.lost));
        let jitter = self.links.seams.random.range(0..80);
        let quorum = self.has_quorum(&summary);
        let outranked = self.links.is_outranked(group, STAND_BACK);
        let watched = self.watched.get_mut(&group)?;
        if outranked {
            watched.due = now + STAND_BACK / 2;
            return None;
        }
        // Two replicas that restart together could elect one of themselves even though they were fenced in
        // the meantime, so wait for current metadata.
        if group != RaftGroupId::METADATA.0 && self.links.awaits_news() {
            watched.due = now + Duration::from_millis(RETRY_MS / 2);
            return None;
        }
        if !quorum {
            // Without a quorum, an election only increases the term. Once a quorum is reachable again, it may
            // already follow a leader that this broker does not know about. That leader must not be deposed
            // without a pre-vote.
            watched.skips_pre_vote = false;
            watched.due = now + Duration::from_millis(RETRY_MS + jitter);
            return None;
        }
        let pre = !watched.skips_pre_vote || watched.attempts >= ATTEMPTS_WITHOUT_PRE_VOTE;
        watched.due = now + Duration::from_millis((RETRY_MS << watched.attempts.min(4)) + behind + jitter);
        watched.attempts += 1;
        tracing::debug!(group = %RaftGroupId(group), attempt = watched.attempts, pre, "starting election");
        Some((port, pre))
    }

    fn has_quorum(&self, summary: &GroupSummary) -> bool {
        let all = summary.voters().count();
        let alive = summary
            .voters()
            .filter(|(replica, broker)| *replica == summary.me || self.links.is_alive(*broker))
            .count();
        alive > all / 2
    }
}

async fn in_batches<T, F: Future<Output = ()>>(work: Vec<T>, begin: impl Fn(T) -> F) {
    let mut work = work.into_iter().peekable();
    while work.peek().is_some() {
        let batch = join_all(work.by_ref().take(BATCH).map(&begin));
        let _ = tokio::time::timeout(ENQUEUE_DEADLINE, batch).await;
        if work.peek().is_some() {
            tokio::time::sleep(BATCH_PAUSE).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refused_candidate_asks_again_soon_and_not_for_ever() {
        let now = Instant::now();
        let late = now + Duration::from_secs(1);
        let mut watched =
            Watched { due: late, attempts: 1, asked_again: 0, skips_pre_vote: true, lost: None };
        for _ in 0..ASKED_AGAIN_MAX {
            watched.ask_again(now);
            assert_eq!((watched.due, watched.attempts), (now, 0));
            (watched.due, watched.attempts) = (late, 1);
        }
        watched.ask_again(now);
        assert_eq!((watched.due, watched.attempts), (late, 1));
        let mut careful = Watched { asked_again: 0, skips_pre_vote: false, ..watched };
        careful.ask_again(now);
        assert_eq!(careful.due, late, "the leader may still be alive");
    }
}
