//! Invariants of the cluster, checked during a run with the events of its brokers
//! ([`engine::runtime::ProbeEvent`]).
//!
//! There is one file for each invariant. A check is pure: it sees each event with the logs as they were
//! before it (`Logs`) and reports violations. Unlike a broker, it sees every replica at once, so it finds
//! problems that clients would notice much later or never.
//!
//! A new one is a file with its name and a row in `Invariants::default`. Its tests plant what it must find,
//! with the stories of `story.rs`. What no event tells yet is a variant of `ProbeEvent` and one `note` in the
//! broker.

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

/// One event, and where it happened.
#[derive(Debug, Clone, Copy)]
pub struct Sighting<'a> {
    /// The broker.
    pub broker: u32,
    /// Number of the broker's current start.
    pub life: u64,
    /// Simulated time.
    pub at: Duration,
    /// False once durable bytes of its disk were destroyed.
    pub sound: bool,
    /// What happened.
    pub event: &'a ProbeEvent,
}

/// Something that must always hold.
trait Invariant: Send {
    /// Checks one event, which `logs` do not include yet; the error describes the violation.
    fn see(&mut self, logs: &Logs, seen: &Sighting<'_>) -> Result<(), String>;
}

/// One that remembers nothing but the logs.
impl<F: FnMut(&Logs, &Sighting<'_>) -> Result<(), String> + Send> Invariant for F {
    fn see(&mut self, logs: &Logs, seen: &Sighting<'_>) -> Result<(), String> {
        self(logs, seen)
    }
}

/// All invariants with the logs of all replicas.
pub struct Invariants {
    logs: Logs,
    /// With their names in reports.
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
    /// Applies an event. `Err` lists the violated invariants; later results are not reliable.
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

    /// Notes that a broker lost everything on its disk.
    pub fn wiped(&mut self, broker: u32) {
        self.logs.wiped(broker);
    }
}
