//! What a dispatcher knows about its crash suspects, beyond the state of each record.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::queue::Backoff;

#[derive(Debug, Default)]
pub(super) struct CrashSuspects {
    /// The suspects that are due.
    pub(super) waiting: BTreeSet<u64>,
    /// When `waiting` was last checked for overdue suspects.
    pub(super) checked_ms: i64,
    /// The delay after a crash for which a record is blamed.
    pub(super) backoff: Backoff,
    pub(super) has_dead_letter_topic: bool,
    /// Where the search for the next suspect starts.
    pub(super) next_offset: u64,
    /// The lease that each worker runs alone.
    pub(super) isolated: BTreeMap<Arc<str>, IsolatedLease>,
    pub(super) has_isolating_workers: bool,
    pub(super) admitted: Option<AdmittedCrashSuspect>,
    pub(super) expired_workers: BTreeSet<Arc<str>>,
}

/// A suspect's lease, and the period in which its worker runs nothing else.
#[derive(Debug, Clone, Copy)]
pub(super) struct IsolatedLease {
    pub(super) offset: u64,
    pub(super) lease: u64,
    pub(super) until_ms: i64,
    /// When the worker was last known to be alive, or `None` until a renewal proves that it has received the suspect.
    pub(super) reported_ms: Option<i64>,
    /// The length of one step of the grace period that follows the lease.
    pub(super) grace_step_ms: u32,
    /// How many of those steps have begun since the worker was last known to be alive.
    pub(super) grace_steps: u32,
}

/// The paced record that was last made ready.
#[derive(Debug, Clone, Copy)]
pub(super) struct AdmittedCrashSuspect {
    pub(super) offset: u64,
    /// When the next one may follow, or `None` until this one is leased.
    pub(super) next_ms: Option<i64>,
}
