//! Finds the batches in a replica's Raft entries after its last flush. Its segments can lack them after a power
//! failure or an interrupted start, or because the replica never learned that they were committed.

use std::collections::{BTreeMap, VecDeque};
use std::path::Path;

use bytes::{Buf as _, Bytes};
use disk::{DiskError, OpenOptions, saturating_usize};
use raft_store::inspect::{self, FrameContent};
use raft_store::{ReplicaFlushPosition, WalError, data_dir_layout};
use wire::collect_map::CollectMap;
use wire::record::{BatchHeader, split_batches, validate_batch};

use super::{DataDirDumper, ReplicaDirectoryId, local_io_failure};
use crate::exit_codes::CommandFailure;
use crate::stderr_messages;

/// The length of the header of a partition's command. Items follow, each after its length as a `u32`.
const COMMAND_HEADER_LEN: usize = 16;

/// The batches after a replica's last flush, which have no offsets yet.
#[derive(Default)]
pub(super) struct UnflushedBatches {
    /// The log end offset at the flush.
    pub(super) flushed_end: u64,
    pub(super) batches: VecDeque<(BatchHeader, Bytes)>,
}

impl UnflushedBatches {
    /// Removes a batch that a segment has, and the batches before it, which the replica has rejected.
    pub(super) fn remove_through(&mut self, stored: &BatchHeader) {
        if stored.base_offset >= self.flushed_end
            && let Some(position) = self.batches.iter().position(|(header, _)| header.crc == stored.crc)
        {
            self.batches.drain(..=position);
        }
    }
}

/// The entries of one group after its last flush.
#[derive(Default)]
pub(super) struct UnflushedEntries {
    replica: u64,
    flush: Option<ReplicaFlushPosition>,
    /// The bodies by Raft index.
    bodies: BTreeMap<u64, Vec<u8>>,
}

impl UnflushedEntries {
    fn replay(&mut self, frame: FrameContent) {
        match frame {
            FrameContent::GroupCreate { replica } if replica > self.replica => {
                *self = Self { replica, ..Self::default() };
            }
            FrameContent::GroupDelete => self.bodies.clear(),
            FrameContent::Truncate { from } => drop(self.bodies.split_off(&from)),
            FrameContent::Entry { position, body, .. }
                if self.flush.is_none_or(|flush| flush.applied.index < position.index) =>
            {
                self.bodies.insert(position.index, body);
            }
            _ => {}
        }
    }
}

impl DataDirDumper<'_> {
    /// Reads the unflushed entries of these groups. An unreadable WAL must not hide the segments, so it causes only
    /// a warning.
    pub(super) fn unflushed_entries(
        &self,
        groups: impl Iterator<Item = u64>,
    ) -> BTreeMap<u64, UnflushedEntries> {
        let mut logs = groups.map(|group| (group, UnflushedEntries::default())).collect_map();
        if self.disk.exists(&data_dir_layout::wal_dir(self.root))
            && let Err(error) = self.replay_wal(&mut logs)
        {
            stderr_messages::warn(&[format!("the dump may lack the newest records: {error}")]);
        }
        logs
    }

    fn replay_wal(&self, logs: &mut BTreeMap<u64, UnflushedEntries>) -> Result<(), WalError> {
        let disk = &**self.disk;
        let checkpoint =
            inspect::checkpoints(disk, self.root)?.into_iter().rfind(|found| found.lsn.is_some());
        for (group, replica, flush) in checkpoint.into_iter().flat_map(|checkpoint| checkpoint.groups) {
            logs.entry(group).and_modify(|log| (log.replica, log.flush) = (replica, flush));
        }
        for file in inspect::wal_files(disk, self.root)? {
            inspect::visit_frames(disk, self.root, file.seq, |frame| {
                logs.entry(frame.group).and_modify(|log| log.replay(frame.content));
                true
            })?;
        }
        Ok(())
    }

    /// Returns the batches of a replica from the WAL's entries, or from the file that a quarantined replica has.
    pub(super) fn unflushed_batches(
        &self,
        owner: ReplicaDirectoryId,
        dir: &Path,
        logs: &mut BTreeMap<u64, UnflushedEntries>,
    ) -> Result<UnflushedBatches, CommandFailure> {
        for entry in self.list(dir)? {
            if let Some(flushed_end) = data_dir_layout::parse_unflushed_batches_name(&entry.name) {
                let bytes =
                    self.read_file(&dir.join(entry.name)).map_err(|error| local_io_failure(&error))?;
                return Ok(UnflushedBatches {
                    flushed_end,
                    batches: split_batches(bytes).flatten().collect(),
                });
            }
        }
        let log = logs.get_mut(&owner.group).filter(|log| log.replica == owner.replica);
        let UnflushedEntries { flush, bodies, .. } = log.map(std::mem::take).unwrap_or_default();
        let batches = bodies.into_values().flat_map(|body| command_batches(body.into())).collect();
        Ok(UnflushedBatches { flushed_end: flush.map_or(0, |flush| flush.next_offset), batches })
    }

    fn read_file(&self, path: &Path) -> Result<Bytes, DiskError> {
        let file = self.disk.open(path, OpenOptions::default())?;
        let mut bytes = vec![0; saturating_usize(file.len()?)];
        file.read_exact_at(&mut bytes, 0).map(|()| bytes.into())
    }
}

/// Returns the items of a command that are record batches.
fn command_batches(mut body: Bytes) -> impl Iterator<Item = (BatchHeader, Bytes)> {
    body.advance(COMMAND_HEADER_LEN.min(body.len()));
    let items = std::iter::from_fn(move || {
        let len = saturating_usize(body.try_get_u32_le().ok()?);
        (len <= body.len()).then(|| body.split_to(len))
    });
    items.filter_map(|item| Some((validate_batch(&item).ok()?, item)))
}
