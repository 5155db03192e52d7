//! The in-sync replicas (ISR) as the leader sees them: voters whose log is close enough to the leader's own.
//!
//! The ISR is for operators, metrics and `min.insync.replicas`; it never decides a commit. This module only
//! computes it; `isr_report` supplies Raft's replication progress and reports changes.

use std::collections::{BTreeSet, VecDeque};

use mutant::Mutant;
use wire::ids::ReplicaId;

use crate::config::ReplicationConfig;

/// How far behind a voter may be and still count as in sync.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LagLimits {
    /// Maximum total size of the entries that the voter is known to be missing.
    pub max_bytes: u64,
    /// Maximum time since the voter last had all of the leader's entries.
    pub max_ms: u64,
}

/// Returns the lag limits from the configuration.
pub(crate) fn lag_limits(config: &ReplicationConfig) -> LagLimits {
    LagLimits { max_bytes: config.lag_max_bytes, max_ms: config.lag_max_ms }
}

/// The end of the leader's log at one point in time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct LeaderLogEndSample {
    /// Monotonic time in milliseconds.
    at_ms: u64,
    /// Last index of the leader's log.
    last_index: u64,
    /// Total bytes proposed until then, counted from an arbitrary start.
    bytes: u64,
}

/// A voter's replication progress, as reported by Raft.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct VoterProgress {
    /// The voter's replica id.
    pub replica: ReplicaId,
    /// Last index known to be on its disk; `None` if unknown in this term.
    pub matched: Option<u64>,
    /// False if the voter's broker is considered dead, or has rejoined with a different disk.
    pub alive: bool,
}

/// Maximum number of samples. With one sample per 200 ms they cover about 100 seconds of continuous writes,
/// ten times the default `replica.lag_max_ms`. Beyond that, the oldest sample is dropped.
const SAMPLES_MAX: usize = 512;

/// History of a leader's log in one term, from which the followers' lag in bytes and in time is computed.
#[derive(Debug, Clone)]
pub(crate) struct LeaderLogEndHistory {
    samples: VecDeque<LeaderLogEndSample>,
    /// Voters that were in sync when this leadership began and have been alive since. They get a grace period
    /// of `max_ms` to report their progress.
    initial_isr: BTreeSet<ReplicaId>,
    started_ms: u64,
}

impl LeaderLogEndHistory {
    /// Starts the history of a new leader. Members of `initial_isr`, the previous leader's ISR, stay in sync
    /// for a grace period of `max_ms`, because a new leader does not know its followers' progress yet. A
    /// member that was offline in the meantime may have missed entries, and is in sync only once it has
    /// caught up.
    #[must_use]
    pub(crate) fn new(now_ms: u64, initial_isr: BTreeSet<ReplicaId>) -> Self {
        Self { samples: VecDeque::new(), initial_isr, started_ms: now_ms }
    }

    /// Records the current state of the leader's log: its last index and the bytes proposed so far.
    pub(crate) fn sample(&mut self, now_ms: u64, last_index: u64, bytes: u64) {
        let sample = LeaderLogEndSample { at_ms: now_ms, last_index, bytes };
        let before = self.samples.back().map_or(0, |last| last.last_index);
        assert!(before <= last_index, "a leader never truncates its own log");
        match self.samples.back_mut() {
            // While the log is idle, only the first sample of that state is kept. A voter's lag is counted
            // from the moment at which it fell behind.
            Some(last) if last.last_index == last_index => {}
            _ => self.samples.push_back(sample),
        }
        if self.samples.len() > SAMPLES_MAX {
            self.samples.pop_front();
        }
    }

