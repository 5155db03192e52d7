//! The HTTP frontend: REST, live streams, health checks, metrics and the web console, with one common error
//! format. Serves HTTP/1.1 with hyper over the injected network.
//!
//! This crate has no business logic: every response comes from `api`. Each resource is a file with a table of
//! [`Route`]s and their handlers, which take an [`HttpRequest`] and return an [`HttpResponse`]. Bodies can be
//! streamed in both directions, and a handler can upgrade the connection to another protocol.

mod allowed_hosts;
mod config;
mod connection_timeouts;
mod metrics_format_negotiation;
mod monitored_stream;
mod monitoring_routes;
mod problem_json;
mod registry_errors;
mod request;
mod response;
mod response_struct_macro;
mod rest;
mod router;
mod schema_registry;
mod server;
mod web_console;

pub use config::HttpConfig;
pub use request::{HttpRequest, RequestBody, RequestBodyReadError};
pub use response::{HttpResponse, ResponseBody, ResponseBodyStreamError, full_response, streaming_response};
pub use router::Route;
pub use server::{HttpServer, frontend};
