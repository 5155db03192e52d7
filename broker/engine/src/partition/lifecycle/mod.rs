//! Opening, replacing and removing replicas to match the metadata image.

pub(crate) mod corruption;
pub(crate) mod open;
pub(crate) mod reconcile;
pub(crate) mod restore_start;
pub(crate) mod retired;
pub(crate) mod unclean_recovery;
