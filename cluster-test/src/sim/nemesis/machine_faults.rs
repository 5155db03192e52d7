//! Process and machine faults: crashes, power failures, graceful restarts and clock jumps.

use std::sync::Arc;

use super::super::broker_machine::{BrokerPhase, SimBrokerMachine};
use super::super::world::{CrashKind, World};
use super::{FaultFollowUpAction, FaultInjectionOutcome, InjectResult, Nemesis};

/// Possible wall-clock jumps in milliseconds. The largest is eight days, which exceeds any retention period.
const CLOCK_JUMPS_MS: [i64; 8] =
    [-691_200_000, -3_600_000, -60_000, -1_000, 1_000, 60_000, 3_600_000, 691_200_000];
/// Delayed records use the median of the brokers' clocks, so their timing is only defined while most clocks
/// are roughly correct. In runs with delayed records or tiered topics, only the victim's clock may jump by
/// more than this many milliseconds.
const MAX_SMALL_JUMP_MS: i64 = 1_000;
/// Cluster time can follow a jump of this size, which dwarfs the retention periods of tiered topics.
const TOLERATED_JUMP_MS: i64 = 60_000;

impl Nemesis {
    pub(super) fn crash_one(&mut self, world: &mut World, crash_kind: CrashKind) -> InjectResult {
        let machine = self.pick_running_broker(world)?;
        world.crash(&machine, crash_kind);
        let detail = self.schedule_undo(world, 50..5_000, FaultFollowUpAction::StartBroker(machine.id));
        Ok(FaultInjectionOutcome::injected(&machine.name, detail))
    }

    pub(super) fn kill_many(&mut self, world: &mut World) -> InjectResult {
        let majority = u64::from(world.plan.nodes / 2 + 1);
        let count = self.random.range(majority..u64::from(world.plan.nodes) + 1);
        let mut killed = Vec::new();
        for _ in 0..count {
            let Ok(machine) = self.pick_running_broker(world) else { break };
            world.crash(&machine, CrashKind::Kill);
            self.schedule_undo(world, 50..3_000, FaultFollowUpAction::StartBroker(machine.id));
            killed.push(machine.name.clone());
        }
        if killed.is_empty() {
            Err("no broker is running".to_owned())
        } else {
            Ok(FaultInjectionOutcome::injected(killed.join(" "), ""))
        }
    }

    pub(super) fn power_off_all(&mut self, world: &mut World) -> InjectResult {
        for machine in world.machines.clone() {
            if machine.phase() != BrokerPhase::Down {
                world.crash(&machine, CrashKind::PowerLoss);
            }
            if !self.pending_starts.contains(&machine.id) {
                self.schedule_undo(world, 50..2_000, FaultFollowUpAction::StartBroker(machine.id));
            }
        }
        Ok(FaultInjectionOutcome::injected("all", ""))
    }

    pub(super) fn power_off_mid_write(&mut self, world: &mut World) -> InjectResult {
        let machine = self.pick_running_broker(world)?;
        let operations = self.random.range(1..40);
        machine.state().disk_faulted = true;
        machine.disk.power_off_at(operations);
        self.schedule_undo(world, 20..500, FaultFollowUpAction::PowerCycle(machine.id));
        Ok(FaultInjectionOutcome::injected(&machine.name, format!("at disk operation {operations}")))
    }

    pub(super) fn restart(&mut self, world: &mut World) -> InjectResult {
        let machine = self.pick_running_broker(world)?;
        machine.state().stop.cancel();
        Ok(FaultInjectionOutcome::injected(&machine.name, ""))
    }

    pub(super) fn clock_jump(&mut self, world: &mut World) -> InjectResult {
        let machine: Arc<SimBrokerMachine> = self.pick_running_broker(world)?;
        let index = usize::try_from(self.random.range(0..CLOCK_JUMPS_MS.len() as u64)).unwrap_or(0);
        let is_tiered = world.plan.remote_storage.is_some();
        if is_tiered && CLOCK_JUMPS_MS[index].abs() == TOLERATED_JUMP_MS {
            return Err("the jump would decide when tiered topics upload and expire".to_owned());
        }
        let has_crons = world.plan.optional_workloads.contains(&crate::sim::WorkloadKind::Crons);
        let victim_only = (is_tiered || has_crons || world.plan.workload.has_delayed_records)
            && CLOCK_JUMPS_MS[index].abs() > MAX_SMALL_JUMP_MS;
        let machine = if victim_only { world.machine(self.plan.victim) } else { machine };
        machine.set_skew(CLOCK_JUMPS_MS[index]);
        Ok(FaultInjectionOutcome::injected(&machine.name, format!("{} ms", CLOCK_JUMPS_MS[index])))
    }
}
