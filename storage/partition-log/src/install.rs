//! Installs a peer's segments on a lagging or new replica (the log part of a snapshot installation).
//!
//! Segments are downloaded into `incoming/`, and each is validated once it is complete, so a download can be
//! interrupted and resumed. The active segment is [extended](crate::SegmentExtension) in place instead. The segments are
//! then moved into place and the log is opened with the peer's
//! state. If the broker dies in between, the previous state may no longer be restorable. With a journal, the
//! next startup completes the installation. Without one, the replica is treated as corrupt and rebuilt. It
//! never serves a mix of both states, because [`PartitionLog::open`] validates the files against the state
//! that it is given.

mod journal;

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use disk::{Disk, DiskError, DiskFile, OpenOptions, locked};
use wire::ids::Offset;

use self::journal::{InstallJournal, JOURNAL_FILE};
use crate::paths::{SUFFIXES, extents_dir, incoming_dir, parse_base_offset, segment_dir, segment_file};
use crate::recovery::{self, LogRecoveryReport, has_same_content, reseal};
use crate::segment::index_rebuild::IndexRebuild;
use crate::segment::{LogDirContext, has_complete_file};
use crate::segment_data_file::open_segment;
use crate::state_snapshot::{LogStateSnapshot, SegmentInfo};
use crate::{LinkedWalFiles, LogConfig, LogError, OpenSegmentCache, PartitionLog, sealed_segment_footer};

/// Index interval, in bytes, for downloaded segments.
const INDEX_INTERVAL: u32 = 4096;

/// Writes one segment that is being downloaded from a peer.
#[derive(Debug)]
pub struct IncomingSegmentWriter {
    log_dir: LogDirContext,
    base: Offset,
    file: Arc<dyn DiskFile>,
    /// The steps that have been validated, with the version of the segment that they expect.
    validation: Mutex<Option<(SegmentInfo, IndexRebuild)>>,
}

impl IncomingSegmentWriter {
    /// Opens the incoming segment with base offset `base` for the log in `dir`. Creates it or resumes a
    /// partial download.
    ///
    /// # Errors
    /// [`LogError::Disk`].
    pub fn open(disk: Arc<dyn Disk>, dir: &Path, base: Offset) -> Result<Self, LogError> {
        let dir = incoming_dir(dir);
        disk.create_dir_all(&dir)?;
        // The footer of a shorter or deleted version must not vouch for the bytes that are written next.
        let footer = segment_file(&dir, base.0, "sealed");
        if disk.exists(&footer) && read_incoming_footer(&*disk, &dir, base.0).is_none() {
            disk.remove(&footer)?;
        }
        let options = OpenOptions { create: true, write: true, ..OpenOptions::default() };
        let file = disk.open(&segment_file(&dir, base.0, "log"), options)?;
        Ok(Self {
            log_dir: LogDirContext {
                disk,
                dir,
                cache: OpenSegmentCache::new(1),
                wal_files: LinkedWalFiles::default(),
                generation: 0,
            },
            base,
            file,
            validation: Mutex::default(),
        })
    }

    /// Returns the number of bytes downloaded so far, which is where an interrupted download resumes. The
    /// bytes are validated only once they are complete.
    ///
    /// # Errors
    /// [`LogError::Disk`].
    pub fn downloaded_bytes(&self) -> Result<u64, LogError> {
        Ok(self.file.len()?)
    }

    /// Writes a chunk of the peer's log file at `position`.
    ///
    /// # Errors
    /// [`LogError::Disk`].
    pub fn write_at(&self, position: u64, bytes: &[u8]) -> Result<(), LogError> {
        *locked(&self.validation) = None;
        Ok(self.file.write_at(bytes, position)?)
    }

