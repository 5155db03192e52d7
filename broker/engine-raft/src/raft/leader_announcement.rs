//! Tracks which replicas on a newly connected broker have not heard from their leaders on this broker yet.
//!
//! A restarted broker rejects heartbeats for groups that it has not opened yet, so the leaders repeat them.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use wire::ids::BrokerId;

use super::running_group::{RunningGroup, RunningGroupTable};

/// The leaders give up when no further replica has responded for this long: the remaining ones are probably lost.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// The replicas on one broker that have not responded to their local leaders since its link opened.
pub(super) struct LeaderAnnouncement {
    started_at: Instant,
    /// Pairs of a group ID and a replica ID.
    silent_replicas: Vec<(u64, u64)>,
    last_response: Instant,
}

impl LeaderAnnouncement {
    /// Starts an announcement to all replicas on `broker` whose groups this broker leads. A later leader needs
    /// none, because it retries its first entry until every replica has it.
    pub(super) fn new(groups: &RunningGroupTable, broker: BrokerId) -> Self {
        let mut silent_replicas = Vec::new();
        for (group, running) in groups.all() {
            let summary = running.summary();
            let members = summary.members.iter().filter(|(_, host, _)| summary.is_leader && *host == broker);
            silent_replicas.extend(members.map(|(replica, _, _)| (group, replica.0)));
        }
        let now = Instant::now();
        Self { started_at: now, silent_replicas, last_response: now }
    }

    /// Returns each replica that has not responded, with its group.
    pub(super) fn recipients(&self, groups: &RunningGroupTable) -> Vec<(Arc<RunningGroup>, u64)> {
        let with_group = |(group, replica): &(u64, u64)| Some((groups.get(*group)?, *replica));
        self.silent_replicas.iter().filter_map(with_group).collect()
    }

    /// Forgets the replicas that need no further heartbeat. Returns true if the announcement continues at `now`.
    ///
    /// Only a response prolongs it. A broker that lost its disk has its replicas removed one by one, and
    /// heartbeats to all remaining ones would make the time for that quadratic in their number.
    pub(super) fn update(&mut self, groups: &RunningGroupTable, now: Instant) -> bool {
        self.silent_replicas.retain(|(group, replica)| {
            let Some(running) = groups.get(*group) else { return false };
            if running.acked_within(*replica, self.started_at.elapsed()) {
                self.last_response = now;
                return false;
            }
            let summary = running.summary();
            summary.is_leader && summary.members.iter().any(|(member, _, _)| member.0 == *replica)
        });
        !self.silent_replicas.is_empty() && now.duration_since(self.last_response) <= RESPONSE_TIMEOUT
    }
}
