//! Integration tests of the write-ahead log.

#![allow(
    clippy::unwrap_used,
    clippy::cast_possible_truncation,
    reason = "tests should panic on unexpected errors"
)]

mod common;
mod corruption;
mod crash;
mod missing_data;
mod openraft_suite;
mod resource_exhaustion;
#[path = "common/sim.rs"]
mod sim;
mod wal;
