//! Faults based on disk copies.
//!
//! In a disk rollback, a broker starts from an earlier state of its disk, as after restoring a backup or a VM
//! snapshot. It has lost later votes and entries, so it must detect the rollback, quarantine the old data and
//! start with an empty disk.
//!
//! In a cluster clone, copies of all disks are started as a second cluster on the same network, as in a test
//! or a disaster recovery. Neither cluster may accept data from the other. The seed addresses determine which
//! cluster a broker belongs to.

use std::time::Duration;

use super::super::broker_machine::{BrokerPhase, ExitReason, SimBrokerMachine};
use super::super::world::{CrashKind, World};
use super::disk_helpers::{DiskCopyState, DiskImage};
use super::{FaultFollowUpAction, FaultInjectionOutcome, Nemesis};

/// Time within which a broker's new incarnation is registered once all brokers can reach each other.
const REGISTRATION_DELAY: Duration = Duration::from_secs(3);

impl Nemesis {
    /// Stops the victim, copies its disk, and schedules a later rollback to that copy.
    pub(super) fn save_disk_for_rollback(
        &mut self,
        world: &mut World,
    ) -> Result<FaultInjectionOutcome, String> {
        if self.victim_corrupted || !matches!(self.victim_copy, DiskCopyState::Absent) {
            return Err("the victim's disk is corrupted or already copied".to_owned());
        }
        let machine = world.machine(self.plan.victim);
        self.stop_victim(world, &machine)?;
        self.victim_copy = DiskCopyState::Saved(DiskImage::from_machine(&machine)?);
        self.schedule_undo(world, 50..1_000, FaultFollowUpAction::StartBroker(machine.id));
        let detail = self.schedule_undo(world, 2_000..8_000, FaultFollowUpAction::RollBackDisk(machine.id));
        Ok(FaultInjectionOutcome::injected(&machine.name, format!("disk copied, copy held {detail}")))
    }

    /// Replaces the disk's contents with the saved copy, provided that all brokers are running and connected.
    /// A rollback is only detectable if a later incarnation has been registered, which requires a majority of
    /// the metadata group.
    pub(super) fn roll_back_disk(&mut self, world: &mut World, machine: &SimBrokerMachine) {
        let DiskCopyState::Saved(image) = std::mem::take(&mut self.victim_copy) else { return };
        if !self.are_incarnations_registered(world) || self.victim_corrupted {
            world.trace.record(format_args!("disk rollback of {} skipped", machine.name));
            return;
        }
        world.crash(machine, CrashKind::Kill);
        self.violations.extend(image.replace_disk(world, machine).err());
        self.victim_copy = DiskCopyState::InUse;
        self.schedule_undo(world, 50..1_000, FaultFollowUpAction::StartBroker(machine.id));
    }

    /// Returns true if every broker can be assumed to know the latest incarnation of every other broker.
    fn are_incarnations_registered(&self, world: &World) -> bool {
        !self.network_fault_active
            && world.elapsed() >= self.network_healed_at + REGISTRATION_DELAY
            && world.machines.iter().all(|machine| machine.phase() == BrokerPhase::Running)
    }

    /// Stops all brokers, copies their disks, and schedules the start of a cloned cluster from the copies.
    pub(super) fn save_disks_for_clone(
        &mut self,
        world: &mut World,
    ) -> Result<FaultInjectionOutcome, String> {
        if !world.clones.is_empty() || !self.clone_images.is_empty() {
            return Err("the cluster has already been copied".to_owned());
        }
        if world.machines.iter().any(|machine| machine.phase() != BrokerPhase::Running) {
            return Err("not all brokers are running".to_owned());
        }
        for machine in world.machines.clone() {
            world.crash(&machine, CrashKind::Kill);
            self.clone_images.push(DiskImage::from_machine(&machine)?);
            self.schedule_undo(world, 50..1_000, FaultFollowUpAction::StartBroker(machine.id));
        }
        let detail = self.schedule_undo(world, 5_000..9_000, FaultFollowUpAction::StartClone);
        Ok(FaultInjectionOutcome::injected("all", format!("disks copied, copies held {detail}")))
    }

    /// Starts a cloned cluster next to the original. As with a single broker's rollback, the copies are
    /// detected through later incarnations.
    pub(super) fn start_clone(&mut self, world: &mut World) {
        let mut images = std::mem::take(&mut self.clone_images).into_iter();
        if images.len() == 0 || !self.are_incarnations_registered(world) {
            return world.trace.record(format_args!("cluster clone skipped"));
        }
        world.trace.record(format_args!("starting a cloned cluster next to the original"));
        let mut errors = Vec::new();
        world.add_cloned_cluster(|machine| {
            let restored = images.next().unwrap_or_default().restore(&machine.disk);
            errors.extend(
                restored.err().map(|error| format!("failed to restore a copy to a new disk: {error}")),
            );
        });
        self.violations.extend(errors);
    }

    /// Reports a violation for every broker of the cloned cluster that has exited, because none has a reason
    /// to.
    pub(super) fn check_clones(&mut self, world: &mut World) {
        for machine in world.clones.clone() {
            if let BrokerPhase::Exited(exit) = machine.phase() {
                self.violations.push(format!("cloned broker {} exited unexpectedly: {exit:?}", machine.name));
                world.crash(&machine, CrashKind::Kill);
            }
        }
    }

    /// Returns true if a broker exited because it detected a disk rollback. If so, records that its next
    /// start uses an empty disk.
    pub(super) fn handle_rollback_exit(
        &mut self,
        world: &World,
        machine: &SimBrokerMachine,
        exit: &ExitReason,
    ) -> bool {
        let detected_rollback = machine.id == self.plan.victim
            && matches!(self.victim_copy, DiskCopyState::InUse)
            && matches!(exit, ExitReason::Fatal(reason) | ExitReason::StartFailed(reason) if reason.contains("is an old copy"));
        if detected_rollback {
            self.victim_copy = DiskCopyState::Absent;
            world.monitor.on_disk_wiped(machine.id);
        }
        detected_rollback
    }
}
