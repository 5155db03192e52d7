//! Assembles a broker: its configuration, and the engine together with its protocol frontends as a [`node`].
//!
//! The broker's logic is in the `engine` crate. Each frontend (gRPC, HTTP, Kafka) is a separate crate built
//! on the `api` crate.

pub mod config;
mod disk_encryption;
pub mod frontends;
mod http_client;
mod jwks_refresh;
pub mod logging;
pub mod node;
mod sso_client;
pub mod tls_cert_reloading;
mod trace_export;
