//! Runs a cluster with one combination of broken links between its brokers, all of which clients still reach (I19).
//!
//! If the links leave a connected majority, every client must work again within [`ADAPTATION_MS`]. In any case, the
//! invariants must hold, the healed cluster must become healthy, and no acknowledged record may be lost.

mod case;
mod workload;

use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use engine::runtime::Random;

use self::case::LinkFaultCase;
use self::workload::LinkFaultWorkload;
use super::broker_logs_to_trace;
use super::history::cluster::HistoryCluster;
use super::plan::SimPlan;
use super::run_one_seed::{SeedReportWithTrace, complete_report};
use super::run_types::{SeedReport, SimConfig};
use super::world::{CrashKind, World};

/// The clients are checked from this time after the fault, and get two more seconds.
const ADAPTATION_MS: u64 = 8_000;
const FLAP_COUNT: u32 = 6;

/// Runs the combination of broken links that a seed selects.
///
/// # Errors
/// Fails if the test harness itself fails. Findings are returned in the report.
pub fn run_link_fault_seed(seed: u64, config: &SimConfig) -> Result<SeedReportWithTrace> {
    let mut plan = SimPlan::generate(seed, config);
    let nodes = plan.nodes;
    ensure!(!plan.is_large_cluster(), "link faults need three or five brokers");
    (plan.bootstrap.initial_voters, plan.bootstrap.seed_count, plan.metadata_voters) = (nodes, nodes, nodes);
    (plan.tick, plan.replace_after) = (Duration::from_millis(5), Duration::from_secs(600));
    plan.encrypted_brokers.retain(|_| config.force_encryption);
    let world = World::new(plan, config.keep_trace);
    if let Some(level) = &config.log_filter {
        broker_logs_to_trace::install(level, &world.trace)?;
    }
    world.machines.iter().for_each(|machine| machine.state().has_liveness_settings = true);
    let case = LinkFaultCase::from_seed(seed, nodes);
    world.trace.record(format_args!("{case:?}"));
    let mut cluster = HistoryCluster::new(world, Random::from_seed(seed), nodes, true);
    let mut report = SeedReport { seed, nodes, faults: 1, ..SeedReport::default() };
    match run_case(&mut cluster, &case) {
        Ok(acked) => report.acked = acked,
        Err(finding) => report.liveness_failures.push(format!("{finding:#}; {case:?}")),
    }
    report.violations.extend(cluster.world.monitor.violation());
    complete_report(&cluster.world, &mut report)?;
    Ok(SeedReportWithTrace { report, trace: cluster.world.trace, history: Vec::new() })
}

/// Returns the number of acknowledged records.
fn run_case(cluster: &mut HistoryCluster, case: &LinkFaultCase) -> Result<u64> {
    move_controller(cluster, case.controller)?;
    let copy = case.clone();
    let workload =
        Rc::new(cluster.run_client(async |client, _| LinkFaultWorkload::create(client, copy).await)?);
    let (running, checked) = (workload.clone(), workload.clone());
    let failure = cluster.spawn_client(async move |_, _| running.run().await);
    // The leases of the idle partitions expire meanwhile.
    cluster.run_for_ms(4_500..5_000)?;
    failure.take().transpose()?;
    for _ in (0..FLAP_COUNT).filter(|_| case.flaps) {
        for (is_active, duration_ms) in [(true, 3_500..5_000), (false, 200..1_500)] {
            case.set_active(&cluster.world, is_active);
            cluster.run_for_ms(duration_ms)?;
        }
    }
    case.set_active(&cluster.world, true);
    cluster.run_for_ms(ADAPTATION_MS..ADAPTATION_MS + 1)?;
    if !case.largest_majorities().is_empty() {
        cluster.run_client(async move |client, _| checked.check_during_fault(client).await)?;
    }
    case.set_active(&cluster.world, false);
    cluster.wait_until_healthy().context("after healing")?;
    failure.take().transpose()?;
    cluster.run_client(async move |_, _| workload.check_after_healing().await).context("after healing")
}

/// Restarts the controller until the broker `target` has taken over.
fn move_controller(cluster: &mut HistoryCluster, target: u32) -> Result<()> {
    for _ in 0..10 * cluster.world.plan.nodes {
        cluster.wait_until_healthy()?;
        let current = cluster.world.monitor.metadata_leader().context("the cluster has no controller")?;
        if current == target {
            return Ok(());
        }
        let machine = cluster.world.machine(current);
        cluster.world.crash(&machine, CrashKind::Kill);
        cluster.run_until(|world| world.monitor.metadata_leader() != Some(current))?;
        cluster.world.start(&machine);
    }
    bail!("broker {target} never became the controller")
}
