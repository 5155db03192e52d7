//! Request parsing, the operation table and OpenAPI generation, shared by all REST handlers.

pub(crate) mod body;
pub(crate) mod csrf;
pub(crate) mod lookup;
pub(crate) mod openapi;
pub(crate) mod operation;
pub(crate) mod query;
pub(crate) mod time_format;
