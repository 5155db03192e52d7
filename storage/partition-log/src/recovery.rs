//! Log recovery: opens a log after a clean or unclean shutdown, keeps what the restored state references and
//! truncates everything after it.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use disk::{Disk, DiskError, DiskFile};
use wire::ids::Offset;

use crate::append_time_index::AppendTimeIndex;
use crate::log::PartitionLog;
use crate::log_start_floor_file::{StartOffsetFloor, limit_floor, read_floor};
use crate::paths::{
    COMPACTING_DIR, extents_dir, floor_file, parse_base_offset, parse_generation, segment_file,
};
use crate::segment::index_rebuild::IndexRebuild;
use crate::segment::{LogDirContext, Segment, load_index};
use crate::segment_append_times;
use crate::shared_log_state::{ReaderVisibleLogState, SharedLog};
use crate::state_snapshot::{LogStateSnapshot, RecoveryPoint, SegmentInfo};
use crate::tail_cache::TailCache;
use crate::wal_links::extent_table;
use crate::write_rate::UnflushedAppends;
use crate::{LogConfig, LogError, sealed_segment_footer};

/// Statistics about the recovery performed when a log was opened.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct LogRecoveryReport {
    /// Bytes truncated from the active segment, plus the bytes of deleted segments.
    pub bytes_truncated: u64,
    /// Number of files deleted because the restored state does not reference them.
    pub files_removed: usize,
    /// Number of segments whose indexes or `.sealed` file were rebuilt from the log file.
    pub segments_rescanned: usize,
    /// The reason why each segment, by base offset, needs a repair. Empty without [`LogConfig::opens_with_damage`].
    pub damaged: BTreeMap<Offset, String>,
}

impl LogRecoveryReport {
    /// Records the damage that `result` shows and returns `None`, if the configuration tolerates it.
    fn tolerate<T>(
        &mut self,
        config: &LogConfig,
        result: Result<T, LogError>,
    ) -> Result<Option<T>, LogError> {
        result.map(Some).or_else(|error| {
            let Some(base) = error.damaged_segment().filter(|_| config.opens_with_damage) else {
                return Err(error);
            };
            self.damaged.insert(base, error.to_string());
            Ok(None)
        })
    }
}

impl PartitionLog {
    /// Opens the log in `dir`, or creates it.
    ///
    /// Keeps what `restore` references and removes everything after it, which is then replayed from the WAL.
    /// Without `restore`, the log starts empty at offset 0. `recovery_point`, if given, must be the one that
    /// was taken together with `restore`. Afterwards, no state newer than `restore` can be restored.
    ///
    /// # Errors
    /// [`LogError::Unrestorable`] or [`LogError::Corrupt`] if the files do not contain everything that
    /// `restore` references; the replica must then be rebuilt from its peers. [`LogError::Disk`].
    pub fn open(
        disk: Arc<dyn Disk>,
        dir: &Path,
        config: LogConfig,
        restore: Option<LogStateSnapshot>,
        recovery_point: Option<RecoveryPoint>,
    ) -> Result<(Self, LogRecoveryReport), LogError> {
        open(disk, dir, config, restore, recovery_point)
    }
}

