//! Transaction state of a partition, and the entries and markers that change it.

pub(super) mod aborted_limit;
pub(crate) mod control_entries;
pub(crate) mod marker_writer;
pub(crate) mod send_history;
pub(crate) mod state;
