//! Replica membership and catch-up: the ISR, reassignments, leadership transfers and snapshots.

pub(crate) mod catch_up_scheduler;
pub(crate) mod group_reconfiguration;
pub(crate) mod isr_lag_calculation;
pub(crate) mod isr_report;
pub(crate) mod leader_balancing_gate;
pub(crate) mod leader_report;
pub(crate) mod leader_transfer;
pub(crate) mod leader_transfer_backoff;
pub(crate) mod learner_disk_full;
pub(crate) mod manifest_transfer;
pub(crate) mod segment_download;
mod segment_range_request;
pub(crate) mod snapshot_install;
pub(crate) mod snapshot_pins;
pub(crate) mod snapshot_transfer;
pub(crate) mod transfer_notice;
