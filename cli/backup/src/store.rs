//! The files of backups: their optional encryption, and the keyed checksums in file names.
//!
//! A checksum of plaintext in a name would let an attacker confirm a guess of a short record, so names hold keyed
//! hashes instead. A file is authenticated together with its whole name, which makes checking its checksum
//! unnecessary. A backup is entirely encrypted or entirely unencrypted.

use std::sync::Arc;

use bytes::Bytes;
use encryption::sealed::{self, UnsealError};
use encryption::{RootKeyId, RootKeys, system_random};
use object_storage::{FileEntry, ObjectStore, StoreError, StoreOptions};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use crate::file_naming;

/// A larger file could not be read, and such a manifest would block every later run.
const MAX_FILE_BYTES: usize = StoreOptions::for_backups(std::time::Duration::ZERO).max_object_bytes;

/// An object store that holds backups. With keys, it encrypts every file with AES-256-GCM.
#[derive(Debug)]
pub struct BackupStore {
    objects: Arc<dyn ObjectStore>,
    keys: Option<RootKeys>,
}

impl BackupStore {
    /// Wraps an object store. The first key encrypts, and all keys decrypt.
    pub fn new(objects: Arc<dyn ObjectStore>, keys: Option<RootKeys>) -> Self {
        Self { objects, keys }
    }

    /// The store's location, as the user specified it.
    pub fn location(&self) -> String {
        self.objects.location()
    }

    /// The keys with which the store encrypts and authenticates its files, if it does.
    pub fn keys(&self) -> Option<&RootKeys> {
        self.keys.as_ref()
    }

    pub(crate) async fn put(&self, name: String, mut content: Bytes) -> Result<(), ApiError> {
        if let Some(keys) = &self.keys {
            content =
                sealed::seal(keys.first(), authenticated_name(&name), &content, &system_random()).into();
        }
        if content.len() > MAX_FILE_BYTES {
            let message =
                format!("cannot write {name}: a backup file is limited to {} MiB", MAX_FILE_BYTES >> 20);
            return Err(ApiError::new(ErrorCode::RequestTooLarge, message)
                .hint("back up fewer topics at a time, or delete unused consumer groups"));
        }
        self.objects.put(name, content).await.map_err(to_api_error)
    }

    /// Reads a whole file. Returns `None` if it does not exist.
    pub(crate) async fn get(&self, name: &str) -> Result<Option<Bytes>, ApiError> {
        let stored = match self.objects.get(name.to_owned()).await {
            Err(StoreError::Missing(_)) => return Ok(None),
            result => result.map_err(to_api_error)?,
        };
        let Some(keys) = &self.keys else { return Ok(Some(stored)) };
        let is_plain_manifest = name.ends_with(".json") && stored.starts_with(b"{");
        let content = sealed::unseal(keys, authenticated_name(name), stored.into());
        content.map(Bytes::from).map(Some).map_err(|error| match error {
            UnsealError::Corrupt(_) if is_plain_manifest => not_encrypted_error(name),
            UnsealError::Corrupt(reason) => corrupt_file_error(name, reason),
            UnsealError::MissingKey(id) => missing_key_error(self, name, id),
            UnsealError::UnsupportedVersion => {
                ApiError::new(ErrorCode::UnsupportedVersion, format!("cannot read {name}: {error}"))
            }
        })
    }

    /// Lists the files under `dir` recursively, with the size of their plaintext.
    pub(crate) async fn list_files(&self, dir: String) -> Result<Vec<FileEntry>, ApiError> {
        let mut files = self.objects.list_files(dir).await.map_err(to_api_error)?;
        if self.keys.is_some() {
            for file in &mut files {
                file.bytes = file.bytes.saturating_sub(sealed::OVERHEAD_BYTES as u64);
            }
        }
        Ok(files)
    }

    pub(crate) async fn list_dirs(&self, dir: String) -> Result<Vec<String>, ApiError> {
        self.objects.list_dirs(dir).await.map_err(to_api_error)
    }

