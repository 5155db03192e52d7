//! Old copies: a broker starts with an earlier state of its disk, as after restoring a backup or resetting a
//! machine to a snapshot. It has forgotten later votes and entries, so it must notice, set the copy aside and
//! start with an empty disk.
//!
//! A copy of all disks is another matter. It may be put up beside the cluster, for a trial or after a disaster, and neither of
//! the two may take anything from the other: the seeds tell which one a broker belongs to.

use std::path::{Path, PathBuf};
use std::time::Duration;

use disk::faulty::FaultyDisk;
use disk::{Disk, DiskError, OpenOptions};

use super::super::machine::{Exit, Machine, Phase};
use super::super::world::{Crash, World};
use super::storage::{ROOT, empty};
use super::{Answer, Nemesis, Undo};

/// Time after which a start is registered once the brokers hear each other.
const REGISTERED_WITHIN: Duration = Duration::from_secs(3);

/// Content of a disk. A file with two names becomes two files, as with most copying tools.
#[derive(Debug, Default)]
pub(super) struct Copy {
    directories: Vec<PathBuf>,
    files: Vec<(PathBuf, Vec<u8>)>,
}

/// State of the victim's copy.
#[derive(Debug, Default)]
pub(super) enum Copied {
    /// There is none.
    #[default]
    Not,
    /// It is kept for later.
    Kept(Copy),
    /// The broker uses it, or will.
    InUse,
}

impl Nemesis {
    /// Copies the victim's disk while it is down, and schedules its return.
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

    /// Replaces the content of the disk with the copy, if all brokers run by then and hear each other: a copy is recognised by a
    /// later start that was registered, which takes a majority of the metadata group.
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

    /// True if every broker knows the last start of every other.
    fn know_starts(&self, world: &World) -> bool {
        !self.network_busy
            && world.elapsed() >= self.whole_since + REGISTERED_WITHIN
            && world.machines.iter().all(|machine| machine.phase() == Phase::Running)
    }

    /// Copies all disks while their brokers are down, and schedules what happens to the copies.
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

    /// Puts up a copy of the cluster beside it. As for a single broker, a copy is recognised by later starts.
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

    /// A broker of the copy has no reason to end.
    pub(super) fn watch_copies(&mut self, world: &mut World) {
        for machine in world.copies.clone() {
            if let Phase::Ended(exit) = machine.phase() {
                self.violations.push(format!("cloned broker {} exited unexpectedly: {exit:?}", machine.name));
                world.crash(&machine, Crash::Kill);
            }
        }
    }

    /// True if a broker ended because it runs on an old copy. Its next start uses an empty disk.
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
        // From the innermost outwards, so that each name is durable before the one above it.
        self.directories.iter().rev().try_for_each(|directory| disk.sync_dir(directory))?;
        disk.sync_dir(Path::new("/"))
    }
}
