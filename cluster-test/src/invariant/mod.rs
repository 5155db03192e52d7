//! Cluster invariants, checked during a run against the events that the brokers emit
//! ([`engine::runtime::InternalBrokerEvent`]).
//!
//! Each invariant has its own file. A check has no side effects on the cluster: it receives each event
//! together with the state of the logs before that event (`ClusterRaftLogModel`) and reports violations. Unlike a
//! broker, it sees all replicas at once, so it detects problems that clients would notice much later or
//! never.
//!
//! To add an invariant, create a file for it and add a row to `InvariantChecker::default`. Its tests should
//! use `InvariantFixture` to construct the violations that it must detect. If no existing event has the required
//! information, add a variant to `InternalBrokerEvent` and emit it in the broker.

mod applies_only_committed;
mod commit_requires_quorum;
mod committed_immutable;
mod election_safety;
mod invariant_trait;
mod isr_lag;
mod leader_completeness;
mod log_matching;
mod log_model;
mod monotonic_high_watermark;
mod observed_event;
mod recovery_keeps_durable_state;
mod replica_identity;
mod replicas_identical;
#[cfg(test)]
#[path = "tests/scenario.rs"]
mod scenario;
mod session_leases;
mod wal_retention;

use invariant_trait::Invariant;
pub use isr_lag::MAX_REPLICA_LAG;
use log_model::ClusterRaftLogModel;
pub use observed_event::ObservedEvent;

/// Checks all invariants, and maintains the model of all replicas' logs that they need.
pub struct InvariantChecker {
    logs: ClusterRaftLogModel,
    /// Each invariant with the name under which its violations are reported.
    invariants: Vec<(&'static str, Box<dyn Invariant>)>,
}

impl Default for InvariantChecker {
    fn default() -> Self {
        let invariants: Vec<(&str, Box<dyn Invariant>)> = vec![
            ("election-safety", Box::new(election_safety::ElectionSafety::default())),
            ("log-matching", Box::new(log_matching::LogMatching::default())),
            ("leader-completeness", Box::new(leader_completeness::check)),
            ("committed-immutable", Box::new(committed_immutable::check)),
            ("committed-by-quorum", Box::new(commit_requires_quorum::check)),
            ("applied-committed", Box::new(applies_only_committed::ApplyCommittedInvariant::default())),
            (
                "watermark-monotonic",
                Box::new(monotonic_high_watermark::MonotonicWatermarkInvariant::default()),
            ),
            ("replicas-identical", Box::new(replicas_identical::IdenticalReplicasInvariant::default())),
            ("durable-kept", Box::new(recovery_keeps_durable_state::DurabilityInvariant::default())),
            ("wal-covered", Box::new(wal_retention::check)),
            ("replica-identity", Box::new(replica_identity::check)),
            ("in-sync-near", Box::new(isr_lag::IsrLagBoundInvariant::default())),
            ("leases-kept", Box::new(session_leases::SessionLeaseInvariant::default())),
        ];
        Self { logs: ClusterRaftLogModel::default(), invariants }
    }
}

impl std::fmt::Debug for InvariantChecker {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "InvariantChecker({})", self.invariants.len())
    }
}

impl InvariantChecker {
    /// Checks an event against all invariants, then applies it to the logs. The error lists the violated
    /// invariants. After an error, further results are unreliable.
    pub fn observe(&mut self, observed: &ObservedEvent<'_>) -> Result<(), String> {
        let mut violations = Vec::new();
        for (name, invariant) in &mut self.invariants {
            if let Err(violation) = invariant.check(&self.logs, observed) {
                violations.push(format!("{name}: broker {}: {violation}", observed.broker));
            }
        }
        self.logs.apply(observed);
        if violations.is_empty() { Ok(()) } else { Err(violations.join("; ")) }
    }

    /// Records that a client deleted the topic of a Raft group, so that its voters may be deleted.
    pub fn on_topic_deleted(&mut self, group: u64) {
        self.logs.deleted_groups.insert(group);
    }

    /// Records that a broker's disk was wiped.
    pub fn on_disk_wiped(&mut self, broker: u32) {
        self.logs.on_disk_wiped(broker);
    }
}