pub(crate) fn open(
    disk: Arc<dyn Disk>,
    dir: &Path,
    config: LogConfig,
    restore: Option<LogStateSnapshot>,
    recovery_point: Option<RecoveryPoint>,
) -> Result<(PartitionLog, LogRecoveryReport), LogError> {
    disk::create_dir_durably(&*disk, dir, 1)?;
    let fresh = restore.is_none();
    let mut state = restore.unwrap_or_default();
    // Compaction rewrites the state without a new Raft entry, so its last segment may differ from the one in
    // the recovery point.
    let is_rewritten = state.segments.last().is_some_and(|last| last.generation > 0);
    if let Some(recovery_point) = recovery_point
        && recovery_point != state.recovery_point()
        && !is_rewritten
    {
        let reason = "the recovery point does not match the state";
        return Err(LogError::Unrestorable { segment: recovery_point.segment_base, reason });
    }
    let floor = if fresh { remove_floor(&*disk, dir)? } else { read_floor(&*disk, dir)? };
    let persisted_times = if fresh {
        segment_append_times::remove(&*disk, dir)?
    } else {
        segment_append_times::read(&*disk, dir)?
    };
    for segment in &mut state.segments {
        // Append times in the state come from the peer that had the segment first, so they take precedence.
        segment.append_times = segment.append_times.or_else(|| persisted_times.get(&segment.base.0).copied());
    }
    // Segments below the floor were deleted by a committed command. This state may be older than that
    // command, which is still in the WAL and will be applied again.
    state.segments.retain(|segment| segment.next.0 > floor.local_start);
    state.log_start = state.log_start.max(Offset(floor.log_start)).min(state.next_offset);
    let local_start = state.local_start.unwrap_or_default().max(Offset(floor.local_start));
    Arc::make_mut(&mut state.remote).remove_below(state.log_start);

    let (cache, wal_files) = (config.cache.clone(), config.wal_files.clone());
    let log_dir = LogDirContext { disk, dir: dir.to_path_buf(), cache, wal_files, generation: 0 };

    let append_time_index = AppendTimeIndex::open(&persisted_times, &state.segments, state.next_offset.0);
    let mut report = LogRecoveryReport::default();
    // Nothing is removed before this check. If the log has lost a file, others may be the last copy (I17).
    let check = |info: &SegmentInfo| {
        let (log_dir, is_last) =
            (log_dir.for_generation(info.generation), state.segments.last() == Some(info));
        if !is_last && has_last_bytes(&log_dir, info).unwrap_or(false) {
            return Ok(Some(info.len));
        }
        report.tolerate(&config, check_segment_files(&log_dir, info))
    };
    let stored = state.segments.iter().map(check).collect::<Result<_, _>>()?;
    let last_generation = remove_unreferenced(&log_dir, &state, &mut report)?;
    limit_floor(&*log_dir.disk, dir, floor, state.next_offset.0)?;
    let (segments, active) = open_segments(&log_dir, &state, stored, &config, &mut report)?;
    let view = ReaderVisibleLogState {
        segments,
        log_start: state.log_start.0,
        local_start: local_start.clamp(state.log_start, state.next_offset).0,
        remote: state.remote,
        next_offset: state.next_offset.0,
        epochs: Arc::new(state.epochs),
        tail: TailCache::new(config.tail_cache_bytes, config.tail_budget.clone()),
        replacement_count: 0,
    };
    let log = PartitionLog {
        shared: Arc::new(SharedLog::new(log_dir, view, persisted_times, last_generation)),
        config,
        active,
        unsealed: Vec::new(),
        unflushed: UnflushedAppends::default(),
        busy: false,
        producers: state.producers,
        append_time_index,
    };
    log.shared.stored_floor.store(floor.local_start.min(state.next_offset.0), Ordering::Relaxed);
    Ok((log, report))
}

/// Deletes the floor file of a log that restarts empty.
fn remove_floor(disk: &dyn Disk, dir: &Path) -> Result<StartOffsetFloor, DiskError> {
    match disk.remove(&floor_file(dir)) {
        Ok(()) => disk.sync_dir(dir)?,
        Err(DiskError::NotFound { .. }) => {}
        Err(error) => return Err(error),
    }
    Ok(StartOffsetFloor::default())
}

