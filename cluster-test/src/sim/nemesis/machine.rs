//! Process and machine faults: crashes, power failures, graceful restarts and clock jumps.

use std::sync::Arc;

use super::super::machine::{Machine, Phase};
use super::super::world::{Crash, World};
use super::{Answer, Nemesis, StrikeResult, Undo};

/// Possible wall-clock jumps in milliseconds. The largest is eight days, which exceeds any retention period.
const JUMPS_MS: [i64; 8] = [-691_200_000, -3_600_000, -60_000, -1_000, 1_000, 60_000, 3_600_000, 691_200_000];
/// Delayed records use the median of the brokers' clocks, so their timing is only defined while most clocks
/// are roughly correct. In runs with delayed records, only the victim's clock may jump by more than this many
/// milliseconds.
const SMALL_JUMP_MS: i64 = 1_000;

impl Nemesis {
    pub(super) fn down(&mut self, world: &mut World, how: Crash) -> StrikeResult {
        let machine = self.any(world)?;
        world.crash(&machine, how);
        let detail = self.later(world, 50..5_000, Undo::Start(machine.id));
        Ok(Answer::installed(&machine.name, detail))
    }

    pub(super) fn kill_many(&mut self, world: &mut World) -> StrikeResult {
        let majority = u64::from(world.plan.nodes / 2 + 1);
        let count = self.random.range(majority..u64::from(world.plan.nodes) + 1);
        let mut struck = Vec::new();
        for _ in 0..count {
            let Ok(machine) = self.any(world) else { break };
            world.crash(&machine, Crash::Kill);
            self.later(world, 50..3_000, Undo::Start(machine.id));
            struck.push(machine.name.clone());
        }
        if struck.is_empty() {
            Err("no broker is running".to_owned())
        } else {
            Ok(Answer::installed(struck.join(" "), ""))
        }
    }

    pub(super) fn power_all(&mut self, world: &mut World) -> StrikeResult {
        for machine in world.machines.clone() {
            if machine.phase() != Phase::Down {
                world.crash(&machine, Crash::Power);
            }
            if !self.starting.contains(&machine.id) {
                self.later(world, 50..2_000, Undo::Start(machine.id));
            }
        }
        Ok(Answer::installed("all", ""))
    }

    pub(super) fn power_mid_write(&mut self, world: &mut World) -> StrikeResult {
        let machine = self.any(world)?;
        let operations = self.random.range(1..40);
        machine.life().broken = true;
        machine.disk.power_off_at(operations);
        self.later(world, 20..500, Undo::PowerCycle(machine.id));
        Ok(Answer::installed(&machine.name, format!("at disk operation {operations}")))
    }

    pub(super) fn restart(&mut self, world: &mut World) -> StrikeResult {
        let machine = self.any(world)?;
        machine.life().stop.cancel();
        Ok(Answer::installed(&machine.name, ""))
    }

    pub(super) fn clock_jump(&mut self, world: &mut World) -> StrikeResult {
        let machine: Arc<Machine> = self.any(world)?;
        let at = usize::try_from(self.random.range(0..JUMPS_MS.len() as u64)).unwrap_or(0);
        let is_limited = world.plan.load.delays && JUMPS_MS[at].abs() > SMALL_JUMP_MS;
        let machine = if is_limited { world.machine(self.plan.victim) } else { machine };
        machine.set_skew(JUMPS_MS[at]);
        Ok(Answer::installed(&machine.name, format!("{} ms", JUMPS_MS[at])))
    }
}
