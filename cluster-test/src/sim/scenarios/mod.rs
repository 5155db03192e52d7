//! Scripted faults of zones and links. A seed varies the cluster, the timing and the brokers that a fault hits.
//!
//! **To add a scenario**, add a variant of [`Scenario`] and a function that injects the fault and checks its effect.
//! The invariants are checked throughout, and the cluster must be healthy at the end.

mod broken_links;
mod offline_partitions;
mod slow_link;
mod steps;
mod zones;

use std::time::Duration;

use anyhow::{Context as _, Result};
use engine::runtime::Random;

use super::broker_logs_to_trace;
use super::history::cluster::HistoryCluster;
use super::plan::SimPlan;
use super::run_one_seed::{SeedReportWithTrace, complete_report};
use super::run_types::{SeedReport, SimConfig};
use super::world::World;

/// A fault, and what the cluster must do about it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scenario {
    /// With 4, 5, 7 or 9 brokers in three zones, every partition stays writable when any zone is lost.
    ZoneLoss,
    /// A replica behind a link of limited bandwidth catches up at 80% of that rate.
    SlowLink,
    /// A restarted broker that a peer cannot call is not ready, and is the one that withdraws.
    StaleAddress,
    /// The repair of a link deposes no leader.
    RepairedLink,
    /// A write to a partition that loses its majority fails as soon as the leader notices.
    LostMajority,
    /// Every report shows the partition of a withdrawn leader as offline.
    WithdrawnLeader,
}

impl Scenario {
    /// All scenarios.
    pub const ALL: [Self; 6] = [
        Self::ZoneLoss,
        Self::SlowLink,
        Self::StaleAddress,
        Self::RepairedLink,
        Self::LostMajority,
        Self::WithdrawnLeader,
    ];

    /// Returns the name used on the command line.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::ZoneLoss => "zone-loss",
            Self::SlowLink => "slow-link",
            Self::StaleAddress => "stale-address",
            Self::RepairedLink => "repaired-link",
            Self::LostMajority => "lost-majority",
            Self::WithdrawnLeader => "withdrawn-leader",
        }
    }
}

/// Runs one seed of a scenario.
///
/// # Errors
/// Fails if the test harness itself fails. Findings are returned in the report.
pub fn run_scenario_seed(scenario: Scenario, seed: u64, config: &SimConfig) -> Result<SeedReportWithTrace> {
    let layout = (scenario == Scenario::ZoneLoss).then(|| zones::ZoneLayout::from_seed(seed));
    let (nodes, initial) =
        layout.as_ref().map_or((3, 3), |layout| (layout.brokers(), layout.initial_brokers));
    let mut plan = SimPlan::generate(seed, &SimConfig { cluster_sizes: vec![nodes], ..config.clone() });
    let founders = initial.min(3);
    (plan.bootstrap.initial_voters, plan.bootstrap.seed_count, plan.metadata_voters) =
        (founders, founders, 3);
    (plan.tick, plan.replace_after) = (Duration::from_millis(5), Duration::from_secs(600));
    plan.encrypted_brokers.retain(|_| config.force_encryption);
    let world = World::new(plan, config.keep_trace);
    if let Some(level) = &config.log_filter {
        broker_logs_to_trace::install(level, &world.trace)?;
    }
    world.machines.iter().for_each(|machine| machine.state().has_liveness_settings = true);
    layout.iter().for_each(|layout| layout.assign(&world));
    let mut cluster = HistoryCluster::new(world, Random::from_seed(seed), initial, true);
    let run = match scenario {
        Scenario::ZoneLoss => zones::lose_each_zone,
        Scenario::SlowLink => slow_link::catch_up,
        Scenario::StaleAddress => broken_links::restart_behind_stale_address,
        Scenario::RepairedLink => broken_links::repair_link,
        Scenario::LostMajority => offline_partitions::lose_majority,
        Scenario::WithdrawnLeader => offline_partitions::withdraw_leader,
    };
    let result = cluster
        .wait_until_healthy()
        .and_then(|()| run(&mut cluster))
        .and_then(|()| cluster.wait_until_healthy().context("after healing"));
    let mut report = SeedReport { seed, nodes, faults: 1, ..SeedReport::default() };
    report.liveness_failures.extend(result.err().map(|finding| format!("{finding:#}")));
    report.violations.extend(cluster.world.monitor.violation());
    complete_report(&cluster.world, &mut report)?;
    Ok(SeedReportWithTrace { report, trace: cluster.world.trace, history: Vec::new() })
}
