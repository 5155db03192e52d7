//! The read path of a replica: fetches, the high watermark and offset lookups.

pub(crate) mod client_fetch_stats;
pub(crate) mod high_watermark;
pub(crate) mod log_queries;
pub(crate) mod read;
pub(crate) mod request;
