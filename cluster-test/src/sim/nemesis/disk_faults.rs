//! Disk faults: high latency, I/O errors, a full disk, corruption, lost files and wiping.

use std::path::{Path, PathBuf};
use std::time::Duration;

use disk::{Disk, OpenOptions};
use raft_store::data_dir_layout;

use super::super::broker_machine::{BrokerPhase, DATA_DIR, SimBrokerMachine};
use super::super::random::pick;
use super::super::world::{CrashKind, World};
use super::disk_helpers::{DiskCopyState, wipe_disk};
use super::{FaultFollowUpAction, FaultInjectionOutcome, InjectResult, Nemesis};

/// Size of the header that precedes the first frame in a WAL file, in bytes.
const WAL_HEADER_BYTES: u64 = 4_096;

impl Nemesis {
    pub(super) fn slow_disk(&mut self, world: &World) -> InjectResult {
        let machine = self.pick_running_broker(world)?;
        let latency = Duration::from_millis(self.random.range(5..400));
        machine.disk.set_sync_latency(latency);
        let detail =
            self.schedule_undo(world, 500..8_000, FaultFollowUpAction::RestoreDiskLatency(machine.id));
        Ok(FaultInjectionOutcome::injected(&machine.name, format!("{latency:?} {detail}")))
    }

    /// Makes a future fsync fail, either on any file or only on the WAL. In the WAL case, the machine loses
    /// power soon afterwards, so data that the failed fsync should have persisted is lost even if a later
    /// fsync succeeded.
    pub(super) fn fsync_error(&mut self, world: &World) -> InjectResult {
        let machine = self.pick_running_broker(world)?;
        machine.state().disk_faulted = true;
        if self.random.range(0..2) == 0 {
            let nth = self.random.range(1..60);
            machine.disk.fail_sync(nth);
            return Ok(FaultInjectionOutcome::injected(
                &machine.name,
                format!("fsync number {nth} from now"),
            ));
        }
        let nth = self.random.range(1..20);
        machine.disk.fail_sync_under(&data_dir_layout::wal_dir(Path::new(DATA_DIR)), nth);
        let detail = self.schedule_undo(world, 300..2_000, FaultFollowUpAction::PowerCycle(machine.id));
        Ok(FaultInjectionOutcome::injected(
            &machine.name,
            format!("WAL fsync number {nth} from now, power stays on {detail}"),
        ))
    }

    pub(super) fn write_error(&mut self, world: &World) -> InjectResult {
        let machine = self.pick_running_broker(world)?;
        let nth = self.random.range(1..60);
        machine.state().disk_faulted = true;
        machine.disk.fail_write(nth);
        Ok(FaultInjectionOutcome::injected(&machine.name, format!("write number {nth} from now")))
    }

    pub(super) fn disk_full(&mut self, world: &World) -> InjectResult {
        let machine = self.pick_running_broker(world)?;
        // Sometimes leave some free space, so that the broker notices in time and rejects writes instead of
        // failing.
        let free_bytes = self.random.range(0..4) * (4 << 20);
        machine.set_disk_full(true);
        machine.disk.set_capacity(machine.disk.bytes_used() + free_bytes);
        let detail = self.schedule_undo(world, 500..6_000, FaultFollowUpAction::FreeDiskSpace(machine.id));
        Ok(FaultInjectionOutcome::injected(&machine.name, format!("{free_bytes} bytes free {detail}")))
    }

    pub(super) fn bit_rot(&mut self, world: &mut World) -> InjectResult {
        let machine = world.machine(self.plan.victim);
        self.stop_victim(world, &machine)?;
        let files = list_files(&machine, Path::new(DATA_DIR));
        Ok(self.flip_bits(world, &machine, &files))
    }

    /// Like [`Nemesis::bit_rot`], but targets the most critical data: the written part of the newest WAL
    /// file.
    pub(super) fn wal_rot(&mut self, world: &mut World) -> InjectResult {
        let machine = world.machine(self.plan.victim);
        let newest =
            world.monitor.newest_wal_file(machine.id).ok_or("the victim has not written anything yet")?;
        self.stop_victim(world, &machine)?;
        let path = data_dir_layout::wal_file(Path::new(DATA_DIR), newest);
        let Some(written_len) =
            written_len(&machine, &path).filter(|written_len| *written_len > WAL_HEADER_BYTES)
        else {
            self.schedule_undo(world, 50..1_000, FaultFollowUpAction::StartBroker(machine.id));
            return Ok(FaultInjectionOutcome::skipped("the newest WAL file is missing or empty"));
        };
        Ok(self.flip_bits(world, &machine, &[(path, written_len)]))
    }

