//! REST handlers that read records: pages, searches and server-sent events.

pub(crate) mod backward_search;
pub(crate) mod cursor;
pub(crate) mod filtered_record_commits;
pub(crate) mod partition_read_state;
pub(crate) mod pending_timestamp_lookups;
pub(crate) mod read;
pub(crate) mod read_options;
pub(crate) mod reader;
pub(crate) mod sse;
