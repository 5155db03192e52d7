//! Faults based on disk copies.
//!
//! In a disk rollback, a broker starts from an earlier state of its disk, as after restoring a backup or a VM
//! snapshot. It has lost later votes and entries, so it must detect the rollback, quarantine the old data and
//! start with an empty disk.
//!
//! In a cluster clone, copies of all disks are started as a second cluster on the same network, as in a test
//! or a disaster recovery. Neither cluster may accept data from the other. The seed addresses determine which
//! cluster a broker belongs to.

use std::path::{Path, PathBuf};
use std::time::Duration;

use disk::faulty::FaultyDisk;
use disk::{Disk, DiskError, OpenOptions};

use super::super::machine::{Exit, Machine, Phase};
use super::super::world::{Crash, World};
use super::storage::{ROOT, empty};
use super::{Answer, Nemesis, Undo};

/// Time within which a broker's new incarnation is registered once all brokers can reach each other.
const REGISTERED_WITHIN: Duration = Duration::from_secs(3);

/// A copy of a disk's contents. Hard links become separate files, as with most copying tools.
#[derive(Debug, Default)]
pub(super) struct Copy {
    directories: Vec<PathBuf>,
    files: Vec<(PathBuf, Vec<u8>)>,
}

/// The state of the saved copy of the victim's disk.
#[derive(Debug, Default)]
pub(super) enum Copied {
    /// No copy exists.
    #[default]
    Not,
    /// A copy has been saved for a later rollback.
    Kept(Copy),
    /// The copy has been restored, and the broker is running on it or about to.
    InUse,
}

impl Nemesis {
    /// Stops the victim, copies its disk, and schedules a later rollback to that copy.
    pub(super) fn old_copy(&mut self, world: &mut World) -> Result<Answer, String> {
        if self.rotten || !matches!(self.copied, Copied::Not) {
            return Err("the victim's disk is corrupted or already copied".to_owned());
        }
        let machine = world.machine(self.plan.victim);
        self.take_down(world, &machine)?;
        self.copied = Copied::Kept(Copy::of(&machine)?);
        self.later(world, 50..1_000, Undo::Start(machine.id));
        let detail = self.later(world, 2_000..8_000, Undo::PutBack(machine.id));
        Ok(Answer::installed(&machine.name, format!("disk copied, copy held {detail}")))
    }

    /// Replaces the disk's contents with the saved copy, provided that all brokers are running and connected.
    /// A rollback is only detectable if a later incarnation has been registered, which requires a majority of
    /// the metadata group.
    pub(super) fn put_back(&mut self, world: &mut World, machine: &Machine) {
        let Copied::Kept(copy) = std::mem::take(&mut self.copied) else { return };
        if !self.know_starts(world) || self.rotten {
            world.trace.note(format_args!("disk rollback of {} skipped", machine.name));
            return;
        }
        world.crash(machine, Crash::Kill);
        empty(world, machine);
        match copy.restore(&machine.disk) {
            Ok(()) => self.copied = Copied::InUse,
            Err(error) => {
                self.violations.push(format!("failed to restore a copy to a healthy disk: {error}"))
            }
        }
        world.trace.note(format_args!("disk of {} rolled back to an old copy", machine.name));
        self.later(world, 50..1_000, Undo::Start(machine.id));
    }

    /// Returns true if every broker can be assumed to know the latest incarnation of every other broker.
    fn know_starts(&self, world: &World) -> bool {
        !self.network_busy
            && world.elapsed() >= self.whole_since + REGISTERED_WITHIN
            && world.machines.iter().all(|machine| machine.phase() == Phase::Running)
    }

    /// Stops all brokers, copies their disks, and schedules the start of a cloned cluster from the copies.
    pub(super) fn copy_beside(&mut self, world: &mut World) -> Result<Answer, String> {
        if !world.copies.is_empty() || !self.beside.is_empty() {
            return Err("the cluster has already been copied".to_owned());
        }
        if world.machines.iter().any(|machine| machine.phase() != Phase::Running) {
            return Err("not all brokers are running".to_owned());
        }
        for machine in world.machines.clone() {
            world.crash(&machine, Crash::Kill);
            self.beside.push(Copy::of(&machine)?);
            self.later(world, 50..1_000, Undo::Start(machine.id));
        }
        let detail = self.later(world, 5_000..9_000, Undo::PutBeside);
        Ok(Answer::installed("all", format!("disks copied, copies held {detail}")))
    }

    /// Starts a cloned cluster next to the original. As with a single broker's rollback, the copies are
    /// detected through later incarnations.
    pub(super) fn put_beside(&mut self, world: &mut World) {
        let mut copies = std::mem::take(&mut self.beside).into_iter();
        if copies.len() == 0 || !self.know_starts(world) {
            return world.trace.note(format_args!("cluster clone skipped"));
        }
        world.trace.note(format_args!("starting a cloned cluster next to the original"));
        let mut refused = Vec::new();
        world.add_copies(|machine| {
            let restored = copies.next().unwrap_or_default().restore(&machine.disk);
            refused.extend(
                restored.err().map(|error| format!("failed to restore a copy to a new disk: {error}")),
            );
        });
        self.violations.extend(refused);
    }

    /// Reports a violation for every broker of the cloned cluster that has exited, because none has a reason
    /// to.
    pub(super) fn watch_copies(&mut self, world: &mut World) {
        for machine in world.copies.clone() {
            if let Phase::Ended(exit) = machine.phase() {
                self.violations.push(format!("cloned broker {} exited unexpectedly: {exit:?}", machine.name));
                world.crash(&machine, Crash::Kill);
            }
        }
    }

    /// Returns true if a broker exited because it detected a disk rollback. If so, records that its next
    /// start uses an empty disk.
    pub(super) fn gave_copy_up(&mut self, world: &World, machine: &Machine, exit: &Exit) -> bool {
        let gave_up = machine.id == self.plan.victim
            && matches!(self.copied, Copied::InUse)
            && matches!(exit, Exit::Fatal(why) | Exit::Refused(why) if why.contains("is an old copy"));
        if gave_up {
            self.copied = Copied::Not;
            world.watch.wiped(machine.id);
        }
        gave_up
    }
}

impl Copy {
    fn of(machine: &Machine) -> Result<Self, String> {
        let mut copy = Self::default();
        copy.take(&machine.disk, Path::new(ROOT)).map_err(|error| error.to_string())?;
        Ok(copy)
    }

    fn take(&mut self, disk: &FaultyDisk, directory: &Path) -> Result<(), DiskError> {
        self.directories.push(directory.to_owned());
        for entry in disk.list(directory)? {
            let path = directory.join(&entry.name);
            if entry.is_dir {
                self.take(disk, &path)?;
                continue;
            }
            let file = disk.open(&path, OpenOptions::default())?;
            let mut bytes = vec![0; usize::try_from(entry.len).unwrap_or(usize::MAX)];
            file.read_exact_at(&mut bytes, 0)?;
            self.files.push((path, bytes));
        }
        Ok(())
    }

    fn restore(self, disk: &FaultyDisk) -> Result<(), DiskError> {
        for directory in &self.directories {
            disk.create_dir_all(directory)?;
        }
        for (path, bytes) in &self.files {
            let file =
                disk.open(path, OpenOptions { create: true, write: true, ..OpenOptions::default() })?;
            file.write_at(bytes, 0)?;
            file.sync_data()?;
        }
        // Sync the innermost directories first, so that each directory entry is durable before its parent's.
        self.directories.iter().rev().try_for_each(|directory| disk.sync_dir(directory))?;
        disk.sync_dir(Path::new("/"))
    }
}
