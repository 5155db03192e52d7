//! Disk faults: high latency, I/O errors, a full disk, corruption and wiping.

use std::path::{Path, PathBuf};
use std::time::Duration;

use disk::faulty::FaultyDisk;
use disk::{Disk, DiskError, OpenOptions};
use raft_store::layout;

use super::super::machine::{Machine, Phase};
use super::super::world::{Crash, World};
use super::copies::Copied;
use super::{Answer, Nemesis, StrikeResult, Undo};

/// Capacity in bytes of a disk that is not full.
const CAPACITY: u64 = 1 << 40;
/// The data directory of every broker.
pub(super) const ROOT: &str = "/data";
/// Size of the header that precedes the first frame in a WAL file, in bytes.
const WAL_HEAD: u64 = 4_096;

impl Nemesis {
    pub(super) fn slow_disk(&mut self, world: &World) -> StrikeResult {
        let machine = self.any(world)?;
        let latency = Duration::from_millis(self.random.range(5..400));
        machine.disk.set_slow(latency);
        let detail = self.later(world, 500..8_000, Undo::FastDisk(machine.id));
        Ok(Answer::installed(&machine.name, format!("{latency:?} {detail}")))
    }

    /// Makes a future fsync fail, either on any file or only on the WAL. In the WAL case, the machine loses
    /// power soon afterwards, so data that the failed fsync should have persisted is lost even if a later
    /// fsync succeeded.
    pub(super) fn fsync_error(&mut self, world: &World) -> StrikeResult {
        let machine = self.any(world)?;
        machine.life().broken = true;
        if self.random.range(0..2) == 0 {
            let nth = self.random.range(1..60);
            machine.disk.fail_sync(nth);
            return Ok(Answer::installed(&machine.name, format!("fsync number {nth} from now")));
        }
        let nth = self.random.range(1..20);
        machine.disk.fail_sync_below(&layout::wal_dir(Path::new(ROOT)), nth);
        let detail = self.later(world, 300..2_000, Undo::PowerCycle(machine.id));
        Ok(Answer::installed(
            &machine.name,
            format!("WAL fsync number {nth} from now, power stays on {detail}"),
        ))
    }

    pub(super) fn write_error(&mut self, world: &World) -> StrikeResult {
        let machine = self.any(world)?;
        let nth = self.random.range(1..60);
        machine.life().broken = true;
        machine.disk.fail_write(nth);
        Ok(Answer::installed(&machine.name, format!("write number {nth} from now")))
    }

    pub(super) fn disk_full(&mut self, world: &World) -> StrikeResult {
        let machine = self.any(world)?;
        // Sometimes leave some free space, so that the broker notices in time and rejects writes instead of
        // failing.
        let room = self.random.range(0..4) * (4 << 20);
        machine.set_full(true);
        machine.disk.set_capacity(machine.disk.bytes_used() + room);
        let detail = self.later(world, 500..6_000, Undo::FreeDisk(machine.id));
        Ok(Answer::installed(&machine.name, format!("{room} bytes free {detail}")))
    }

    pub(super) fn bit_rot(&mut self, world: &mut World) -> StrikeResult {
        let machine = world.machine(self.plan.victim);
        self.take_down(world, &machine)?;
        let files = files_below(&machine, Path::new(ROOT));
        Ok(self.flip(world, &machine, &files))
    }

    /// Like [`Nemesis::bit_rot`], but targets the most critical data: the written part of the newest WAL
    /// file.
    pub(super) fn wal_rot(&mut self, world: &mut World) -> StrikeResult {
        let machine = world.machine(self.plan.victim);
        let newest = world.watch.wal_file(machine.id).ok_or("the victim has not written anything yet")?;
        self.take_down(world, &machine)?;
        let path = layout::wal_file(Path::new(ROOT), newest);
        let Some(written) = written(&machine, &path).filter(|written| *written > WAL_HEAD) else {
            self.later(world, 50..1_000, Undo::Start(machine.id));
            return Ok(Answer::skipped("the newest WAL file is missing or empty"));
        };
        Ok(self.flip(world, &machine, &[(path, written)]))
    }

