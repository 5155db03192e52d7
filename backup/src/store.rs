//! The storage interface for backups: named files that are written atomically.

use std::fmt::Debug;

use bytes::Bytes;
use futures::future::BoxFuture;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

/// Storage for backup files. File names are relative paths separated by `/`.
pub trait Store: Debug + Send + Sync {
    /// The store's location, as the user specified it.
    fn place(&self) -> String;

    /// Writes a file atomically. Once the future completes, the file is durable. Until then, it is absent or
    /// unchanged.
    fn put(&self, name: String, content: Bytes) -> BoxFuture<'_, Result<(), StoreError>>;

    /// Reads a whole file.
    fn get(&self, name: String) -> BoxFuture<'_, Result<Bytes, StoreError>>;

    /// Lists the files under `dir` recursively, with paths relative to `dir`. A missing directory is treated
    /// as empty.
    fn files(&self, below: String) -> BoxFuture<'_, Result<Vec<Stored>, StoreError>>;

    /// Lists the subdirectories of `dir`. An empty `dir` means the store's root.
    fn folders(&self, below: String) -> BoxFuture<'_, Result<Vec<String>, StoreError>>;

    /// Deletes a file. Deleting a missing file is not an error.
    fn remove(&self, name: String) -> BoxFuture<'_, Result<(), StoreError>>;
}

/// One file in a listing of a store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stored {
    /// Path relative to the listed directory.
    pub name: String,
    /// File size in bytes.
    pub bytes: u64,
}

/// An error from a backup store.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    /// The file does not exist.
    #[error("{0} does not exist")]
    Missing(String),
    /// The store is unreachable or rejected the operation.
    #[error("{what}: {reason}")]
    Failed {
        /// Describes the operation that failed.
        what: String,
        /// The error that the store reported.
        reason: String,
    },
}

impl From<StoreError> for ApiError {
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::Missing(name) => {
                Self::new(ErrorCode::DamagedBackup, format!("{name} does not exist"))
            }
            StoreError::Failed { what, reason } => Self::new(ErrorCode::BackupStore, what).reason(reason),
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::collections::BTreeMap;
    use std::sync::Mutex;

    use futures::FutureExt as _;
    use futures::future::ready;

    use super::*;

    /// An in-memory store that logs its operations, such as `get nightly/runs/…`.
    #[derive(Debug, Default)]
    pub(crate) struct Memory {
        files: Mutex<BTreeMap<String, Bytes>>,
        asked: Mutex<Vec<String>>,
        then: Mutex<Option<(String, String)>>,
    }

    impl Memory {
        /// Injects a concurrent operation (`remove DIR` or `put FILE CONTENT`), which runs once after the
        /// first operation that starts with `prefix`.
        pub(crate) fn when(&self, asked: &str, then: &str) {
            *self.then.lock().unwrap() = Some((asked.to_owned(), then.to_owned()));
        }

        /// Counts the operations that start with `prefix`.
        pub(crate) fn count(&self, asked: &str) -> usize {
            self.asked.lock().unwrap().iter().filter(|known| known.starts_with(asked)).count()
        }

        fn note(&self, asked: String) {
            let then = self.then.lock().unwrap().take_if(|(when, _)| asked.starts_with(when.as_str()));
            let mut files = self.files.lock().unwrap();
            match then.as_ref().and_then(|(_, then)| then.split_once(' ')) {
                Some(("remove", folder)) => files.retain(|name, _| !name.starts_with(folder)),
                Some((_, file)) => {
                    let (name, content) = file.split_once(' ').unwrap();
                    files.insert(name.to_owned(), Bytes::copy_from_slice(content.as_bytes()));
                }
                None => {}
            }
            self.asked.lock().unwrap().push(asked);
        }

        /// Lists the files under `dir`, with paths relative to it.
        fn below(&self, folder: &str) -> Vec<Stored> {
            let folder = if folder.is_empty() { String::new() } else { format!("{folder}/") };
            let files = self.files.lock().unwrap();
            let below = files.iter().filter_map(|(name, content)| {
                Some(Stored { name: name.strip_prefix(&folder)?.to_owned(), bytes: content.len() as u64 })
            });
            below.collect()
        }
    }

    impl Store for Memory {
        fn place(&self) -> String {
            "memory".to_owned()
        }

        fn put(&self, name: String, content: Bytes) -> BoxFuture<'_, Result<(), StoreError>> {
            self.files.lock().unwrap().insert(name.clone(), content);
            self.note(format!("put {name}"));
            ready(Ok(())).boxed()
        }

        fn get(&self, name: String) -> BoxFuture<'_, Result<Bytes, StoreError>> {
            self.note(format!("get {name}"));
            let found = self.files.lock().unwrap().get(&name).cloned();
            ready(found.ok_or(StoreError::Missing(name))).boxed()
        }

        fn files(&self, below: String) -> BoxFuture<'_, Result<Vec<Stored>, StoreError>> {
            ready(Ok(self.below(&below))).boxed()
        }

        fn folders(&self, below: String) -> BoxFuture<'_, Result<Vec<String>, StoreError>> {
            let names = self.below(&below);
            let mut folders: Vec<String> =
                names.iter().filter_map(|file| Some(file.name.split_once('/')?.0.to_owned())).collect();
            folders.dedup();
            ready(Ok(folders)).boxed()
        }

        fn remove(&self, name: String) -> BoxFuture<'_, Result<(), StoreError>> {
            self.files.lock().unwrap().remove(&name);
            self.note(format!("remove {name}"));
            ready(Ok(())).boxed()
        }
    }
}
