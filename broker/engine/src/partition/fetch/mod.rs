//! The read path of a replica: fetches, the high watermark and offset lookups.

pub(crate) mod client_fetch_stats;
pub(crate) mod high_watermark;
pub(crate) mod log_reads;
pub(crate) mod log_requests;
pub(crate) mod read_ahead;
pub(crate) mod request_response_types;
