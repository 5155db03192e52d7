//! Replica membership and catch-up: the ISR, reassignments, leadership transfers and snapshots.

pub(crate) mod isr;
pub(crate) mod isr_report;
pub(crate) mod leader_report;
pub(crate) mod leader_transfer_backoff;
pub(crate) mod learner_disk_full;
pub(crate) mod reassignment;
pub(crate) mod snapshot;
pub(crate) mod snapshot_install;
pub(crate) mod throttle;
