//! REST handlers that read records: pages, searches and server-sent events.

pub(crate) mod backward_search;
pub(crate) mod cursor;
pub(crate) mod filtered_offsets;
pub(crate) mod partition_range;
pub(crate) mod pending_seeks;
pub(crate) mod read;
pub(crate) mod read_options;
pub(crate) mod reader;
pub(crate) mod sse;
