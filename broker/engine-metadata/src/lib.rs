//! The middle layers of the `engine` crate, which re-exports them and states the design rules. They hold the replicated
//! state other than records, and are optimized for size.
//!
//! Each module may use only `engine_raft` and the modules listed before it: [`chunked_map`], [`offset_gaps`], [`group`],
//! [`queue`], [`transaction`], [`schema`], [`metadata`], [`security`].

pub mod chunked_map;
pub mod group;
pub mod metadata;
pub mod offset_gaps;
pub mod queue;
pub mod schema;
pub mod security;
pub mod transaction;

use engine_raft::{config, raft, runtime};
