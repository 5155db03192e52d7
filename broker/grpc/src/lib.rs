//! The gRPC frontend: the `altair.v1` services, health checking and reflection. It only converts messages;
//! all requests are handled by `api`.

mod admin;
mod backup;
mod broker;
mod config;
mod context;
mod convert;
mod deadline;
mod flow_control;
mod groups;
mod limits;
mod produce_stream;
mod queues;
mod security;
mod server;
mod service;
mod transactions;

pub use config::GrpcConfig;
pub use server::frontend;
