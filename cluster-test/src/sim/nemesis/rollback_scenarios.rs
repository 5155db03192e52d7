//! Disk rollbacks that only one guard each can detect. They break Raft's assumptions and therefore the invariants, so
//! they run after all other checks of a seed, on a cluster of three brokers.
//!
//! In all scenarios, the lost entries are those with which the metadata group fences a stopped broker.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};

use super::super::broker_machine::{BrokerPhase, ExitReason, SimBrokerMachine};
use super::super::world::{CrashKind, World};
use super::disk_helpers::DiskImage;
use super::snapshot_rollback::WITNESS_DELAY;

/// Simulated time within which brokers elect leaders, register a start or fence a stopped broker.
const SETTLE_TIME: Duration = Duration::from_secs(7);

/// Runs the scenario that the seed selects. The error describes the finding.
pub(in super::super) fn run_rollback_scenario(world: &mut World) -> Result<()> {
    world.monitor.stop_checking();
    let leader = world.monitor.metadata_leader().context("the metadata group has no leader")?;
    let machines = [leader, leader % 3 + 1, (leader + 1) % 3 + 1].map(|id| world.machine(id));
    match world.plan.seed % 3 {
        0 => intact_broker_keeps_its_copy(world, &machines),
        1 => leader_reveals_reverted_log(world, &machines),
        _ => follower_witnesses_rollback(world, &machines),
    }
}

/// The rolled-back broker and a lagging broker form a majority while the only intact broker is down.
fn intact_broker_keeps_its_copy(
    world: &mut World,
    [intact, victim, lagging]: &[Arc<SimBrokerMachine>; 3],
) -> Result<()> {
    let snapshot = DiskImage::from_machine(victim).map_err(|error| anyhow!(error))?;
    world.crash(lagging, CrashKind::Kill);
    settle(world)?;
    world.crash(intact, CrashKind::Kill);
    restart_from(world, victim, snapshot)?;
    world.start(lagging);
    settle(world)?;
    world.start(intact);
    expect_exit(world, intact, "conflicts with entries committed on this broker")?;
    world.crash(intact, CrashKind::PowerLoss);
    world.start(intact);
    expect_exit(world, intact, "unresolved conflict")
}

/// A follower without fsync announces no durable position, so only its leader knows what it acknowledged.
fn leader_reveals_reverted_log(
    world: &mut World,
    [_, victim, other]: &[Arc<SimBrokerMachine>; 3],
) -> Result<()> {
    victim.state().skips_fsync = true;
    world.start(victim);
    settle(world)?;
    let snapshot = DiskImage::from_machine(victim).map_err(|error| anyhow!(error))?;
    world.crash(other, CrashKind::Kill);
    settle(world)?;
    world.start(other);
    settle(world)?;
    restart_from(world, victim, snapshot)?;
    expect_exit(world, victim, "is an old copy")
}

/// The only other running broker has restarted with a disk that is too slow for it to lead, so it knows the victim's
/// heartbeats but no match index.
fn follower_witnesses_rollback(
    world: &mut World,
    [leader, victim, witness]: &[Arc<SimBrokerMachine>; 3],
) -> Result<()> {
    let snapshot = DiskImage::from_machine(victim).map_err(|error| anyhow!(error))?;
    world.crash(witness, CrashKind::Kill);
    settle(world)?;
    world.start(witness);
    run_until(world, || witness.phase() == BrokerPhase::Running)?;
    witness.disk.set_sync_latency(4 * SETTLE_TIME);
    run_for(world, WITNESS_DELAY)?;
    world.crash(leader, CrashKind::Kill);
    restart_from(world, victim, snapshot)?;
    expect_exit(world, victim, "is an old copy")
}

fn restart_from(world: &mut World, machine: &SimBrokerMachine, snapshot: DiskImage) -> Result<()> {
    world.crash(machine, CrashKind::Kill);
    snapshot.replace_disk(world, machine).map_err(|error| anyhow!(error))?;
    world.start(machine);
    Ok(())
}

fn settle(world: &mut World) -> Result<()> {
    run_for(world, SETTLE_TIME)
}

pub(super) fn run_for(world: &mut World, duration: Duration) -> Result<()> {
    let until = world.elapsed() + duration;
    while world.elapsed() < until {
        world.step()?;
    }
    Ok(())
}

/// Also returns if the condition does not hold in time.
pub(super) fn run_until(world: &mut World, condition: impl Fn() -> bool) -> Result<()> {
    let deadline = world.elapsed() + 2 * SETTLE_TIME;
    while world.elapsed() < deadline && !condition() {
        world.step()?;
    }
    Ok(())
}

fn expect_exit(world: &mut World, machine: &SimBrokerMachine, expected: &str) -> Result<()> {
    run_until(world, || matches!(machine.phase(), BrokerPhase::Exited(_)))?;
    match machine.phase() {
        BrokerPhase::Exited(ExitReason::Fatal(reason) | ExitReason::StartFailed(reason))
            if reason.contains(expected) =>
        {
            Ok(())
        }
        phase => bail!("{} must exit with {expected:?}, but is {phase:?}", machine.name),
    }
}
