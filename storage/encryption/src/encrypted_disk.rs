//! `EncryptedDisk`: a `Disk` that encrypts the files of one data directory on another `Disk`.

use std::collections::BTreeSet;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

use disk::{DirEntry, Disk, DiskError, DiskFile, DiskLock, FilesystemSpace, OpenOptions, Result, locked};

use crate::encrypted_file::EncryptedFile;
use crate::file_header::{FileHeader, MIN_OVERHEAD_BYTES};
use crate::file_keys::FileKeys;
use crate::keyring::Keyring;
use crate::root_key::{RandomBytes, RootKey, RootKeyId, RootKeys};

/// The files that are needed before the keyring is open, and are therefore stored as they are. Each may also
/// have the suffix `.tmp`.
const UNENCRYPTED_FILES: [&str; 4] = ["meta.properties", "LOCK", "keyring", "keyring.copy"];

/// A [`Disk`] that encrypts the content of files. Names and directories are unchanged. Each file carries its
/// own key material, so renames, copies and hard links need no bookkeeping.
pub struct EncryptedDisk {
    inner: Arc<dyn Disk>,
    root: PathBuf,
    keys: Arc<FileKeys>,
    /// Held during a rotation, so that no rotation loses the data key of another.
    rotation_lock: Mutex<()>,
    root_key: Mutex<Option<RootKey>>,
}

/// The keys that an encrypted data directory uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KeyStatus {
    /// The root key that seals the keyring.
    pub root_key: RootKeyId,
    /// When the current data key was created, in Unix milliseconds.
    pub rotated_ms: i64,
}

impl EncryptedDisk {
    pub(crate) fn new(
        inner: Arc<dyn Disk>,
        root: &Path,
        keyring: Keyring,
        root_keys: Option<&RootKeys>,
        random: RandomBytes,
    ) -> Self {
        let root_key = Mutex::new(root_keys.and_then(|keys| keys.get(keyring.root_key)).cloned());
        let keys = Arc::new(FileKeys::new(keyring, random));
        Self { inner, root: root.to_owned(), keys, rotation_lock: Mutex::default(), root_key }
    }

    /// Gives new files a second header block, so that one bad sector cannot make a whole file unreadable.
    /// Versions below feature level 13 cannot open such files.
    pub fn enable_second_header_block(&self) {
        self.keys.header_blocks.store(2, Ordering::Relaxed);
    }

    fn read_header(&self, path: &Path) -> Option<FileHeader> {
        FileHeader::read(&*self.inner.open(path, OpenOptions::default()).ok()?).ok()?
    }

    /// Returns the root key that seals the keyring.
    #[must_use]
    pub fn root_key(&self) -> Option<RootKey> {
        locked(&self.root_key).clone()
    }

    /// Returns the keys in use.
    #[must_use]
    pub fn key_status(&self) -> KeyStatus {
        let keyring = self.keys.keyring();
        KeyStatus { root_key: keyring.root_key, rotated_ms: keyring.rotated_ms }
    }

    /// Seals the keyring with the first of `keys`, and starts a new data key for new files.
    ///
    /// # Errors
    /// Returns any disk error. The earlier keys then stay in use, and each copy of the keyring is sealed with
    /// either the earlier or the new root key.
    pub fn rotate(&self, keys: &RootKeys, now_ms: i64) -> Result<()> {
        let _guard = locked(&self.rotation_lock);
        let mut keyring = Keyring::new(Some(&self.keys.keyring()), keys.first(), &self.keys.random, now_ms);
        keyring.save(&*self.inner, &self.root, keys.first(), &self.keys.random)?;
        let data_key = format!("{:016x}", keyring.current().id);
        tracing::info!(root_key = %keyring.root_key, data_key, "rotated the encryption keys");
        self.keys.set_keyring(keyring);
        *locked(&self.root_key) = Some(keys.first().clone());
        Ok(())
    }

    /// Returns the total size of the files that are encrypted with earlier data keys. After the first rotation,
    /// this reads the header of every file.
    ///
    /// # Errors
    /// Returns any disk error.
    pub fn old_key_bytes(&self) -> Result<u64> {
        let (mut total, mut counted) = (0, BTreeSet::new());
        if self.keys.keyring().has_old_keys() {
            for_each_file(self, &self.root, &mut |path, len| {
                if len > 0
                    && self.has_old_key(&path)
                    && self.inner.file_id(&path).is_ok_and(|id| counted.insert(id))
                {
                    total += len;
                }
                Ok(())
            })?;
        }
        Ok(total)
    }
}

/// Calls `visit` with the path and the length of each encrypted file below `root`.
fn for_each_file(
    disk: &dyn Disk,
    root: &Path,
    visit: &mut dyn FnMut(PathBuf, u64) -> Result<()>,
) -> Result<()> {
    let mut directories = vec![root.to_owned()];
    while let Some(directory) = directories.pop() {
        // The broker removes files and directories concurrently.
        let entries = match disk.list(&directory) {
            Err(DiskError::NotFound { .. }) => continue,
            entries => entries?,
        };
        for entry in
            entries.iter().filter(|entry| entry.name != LOST_AND_FOUND && !is_unencrypted(&entry.name))
        {
            match entry.is_dir {
                true => directories.push(directory.join(&entry.name)),
                false => visit(directory.join(&entry.name), entry.len)?,
            }
        }
    }
    Ok(())
}