    /// The voters that are in sync now. The leader itself must be among `voters` and is always in sync.
    pub(crate) fn in_sync(
        &mut self,
        now_ms: u64,
        leader: ReplicaId,
        voters: &[VoterProgress],
        limits: LagLimits,
    ) -> Vec<ReplicaId> {
        for offline in voters.iter().filter(|voter| !voter.alive) {
            self.initial_isr.remove(&offline.replica);
        }
        let mut in_sync: Vec<ReplicaId> = voters
            .iter()
            .filter(|voter| voter.replica == leader || self.is_in_sync(now_ms, voter, limits))
            .map(|voter| voter.replica)
            .collect();
        in_sync.sort_unstable();
        in_sync
    }

    fn is_in_sync(&self, now_ms: u64, voter: &VoterProgress, limits: LagLimits) -> bool {
        if mutant::is_active(Mutant::IsrIgnoresLag) {
            return true;
        }
        if !voter.alive {
            return false;
        }
        let Some(matched) = voter.matched else {
            return self.initial_isr.contains(&voter.replica)
                && now_ms.saturating_sub(self.started_ms) <= limits.max_ms;
        };
        // The first sample that is ahead of the voter shows how long and by how many bytes it is behind.
        let mut samples = self.samples.iter().enumerate();
        let Some((position, ahead)) = samples.find(|(_, sample)| sample.last_index > matched) else {
            return true;
        };
        // If the voter is missing entries from before the first sample, its lag is unknown: a new replica may
        // be missing almost everything. Only members of the initial ISR are known to be close.
        if position == 0 && !self.initial_isr.contains(&voter.replica) {
            return false;
        }
        // Only the bytes after that sample are certainly missing. Of the earlier ones, the voter may lack
        // just one entry in flight, and a busy partition writes more than `max_bytes` between two samples.
        let lag_bytes = self.samples.back().map_or(0, |last| last.bytes.saturating_sub(ahead.bytes));
        lag_bytes <= limits.max_bytes && now_ms.saturating_sub(ahead.at_ms) <= limits.max_ms
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const LIMITS: LagLimits = LagLimits { max_bytes: 1000, max_ms: 10_000 };
    const LEADER: ReplicaId = ReplicaId(1);
    const OTHER: ReplicaId = ReplicaId(2);

    fn voters(matched: Option<u64>, alive: bool) -> Vec<VoterProgress> {
        vec![
            VoterProgress { replica: LEADER, matched: Some(u64::MAX), alive: true },
            VoterProgress { replica: OTHER, matched, alive },
        ]
    }

    #[test]
    fn caught_up_voter_stays_in_sync_while_log_is_idle() {
        let mut history = LeaderLogEndHistory::new(0, BTreeSet::new());
        history.sample(0, 5, 100);
        history.sample(900_000, 5, 100);
        assert_eq!(history.in_sync(900_000, LEADER, &voters(Some(5), true), LIMITS), [LEADER, OTHER]);
    }

    #[test]
    fn voter_over_byte_lag_limit_leaves_isr_before_the_time_limit() {
        let mut history = LeaderLogEndHistory::new(0, BTreeSet::new());
        history.sample(0, 5, 50);
        history.sample(200, 6, 100);
        history.sample(400, 9, 1101);
        assert_eq!(history.in_sync(400, LEADER, &voters(Some(5), true), LIMITS), [LEADER]);
        assert_eq!(history.in_sync(400, LEADER, &voters(Some(9), true), LIMITS), [LEADER, OTHER]);
    }

    #[test]
    fn voter_that_lacks_only_an_entry_in_flight_stays_in_sync_at_any_write_rate() {
        let mut history = LeaderLogEndHistory::new(0, BTreeSet::new());
        history.sample(0, 0, 0);
        for round in 1..100 {
            let (now_ms, last_index) = (round * 200, round * 500);
            history.sample(now_ms, last_index, round * 50 * LIMITS.max_bytes);
            let voters = voters(Some(last_index - 1), true);
            assert_eq!(history.in_sync(now_ms, LEADER, &voters, LIMITS), [LEADER, OTHER]);
        }
    }

    #[test]
    fn voter_over_time_lag_limit_leaves_isr() {
        let mut history = LeaderLogEndHistory::new(0, BTreeSet::new());
        history.sample(0, 5, 100);
        history.sample(1000, 6, 101);
        assert_eq!(history.in_sync(11_000, LEADER, &voters(Some(5), true), LIMITS), [LEADER, OTHER]);
        assert_eq!(history.in_sync(11_001, LEADER, &voters(Some(5), true), LIMITS), [LEADER]);
    }

    #[test]
    fn dead_broker_leaves_isr_and_leader_stays() {
        let mut history = LeaderLogEndHistory::new(0, BTreeSet::from([OTHER]));
        history.sample(0, 5, 100);
        assert_eq!(history.in_sync(1, LEADER, &voters(Some(5), false), LIMITS), [LEADER]);
    }

    #[test]
    fn new_leader_gives_previous_isr_a_grace_period() {
        let mut history = LeaderLogEndHistory::new(0, BTreeSet::from([OTHER]));
        history.sample(0, 5, 100);
        assert_eq!(history.in_sync(10_000, LEADER, &voters(None, true), LIMITS), [LEADER, OTHER]);
        assert_eq!(history.in_sync(10_001, LEADER, &voters(None, true), LIMITS), [LEADER]);
        let mut without_initial_isr = LeaderLogEndHistory::new(0, BTreeSet::new());
        assert_eq!(without_initial_isr.in_sync(1, LEADER, &voters(None, true), LIMITS), [LEADER]);
    }

    #[test]
    fn returning_voter_rejoins_isr_only_after_catching_up() {
        let mut history = LeaderLogEndHistory::new(0, BTreeSet::from([OTHER]));
        history.sample(0, 5, 100);
        assert_eq!(history.in_sync(200, LEADER, &voters(None, true), LIMITS), [LEADER, OTHER]);
        assert_eq!(history.in_sync(400, LEADER, &voters(None, false), LIMITS), [LEADER]);
        assert_eq!(
            history.in_sync(600, LEADER, &voters(None, true), LIMITS),
            [LEADER],
            "the voter has not reported any progress"
        );
        assert_eq!(history.in_sync(800, LEADER, &voters(Some(5), true), LIMITS), [LEADER, OTHER]);
    }

    #[test]
    fn new_replica_joins_isr_after_catching_up() {
        let mut history = LeaderLogEndHistory::new(0, BTreeSet::new());
        history.sample(0, 900, 5_000_000);
        assert_eq!(history.in_sync(1, LEADER, &voters(Some(3), true), LIMITS), [LEADER]);
        assert_eq!(history.in_sync(2, LEADER, &voters(Some(900), true), LIMITS), [LEADER, OTHER]);
        let mut after_an_election = LeaderLogEndHistory::new(0, BTreeSet::from([OTHER]));
        after_an_election.sample(0, 900, 5_000_000);
        assert_eq!(after_an_election.in_sync(1, LEADER, &voters(Some(899), true), LIMITS), [LEADER, OTHER]);
    }

    proptest! {
        #[test]
        fn more_progress_never_removes_voter_from_isr(
            steps in proptest::collection::vec((0u64..3000, 0u64..20, 0u64..500), 1..50),
            matched in 0u64..400, more in 0u64..100,
        ) {
            let mut history = LeaderLogEndHistory::new(0, BTreeSet::new());
            let (mut now, mut index, mut bytes) = (0, 0, 0);
            for (pause, entries, size) in steps {
                now += pause;
                index += entries;
                bytes += size * entries;
                history.sample(now, index, bytes);
            }
            let less = history.in_sync(now, LEADER, &voters(Some(matched), true), LIMITS);
            let ahead = history.in_sync(now, LEADER, &voters(Some(matched + more), true), LIMITS);
            prop_assert!(!less.contains(&OTHER) || ahead.contains(&OTHER));
        }
    }
}
