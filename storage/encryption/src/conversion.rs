//! Copies a data directory in order to encrypt, decrypt or re-encrypt it. The source is never modified.
//!
//! A marker file makes brokers refuse the copy until it is complete and durable. Running the conversion again
//! after an interruption discards the incomplete copy.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use disk::{DirEntry, Disk, DiskLock, OpenOptions, create_dir_durably};
use raft_store::{NodeIdentity, data_dir_layout};

use crate::data_dir::{create_keyring, read_data_dir};
use crate::encrypted_disk::{LOST_AND_FOUND, is_unencrypted};
use crate::error::EncryptionError;
use crate::root_key::{RandomBytes, RootKeys};
use crate::xts::UNIT_BYTES;

const COPY_BUFFER_BYTES: usize = 1 << 20;
const CREATE_NEW: OpenOptions = OpenOptions {
    create: false,
    create_new: true,
    write: true,
    direct: false,
    long_lived: false,
    without_read_ahead: false,
};

/// A source directory that is locked and ready to be copied.
#[derive(Debug)]
pub struct DataDirConversion {
    disk: Arc<dyn Disk>,
    /// The disk that returns the plaintext of the source.
    source: Arc<dyn Disk>,
    root: PathBuf,
    identity: NodeIdentity,
    _lock: Option<Box<dyn DiskLock>>,
}

/// The result of a conversion.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ConversionReport {
    /// Number of files that were copied, counting hard links once.
    pub files: u64,
    /// Number of bytes that were copied, without holes.
    pub bytes: u64,
    /// The files of an encrypted source that have no valid header. They are empty in the copy, as they are for
    /// a broker.
    pub unreadable: Vec<PathBuf>,
}

impl DataDirConversion {
    /// Locks the data directory `root` and opens it. `keys` are required if it is encrypted.
    ///
    /// # Errors
    /// `DiskError::Locked` if a broker is running, or the errors of [`check_data_dir`](crate::check_data_dir).
    pub fn open(disk: Arc<dyn Disk>, root: &Path, keys: Option<&RootKeys>) -> Result<Self, EncryptionError> {
        // A copied directory may have no lock file, and creating one would modify the source.
        let lock_file = data_dir_layout::lock_file(root);
        let lock = disk.exists(&lock_file).then(|| disk.lock(&lock_file)).transpose()?;
        let source = read_data_dir(disk.clone(), root, keys)?;
        let identity = NodeIdentity::load(&*disk, root)?.ok_or_else(|| {
            EncryptionError::InvalidDirectory(format!(
                "{} is not a data directory: meta.properties is missing",
                root.display()
            ))
        })?;
        Ok(Self { disk, source, root: root.to_owned(), identity, _lock: lock })
    }

    /// Copies the directory to `target`, encrypted with the first of `new_keys` or unencrypted. `target` must be
    /// outside the source, and missing, empty or an incomplete copy.
    ///
    /// # Errors
    /// [`EncryptionError::InvalidDirectory`] if `target` has other content, or any disk error.
    pub fn copy_to(
        &self,
        target: &Path,
        new_keys: Option<&RootKeys>,
        random: RandomBytes,
        now_ms: i64,
    ) -> Result<ConversionReport, EncryptionError> {
        let _lock = self.prepare_target(target)?;
        let destination: Arc<dyn Disk> = match new_keys {
            Some(keys) => Arc::new(create_keyring(&self.disk, target, keys, random, now_ms)?),
            None => self.disk.clone(),
        };
        let mut copier = TreeCopier {
            conversion: self,
            destination: &*destination,
            copies: BTreeMap::new(),
            buffer: vec![0; COPY_BUFFER_BYTES],
            report: ConversionReport::default(),
        };
        copier.copy_directory(&self.root, target)?;
        save_identity(&self.identity, &*destination, target)?;
        self.disk.remove(&data_dir_layout::conversion_marker(target))?;
        self.disk.sync_dir(target)?;
        Ok(copier.report)
    }

