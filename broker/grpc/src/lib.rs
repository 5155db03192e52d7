//! The gRPC frontend: the `altair.v1` services, health checking and reflection. It only converts messages;
//! all requests are handled by `api`.

mod admin;
mod backup;
mod broker_service;
mod config;
mod convert;
mod crons;
mod deadline;
mod excess_connection;
mod flow_control_windows;
mod groups;
mod key_batches;
mod key_listing;
mod middleware;
mod mirror_replication;
mod mirrors;
mod produce_stream;
mod provisioning;
mod queues;
mod receive_flow_control;
mod request_context;
mod schemas;
mod scrubs;
mod security;
mod server;
mod shared_service_impl;
mod stream_framing;
mod transactions;

pub use config::GrpcConfig;
pub use server::frontend;
