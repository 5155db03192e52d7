//! Finds the cipher and the locks of an open file, which all handles and hard links of the file share.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU16, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};

use disk::{DiskFile, locked_for_io};

use crate::file_header::{FileHeader, decryption_error};
use crate::keyring::Keyring;
use crate::root_key::{RandomBytes, derive_key};
use crate::xts::XtsCipher;

/// The keyring of a data directory and the state of its open files.
pub(crate) struct FileKeys {
    keyring: Mutex<Arc<Keyring>>,
    /// The salt in the header identifies a file whatever its path. A copy of a file has the same header and
    /// needlessly shares the locks, which is why the shared state must not cache the length or the content.
    open_files: Mutex<BTreeMap<FileHeader, Weak<SharedFileState>>>,
    /// Held while a header is written, so that two handles cannot give a file different keys.
    header_lock: Mutex<()>,
    /// The number of header blocks of a new file.
    pub(crate) header_blocks: AtomicU16,
    pub(crate) random: RandomBytes,
}

/// The state that all handles of one file share.
pub(crate) struct SharedFileState {
    pub(crate) cipher: XtsCipher,
    /// Serializes writes, because two writers may own different bytes of one cipher block.
    pub(crate) write_lock: Mutex<()>,
    /// A sequence lock: odd while a writer replaces a cipher block that also holds other bytes. A reader checks
    /// it instead of taking `write_lock`, so that a read that waits for the device does not block writers.
    pub(crate) rewrites: AtomicU64,
    pub(crate) header: FileHeader,
    owner: Arc<FileKeys>,
}

impl FileKeys {
    pub(crate) fn new(keyring: Keyring, random: RandomBytes) -> Self {
        Self {
            keyring: Mutex::new(Arc::new(keyring)),
            open_files: Mutex::default(),
            header_lock: Mutex::default(),
            header_blocks: AtomicU16::new(1),
            random,
        }
    }

    pub(crate) fn keyring(&self) -> Arc<Keyring> {
        locked_for_io(&self.keyring).clone()
    }

    /// Starts using a keyring, which must be durable.
    pub(crate) fn set_keyring(&self, keyring: Keyring) {
        *locked_for_io(&self.keyring) = Arc::new(keyring);
    }

    /// Returns the state of a stored file, or `None` if the file has no header.
    pub(crate) fn load(self: &Arc<Self>, file: &dyn DiskFile) -> disk::Result<Option<Arc<SharedFileState>>> {
        FileHeader::read(file)?.map(|header| self.shared_state(file, header)).transpose()
    }

    /// Like [`FileKeys::load`], but replaces a file that has no header with an empty encrypted file. The header
    /// becomes durable with the first sync of the file.
    pub(crate) fn load_or_create(
        self: &Arc<Self>,
        file: &dyn DiskFile,
    ) -> disk::Result<Arc<SharedFileState>> {
        let _guard = locked_for_io(&self.header_lock);
        if file.len()? > 0 {
            match self.load(file)? {
                Some(state) => return Ok(state),
                None => file.set_len(0)?,
            }
        }
        let blocks = self.header_blocks.load(Ordering::Relaxed);
        let header = FileHeader { data_key: self.keyring().current().id, salt: (self.random)(), blocks };
        file.write_at(&header.encode(), 0)?;
        self.shared_state(file, header)
    }

    fn shared_state(
        self: &Arc<Self>,
        file: &dyn DiskFile,
        header: FileHeader,
    ) -> disk::Result<Arc<SharedFileState>> {
        let keyring = self.keyring();
        let missing_key = || decryption_error(file, "the file's data encryption key is not in the keyring");
        let data_key = keyring.get(header.data_key).ok_or_else(missing_key)?;
        let mut open_files = locked_for_io(&self.open_files);
        if let Some(state) = open_files.get(&header).and_then(Weak::upgrade) {
            return Ok(state);
        }
        let state = Arc::new(SharedFileState {
            cipher: XtsCipher::new(derive_key(&data_key.secret, &header.salt, "altair file key")),
            write_lock: Mutex::default(),
            rewrites: AtomicU64::new(0),
            header,
            owner: self.clone(),
        });
        open_files.insert(header, Arc::downgrade(&state));
        Ok(state)
    }
}

impl Drop for SharedFileState {
    fn drop(&mut self) {
        let mut open_files = locked_for_io(&self.owner.open_files);
        // Another thread may have reopened the file since the last handle was dropped.
        if open_files.get(&self.header).is_some_and(|state| state.strong_count() == 0) {
            open_files.remove(&self.header);
        }
    }
}
