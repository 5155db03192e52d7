//! Opening, replacing and removing replicas to match the metadata image.

pub(crate) mod corrupt_replica_replacement;
pub(crate) mod gap_report;
pub(super) mod group_initialization;
pub(crate) mod initial_offset;
pub(crate) mod open_replica;
pub(crate) mod reconcile;
mod replica_quarantine;
pub(crate) mod retired_replica_cleanup;
mod skip_offsets;
pub(crate) mod unclean_recovery;
pub(crate) mod unclean_start;
pub(crate) mod unclean_start_state;
