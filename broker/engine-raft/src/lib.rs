//! The lowest layers of the `engine` crate, which re-exports them and states the design rules.
//!
//! Each module may use only those listed before it: [`runtime`], [`config`], [`raft`].

pub mod config;
pub mod raft;
pub mod runtime;
