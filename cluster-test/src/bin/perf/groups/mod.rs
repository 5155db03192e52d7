//! The `groups` suite: offset commit throughput, rebalance time when members join, leave or crash, and the
//! cost of idle groups.

mod commits;
mod idle;
mod replace;
mod settle;

use super::contest::Benchmark;

pub(super) fn benchmarks() -> Vec<Benchmark> {
    vec![commits::benchmark(), settle::benchmark(), idle::benchmark(), replace::benchmark()]
}