    /// Validates about `max_bytes` more of the complete segment, which `finish` then need not read. Returns true if
    /// bytes remain.
    ///
    /// # Errors
    /// Same as [`IncomingSegmentWriter::finish`].
    pub fn validate_step(&self, info: &SegmentInfo, max_bytes: u64) -> Result<bool, LogError> {
        let mut rebuild = match self.take_validation(info) {
            Some(rebuild) => rebuild,
            None if self.is_finished(info)? => return Ok(false),
            None => {
                let file = self.log_dir.open_log(self.base.0, OpenOptions::default())?;
                IndexRebuild::new(file, info, INDEX_INTERVAL)
            }
        };
        let has_more = self.discard_if_corrupt(rebuild.step(max_bytes))?;
        *locked(&self.validation) = Some((*info, rebuild));
        Ok(has_more)
    }

    /// Validates the complete segment against the peer's `info`, makes it durable and writes its indexes.
    ///
    /// # Errors
    /// [`LogError::Corrupt`] if the segment does not match; the downloaded bytes are then deleted so that
    /// they are downloaded again. [`LogError::Disk`].
    pub fn finish(&self, info: &SegmentInfo) -> Result<(), LogError> {
        if self.is_finished(info)? {
            return Ok(());
        }
        self.discard_if_corrupt(reseal(&self.log_dir, info, INDEX_INTERVAL, self.take_validation(info)))
            .map(drop)
    }

    /// An earlier attempt may have finished this segment.
    fn is_finished(&self, info: &SegmentInfo) -> Result<bool, LogError> {
        if info.base != self.base {
            return Err(LogError::NoSuchRange { segment: info.base });
        }
        let footer = read_incoming_footer(&*self.log_dir.disk, &self.log_dir.dir, self.base.0);
        Ok(footer.is_some_and(|footer| has_same_content(&footer, info)))
    }

    fn take_validation(&self, info: &SegmentInfo) -> Option<IndexRebuild> {
        locked(&self.validation).take().filter(|(expected, _)| expected == info).map(|(_, rebuild)| rebuild)
    }

    fn discard_if_corrupt<T>(&self, result: Result<T, LogError>) -> Result<T, LogError> {
        if let Err(LogError::Corrupt { .. }) = &result {
            self.log_dir.disk.remove(&segment_file(&self.log_dir.dir, self.base.0, "log"))?;
        }
        result
    }
}

/// Deletes the downloaded files of the log in `dir` that do not belong to any of the `needed` segments, since
/// they only waste disk space. Returns the number of their bytes that need not be downloaded again.
///
/// # Errors
/// [`LogError::Disk`].
pub fn prune_incoming(disk: &dyn Disk, dir: &Path, needed: &[SegmentInfo]) -> Result<u64, LogError> {
    let incoming = incoming_dir(dir);
    let files = match disk.list(&incoming) {
        Err(DiskError::NotFound { .. }) => return Ok(0),
        files => files?,
    };
    let mut bytes = 0;
    for file in files {
        // Use binary search: the segments are sorted, and a long log has thousands.
        let find = |base| needed.binary_search_by_key(&base, |segment| segment.base.0).ok();
        let (path, segment) = (incoming.join(&file.name), parse_base_offset(&file.name).and_then(find));
        match segment.map(|index| &needed[index]) {
            Some(segment) if file.name.ends_with(".log") => {
                let len = disk.open(&path, OpenOptions::default())?.len()?;
                // A longer file is left over from another version of the segment.
                if len <= segment.len { bytes += len } else { disk.remove(&path)? }
            }
            None if file.name != JOURNAL_FILE => disk.remove(&path)?,
            _ => {}
        }
    }
    Ok(bytes)
}

/// Deletes what was downloaded for the log in `dir`, except for the finished segments. Other bytes may exist only in the
/// page cache, if their sync has failed (I3).
///
/// # Errors
/// [`LogError::Disk`].
pub fn discard_unfinished_incoming(disk: &dyn Disk, dir: &Path) -> Result<(), LogError> {
    let incoming = incoming_dir(dir);
    if !disk.exists(&incoming) {
        return Ok(());
    }
    let mut files = disk.list(&incoming)?;
    let is_finished = |base| read_incoming_footer(disk, &incoming, base).is_some();
    files.retain(|file| !parse_base_offset(&file.name).is_some_and(is_finished));
    files.iter().try_for_each(|file| disk.remove(&incoming.join(&file.name)))?;
    Ok(disk.sync_dir(&incoming)?)
}

