//! REST handlers that read records: pages, searches and server-sent events.

pub(crate) mod backward_search;
pub(crate) mod cursor;
pub(crate) mod filtered_record_commits;
pub(crate) mod multi_partition_reader;
mod partition_bounds;
pub(crate) mod partition_read_state;
pub(crate) mod pending_timestamp_lookups;
pub(crate) mod read_or_stream;
pub(crate) mod read_session;
pub(crate) mod sse;
