//! Test helpers: a log under test, and a minimal model of it (a vector of stamped batches).

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use disk::faulty::FaultyDisk;
use disk::framed_file::{FramedFileError, read_framed, write_framed};
use disk::{Disk, DiskError, OpenOptions};
use partition_log::{
    AppendTimeRange, HolePunchOutcome, HolePunchScope, LogConfig, LogError, LogRecoveryReport,
    LogStateSnapshot, PartitionLog, ReadOutcome, RemoteSegment, TieringChange, WalBatchLocation,
};
use wire::ids::{LeaderEpoch, Offset};
use wire::record::{BatchHeader, Compression, RecordBatchBuilder, stamp};

pub(crate) const STATE_MAGIC: [u8; 8] = *b"TESTSTAT";

/// Describes a batch to append: its leader epoch, record timestamps and value length in bytes.
#[derive(Debug, Clone)]
pub(crate) struct BatchSpec {
    pub(crate) epoch: u32,
    pub(crate) timestamps: Vec<i64>,
    pub(crate) value_len: usize,
}

impl BatchSpec {
    pub(crate) fn batch(&self) -> Bytes {
        let mut builder = RecordBatchBuilder::new(Compression::None);
        for (n, &timestamp) in self.timestamps.iter().enumerate() {
            let value = vec![u8::try_from(n % 256).unwrap(); self.value_len];
            builder.push(timestamp, None, Some(&value), &[]);
        }
        builder.build().unwrap()
    }
}

/// A batch in the form in which the log must store it.
#[derive(Debug, Clone)]
pub(crate) struct ExpectedBatch {
    pub(crate) base: u64,
    pub(crate) next: u64,
    pub(crate) bytes: Bytes,
    pub(crate) timestamps: Vec<i64>,
}

/// The model of a log: every batch that was ever appended, and the log start offset.
#[derive(Debug, Clone, Default)]
pub(crate) struct ReferenceLogModel {
    pub(crate) batches: Vec<ExpectedBatch>,
    pub(crate) log_start: u64,
}

impl ReferenceLogModel {
    pub(crate) fn next_offset(&self) -> u64 {
        self.batches.last().map_or(0, |last| last.next)
    }

    pub(crate) fn push(&mut self, input: &BatchSpec) {
        let base = self.next_offset();
        let mut bytes = input.batch().to_vec();
        stamp(&mut bytes, Offset(base), LeaderEpoch(input.epoch));
        let next = base + input.timestamps.len() as u64;
        self.batches.push(ExpectedBatch {
            base,
            next,
            bytes: bytes.into(),
            timestamps: input.timestamps.clone(),
        });
    }

    /// Models the greedy read that [`partition_log::LogReader::read`] guarantees. Returns `None` if the
    /// offset is out of range.
    pub(crate) fn read(&self, from: u64, end_offset: u64, max_bytes: usize) -> Option<Vec<Bytes>> {
        if from < self.log_start || from > self.next_offset() {
            return None;
        }
        let mut out: Vec<Bytes> = Vec::new();
        let mut remaining = max_bytes;
        for stored in self.batches.iter().filter(|stored| stored.next > from) {
            let first = out.is_empty();
            if stored.next > end_offset
                || (!first && (stored.bytes.len() > remaining || remaining == 0))
                || from >= end_offset
            {
                break;
            }
            remaining = remaining.saturating_sub(stored.bytes.len());
            out.push(stored.bytes.clone());
        }
        Some(out)
    }

    /// Returns the offset and timestamp of the first record at or after `timestamp`.
    pub(crate) fn offset_for_time(&self, timestamp: i64, end_offset: u64) -> Option<(u64, i64)> {
        let records =
            self.batches.iter().flat_map(|stored| (stored.base..).zip(stored.timestamps.iter().copied()));
        let found = records.into_iter().find(|&(offset, time)| offset >= self.log_start && time >= timestamp);
        found.filter(|&(offset, _)| offset < end_offset)
    }
}

/// Plays the broker's role around the log: owns the disk and maintains the state file.
pub(crate) struct LogTestHarness {
    pub(crate) disk: FaultyDisk,
    pub(crate) dir: PathBuf,
    pub(crate) config: LogConfig,
    /// The WAL that contains the batches, or `None` if the segments write all bytes themselves.
    pub(crate) wal: Option<RefCell<FakeWal>>,
}

/// A simple write-ahead log: files of a few batches, reused once a flush covers their content and no segment
/// links to them.
#[derive(Debug, Default)]
pub(crate) struct FakeWal {
    files: Vec<PathBuf>,
    batches_in_newest: usize,
    released_files: usize,
}