/// Returns the footer of a downloaded segment, if it covers the whole log file. It is written after that file's sync.
fn read_incoming_footer(disk: &dyn Disk, incoming: &Path, base: u64) -> Option<SegmentInfo> {
    let footer = sealed_segment_footer::read(disk, &segment_file(incoming, base, "sealed")).ok()??;
    let file = disk.open(&segment_file(incoming, base, "log"), OpenOptions::default()).ok()?;
    (file.len().ok()? == footer.len).then_some(footer)
}

/// Deletes everything that was downloaded for the log in `dir`.
///
/// # Errors
/// [`LogError::Disk`].
pub fn discard_incoming(disk: &dyn Disk, dir: &Path) -> Result<(), LogError> {
    let incoming = incoming_dir(dir);
    if disk.exists(&incoming) {
        disk.remove_dir_all(&incoming)?;
        disk.sync_dir(dir)?;
    }
    Ok(())
}

/// Replaces a log's segments with those downloaded from a peer.
#[derive(Debug)]
pub struct PeerSegmentInstaller {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    config: LogConfig,
    state: LogStateSnapshot,
    /// Base offsets of the downloaded segments. They are cached here because they can no longer be determined
    /// once the first segment has been moved.
    downloaded: Option<Vec<Offset>>,
    /// The snapshot to record in a journal before the first file is moved.
    snapshot: Option<Vec<u8>>,
}

impl PeerSegmentInstaller {
    /// Creates an installer for the segments downloaded for the log in `dir`. `state` is the peer's state.
    #[must_use]
    pub fn new(disk: Arc<dyn Disk>, dir: &Path, config: LogConfig, state: LogStateSnapshot) -> Self {
        Self { disk, dir: dir.to_path_buf(), config, state, downloaded: None, snapshot: None }
    }

    /// Makes the installation crash-safe: it writes a journal before it changes any file.
    /// `snapshot` must let the caller rebuild the state after a restart.
    #[must_use]
    pub fn with_journal(self, snapshot: Vec<u8>) -> Self {
        Self { snapshot: Some(snapshot), ..self }
    }

    /// Returns the snapshot from the journal of the log in `dir`, if an installation left a journal behind.
    ///
    /// # Errors
    /// [`LogError::Unrestorable`] if the journal is corrupt; [`LogError::Disk`].
    pub fn pending_snapshot(disk: &dyn Disk, dir: &Path) -> Result<Option<Vec<u8>>, LogError> {
        Ok(InstallJournal::read(disk, dir)?.map(|journal| journal.snapshot))
    }

    /// Completes an interrupted installation. The state must be that of the [pending
    /// snapshot](Self::pending_snapshot).
    ///
    /// # Errors
    /// Same as [`PeerSegmentInstaller::pending_snapshot`] and [`PeerSegmentInstaller::run`].
    pub fn resume(mut self) -> Result<(PartitionLog, LogRecoveryReport), LogError> {
        if let Some(journal) = InstallJournal::read(&*self.disk, &self.dir)? {
            for segment in &mut self.state.segments {
                segment.append_times = journal.times.get(&segment.base.0).copied();
            }
            self.downloaded = Some(journal.downloaded);
        }
        self.run()
    }

