//! Rolls the victim's disk back to a snapshot that was taken seconds earlier, while the broker was running.
//!
//! Only peers that keep running can detect this, so no other fault starts until the victim has quarantined its
//! data. It must do so before it stores any entry.

use std::time::Duration;

use super::super::broker_machine::BrokerPhase;
use super::super::world::{CrashKind, World};
use super::disk_helpers::{DiskCopyState, DiskImage, SnapshotRollback};
use super::{FaultFollowUpAction, FaultInjectionOutcome, InjectResult, Nemesis};

/// Time within which the victim's heartbeats reach all peers, including a reconnection.
pub(super) const WITNESS_DELAY: Duration = Duration::from_millis(2_500);
/// Time within which the victim must restart and detect the rollback.
const DETECTION_TIMEOUT: Duration = Duration::from_secs(10);

impl Nemesis {
    pub(super) fn take_disk_snapshot(&mut self, world: &World) -> InjectResult {
        if !self.can_witness_rollback(world) {
            return Err("another fault is active".to_owned());
        }
        world.monitor.disarm();
        let victim = world.machine(self.plan.victim);
        let (snapshot, entries) =
            (DiskImage::from_machine(&victim)?, world.monitor.stored_entries(victim.id));
        self.snapshot_rollback = Some(SnapshotRollback::SnapshotTaken { snapshot, entries });
        Ok(FaultInjectionOutcome::injected(&victim.name, "disk snapshot taken"))
    }

    fn can_witness_rollback(&self, world: &World) -> bool {
        !self.network_fault_active
            && !self.links_slow
            && !self.victim_corrupted
            && matches!(self.victim_copy, DiskCopyState::Absent)
            && !world.monitor.has_only_replica(self.plan.victim)
            && world
                .machines
                .iter()
                .all(|machine| machine.phase() == BrokerPhase::Running && !machine.has_disk_fault())
    }

    /// Advances the rollback, or abandons it if an earlier fault has taken effect.
    pub(super) fn poll_snapshot_rollback(&mut self, world: &mut World) {
        let Some(step) = self.snapshot_rollback.take() else { return };
        let (victim, now) = (world.machine(self.plan.victim), world.elapsed());
        let stored = world.monitor.stored_entries(victim.id);
        self.snapshot_rollback = match step {
            SnapshotRollback::RolledBack { entries, deadline } if stored > entries || now > deadline => {
                self.violations
                    .push(format!("{} took part in the cluster with a rolled-back disk", victim.name));
                None
            }
            SnapshotRollback::RolledBack { .. } => {
                matches!(self.victim_copy, DiskCopyState::InUse).then_some(step)
            }
            _ if !self.can_witness_rollback(world) => None,
            SnapshotRollback::SnapshotTaken { snapshot, entries } if stored > entries => {
                Some(SnapshotRollback::AwaitingWitnesses { snapshot, until: now + WITNESS_DELAY })
            }
            SnapshotRollback::AwaitingWitnesses { snapshot, until } if now >= until => {
                world.crash(&victim, CrashKind::Kill);
                self.violations.extend(snapshot.replace_disk(world, &victim).err());
                self.victim_copy = DiskCopyState::InUse;
                self.schedule_undo(world, 50..1_000, FaultFollowUpAction::StartBroker(victim.id));
                Some(SnapshotRollback::RolledBack { entries: stored, deadline: now + DETECTION_TIMEOUT })
            }
            step => Some(step),
        };
    }
}