const WAL_SLOT_BYTES: usize = 4096;
const WAL_SLOTS_PER_FILE: usize = 5;

impl FakeWal {
    fn write(&mut self, disk: &FaultyDisk, batch: &[u8]) -> Result<WalBatchLocation, DiskError> {
        let options = OpenOptions { create: true, write: true, ..OpenOptions::default() };
        if self.files.is_empty() || self.batches_in_newest == WAL_SLOTS_PER_FILE {
            self.files.push(PathBuf::from(format!("/data/{}.wal", self.files.len())));
            self.batches_in_newest = 0;
        }
        let path = self.files.last().unwrap().clone();
        // The first slot stands for the header.
        let offset = ((1 + self.batches_in_newest) * WAL_SLOT_BYTES + 7) as u64;
        self.batches_in_newest += 1;
        let file = disk.open(&path, options)?;
        file.write_at(batch, offset)?;
        file.sync_data()?;
        disk.sync_dir(Path::new("/data"))?;
        Ok(WalBatchLocation { file: self.files.len() as u64 - 1, path, offset })
    }

    /// Releases all files but the newest; files without another link are overwritten.
    fn release(&mut self, disk: &FaultyDisk) -> Result<u64, DiskError> {
        while self.released_files + 1 < self.files.len() {
            let path = &self.files[self.released_files];
            if disk.link_count(path)? == 1 {
                let file = disk.open(path, OpenOptions { write: true, ..OpenOptions::default() })?;
                file.write_at(&[0xee; WAL_SLOT_BYTES * (1 + WAL_SLOTS_PER_FILE)], 0)?;
                file.sync_data()?;
            }
            disk.remove(path)?;
            self.released_files += 1;
        }
        Ok(self.released_files as u64)
    }
}

impl LogTestHarness {
    pub(crate) fn new(disk: FaultyDisk, config: LogConfig) -> Self {
        Self { disk, dir: PathBuf::from("/data/groups/7-1"), config, wal: None }
    }

    /// Like [`LogTestHarness::new`], but segments may reference batches in WAL files.
    pub(crate) fn with_wal(disk: FaultyDisk, config: LogConfig) -> Self {
        let config = LogConfig { write_once_bytes: 0, ..config };
        Self { wal: Some(RefCell::default()), ..Self::new(disk, config) }
    }

    pub(crate) fn append(&self, log: &mut PartitionLog, input: &BatchSpec) -> Result<(), LogError> {
        let Some(wal) = &self.wal else { return append(log, input) };
        let wal_location = wal.borrow_mut().write(&self.disk, &input.batch())?;
        let header = BatchHeader::parse(&input.batch()).unwrap();
        log.append_parsed(
            header,
            input.batch(),
            LeaderEpoch(input.epoch),
            input.timestamps[0],
            Some(&wal_location),
        )?;
        Ok(())
    }

    fn state_path(&self, name: &str) -> PathBuf {
        Path::new("/data").join(name)
    }

    pub(crate) fn prepare(&self) -> Result<(), DiskError> {
        self.disk.create_dir_all(Path::new("/data"))?;
        self.disk.sync_dir(Path::new("/"))
    }

    pub(crate) fn load(&self, name: &str) -> Option<LogStateSnapshot> {
        match read_framed(&self.disk, &self.state_path(name), STATE_MAGIC) {
            Ok((_, bytes)) => Some(LogStateSnapshot::decode(&bytes).unwrap()),
            Err(FramedFileError::Missing { .. }) => None,
            Err(error) => panic!("{error}"),
        }
    }

    /// Simulates corruption of the newest state: the previous state becomes the newest.
    pub(crate) fn revert_to_previous_state(&self) -> Result<(), DiskError> {
        let (newest, previous) = (self.state_path("state"), self.state_path("state-before"));
        match self.load("state-before") {
            Some(_) => self.disk.rename(&previous, &newest)?,
            None if self.disk.exists(&newest) => self.disk.remove(&newest)?,
            None => {}
        }
        self.disk.sync_dir(Path::new("/data"))
    }

    /// Opens the log with the newest state.
    pub(crate) fn open(&self) -> Result<(PartitionLog, LogRecoveryReport), LogError> {
        let state = self.load("state");
        let recovery_point = state.as_ref().map(LogStateSnapshot::recovery_point);
        PartitionLog::open(Arc::new(self.disk.clone()), &self.dir, self.config.clone(), state, recovery_point)
    }

