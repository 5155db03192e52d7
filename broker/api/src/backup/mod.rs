//! The requests that only backups, restores and mirrors need.

pub(crate) mod reads;
pub(crate) mod restore;