    /// Deletes, empties or truncates one file of the victim. Half of the time, that is its newest WAL file.
    pub(super) fn lose_file(&mut self, world: &mut World) -> InjectResult {
        let (machine, root) = (world.machine(self.plan.victim), Path::new(DATA_DIR));
        // Losing the end marker together with the end of the WAL is outside the fault model.
        if world.monitor.has_only_replica(machine.id)
            || !machine.disk.exists(&data_dir_layout::wal_end_marker(root))
        {
            return Err("the victim has the only replica of a partition, or no end marker".to_owned());
        }
        self.stop_victim(world, &machine)?;
        self.schedule_undo(world, 50..1_000, FaultFollowUpAction::StartBroker(machine.id));
        let mut files = list_files(&machine, root);
        if let Some(newest) =
            world.monitor.newest_wal_file(machine.id).filter(|_| self.random.range(0..2) == 0)
        {
            files.retain(|(path, _)| *path == data_dir_layout::wal_file(root, newest));
        }
        let index = usize::try_from(self.random.range(0..files.len().max(1) as u64)).unwrap_or(0);
        let (path, len) = files.get(index).ok_or("the newest WAL file was released")?;
        let shorter = self.random.range(0..written_len(&machine, path).unwrap_or(*len));
        let new_len = pick(&self.random, &[None, Some(0), Some(shorter)]);
        self.victim_corrupted = true;
        world.monitor.on_disk_corrupted(machine.id);
        let disk = &machine.disk;
        match new_len {
            None => disk.remove(path).and_then(|()| disk.sync_dir(path.parent().unwrap_or(root))),
            Some(len) => disk
                .open(path, OpenOptions { write: true, ..OpenOptions::default() })
                .and_then(|file| file.set_len(len).and_then(|()| file.sync_data())),
        }
        .map_err(|error| error.to_string())?;
        let damage = new_len.map_or_else(|| "deleted".to_owned(), |len| format!("truncated to {len} bytes"));
        Ok(FaultInjectionOutcome::injected(&machine.name, format!("{} {damage}", path.display())))
    }

    /// Flips a few random bits on the disk of a stopped broker. `files` lists the candidate paths with their
    /// lengths.
    fn flip_bits(
        &mut self,
        world: &World,
        machine: &SimBrokerMachine,
        files: &[(PathBuf, u64)],
    ) -> FaultInjectionOutcome {
        let mut flipped = Vec::new();
        for _ in 0..self.random.range(1..4) {
            let index = usize::try_from(self.random.range(0..files.len() as u64)).unwrap_or(0);
            let Some((path, len)) = files.get(index) else { break };
            let offset = self.random.range(0..*len);
            let bit = u8::try_from(self.random.range(0..8)).unwrap_or(0);
            if machine.disk.flip_bit(path, offset, bit) {
                flipped.push(format!("{}:{offset}", path.display()));
            }
        }
        self.victim_corrupted = true;
        world.monitor.on_disk_corrupted(machine.id);
        self.schedule_undo(world, 50..1_000, FaultFollowUpAction::StartBroker(machine.id));
        FaultInjectionOutcome::injected(&machine.name, flipped.join(" "))
    }

    pub(super) fn wipe(&mut self, world: &mut World) -> InjectResult {
        let machine = world.machine(self.plan.victim);
        // Wiping the disk would destroy a partition that exists only on this broker.
        if world.monitor.has_only_replica(machine.id) {
            return Err("the victim has the only replica of a partition".to_owned());
        }
        self.stop_victim(world, &machine)?;
        wipe_disk(world, &machine);
        self.victim_copy = DiskCopyState::Absent;
        self.schedule_undo(world, 50..1_000, FaultFollowUpAction::StartBroker(machine.id));
        Ok(FaultInjectionOutcome::injected(&machine.name, ""))
    }

    /// Kills the victim, but only if all brokers are running. Otherwise its data may be needed for a quorum.
    pub(super) fn stop_victim(&self, world: &mut World, victim: &SimBrokerMachine) -> Result<(), String> {
        if world.machines.iter().any(|machine| machine.phase() != BrokerPhase::Running) {
            return Err("not all brokers are running".to_owned());
        }
        world.crash(victim, CrashKind::Kill);
        Ok(())
    }
}

/// Returns the length of the written part of a file that was preallocated with zeros.
fn written_len(machine: &SimBrokerMachine, path: &Path) -> Option<u64> {
    let file = machine.disk.open(path, OpenOptions::default()).ok()?;
    let mut bytes = vec![0; usize::try_from(file.len().ok()?).ok()?];
    let read = file.read_at(&mut bytes, 0).ok()?;
    let last = bytes.get(..read)?.iter().rposition(|byte| *byte != 0)?;
    u64::try_from(last + 1).ok()
}

/// Recursively lists the non-empty files below a directory, with their lengths, sorted by name.
fn list_files(machine: &SimBrokerMachine, directory: &Path) -> Vec<(PathBuf, u64)> {
    let mut files = Vec::new();
    for entry in machine.disk.list(directory).unwrap_or_default() {
        let path = directory.join(&entry.name);
        if entry.is_dir {
            files.extend(list_files(machine, &path));
        } else if entry.len > 0 {
            files.push((path, entry.len));
        }
    }
    files
}
