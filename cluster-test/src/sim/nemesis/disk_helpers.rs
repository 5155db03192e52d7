//! Operations on simulated disks that several faults share: repairing, wiping, copying and restoring.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use disk::faulty::FaultyDisk;
use disk::{Disk, DiskError, OpenOptions};

use super::super::broker_machine::{DATA_DIR, SimBrokerMachine};
use super::super::world::World;

/// Capacity in bytes of a disk that is not full.
const DISK_CAPACITY: u64 = 1 << 40;

/// The progress of a rollback. `entries` is the number of entries that the victim had stored when the step began.
#[derive(Debug)]
pub(super) enum SnapshotRollback {
    SnapshotTaken { snapshot: DiskImage, entries: u64 },
    AwaitingWitnesses { snapshot: DiskImage, until: Duration },
    RolledBack { entries: u64, deadline: Duration },
}

/// A copy of a disk's contents. Hard links become separate files, as with most copying tools.
#[derive(Debug, Default)]
pub(in crate::sim) struct DiskImage {
    directories: Vec<PathBuf>,
    /// The content of each file, with its paths, by the ID that its hard links share.
    files: BTreeMap<u128, (Vec<PathBuf>, Vec<u8>)>,
}

/// The state of the saved copy of the victim's disk.
#[derive(Debug, Default)]
pub(super) enum DiskCopyState {
    /// No copy exists.
    #[default]
    Absent,
    /// A copy has been saved for a later rollback.
    Saved(DiskImage),
    /// The copy has been restored, and the broker is running on it or about to.
    InUse,
}

impl DiskImage {
    pub(in crate::sim) fn from_machine(machine: &SimBrokerMachine) -> Result<Self, String> {
        let mut image = Self::default();
        image.copy_directory(&machine.disk, Path::new(DATA_DIR)).map_err(|error| error.to_string())?;
        Ok(image)
    }

    fn copy_directory(&mut self, disk: &FaultyDisk, directory: &Path) -> Result<(), DiskError> {
        self.directories.push(directory.to_owned());
        for entry in disk.list(directory)? {
            let path = directory.join(&entry.name);
            if entry.is_dir {
                self.copy_directory(disk, &path)?;
                continue;
            }
            let (paths, bytes) = self.files.entry(disk.file_id(&path)?).or_default();
            if paths.is_empty() {
                bytes.resize(usize::try_from(entry.len).unwrap_or(usize::MAX), 0);
                disk.open(&path, OpenOptions::default())?.read_exact_at(bytes, 0)?;
            }
            paths.push(path);
        }
        Ok(())
    }

    /// Replaces the contents of a stopped machine's disk with this copy.
    pub(in crate::sim) fn replace_disk(
        self,
        world: &World,
        machine: &SimBrokerMachine,
    ) -> Result<(), String> {
        // The copy can be larger than a disk that a fault has filled.
        free_disk_space(machine);
        wipe_disk(world, machine);
        world.trace.record(format_args!("disk of {} rolled back to an old copy", machine.name));
        self.restore(&machine.disk)
            .map_err(|error| format!("failed to restore a copy to a healthy disk: {error}"))
    }

    pub(super) fn restore(self, disk: &FaultyDisk) -> Result<(), DiskError> {
        for directory in &self.directories {
            disk.create_dir_all(directory)?;
        }
        for (paths, bytes) in self.files.values() {
            let path = &paths[0];
            let file =
                disk.open(path, OpenOptions { create: true, write: true, ..OpenOptions::default() })?;
            file.write_at(bytes, 0)?;
            file.sync_data()?;
            paths[1..].iter().try_for_each(|link| disk.hard_link(path, link))?;
        }
        // Sync the innermost directories first, so that each directory entry is durable before its parent's.
        self.directories.iter().rev().try_for_each(|directory| disk.sync_dir(directory))?;
        disk.sync_dir(Path::new("/"))
    }
}

/// Clears all active and scheduled faults of a disk.
pub(super) fn clear_disk_faults(machine: &SimBrokerMachine) {
    // Operation number `u64::MAX` is never reached.
    machine.disk.fail_sync(u64::MAX);
    machine.disk.fail_write(u64::MAX);
    machine.disk.power_off_at(u64::MAX);
    machine.disk.set_sync_latency(Duration::ZERO);
    free_disk_space(machine);
}

/// Restores the full capacity of a disk.
pub(in crate::sim) fn free_disk_space(machine: &SimBrokerMachine) {
    machine.disk.set_capacity(DISK_CAPACITY);
    machine.set_disk_full(false);
}

/// Deletes all data from a machine's disk.
pub(in crate::sim) fn wipe_disk(world: &World, machine: &SimBrokerMachine) {
    // The disk is healthy and not in use, so this cannot fail.
    let _ = remove_files_durably(&machine.disk, Path::new(DATA_DIR));
    let _ = machine.disk.remove_dir_all(Path::new(DATA_DIR));
    let _ = machine.disk.sync_dir(Path::new("/"));
    machine.state().disk_replaced = true;
    world.monitor.on_disk_wiped(machine.id);
}

/// Durably removes all files below a directory. A wiped disk must stay empty after a power failure.
fn remove_files_durably(disk: &FaultyDisk, dir: &Path) -> Result<(), DiskError> {
    for entry in disk.list(dir)? {
        let path = dir.join(&entry.name);
        if entry.is_dir { remove_files_durably(disk, &path)? } else { disk.remove(&path)? }
    }
    disk.sync_dir(dir)
}
