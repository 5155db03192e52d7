//! Where backups are kept: files by name, each of which is whole or not there.

use std::fmt::Debug;

use bytes::Bytes;
use futures::future::BoxFuture;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

/// A place for files. Names are relative, with `/` between their parts.
pub trait Store: Debug + Send + Sync {
    /// The place as its user wrote it.
    fn place(&self) -> String;

    /// Writes a file. It is there, whole and durable, once this returns; before that it is not there, or as it was.
    fn put(&self, name: String, content: Bytes) -> BoxFuture<'_, Result<(), StoreError>>;

    /// Reads a whole file.
    fn get(&self, name: String) -> BoxFuture<'_, Result<Bytes, StoreError>>;

    /// Files in a folder and in those below, by their names from there. A folder that is not there has none.
    fn files(&self, below: String) -> BoxFuture<'_, Result<Vec<Stored>, StoreError>>;

    /// Names of the folders in a folder; an empty name is the place itself.
    fn folders(&self, below: String) -> BoxFuture<'_, Result<Vec<String>, StoreError>>;

    /// Removes a file; one that is not there is no error.
    fn remove(&self, name: String) -> BoxFuture<'_, Result<(), StoreError>>;
}

/// A file at a store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stored {
    /// Its name from the folder that was asked for.
    pub name: String,
    /// Its size. Unit: bytes.
    pub bytes: u64,
}

/// Why a store did not do what it was asked.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    /// There is no such file.
    #[error("{0} does not exist")]
    Missing(String),
    /// The place cannot be reached, or refuses.
    #[error("{what}: {reason}")]
    Failed {
        /// What was tried.
        what: String,
        /// What went wrong, in the place's own words.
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

    /// A store in memory that remembers what was asked of it, such as `get nightly/runs/…`.
    #[derive(Debug, Default)]
    pub(crate) struct Memory {
        files: Mutex<BTreeMap<String, Bytes>>,
        asked: Mutex<Vec<String>>,
        then: Mutex<Option<(String, String)>>,
    }

    impl Memory {
        /// Once something that begins so was done, somebody else does this: `remove FOLDER` or `put FILE CONTENT`.
        pub(crate) fn when(&self, asked: &str, then: &str) {
            *self.then.lock().unwrap() = Some((asked.to_owned(), then.to_owned()));
        }

        /// How often something that begins so was asked.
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

        /// Names below a folder, from there on.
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