/// Deletes the files of segments that the state does not reference, and the `.sealed` file of its last
/// segment, which becomes active again. Returns the highest generation that remains in use.
fn remove_unreferenced(
    log_dir: &LogDirContext,
    state: &LogStateSnapshot,
    report: &mut LogRecoveryReport,
) -> Result<u32, DiskError> {
    let mut removed = false;
    let mut last_generation =
        state.segments.iter().map(|segment| segment.generation).max().unwrap_or_default();
    for entry in log_dir.disk.list(&log_dir.dir)? {
        if entry.name == COMPACTING_DIR {
            log_dir.disk.remove_dir_all(&log_dir.dir.join(&entry.name))?;
            continue;
        }
        if let Some(generation) = parse_generation(&entry.name) {
            if !report.damaged.is_empty() {
                // The state file may be outdated, and this segment may have replaced the missing ones.
                last_generation = last_generation.max(generation);
            } else if !state.segments.iter().any(|segment| segment.generation == generation) {
                log_dir.disk.remove_dir_all(&log_dir.dir.join(&entry.name))?;
                removed = true;
            }
            continue;
        }
        let Some(base) = parse_base_offset(&entry.name) else { continue };
        let found = state.segments.binary_search_by_key(&base, |segment| segment.base.0);
        let referenced = found.is_ok_and(|index| state.segments[index].generation == 0);
        let is_active = state.segments.last().is_some_and(|last| last.base.0 == base);
        if referenced && !(is_active && entry.name.ends_with(".sealed")) {
            continue;
        }
        let path = log_dir.dir.join(&entry.name);
        match entry.is_dir {
            true => log_dir.wal_files.remove_dir(&*log_dir.disk, &path)?,
            false => log_dir.disk.remove(&path)?,
        }
        removed = true;
        if !referenced {
            report.files_removed += 1;
            if entry.name.ends_with(".log") {
                report.bytes_truncated += entry.len;
            }
        }
    }
    // Make the deletions durable before anything is written. A deleted file that reappeared after a power
    // failure would be mistaken for part of the new log.
    if removed {
        log_dir.disk.sync_dir(&log_dir.dir)?;
    }
    Ok(last_generation)
}

type OpenedSegments = (BTreeMap<u64, Arc<Segment>>, Option<Arc<Segment>>);

fn open_segments(
    log_dir: &LogDirContext,
    state: &LogStateSnapshot,
    stored_lens: Vec<Option<u64>>,
    config: &LogConfig,
    report: &mut LogRecoveryReport,
) -> Result<OpenedSegments, LogError> {
    let (mut segments, mut active) = (BTreeMap::new(), None);
    for (index, (info, stored_len)) in state.segments.iter().zip(stored_lens).enumerate() {
        let log_dir = log_dir.for_generation(info.generation);
        let opened = stored_len.map(|stored_len| {
            // A rewritten segment is never appended to, so the next batch starts a new segment.
            if index + 1 < state.segments.len() || info.generation > 0 {
                return open_sealed(&log_dir, info, config, report).map(Arc::new);
            }
            report.bytes_truncated += stored_len.saturating_sub(info.len);
            let (segment, rebuilt) = Segment::reopen(log_dir.clone(), info, config.index_interval_bytes)?;
            report.segments_rescanned += usize::from(rebuilt);
            Ok(active.insert(Arc::new(segment)).clone())
        });
        let intact = report.tolerate(config, opened.transpose())?.flatten();
        let segment = intact.unwrap_or_else(|| Arc::new(Segment::sealed(log_dir, *info)));
        segments.insert(info.base.0, segment);
    }
    Ok((segments, active))
}

/// Opens a sealed segment. If its `.sealed` file matches the state, it is used without a scan, because reads
/// validate what they return. Otherwise the entire segment is validated and its indexes are rebuilt.
fn open_sealed(
    log_dir: &LogDirContext,
    info: &SegmentInfo,
    config: &LogConfig,
    report: &mut LogRecoveryReport,
) -> Result<Segment, LogError> {
    let path = segment_file(&log_dir.dir, info.base.0, "sealed");
    let footer = sealed_segment_footer::read(&*log_dir.disk, &path)?;
    if let Some(found) = footer.filter(|found| has_same_content(found, info)) {
        let found = SegmentInfo { append_times: info.append_times, generation: info.generation, ..found };
        return Ok(Segment::sealed(log_dir.clone(), found));
    }
    report.segments_rescanned += 1;
    Ok(Segment::sealed(log_dir.clone(), reseal(log_dir, info, config.index_interval_bytes, None)?))
}

