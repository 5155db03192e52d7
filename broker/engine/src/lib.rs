//! The broker's core: Raft groups, cluster metadata, partitions and consumer groups. Request semantics are
//! defined in the `api` crate.
//!
//! This crate defines [`partition`]. The layers below it are in [`engine_raft`] and [`engine_metadata`], so that they
//! compile in parallel. Other crates use them through the re-exports here.
//!
//! **Design rules** (numbered as in `docs/architecture.md`):
//!
//! 1. Dependencies point downward.
//! 2. Semantics are defined once, in `api` and below.
//! 3. Disk, clock, network and tasks are injected through [`runtime`].
//! 4. State machines are pure.
//! 5. Data is durable before it is visible.

pub mod partition;

pub use engine_metadata::{chunked_map, group, metadata, offset_gaps, queue, schema, security, transaction};
pub use engine_raft::{config, raft, runtime};