    /// Locks `target` and leaves it durably empty apart from the marker.
    fn prepare_target(&self, target: &Path) -> Result<Box<dyn DiskLock>, EncryptionError> {
        let (disk, marker, lock_file) =
            (&*self.disk, data_dir_layout::conversion_marker(target), data_dir_layout::lock_file(target));
        let list_leftovers = || {
            let mut entries = disk.list(target)?;
            entries.retain(|entry| {
                entry.name != LOST_AND_FOUND && ![&marker, &lock_file].contains(&&target.join(&entry.name))
            });
            if entries.is_empty() || disk.exists(&marker) {
                return Ok(entries);
            }
            Err(EncryptionError::InvalidDirectory(format!(
                "{} is not empty: choose a new directory for the copy",
                target.display()
            )))
        };
        create_dir_durably(disk, target, 1)?;
        // The first check keeps the lock file out of an unrelated directory.
        list_leftovers()?;
        let lock = disk.lock(&lock_file)?;
        for entry in list_leftovers()? {
            let path = target.join(&entry.name);
            if entry.is_dir { disk.remove_dir_all(&path)? } else { disk.remove(&path)? }
        }
        disk.open(&marker, OpenOptions { create: true, ..OpenOptions::default() })?;
        disk.sync_dir(target)?;
        Ok(lock)
    }
}

/// Copies files from one disk to another, keeping hard links and holes.
struct TreeCopier<'a> {
    conversion: &'a DataDirConversion,
    destination: &'a dyn Disk,
    /// The first copy of each source file that has several links, by file ID.
    copies: BTreeMap<u128, PathBuf>,
    buffer: Vec<u8>,
    report: ConversionReport,
}

impl TreeCopier<'_> {
    fn copy_directory(&mut self, from: &Path, to: &Path) -> Result<(), EncryptionError> {
        let (disk, is_root) = (&*self.conversion.disk, from == self.conversion.root);
        for entry in disk.list(from)?.iter().filter(|entry| is_needed(entry, is_root)) {
            let (from, to) = (from.join(&entry.name), to.join(&entry.name));
            if entry.is_dir {
                disk.create_dir_all(&to)?;
                self.copy_directory(&from, &to)?;
            } else {
                self.copy_or_link(&from, &to)?;
            }
        }
        // A quarantined data directory has its own identity, which must state the new format too.
        if !is_root && let Ok(Some(identity)) = NodeIdentity::load(disk, from) {
            save_identity(&identity, self.destination, to)?;
        }
        Ok(disk.sync_dir(to)?)
    }

    fn copy_or_link(&mut self, from: &Path, to: &Path) -> disk::Result<()> {
        let source = &*self.conversion.source;
        if source.link_count(from)? > 1 {
            let first_copy = self.copies.entry(source.file_id(from)?).or_insert_with(|| to.to_owned());
            if first_copy != to {
                return self.destination.hard_link(first_copy, to);
            }
        }
        let (input, output) =
            (source.open(from, OpenOptions::default())?, self.destination.open(to, CREATE_NEW)?);
        let len = input.len()?;
        if len == 0 && source.has_corrupt_header(from) {
            self.report.unreadable.push(from.to_owned());
        }
        output.set_len(len)?;
        let mut position = 0;
        while position < len {
            let chunk = &mut self.buffer[..COPY_BUFFER_BYTES.min(disk::saturating_usize(len - position))];
            input.read_exact_at(chunk, position)?;
            let units: Vec<&[u8]> = chunk.chunks(UNIT_BYTES).collect();
            let is_hole = |unit: &[u8]| *unit == [0; UNIT_BYTES][..unit.len()];
            for run in units.chunk_by(|unit, next| is_hole(unit) == is_hole(next)) {
                let run_bytes = run.iter().map(|unit| unit.len() as u64).sum::<u64>();
                if !is_hole(run[0]) {
                    output.write_vectored_at(run, position)?;
                    self.report.bytes += run_bytes;
                }
                position += run_bytes;
            }
        }
        self.report.files += 1;
        output.sync_data()
    }
}

/// Returns false for an entry that the conversion writes itself or that a broker recreates.
fn is_needed(entry: &DirEntry, is_in_root: bool) -> bool {
    let name = entry.name.as_str();
    // The key index bypasses `Disk`, so it could not be read through the source disk.
    let is_key_index = data_dir_layout::key_index_dir(Path::new("")) == Path::new(name);
    let is_skipped_in_root = is_unencrypted(name) || name == LOST_AND_FOUND || is_key_index;
    !(is_in_root && is_skipped_in_root) && data_dir_layout::parse_recycle_name(name).is_none()
}

fn save_identity(identity: &NodeIdentity, disk: &dyn Disk, root: &Path) -> Result<(), EncryptionError> {
    let converted = NodeIdentity { format: NodeIdentity::format_for(disk), ..identity.clone() };
    Ok(converted.save(disk, root)?)
}
