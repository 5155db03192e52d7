//! Opening, replacing and removing replicas to match the metadata image.

pub(crate) mod corruption;
pub(crate) mod initial_offset;
pub(crate) mod open;
pub(crate) mod reconcile;
pub(crate) mod retired_replica_cleanup;
pub(crate) mod unclean_recovery;