/// The directory at the root of an ext4 volume, which only the superuser can read.
pub(crate) const LOST_AND_FOUND: &str = "lost+found";

/// Returns true if a file with this name is stored as it is.
pub(crate) fn is_unencrypted(name: &str) -> bool {
    UNENCRYPTED_FILES.contains(&name.strip_suffix(".tmp").unwrap_or(name))
}

impl Disk for EncryptedDisk {
    fn open(&self, path: &Path, options: OpenOptions) -> Result<Arc<dyn DiskFile>> {
        let file = self.inner.open(path, options)?;
        if path.file_name().and_then(|name| name.to_str()).is_some_and(is_unencrypted) {
            return Ok(file);
        }
        let (buffered, direct) = if options.direct {
            let write = options.write || options.create || options.create_new;
            (self.inner.open(path, OpenOptions { write, ..OpenOptions::default() })?, Some(file))
        } else {
            (file, None)
        };
        Ok(Arc::new(EncryptedFile::new(buffered, direct, self.keys.clone())?))
    }

    fn create_dir_all(&self, path: &Path) -> Result<()> {
        self.inner.create_dir_all(path)
    }

    fn sync_dir(&self, path: &Path) -> Result<()> {
        self.inner.sync_dir(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> Result<()> {
        self.inner.rename(from, to)
    }

    fn hard_link(&self, from: &Path, to: &Path) -> Result<()> {
        self.inner.hard_link(from, to)
    }

    fn link_count(&self, path: &Path) -> Result<u64> {
        self.inner.link_count(path)
    }

    fn creation_stamp(&self, path: &Path) -> Result<u128> {
        self.inner.creation_stamp(path)
    }

    fn file_id(&self, path: &Path) -> Result<u128> {
        self.inner.file_id(path)
    }

    fn remove(&self, path: &Path) -> Result<()> {
        self.inner.remove(path)
    }

    fn remove_dir_all(&self, path: &Path) -> Result<()> {
        self.inner.remove_dir_all(path)
    }

    fn list(&self, path: &Path) -> Result<Vec<DirEntry>> {
        let mut entries = self.inner.list(path)?;
        for entry in entries.iter_mut().filter(|entry| !is_unencrypted(&entry.name)) {
            let has_content = !entry.is_dir && entry.len > MIN_OVERHEAD_BYTES;
            let header = has_content.then(|| self.read_header(&path.join(&entry.name))).flatten();
            entry.len =
                entry.len.saturating_sub(header.map_or(MIN_OVERHEAD_BYTES, |header| header.overhead()));
        }
        Ok(entries)
    }

    fn space(&self, path: &Path) -> Result<FilesystemSpace> {
        self.inner.space(path)
    }

    fn lock(&self, path: &Path) -> Result<Box<dyn DiskLock>> {
        self.inner.lock(path)
    }

    fn exists(&self, path: &Path) -> bool {
        self.inner.exists(path)
    }

    fn filesystem_warning(&self, path: &Path) -> Option<&'static str> {
        self.inner.filesystem_warning(path)
    }

    fn is_encrypted(&self) -> bool {
        true
    }

    fn has_old_key(&self, path: &Path) -> bool {
        let keyring = self.keys.keyring();
        keyring.has_old_keys()
            && self.read_header(path).is_some_and(|header| header.data_key != keyring.current().id)
    }

    fn repair_key_material(&self) -> Result<Vec<PathBuf>> {
        let guard = locked(&self.rotation_lock);
        let mut repaired = self.keys.keyring().repair_copies(&*self.inner, &self.root)?;
        drop(guard);
        // No recovery has run on quarantined files, so a power loss may have torn their headers.
        let quarantine = raft_store::data_dir_layout::quarantine_dir(&self.root);
        for_each_file(&*self.inner, &self.root, &mut |path, _| {
            // The header of a file that is already in use never changes.
            if path.extension().is_none_or(|extension| extension != "tmp")
                && !path.starts_with(&quarantine)
                && let Ok(file) =
                    self.inner.open(&path, OpenOptions { write: true, ..OpenOptions::default() })
                && let Some(intact) = FileHeader::find_damaged_copy(&*file)
            {
                file.write_at(&intact, 0)?;
                file.sync_data()?;
                repaired.push(path);
            }
            Ok(())
        })?;
        Ok(repaired)
    }

    fn has_corrupt_header(&self, path: &Path) -> bool {
        let file = self.inner.open(path, OpenOptions::default());
        file.and_then(|file| FileHeader::is_corrupt(&*file)).unwrap_or(false)
    }
}

impl fmt::Debug for EncryptedDisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "EncryptedDisk({:?})", self.root)
    }
}
