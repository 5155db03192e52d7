//! Transaction state of a partition, and the entries and markers that change it.

pub(crate) mod control_entries;
pub(crate) mod markers;
pub(crate) mod state;