    /// Flushes as the broker does: takes the flush plan and the state at the same moment, runs the plan, then
    /// writes the state file. Keeps the previous state.
    pub(crate) fn flush(&self, log: &mut PartitionLog) -> Result<(), LogError> {
        let plan = log.flush_plan()?;
        let state = log.state();
        let recovery_point = plan.run()?;
        assert_eq!(recovery_point, state.recovery_point());
        if let Some(previous) = self.load("state") {
            write_framed(&self.disk, &self.state_path("state-before"), STATE_MAGIC, 1, &previous.encode())?;
        }
        write_framed(&self.disk, &self.state_path("state"), STATE_MAGIC, 1, &state.encode())?;
        if let Some(wal) = &self.wal {
            // The previous state may also be restored, so everything appended since then must remain
            // available.
            let released_files = wal.borrow_mut().release(&self.disk)?;
            self.config.wal_files.mark_released_below(released_files);
            // The extents in every third file are copied, and the other files get holes.
            self.punch_holes(HolePunchScope::AllBytes { writes_stamp: true })?;
            log.reader().copy_from_wal(&(2..released_files).step_by(3).collect(), u64::MAX)?;
        }
        Ok(())
    }

    /// Punches holes into the released WAL files as the broker does, and returns the outcome for each linked one.
    pub(crate) fn punch_holes(&self, scope: HolePunchScope) -> Result<Vec<HolePunchOutcome>, DiskError> {
        let wal_files = &self.config.wal_files;
        wal_files.segments().iter().for_each(|segment| drop(segment.load()));
        let files: BTreeSet<u64> = wal_files.next_linked(0..u64::MAX, 1_000, |_| true);
        wal_files.collect_references(&files)?.iter().map(|file| file.punch_holes(&self.disk, scope)).collect()
    }
}

pub(crate) fn small_config(tail_cache_bytes: usize) -> LogConfig {
    LogConfig { segment_bytes: 1500, index_interval_bytes: 300, tail_cache_bytes, ..LogConfig::default() }
}

/// Reads everything from the local start.
pub(crate) fn read_all(log: &PartitionLog) -> Result<Vec<Bytes>, LogError> {
    let (mut all, mut from) = (Vec::new(), log.local_start());
    while from < log.next_offset() {
        match log.reader().read(from, log.next_offset(), usize::MAX, false)? {
            ReadOutcome::Data(batches) => all.extend(batches),
            ReadOutcome::WouldBlock => panic!("a blocking read never returns WouldBlock"),
        }
        from = BatchHeader::parse(all.last().unwrap()).unwrap().next_offset();
    }
    Ok(all)
}

/// Returns the command that commits an upload of `offsets`, whose append times equal their offsets.
pub(crate) fn add_remote(revision: u64, offsets: std::ops::Range<u64>, size_bytes: u64) -> TieringChange {
    let (first_ms, last_ms) = (offsets.start.cast_signed(), offsets.end.cast_signed() - 1);
    let segment = RemoteSegment {
        base: Offset(offsets.start),
        next: Offset(offsets.end),
        size_bytes,
        max_timestamp: last_ms,
        append_times: AppendTimeRange { first_ms, last_ms },
        upload_id: revision,
        index_crc: 0,
    };
    TieringChange::AddRemoteSegment { revision, segment }
}

/// Returns the first and next offset of each remote segment.
pub(crate) fn remote_ranges(log: &PartitionLog) -> Vec<(u64, u64)> {
    log.remote_segments().segments().iter().map(|segment| (segment.base.0, segment.next.0)).collect()
}

pub(crate) fn append(log: &mut PartitionLog, input: &BatchSpec) -> Result<(), LogError> {
    let appended = log.append(input.batch(), LeaderEpoch(input.epoch), input.timestamps[0])?;
    assert_eq!(appended.next_offset.0 - appended.base_offset.0, input.timestamps.len() as u64);
    Ok(())
}

/// Appends everything after the restored state again, as WAL replay does after recovery.
pub(crate) fn replay(
    log: &mut PartitionLog,
    model: &ReferenceLogModel,
    inputs: &[BatchSpec],
) -> Result<(), LogError> {
    let from = log.next_offset().0;
    assert!(
        from == 0 || model.batches.iter().any(|stored| stored.next == from),
        "the log was truncated in the middle of a batch"
    );
    for (stored, input) in model.batches.iter().zip(inputs) {
        if stored.base >= from {
            append(log, input)?;
        }
    }
    log.set_log_start(Offset(model.log_start))
}