    /// Moves the downloaded segments into place and opens the log with the peer's state. The previous log
    /// must no longer be written to. Segments that it already has ([`crate::LogReader::has_segment`]) do not
    /// need to be downloaded. Afterwards, everything that the state references is durable, so the caller may
    /// discard its source. The caller calls [`discard_incoming`] once it has persisted the new state.
    ///
    /// # Errors
    /// [`LogError::Unrestorable`] if a segment of the state is neither downloaded nor present locally;
    /// nothing is changed in that case. After resource exhaustion ([`LogError::is_resource_exhausted`]),
    /// calling again continues where the installation stopped; until a call succeeds, the files match neither
    /// the previous state nor the peer's. Otherwise the same as [`PartitionLog::open`].
    pub fn run(&mut self) -> Result<(PartitionLog, LogRecoveryReport), LogError> {
        let downloaded = match self.downloaded.take() {
            Some(downloaded) => downloaded,
            None => self.prepare()?,
        };
        let downloaded = self.downloaded.insert(downloaded);
        let (disk, dir) = (&self.disk, &self.dir);
        move_into_log(&**disk, &self.config.wal_files, dir, downloaded)?;
        let state = Some(self.state.clone());
        let (log, report) = recovery::open(disk.clone(), dir, self.config.clone(), state, None)?;
        // The state file does not contain the append times, and the next flush may be a long time away.
        log.shared.persist_times(&log.append_time_index.with_segment_times(log.segment_times()))?;
        Ok((log, report))
    }

    /// Finds the downloaded segments, and writes the journal if one was requested.
    fn prepare(&self) -> Result<Vec<Offset>, LogError> {
        let downloaded = self.find_downloaded()?;
        if let Some(snapshot) = self.snapshot.clone() {
            let times = self
                .state
                .segments
                .iter()
                .filter_map(|info| Some((info.base.0, info.append_times?)))
                .collect();
            InstallJournal { downloaded: downloaded.clone(), times, snapshot }
                .write(&*self.disk, &self.dir)?;
        }
        Ok(downloaded)
    }

    /// Returns the base offsets of the downloaded segments. All other segments must be present locally, and
    /// are synced here.
    fn find_downloaded(&self) -> Result<Vec<Offset>, LogError> {
        let (disk, dir) = (&self.disk, &self.dir);
        let (mut downloaded, mut local) = (Vec::new(), Vec::new());
        for info in &self.state.segments {
            if has_complete_file(disk, &incoming_dir(dir), info)? {
                downloaded.push(info.base);
            } else if has_complete_file(disk, &segment_dir(dir, info.generation), info)? {
                local.push((info, segment_dir(dir, info.generation)));
            } else if !self.config.opens_with_damage {
                let what = "the segment was not downloaded and is not present locally";
                return Err(LogError::Unrestorable { segment: info.base, reason: what });
            }
        }
        // An unsealed segment may exist only in the page cache. An abandoned extension leaves an outdated footer.
        for (info, dir) in local {
            let footer = sealed_segment_footer::read(&**disk, &segment_file(&dir, info.base.0, "sealed"));
            if !footer.ok().flatten().is_some_and(|footer| has_same_content(&footer, info)) {
                open_segment(disk, &dir, info.base)?.sync_data()?;
            }
        }
        Ok(downloaded)
    }
}

/// Moves the downloaded segments into the log directory, skipping files that were already moved.
fn move_into_log(
    disk: &dyn Disk,
    wal_files: &LinkedWalFiles,
    dir: &Path,
    downloaded: &[Offset],
) -> Result<(), LogError> {
    let from = incoming_dir(dir);
    for base in downloaded {
        for suffix in SUFFIXES {
            match disk.rename(&segment_file(&from, base.0, suffix), &segment_file(dir, base.0, suffix)) {
                Ok(()) | Err(DiskError::NotFound { .. }) => {}
                Err(error) => return Err(error.into()),
            }
        }
    }
    disk.sync_dir(dir)?;
    // Downloaded segments contain all of their bytes, so delete the extents of the segments that they
    // replaced. This must happen after the rename, because the old files have holes where the extents are.
    for base in downloaded {
        wal_files.remove_dir(disk, &extents_dir(dir, base.0))?;
    }
    Ok(disk.sync_dir(dir)?)
}