/// Validates an entire segment against `info`, truncates any trailing bytes, and rebuilds its indexes and
/// `.sealed` file. It continues a scan of that segment that has `started`.
pub(crate) fn reseal(
    log_dir: &LogDirContext,
    info: &SegmentInfo,
    index_interval: u32,
    started: Option<IndexRebuild>,
) -> Result<SegmentInfo, LogError> {
    let write = disk::OpenOptions { create: true, write: true, ..disk::OpenOptions::default() };
    let file = log_dir.open_log(info.base.0, write)?;
    let index = started.unwrap_or_else(|| IndexRebuild::new(file.clone(), info, index_interval)).finish()?;
    // An earlier scan has read through its own descriptor.
    if file.len()? < info.len {
        return Err(LogError::Corrupt {
            segment: info.base,
            offset: info.base,
            reason: "the log file is too short",
        });
    }
    file.set_len(info.len)?;
    file.sync_data()?;
    let (offsets, times) = index.encode_from(0);
    for (suffix, bytes) in [("index", &offsets), ("timeindex", &times)] {
        let file = log_dir.disk.open(&segment_file(&log_dir.dir, info.base.0, suffix), write)?;
        file.set_len(0)?;
        file.write_at(bytes, 0)?;
        file.sync_data()?;
    }
    let info = index.describe(info);
    sealed_segment_footer::write(&*log_dir.disk, &segment_file(&log_dir.dir, info.base.0, "sealed"), &info)?;
    log_dir.disk.sync_dir(&log_dir.dir)?;
    debug_assert!(load_index(log_dir, &info)?.is_some());
    Ok(info)
}

/// Returns the length of a segment on disk, including bytes that `info` does not cover. Fails if a file with its
/// records is missing or too short.
fn check_segment_files(log_dir: &LogDirContext, info: &SegmentInfo) -> Result<u64, LogError> {
    match log_dir.open_log(info.base.0, disk::OpenOptions::default()) {
        Ok(file) if file.len()? >= info.len => {
            file.check_extents(info)?;
            Ok(file.len()?)
        }
        Ok(_) if log_dir.disk.has_corrupt_header(&segment_file(&log_dir.dir, info.base.0, "log")) => {
            let reason = "every copy of the log file's encryption header is corrupt";
            Err(LogError::Unrestorable { segment: info.base, reason })
        }
        Ok(_) | Err(DiskError::NotFound { .. }) => {
            Err(LogError::Unrestorable { segment: info.base, reason: "the log file is missing or too short" })
        }
        Err(error) => Err(LogError::from_read(info.base, error)),
    }
}

/// Returns true if the last bytes of a sealed segment exist. This does not depend on the number of its extents, which
/// [`crate::SegmentLinks::load`] checks later.
fn has_last_bytes(log_dir: &LogDirContext, info: &SegmentInfo) -> Result<bool, DiskError> {
    let (disk, options) = (&*log_dir.disk, disk::OpenOptions::default());
    if disk.open(&segment_file(&log_dir.dir, info.base.0, "log"), options)?.len()? >= info.len {
        return Ok(true);
    }
    let dir = extents_dir(&log_dir.dir, info.base.0);
    let Some(last) = extent_table::read_last_entry(disk, &dir)?.filter(|last| last.end() >= info.len) else {
        return Ok(false);
    };
    Ok(disk.open(&extent_table::link_path(&dir, last.file), options)?.len()? >= last.wal_range().end)
}

pub(crate) fn has_same_content(a: &SegmentInfo, b: &SegmentInfo) -> bool {
    (a.base, a.next, a.len, a.crc) == (b.base, b.next, b.len, b.crc)
}
