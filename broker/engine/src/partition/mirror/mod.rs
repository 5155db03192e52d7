//! The part of mirroring that runs in a partition: its write mode, and appending copied batches.

pub(crate) mod append_copy;
pub(crate) mod write_mode;
pub(crate) mod write_mode_sync;
