//! Runs a cluster through a history of operator actions, mistakes, power failures and disasters.
//!
//! The cluster may start with one broker and grow, and may run without fsync. Such histories break the invariants of
//! ordinary runs on purpose, so only their outcome is checked. `docs/simulator.md` lists the requirements.

mod applications;
pub(super) mod cluster;
mod disaster;
mod episodes;
mod ledger;
mod recovery_operator;
mod returned_disks;
mod workload;

use anyhow::Result;
use engine::runtime::Random;

use self::cluster::HistoryCluster;
use super::broker_logs_to_trace;
use super::plan::SimPlan;
use super::run_one_seed::{SeedReportWithTrace, complete_report};
use super::run_types::{SeedReport, SimConfig};
use super::world::World;

/// A run has one episode for every this many seconds of its configured duration.
const SECONDS_PER_EPISODE: u64 = 6;

/// Runs the history that a seed selects. Odd seeds run without fsync, and two of three start with one broker.
///
/// # Errors
/// Fails if the test harness itself fails. Findings are returned in the report.
pub fn run_history_seed(seed: u64, config: &SimConfig) -> Result<SeedReportWithTrace> {
    let (mut plan, random, grows) =
        (SimPlan::generate(seed, config), Random::from_seed(seed ^ 0x4157), !seed.is_multiple_of(3));
    let initial_voters = if grows { 1 } else { plan.nodes };
    (plan.bootstrap.initial_voters, plan.bootstrap.seed_count) = (initial_voters, initial_voters);
    plan.tick = std::time::Duration::from_millis(5);
    plan.settings.has_low_limits = random.range(0..2) == 0;
    let world = World::new(plan, config.keep_trace);
    if let Some(level) = &config.log_filter {
        broker_logs_to_trace::install(level, &world.trace)?;
    }
    world.monitor.stop_checking();
    let mut cluster = HistoryCluster::new(world, random, initial_voters, seed.is_multiple_of(2));
    let faults = config.duration.as_secs().div_ceil(SECONDS_PER_EPISODE);
    let violations =
        Vec::from_iter(cluster.run_history(faults).err().map(|finding| format!("history: {finding:#}")));
    let HistoryCluster { world, ledger, .. } = cluster;
    let mut report = SeedReport {
        seed,
        nodes: world.plan.nodes,
        faults,
        acked: ledger.required_count(),
        violations,
        ..SeedReport::default()
    };
    complete_report(&world, &mut report)?;
    Ok(SeedReportWithTrace { report, trace: world.trace, history: Vec::new() })
}
