//! Integration tests of the partition log.

#![expect(clippy::unwrap_used, reason = "a panic in a test helper fails the calling test")]

mod catch_up;
mod common;
mod compaction;
mod corruption;
mod crash;
mod model;
mod prefix_removal;
mod producers;
mod real_files;
mod resource_exhaustion;
mod segment_extension;
mod segment_limit;
mod size_retention;
mod tiering;
mod wal_links;
mod write_once;
