//! The broker's core: Raft groups, cluster metadata, partitions and consumer groups. Request semantics are
//! defined in the `api` crate.
//!
//! The modules are layered, and each may use only those listed before it: [`chunked_map`], [`runtime`],
//! [`offset_gaps`], [`config`], [`raft`], [`group`], [`queue`], [`transaction`], [`schema`], [`metadata`], [`security`],
//! [`partition`].
//!
//! **Design rules** (numbered as in `docs/architecture.md`):
//!
//! 1. Dependencies point downward.
//! 2. Semantics are defined once, in `api` and below.
//! 3. Disk, clock, network and tasks are injected through [`runtime`].
//! 4. State machines are pure.
//! 5. Data is durable before it is visible.

pub mod chunked_map;
pub mod config;
pub mod group;
pub mod metadata;
pub mod offset_gaps;
pub mod partition;
pub mod queue;
pub mod raft;
pub mod runtime;
pub mod schema;
pub mod security;
pub mod transaction;
