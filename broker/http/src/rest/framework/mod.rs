//! Request parsing, the operation table and OpenAPI generation, shared by all REST handlers.

pub(crate) mod argument_lookup;
pub(crate) mod csrf;
pub(crate) mod deprecation;
pub(crate) mod json_body_parser;
pub(crate) mod openapi;
pub(crate) mod operation_definition;
pub(crate) mod preconditions;
pub(crate) mod query_params;
pub(crate) mod time_format;
pub(crate) mod warning_header;