    pub(crate) async fn remove(&self, name: String) -> Result<(), ApiError> {
        self.objects.remove(name).await.map_err(to_api_error)
    }
}

pub(crate) fn to_api_error(error: StoreError) -> ApiError {
    match error {
        StoreError::Missing(_) => ApiError::new(ErrorCode::DamagedBackup, error.to_string()),
        StoreError::Failed { what, reason } => ApiError::new(ErrorCode::BackupStore, what).reason(reason),
    }
}

pub(crate) fn corrupt_file_error(file: &str, reason: &str) -> ApiError {
    ApiError::new(ErrorCode::DamagedBackup, format!("backup file {file} is unusable")).reason(reason)
}

/// Returns a file's name without the name of its backup, so that a backup can be renamed.
fn authenticated_name(name: &str) -> &str {
    name.split_once('/').map_or(name, |(_, name)| name)
}

/// Returns the ID of the key with which the store encrypts new files.
pub(crate) fn current_key(store: &BackupStore) -> Option<u32> {
    store.keys().map(|keys| keys.first().id().0)
}

/// Returns `checksum` as it appears in the name of a new file.
pub(crate) fn name_checksum(store: &BackupStore, checksum: u32) -> u32 {
    store.keys().map_or(checksum, |keys| keys.first().hash_checksum(checksum))
}

/// Returns true if `in_name` stands for `checksum` in the name of a file that is encrypted with `key`.
pub(crate) fn checksum_matches(store: &BackupStore, key: Option<u32>, in_name: u32, checksum: u32) -> bool {
    let Some(key) = key else { return in_name == checksum };
    store
        .keys()
        .and_then(|keys| keys.get(RootKeyId(key)))
        .is_some_and(|key| key.hash_checksum(checksum) == in_name)
}

/// Fails unless the store can read the file `name`, which is encrypted with `key` or unencrypted.
pub(crate) fn check_key(store: &BackupStore, name: &str, key: Option<u32>) -> Result<(), ApiError> {
    match (store.keys(), key.map(RootKeyId)) {
        (None, None) => Ok(()),
        (Some(_), None) => Err(not_encrypted_error(name)),
        (Some(keys), Some(key)) if keys.get(key).is_some() => Ok(()),
        (_, Some(key)) => Err(missing_key_error(store, name, key)),
    }
}

/// Fails if the record files of a backup are encrypted and the store is not, or the reverse. Only the files of an
/// interrupted first run need this check, because otherwise reading the latest manifest fails.
pub(crate) async fn check_leftover_files(store: &BackupStore, backup: &str) -> Result<(), ApiError> {
    let dir = file_naming::records_dir(backup);
    for file in store.list_files(dir.clone()).await? {
        let parsed =
            file.name.split_once('/').and_then(|(_, name)| file_naming::parse_record_file_name(name, 0));
        if let Some((_, parsed)) = parsed.filter(|(_, parsed)| parsed.key.is_some() != store.keys().is_some())
        {
            return check_key(store, &format!("{dir}/{}", file.name), parsed.key);
        }
    }
    Ok(())
}

fn missing_key_error(store: &BackupStore, name: &str, key: RootKeyId) -> ApiError {
    let given =
        store.keys().map_or("no keys were given".to_owned(), |keys| format!("the given keys are {keys}"));
    ApiError::new(ErrorCode::BackupKey, format!("backup file {name} needs the key {key}, but {given}"))
        .hint("pass a file with that key as --keys-file, or set ALTAIR_BACKUP_KEYS")
}

fn not_encrypted_error(name: &str) -> ApiError {
    ApiError::new(ErrorCode::BackupKey, format!("keys were given, but backup file {name} is not encrypted"))
        .hint("omit --keys-file and ALTAIR_BACKUP_KEYS for this backup; to start encrypting, use a new backup name")
}