    /// Flips a few random bits on the disk of a stopped broker. `files` lists the candidate paths with their
    /// lengths.
    fn flip(&mut self, world: &World, machine: &Machine, files: &[(PathBuf, u64)]) -> Answer {
        let mut struck = Vec::new();
        for _ in 0..self.random.range(1..4) {
            let at = usize::try_from(self.random.range(0..files.len() as u64)).unwrap_or(0);
            let Some((path, len)) = files.get(at) else { break };
            let offset = self.random.range(0..*len);
            let bit = u8::try_from(self.random.range(0..8)).unwrap_or(0);
            if machine.disk.flip_bit(path, offset, bit) {
                struck.push(format!("{}:{offset}", path.display()));
            }
        }
        self.rotten = true;
        world.watch.rotted(machine.id);
        self.later(world, 50..1_000, Undo::Start(machine.id));
        Answer::installed(&machine.name, struck.join(" "))
    }

    pub(super) fn wipe(&mut self, world: &mut World) -> StrikeResult {
        let machine = world.machine(self.plan.victim);
        // Wiping the disk would destroy a partition that exists only on this broker.
        if world.watch.is_alone(machine.id) {
            return Err("the victim has the only replica of a partition".to_owned());
        }
        self.take_down(world, &machine)?;
        empty(world, &machine);
        self.copied = Copied::Not;
        self.later(world, 50..1_000, Undo::Start(machine.id));
        Ok(Answer::installed(&machine.name, ""))
    }

    /// Kills the victim, but only if all brokers are running. Otherwise its data may be needed for a quorum.
    pub(super) fn take_down(&self, world: &mut World, victim: &Machine) -> Result<(), String> {
        if world.machines.iter().any(|machine| machine.phase() != Phase::Running) {
            return Err("not all brokers are running".to_owned());
        }
        world.crash(victim, Crash::Kill);
        Ok(())
    }
}

/// Clears all active and scheduled faults of a disk.
pub(super) fn mend(machine: &Machine) {
    // Operation number `u64::MAX` is never reached.
    machine.disk.fail_sync(u64::MAX);
    machine.disk.fail_write(u64::MAX);
    machine.disk.power_off_at(u64::MAX);
    machine.disk.set_slow(Duration::ZERO);
    free(machine);
}

/// Restores the full capacity of a disk.
pub(super) fn free(machine: &Machine) {
    machine.disk.set_capacity(CAPACITY);
    machine.set_full(false);
}

/// Deletes all data from a machine's disk.
pub(super) fn empty(world: &World, machine: &Machine) {
    // The disk is healthy and not in use, so this cannot fail.
    let _ = forget_names(&machine.disk, Path::new(ROOT));
    let _ = machine.disk.remove_dir_all(Path::new(ROOT));
    let _ = machine.disk.sync_dir(Path::new("/"));
    machine.life().replaced = true;
    world.watch.wiped(machine.id);
}

/// Durably removes all files below a directory. A wiped disk must stay empty after a power failure.
fn forget_names(disk: &FaultyDisk, dir: &Path) -> Result<(), DiskError> {
    for entry in disk.list(dir)? {
        let path = dir.join(&entry.name);
        if entry.is_dir { forget_names(disk, &path)? } else { disk.remove(&path)? }
    }
    disk.sync_dir(dir)
}

/// Returns the length of the written part of a file that was preallocated with zeros.
fn written(machine: &Machine, path: &Path) -> Option<u64> {
    let file = machine.disk.open(path, OpenOptions::default()).ok()?;
    let mut bytes = vec![0; usize::try_from(file.len().ok()?).ok()?];
    let read = file.read_at(&mut bytes, 0).ok()?;
    let last = bytes.get(..read)?.iter().rposition(|byte| *byte != 0)?;
    u64::try_from(last + 1).ok()
}

/// Recursively lists the non-empty files below a directory, with their lengths, sorted by name.
fn files_below(machine: &Machine, directory: &Path) -> Vec<(PathBuf, u64)> {
    let mut files = Vec::new();
    for entry in machine.disk.list(directory).unwrap_or_default() {
        let path = directory.join(&entry.name);
        if entry.is_dir {
            files.extend(files_below(machine, &path));
        } else if entry.len > 0 {
            files.push((path, entry.len));
        }
    }
    files
}
