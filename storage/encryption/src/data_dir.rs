//! Checks that the root keys fit a data directory, and opens the directory with them.
//!
//! **Invariant:** nothing is written before all checks have passed, and a keyring is never replaced by an empty
//! one.

use std::path::Path;
use std::sync::Arc;

use disk::{Disk, DiskError, OpenOptions};
use raft_store::{ENCRYPTED_DATA_DIR_FORMAT, NodeIdentity, data_dir_layout};

use crate::encrypted_disk::{EncryptedDisk, KeyStatus};
use crate::error::EncryptionError;
use crate::file_header::FileHeader;
use crate::keyring::{Keyring, StoredKeyring};
use crate::root_key::{RandomBytes, RootKeys, system_random};

/// Prepares a data directory for a broker, which must hold the directory's lock. Returns `None` if the
/// directory is unencrypted.
///
/// An empty directory gets a keyring if there are `keys`. An existing keyring is rotated if the first key is
/// new or one of its copies needs repair.
///
/// # Errors
/// The errors of [`check_data_dir`], or any disk error.
pub fn unlock_data_dir(
    disk: &Arc<dyn Disk>,
    root: &Path,
    keys: Option<&RootKeys>,
    random: RandomBytes,
    now_ms: i64,
) -> Result<Option<EncryptedDisk>, EncryptionError> {
    let stored = load_keyring(&**disk, root, keys)?;
    let Some(keys) = keys else { return Ok(None) };
    let Some(StoredKeyring { keyring, copies_match }) = stored else {
        return Ok(Some(create_keyring(disk, root, keys, random, now_ms)?));
    };
    // A process that was killed during a rotation may have renamed a copy without syncing the directory.
    disk.sync_dir(root)?;
    let needs_rotation = !copies_match || keyring.root_key != keys.first().id();
    let encrypted = EncryptedDisk::new(disk.clone(), root, keyring, Some(keys), random);
    match needs_rotation.then(|| encrypted.rotate(keys, now_ms)) {
        // The broker must be able to start in order to free disk space.
        Some(Err(error)) if error.is_resource_exhausted() => {
            tracing::warn!(%error, "failed to rewrite the keyring file; keep the old root key and rotate again");
        }
        Some(Err(error)) => return Err(error.into()),
        Some(Ok(())) | None => {}
    }
    Ok(Some(encrypted))
}

/// Checks that a broker could start on the directory with these keys, without writing anything. Returns `None`
/// if the directory is unencrypted or empty.
///
/// # Errors
/// [`EncryptionError::Key`] if a key is missing or wrong, if there are keys for an unencrypted directory, or if
/// the keyring is unusable. [`EncryptionError::InvalidDirectory`] if the directory is an incomplete conversion.
pub fn check_data_dir(
    disk: &dyn Disk,
    root: &Path,
    keys: Option<&RootKeys>,
) -> Result<Option<KeyStatus>, EncryptionError> {
    let keyring = load_keyring(disk, root, keys)?.map(|stored| stored.keyring);
    Ok(keyring.map(|keyring| KeyStatus { root_key: keyring.root_key, rotated_ms: keyring.rotated_ms }))
}

/// Returns the disk through which a tool can read a data directory, encrypted or not. Writes nothing.
///
/// # Errors
/// The same as for [`check_data_dir`].
pub fn read_data_dir(
    disk: Arc<dyn Disk>,
    root: &Path,
    keys: Option<&RootKeys>,
) -> Result<Arc<dyn Disk>, EncryptionError> {
    Ok(match load_keyring(&*disk, root, keys)? {
        Some(stored) => Arc::new(EncryptedDisk::new(disk, root, stored.keyring, keys, system_random())),
        None => disk,
    })
}

pub(crate) fn create_keyring(
    disk: &Arc<dyn Disk>,
    root: &Path,
    keys: &RootKeys,
    random: RandomBytes,
    now_ms: i64,
) -> disk::Result<EncryptedDisk> {
    let mut keyring = Keyring::new(None, keys.first(), &random, now_ms);
    keyring.save(&**disk, root, keys.first(), &random)?;
    Ok(EncryptedDisk::new(disk.clone(), root, keyring, Some(keys), random))
}

/// Returns `None` if the directory is unencrypted and there are no keys, or if it is empty.
fn load_keyring(
    disk: &dyn Disk,
    root: &Path,
    keys: Option<&RootKeys>,
) -> Result<Option<StoredKeyring>, EncryptionError> {
    let path = root.display();
    if disk.exists(&data_dir_layout::conversion_marker(root)) {
        return Err(EncryptionError::InvalidDirectory(format!(
            "{path} is the incomplete copy of an interrupted conversion: run `altair encryption convert` again, \
             or use the original directory"
        )));
    }
    let identity = match NodeIdentity::load(disk, root) {
        // A broker does not start then, but its records can still be exported.
        Err(raft_store::IdentityFileError::Corrupt { .. }) => None,
        loaded => loaded?,
    };
    // The keyring is written before the identity, and stays when an outdated directory is quarantined.
    let is_encrypted = match &identity {
        Some(identity) => identity.format == ENCRYPTED_DATA_DIR_FORMAT,
        None => data_dir_layout::keyring_files(root).iter().any(|file| disk.exists(file)),
    };
    if is_encrypted {
        let stored = Keyring::load(disk, root, keys)?;
        check_data_keys(disk, root, &stored.keyring)?;
        return Ok(Some(stored));
    }
    if keys.is_some() && (identity.is_some() || has_data(disk, root)) {
        return Err(EncryptionError::Key(format!(
            "keys were given, but {path} holds unencrypted data: remove the keys, or encrypt a copy with `altair \
             encryption convert --data-dir {path} --to NEW_DIR --new-keys-file FILE`"
        )));
    }
    Ok(None)
}

/// Returns true if a directory without an identity has files that an earlier broker left.
fn has_data(disk: &dyn Disk, root: &Path) -> bool {
    use data_dir_layout::{
        audit_spool_file, checkpoint_dir, groups_dir, metadata_dir, quarantine_dir, wal_dir,
    };
    let directories = [wal_dir, checkpoint_dir, groups_dir, metadata_dir, quarantine_dir];
    disk.exists(&audit_spool_file(root))
        || directories
            .iter()
            .any(|directory| disk.list(&directory(root)).is_ok_and(|files| !files.is_empty()))
}

/// Detects a keyring that is older than the data or comes from another directory. Only the WAL and the
/// checkpoints are checked, to keep startup fast. Any other file with an unknown data key fails when it
/// is opened.
fn check_data_keys(disk: &dyn Disk, root: &Path, keyring: &Keyring) -> Result<(), EncryptionError> {
    for directory in [data_dir_layout::wal_dir(root), data_dir_layout::checkpoint_dir(root)] {
        let entries = if disk.exists(&directory) { disk.list(&directory)? } else { Vec::new() };
        for path in entries.iter().filter(|entry| !entry.is_dir).map(|entry| directory.join(&entry.name)) {
            let header = match disk.open(&path, OpenOptions::default()) {
                // `doctor` runs next to a broker that removes files.
                Err(DiskError::NotFound { .. }) => None,
                file => FileHeader::read(&*file?)?,
            };
            if header.is_some_and(|header| keyring.get(header.data_key).is_none()) {
                return Err(EncryptionError::Key(format!(
                    "the keyring file does not contain the data encryption key for {}: the keyring is older \
                     than the data or belongs to another directory; restore the keyring that was copied \
                     together with the data",
                    path.display()
                )));
            }
        }
    }
    Ok(())
}
