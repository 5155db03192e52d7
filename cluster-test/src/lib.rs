//! Test infrastructure for multi-broker clusters and fault injection, using real processes, sockets and
//! kills.
//!
//! The tests are in `tests/`: `tidy` lints the source tree and `cluster` starts brokers. `src/bin/perf`
//! measures the numbers in the README and `docs/performance.md`. `sim` is the deterministic simulator, and
//! `invariant` contains the invariants that it checks during a run.

pub mod chaos;
mod exactly_once_workload;
pub mod harness;
pub mod invariant;
pub mod sim;
