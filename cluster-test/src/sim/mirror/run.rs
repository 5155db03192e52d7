//! Runs one seed with two clusters and checks the results.

use std::sync::Arc;

use anyhow::Result;
use verify::check::{RunAssumptions, check};
use verify::history::History;

use super::log_checker::check_logs;
use super::nemesis::MirrorNemesis;
use super::operator::MirrorOperator;
use super::plan::{BROKERS, HISTORY_TOPIC, MirrorPlan, MirrorScenario};
use super::run_context::MirrorRunContext;
use super::workload::cluster_of_worker;
use crate::sim::broker_logs_to_trace;
use crate::sim::plan::SimPlan;
use crate::sim::run_one_seed::{SeedReportWithTrace, complete_report, format_findings};
use crate::sim::run_types::{SeedReport, SimConfig};
use crate::sim::world::World;

/// Like [`run_seed`](crate::sim::run_seed), but with two clusters of three brokers and a mirror between them.
///
/// # Errors
/// Fails if the test harness itself fails. Findings are returned in the report.
pub fn run_mirror_seed(seed: u64, config: &SimConfig) -> Result<SeedReportWithTrace> {
    let config = SimConfig { cluster_sizes: vec![BROKERS], ..config.clone() };
    let mut world = World::new(SimPlan::generate(seed, &config), config.keep_trace);
    if let Some(level) = &config.log_filter {
        broker_logs_to_trace::install(level, &world.trace)?;
    }
    let monitors = [world.monitor.clone(), world.add_standby_cluster()];
    let plan = MirrorPlan::generate(seed, &config);
    world.trace.record(format_args!("{plan:?}"));
    let context =
        Arc::new(MirrorRunContext::new(world.plan.clone(), plan, world.clock.clone(), world.trace.clone()));
    let operator_context = context.clone();
    world.add_client_machine("clients", move || {
        let context = operator_context.clone();
        async move {
            let result = Box::pin(MirrorOperator::run(context.clone())).await;
            context.state().result = Some(result.map_err(|error| format!("{error:#}")));
            Ok(())
        }
    });
    let mut nemesis = MirrorNemesis::new(&world, context.clone());
    // Every step of the operator has a timeout, so the run always ends.
    loop {
        nemesis.poll(&mut world);
        world.step()?;
        let mut state = context.state();
        state.violations.extend(monitors.iter().filter_map(|monitor| monitor.violation()));
        if state.result.is_some() || !state.violations.is_empty() {
            break;
        }
    }
    let report =
        SeedReport { seed, nodes: 2 * BROKERS, faults: nemesis.injected_count, ..SeedReport::default() };
    check_run(world, &context, report)
}

fn check_run(
    world: World,
    context: &MirrorRunContext,
    mut report: SeedReport,
) -> Result<SeedReportWithTrace> {
    let (result, mut ledger) = {
        let mut state = context.state();
        report.violations = std::mem::take(&mut state.violations);
        (state.result.take().transpose(), std::mem::take(&mut state.ledger))
    };
    let logs = result.unwrap_or_else(|failure| {
        report.liveness_failures.push(failure);
        None
    });
    logs.iter()
        .flatten()
        .filter(|log| log.topic == HISTORY_TOPIC)
        .for_each(|log| log.record(&context.recorder));
    context.recorder.finish()?;
    let events = context.recorder.take_events();
    for event in &events {
        world.trace.record_at(event.t, serde_json::to_string(event)?);
    }
    let history = History::from_events(vec![(format!("seed-{}", report.seed), events.clone())])?;
    ledger.import(&history, cluster_of_worker);
    report.acked = ledger.writes.values().filter_map(|write| write.acknowledged_ns()).count() as u64;
    report.violations.extend(logs.iter().flat_map(|logs| check_logs(&ledger, logs)));
    // Without a failover, both clusters together must behave like one.
    if context.plan.scenario != MirrorScenario::Failover {
        let replicas = if logs.is_some() { 2 * BROKERS } else { 0 };
        let assumptions = RunAssumptions { replicas, ..RunAssumptions::default() };
        report.violations.extend(format_findings(&check(&history, &assumptions)));
    }
    complete_report(&world, &mut report)?;
    Ok(SeedReportWithTrace { report, trace: world.trace, history: events })
}
