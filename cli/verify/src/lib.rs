//! Workloads, histories and consistency checks that verify whether a cluster upheld its guarantees.
//!
//! The simulator, the chaos harness and `altair-cli verify` run the same workload, record the same history
//! format and apply the same checks. [`history`] records client requests and responses, [`check`](mod@check)
//! finds anomalies in them, and [`report`] formats the result.

pub mod check;
pub mod history;
pub mod report;
pub mod workload;
