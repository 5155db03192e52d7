//! The interface of an object store: named files that are written atomically.

use std::fmt::Debug;

use bytes::Bytes;
use futures::future::BoxFuture;

/// Storage for objects, which are files whose names are relative paths separated by `/`.
///
/// Every future may be dropped. A write or deletion that was dropped or has failed may still take effect later.
pub trait ObjectStore: Debug + Send + Sync {
    /// The store's location, as the user specified it.
    fn location(&self) -> String;

    /// Writes a file atomically. Once the future completes, the file is durable. Until then, it is absent or
    /// unchanged.
    fn put(&self, name: String, content: Bytes) -> BoxFuture<'_, Result<(), StoreError>>;

    /// Reads a whole file.
    fn get(&self, name: String) -> BoxFuture<'_, Result<Bytes, StoreError>>;

    /// Lists the files under `dir` recursively, with paths relative to `dir`. A missing directory is treated
    /// as empty.
    fn list_files(&self, dir: String) -> BoxFuture<'_, Result<Vec<FileEntry>, StoreError>>;

    /// Lists the subdirectories of `dir`. An empty `dir` means the store's root.
    fn list_dirs(&self, dir: String) -> BoxFuture<'_, Result<Vec<String>, StoreError>>;

    /// Deletes a file. Deleting a missing file is not an error.
    fn remove(&self, name: String) -> BoxFuture<'_, Result<(), StoreError>>;
}

/// One file in a listing of a store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FileEntry {
    /// Path relative to the listed directory.
    pub name: String,
    /// File size in bytes.
    pub bytes: u64,
}

/// An error from an object store.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    /// The store confirmed that the file does not exist. A missing bucket is a failure instead.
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

#[cfg(test)]
pub(crate) async fn assert_every_operation_fails(store: &dyn ObjectStore, expected: &str) {
    for error in [
        store.put("a/b".into(), "c".into()).await.err(),
        store.get("a/b".into()).await.err(),
        store.list_files("a".into()).await.err(),
        store.list_dirs("a".into()).await.err(),
        store.remove("a/b".into()).await.err(),
    ] {
        assert!(
            matches!(&error, Some(StoreError::Failed { reason, .. }) if reason.contains(expected)),
            "{error:?}"
        );
    }
}
