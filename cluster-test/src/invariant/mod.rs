//! Cluster invariants, checked during a run against the events that the brokers emit
//! ([`engine::runtime::ProbeEvent`]).
//!
//! Each invariant has its own file. A check has no side effects on the cluster: it receives each event
//! together with the state of the logs before that event (`ClusterLogs`) and reports violations. Unlike a
//! broker, it sees all replicas at once, so it detects problems that clients would notice much later or
//! never.
//!
//! To add an invariant, create a file for it and add a row to `InvariantChecker::default`. Its tests should
//! use `Scenario` to construct the violations that it must detect. If no existing event has the required
//! information, add a variant to `ProbeEvent` and emit it in the broker.

mod applied;
mod committed;
mod election_safety;
mod identical;
mod identity;
mod in_sync;
mod kept;
mod leader_completeness;
mod leases;
mod log_matching;
mod logs;
mod quorum;
#[cfg(test)]
#[path = "tests/story.rs"]
mod story;
mod wal_cover;
mod watermark;

use std::time::Duration;

use engine::runtime::ProbeEvent;

pub use in_sync::LAG_MAX;
use logs::Logs;

/// A probe event together with the broker and time at which it occurred.
#[derive(Debug, Clone, Copy)]
pub struct Sighting<'a> {
    /// ID of the broker that emitted the event.
    pub broker: u32,
    /// The broker's boot number, which increases with every restart.
    pub life: u64,
    /// Simulated time of the event.
    pub at: Duration,
    /// False once durable data on the broker's disk has been corrupted.
    pub sound: bool,
    /// The event itself.
    pub event: &'a ProbeEvent,
}

/// A safety property that must hold after every event.
trait Invariant: Send {
    /// Checks one event, which has not been applied to `logs` yet. The error describes the violation.
    fn see(&mut self, logs: &Logs, seen: &Sighting<'_>) -> Result<(), String>;
}

/// Lets a plain function act as an invariant if it needs no state other than the logs.
impl<F: FnMut(&Logs, &Sighting<'_>) -> Result<(), String> + Send> Invariant for F {
    fn see(&mut self, logs: &Logs, seen: &Sighting<'_>) -> Result<(), String> {
        self(logs, seen)
    }
}

/// Checks all invariants, and maintains the model of all replicas' logs that they need.
pub struct Invariants {
    logs: Logs,
    /// Each invariant with the name under which its violations are reported.
    all: Vec<(&'static str, Box<dyn Invariant>)>,
}

impl Default for Invariants {
    fn default() -> Self {
        let all: Vec<(&str, Box<dyn Invariant>)> = vec![
            ("election-safety", Box::new(election_safety::ElectionSafety::default())),
            ("log-matching", Box::new(log_matching::LogMatching::default())),
            ("leader-completeness", Box::new(leader_completeness::see)),
            ("committed-immutable", Box::new(committed::see)),
            ("committed-by-quorum", Box::new(quorum::see)),
            ("applied-committed", Box::new(applied::AppliedCommitted::default())),
            ("watermark-monotonic", Box::new(watermark::WatermarkMonotonic::default())),
            ("replicas-identical", Box::new(identical::ReplicasIdentical::default())),
            ("durable-kept", Box::new(kept::DurableKept::default())),
            ("wal-covered", Box::new(wal_cover::see)),
            ("replica-identity", Box::new(identity::see)),
            ("in-sync-near", Box::new(in_sync::InSyncNear::default())),
            ("leases-kept", Box::new(leases::LeasesKept::default())),
        ];
        Self { logs: Logs::default(), all }
    }
}

impl std::fmt::Debug for Invariants {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "InvariantChecker({})", self.all.len())
    }
}

impl Invariants {
    /// Checks an event against all invariants, then applies it to the logs. The error lists the violated
    /// invariants. After an error, further results are unreliable.
    pub fn see(&mut self, seen: &Sighting<'_>) -> Result<(), String> {
        let mut broken = Vec::new();
        for (name, invariant) in &mut self.all {
            if let Err(what) = invariant.see(&self.logs, seen) {
                broken.push(format!("{name}: broker {}: {what}", seen.broker));
            }
        }
        self.logs.take(seen);
        if broken.is_empty() { Ok(()) } else { Err(broken.join("; ")) }
    }

    /// Records that a broker's disk was wiped.
    pub fn wiped(&mut self, broker: u32) {
        self.logs.wiped(broker);
    }
}
