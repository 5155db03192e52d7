//! Installs the segments of a peer on a lagging or new replica.
//!
//! The pulled segments are collected in `incoming/`, and each is checked as a whole when it is complete, so
//! that a pull can be interrupted and continued. Then they are moved into place and the log is opened with
//! the peer's state. If the broker dies in between, the previous state may no longer be restorable. With a
//! journal the next start completes the installation; without one the replica counts as damaged
//! and is rebuilt. It never serves a mixture: [`PartitionLog::open`] checks
//! the files against the state that it is given.

mod journal;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use disk::{Disk, DiskError, DiskFile, OpenOptions};
use wire::ids::Offset;

use self::journal::{InstallJournal, JOURNAL};
use crate::log_file::LogFile;
use crate::paths::{SUFFIXES, base_of, extents_dir, home, incoming, segment_file};
use crate::recovery::{self, OpenReport, reseal};
use crate::segment::{Place, has_bytes};
use crate::state::{SegmentInfo, StateSnapshot};
use crate::{LogConfig, LogError, PartitionLog, SegmentCache, WalUsage};

/// Interval of the indexes that are built for pulled segments.
const INDEX_INTERVAL: u32 = 4096;

/// Collects the bytes of one segment from a peer.
#[derive(Debug)]
pub struct SegmentWriter {
    place: Place,
    base: Offset,
    file: Arc<dyn DiskFile>,
}

impl SegmentWriter {
    /// Opens the segment that begins at `base`, new or partly collected, for the log in `dir`.
    ///
    /// # Errors
    /// [`LogError::Disk`].
    pub fn open(disk: Arc<dyn Disk>, dir: &Path, base: Offset) -> Result<Self, LogError> {
        let dir = incoming(dir);
        disk.create_dir_all(&dir)?;
        let options = OpenOptions { create: true, write: true, ..OpenOptions::default() };
        let file = disk.open(&segment_file(&dir, base.0, "log"), options)?;
        Ok(Self {
            place: Place {
                disk,
                dir,
                cache: SegmentCache::new(1),
                wal_usage: WalUsage::default(),
                generation: 0,
            },
            base,
            file,
        })
    }

    /// Bytes collected so far: where to continue after an interruption. They are only checked at the end.
    ///
    /// # Errors
    /// [`LogError::Disk`].
    pub fn collected(&self) -> Result<u64, LogError> {
        Ok(self.file.len()?)
    }

    /// Writes bytes of the peer's log file at their position.
    ///
    /// # Errors
    /// [`LogError::Disk`].
    pub fn write_at(&self, position: u64, bytes: &[u8]) -> Result<(), LogError> {
        Ok(self.file.write_at(bytes, position)?)
    }

    /// Checks the whole segment against the peer's info, makes it durable, and writes its indexes.
    ///
    /// # Errors
    /// [`LogError::Corrupt`] if it does not match; the collected bytes are then removed, to be pulled again.
    /// [`LogError::Disk`].
    pub fn finish(self, info: &SegmentInfo) -> Result<(), LogError> {
        if info.base != self.base {
            return Err(LogError::NoSuchRange { segment: info.base });
        }
        let checked = reseal(&self.place, info, INDEX_INTERVAL);
        if let Err(LogError::Corrupt { .. }) = &checked {
            self.place.disk.remove(&segment_file(&self.place.dir, self.base.0, "log"))?;
        }
        checked.map(drop)
    }
}

/// Removes what was collected for the log in `dir` and is not among these segments any more: it would fill the disk for nothing.
/// Returns the bytes of the rest.
///
/// # Errors
/// [`LogError::Disk`].
pub fn keep_collected(disk: &dyn Disk, dir: &Path, wanted: &[SegmentInfo]) -> Result<u64, LogError> {
    let incoming = incoming(dir);
    let files = match disk.list(&incoming) {
        Err(DiskError::NotFound { .. }) => return Ok(0),
        files => files?,
    };
    let mut bytes = 0;
    for file in files {
        // Segments ascend, and a long log has thousands.
        let is_wanted = |base| wanted.binary_search_by_key(&base, |segment| segment.base.0).is_ok();
        if base_of(&file.name).is_some_and(is_wanted) {
            bytes += file.len;
        } else if file.name != JOURNAL {
            disk.remove(&incoming.join(&file.name))?;
        }
    }
    Ok(bytes)
}

/// Removes everything that was collected for the log in `dir`.
///
/// # Errors
/// [`LogError::Disk`].
pub fn discard_incoming(disk: &dyn Disk, dir: &Path) -> Result<(), LogError> {
    let incoming = incoming(dir);
    if disk.exists(&incoming) {
        disk.remove_dir_all(&incoming)?;
        disk.sync_dir(dir)?;
    }
    Ok(())
}

/// Replaces a log's own segments with those of a peer.
#[derive(Debug)]
pub struct Installation {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    config: LogConfig,
    state: StateSnapshot,
    /// First offsets of the collected segments. Kept here because it cannot be determined any more once the
    /// first one was moved.
    collected: Option<Vec<Offset>>,
    /// The snapshot to record in a journal before the first file is moved.
    snapshot: Option<Vec<u8>>,
}

