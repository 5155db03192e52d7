//! The gRPC frontend: the `altair.v1` services, health checking and reflection. It only converts messages;
//! all requests are handled by `api`.

mod admin;
mod backup;
mod broker;
mod calls;
mod config;
mod context;
mod convert;
mod deadline;
mod groups;
mod limits;
mod produce_stream;
mod queues;
mod security;
mod server;
mod transactions;
mod with_workers;

pub use config::GrpcConfig;
pub use server::frontend;
