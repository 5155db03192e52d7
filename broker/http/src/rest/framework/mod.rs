//! Request parsing, the operation table and OpenAPI generation, shared by all REST handlers.

pub(crate) mod body;
pub(crate) mod csrf;
pub(crate) mod openapi;
pub(crate) mod operation;
pub(crate) mod query_params;
pub(crate) mod time_format;
pub(crate) mod topic_and_position_lookup;