impl Installation {
    /// An installation of the segments that were collected for the log in `dir`, with the peer's state.
    #[must_use]
    pub fn new(disk: Arc<dyn Disk>, dir: &Path, config: LogConfig, state: StateSnapshot) -> Self {
        Self { disk, dir: dir.to_path_buf(), config, state, collected: None, snapshot: None }
    }

    /// Makes the installation crash-safe: it writes a journal before it changes any file.
    /// `snapshot` must let the caller rebuild the state after a restart.
    #[must_use]
    pub fn with_journal(self, snapshot: Vec<u8>) -> Self {
        Self { snapshot: Some(snapshot), ..self }
    }

    /// The snapshot in the journal of the log in `dir`, if an installation has left one.
    ///
    /// # Errors
    /// [`LogError::Unrestorable`] if the journal is corrupt; [`LogError::Disk`].
    pub fn pending(disk: &dyn Disk, dir: &Path) -> Result<Option<Vec<u8>>, LogError> {
        Ok(InstallJournal::read(disk, dir)?.map(|journal| journal.snapshot))
    }

    /// Completes an interrupted installation. The state must be that of the [pending](Self::pending) snapshot.
    ///
    /// # Errors
    /// As [`Installation::pending`] and [`Installation::run`].
    pub fn resume(mut self) -> Result<(PartitionLog, OpenReport), LogError> {
        if let Some(journal) = InstallJournal::read(&*self.disk, &self.dir)? {
            for segment in &mut self.state.segments {
                segment.taken = journal.times.get(&segment.base.0).copied();
            }
            self.collected = Some(journal.collected);
        }
        self.run()
    }

    /// Moves the collected segments into place and opens the log with the peer's state. Nobody may write to
    /// the previous log any more. Segments that it already holds ([`crate::LogReader::holds`]) need not be
    /// collected. Everything that the state names is on disk afterwards, so the caller may discard its
    /// source. The caller calls [`discard_incoming`] once it has recorded the new state durably.
    ///
    /// # Errors
    /// [`LogError::Unrestorable`] if a segment of the state was neither collected nor held; nothing is
    /// changed then. After a shortage ([`LogError::is_shortage`]) the same call continues where it stopped;
    /// until it has succeeded, the files match neither the previous state nor the peer's. Otherwise as
    /// [`PartitionLog::open`].
    pub fn run(&mut self) -> Result<(PartitionLog, OpenReport), LogError> {
        let collected = match self.collected.take() {
            Some(collected) => collected,
            None => self.prepare()?,
        };
        let collected = self.collected.insert(collected);
        let (disk, dir) = (&self.disk, &self.dir);
        move_in(&**disk, dir, collected)?;
        let state = Some(self.state.clone());
        let (log, report) = recovery::open(disk.clone(), dir, self.config.clone(), state, None)?;
        // The state file does not contain the times, and the next flush may be a long time away.
        log.shared.record(&log.arrivals.with(log.times()))?;
        Ok((log, report))
    }

    /// Finds the collected segments and writes the journal, if one is wanted.
    fn prepare(&self) -> Result<Vec<Offset>, LogError> {
        let collected = self.find()?;
        if let Some(snapshot) = self.snapshot.clone() {
            let times =
                self.state.segments.iter().filter_map(|info| Some((info.base.0, info.taken?))).collect();
            InstallJournal { collected: collected.clone(), times, snapshot }.write(&*self.disk, &self.dir)?;
        }
        Ok(collected)
    }

    /// The segments that were collected. All others are already held; they are made durable here.
    fn find(&self) -> Result<Vec<Offset>, LogError> {
        let (disk, dir) = (&self.disk, &self.dir);
        let (mut collected, mut held) = (Vec::new(), Vec::new());
        for info in &self.state.segments {
            if has_bytes(disk, &incoming(dir), info)? {
                collected.push(info.base);
            } else if has_bytes(disk, &home(dir, info.generation), info)? {
                held.push((info.base, home(dir, info.generation)));
            } else {
                let what = "the segment was not downloaded and is not present locally";
                return Err(LogError::Unrestorable { segment: info.base, what });
            }
        }
        // A segment that was still growing may only be in the page cache.
        for (base, dir) in held {
            if !disk.exists(&segment_file(&dir, base.0, "sealed")) {
                LogFile::open(disk, &dir, base.0, OpenOptions::default())?.sync_data()?;
            }
        }
        Ok(collected)
    }
}

/// Moves collected segments into place, as far as they are not there yet.
fn move_in(disk: &dyn Disk, dir: &Path, collected: &[Offset]) -> Result<(), LogError> {
    let from = incoming(dir);
    for base in collected {
        for suffix in SUFFIXES {
            match disk.rename(&segment_file(&from, base.0, suffix), &segment_file(dir, base.0, suffix)) {
                Ok(()) | Err(DiskError::NotFound { .. }) => {}
                Err(error) => return Err(error.into()),
            }
        }
    }
    disk.sync_dir(dir)?;
    // Collected segments contain all of their bytes, so the extents of the previous segment are removed. Not
    // earlier: until it was replaced, its file had holes in their place.
    for base in collected {
        disk.remove_dir_all(&extents_dir(dir, base.0))?;
    }
    Ok(disk.sync_dir(dir)?)
}
