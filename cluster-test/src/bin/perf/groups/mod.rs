//! The `groups` suite: offset commit throughput, rebalance time when members join, leave or crash, and the
//! cost of idle groups.

mod commits;
mod idle;
mod member_failover;
mod rebalance;

use super::benchmark::Benchmark;

pub(super) fn benchmarks() -> Vec<Benchmark> {
    vec![commits::benchmark(), rebalance::benchmark(), idle::benchmark(), member_failover::benchmark()]
}
