//! The `groups` suite: offset commit throughput, rebalance time when members join, leave or crash, and the
//! cost of idle groups.

mod commits;
mod idle_groups_cpu;
mod member_failover;
mod rebalance;

use super::benchmark_framework::Benchmark;

pub(super) fn benchmarks() -> Vec<Benchmark> {
    vec![
        commits::benchmark(),
        rebalance::benchmark(),
        idle_groups_cpu::benchmark(),
        member_failover::benchmark(),
    ]
}
