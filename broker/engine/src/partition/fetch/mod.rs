//! The read path of a replica: fetches, the high watermark and offset lookups.

pub(crate) mod client_fetch_stats;
pub(crate) mod fetch_and_list_offsets;
pub(crate) mod high_watermark;
pub(crate) mod log_queries_and_admin;
pub(crate) mod request_response_types;
