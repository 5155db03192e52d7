//! Integration tests of the write-ahead log.

#![allow(
    clippy::unwrap_used,
    clippy::cast_possible_truncation,
    reason = "tests should panic on unexpected errors"
)]

mod common;
mod corruption;
mod crash;
mod erasure;
mod fair_queue;
mod missing_data;
mod openraft_suite;
mod relocation;
mod resource_exhaustion;
#[path = "common/sim.rs"]
mod sim;
mod wal;
