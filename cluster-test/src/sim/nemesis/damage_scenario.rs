//! Deletes the segments of one partition on all its replicas, or on all but one. The first case must be reported
//! everywhere until an operator skips the offsets, and the second must heal by itself. The scenario loses
//! acknowledged records, so it runs after all other checks of a seed.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use disk::Disk as _;
use engine::partition::{OffsetSpan, ScrubOptions};
use raft_store::data_dir_layout::{groups_dir, parse_group_name};

use super::super::broker_machine::{BrokerPhase, DATA_DIR, SimBrokerMachine};
use super::super::workload_plan::TOPIC;
use super::super::world::World;
use super::rollback_scenarios::{run_for, run_until};

/// How often the health is read, one simulated second apart, until it is as expected.
const HEALTH_ATTEMPTS: usize = 40;

/// The error describes the finding.
pub(in super::super) fn run_damage_scenario(world: &mut World) -> Result<()> {
    world.monitor.stop_checking();
    let machines = world.machines.clone();
    request_health(world, &machines[0], None)?;
    let partition = machines[0].image().and_then(|image| image.topic(TOPIC)?.partitions.first().cloned());
    let partition = partition.context("the workload's topic does not exist")?;
    // The files of a replica that is being moved away can outlast it, and no repair reads them.
    let staying = partition.replicas.iter().find(|replica| partition.removing != Some(replica.id));
    let intact_broker = staying.context("the partition has no remaining replica")?.broker.0;
    // A graceful shutdown flushes all records, so that the WAL does not bring them back.
    machines.iter().for_each(|machine| machine.state().stop.cancel());
    run_until(world, || machines.iter().all(|machine| matches!(machine.phase(), BrokerPhase::Exited(_))))?;
    let keeps_one_copy = !world.plan.seed.is_multiple_of(4);
    let hosts =
        machines.iter().filter(|machine| !(keeps_one_copy && machine.id == intact_broker)).map(|machine| {
            (machine, segment_files(machine, &groups_dir(Path::new(DATA_DIR)), partition.group.0))
        });
    let hosts: Vec<_> = hosts.filter(|(_, files)| !files.is_empty()).collect();
    for (machine, files) in &hosts {
        files.iter().try_for_each(|file| machine.disk.remove(file))?;
    }
    machines.iter().for_each(|machine| world.start(machine));
    let (observer, _) = hosts.first().context("the partition has no segments")?;
    if keeps_one_copy {
        return await_problems(world, observer, Some(ScrubOptions::default()), <[String]>::is_empty);
    }
    await_problems(world, observer, None, |problems| {
        let reports_loss =
            |source| problems.iter().any(|found| found.starts_with(source) && found.contains("are lost"));
        ["/health", "cluster health", "explain"].into_iter().all(reports_loss)
            && problems.iter().any(|found| found.starts_with("metrics"))
    })
    .context("lost records are not reported")?;
    let skip_lost = Some(OffsetSpan { first: 0, last: u64::MAX });
    let skip = ScrubOptions {
        topic: Some(TOPIC.to_owned()),
        partition: Some(0),
        skip_lost,
        ..ScrubOptions::default()
    };
    await_problems(world, observer, Some(skip), <[String]>::is_empty)
}

fn segment_files(machine: &SimBrokerMachine, dir: &Path, group: u64) -> Vec<std::path::PathBuf> {
    let mut files = Vec::new();
    for entry in machine.disk.list(dir).unwrap_or_default() {
        if entry.name.ends_with(".log") {
            files.push(dir.join(entry.name));
        } else if entry.is_dir && parse_group_name(&entry.name).is_none_or(|(found, _)| found == group) {
            files.extend(segment_files(machine, &dir.join(entry.name), group));
        }
    }
    files
}

fn request_health(world: &mut World, machine: &SimBrokerMachine, scrub: Option<ScrubOptions>) -> Result<()> {
    machine.state().health_problems = None;
    machine.state().requested_scrub = scrub;
    machine.health_request.notify_one();
    run_until(world, || machine.state().health_problems.is_some())
}

fn await_problems(
    world: &mut World,
    machine: &SimBrokerMachine,
    scrub: Option<ScrubOptions>,
    is_expected: impl Fn(&[String]) -> bool,
) -> Result<()> {
    for _ in 0..HEALTH_ATTEMPTS {
        run_for(world, Duration::from_secs(1))?;
        request_health(world, machine, scrub.clone())?;
        if machine.state().health_problems.as_deref().is_some_and(&is_expected) {
            return Ok(());
        }
    }
    bail!("{} reports {:?}", machine.name, machine.state().health_problems)
}
