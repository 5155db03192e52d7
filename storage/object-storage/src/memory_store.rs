//! An object store in memory, for tests.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::{BoxFuture, ready};

use crate::store::{FileEntry, ObjectStore, StoreError};

/// An in-memory store that logs its operations, such as `get nightly/runs/…`.
#[derive(Debug, Default)]
pub struct MemoryStore {
    files: Mutex<BTreeMap<String, Bytes>>,
    operations: Mutex<Vec<String>>,
    injected: Mutex<Option<(String, String)>>,
}

impl MemoryStore {
    /// Injects a concurrent operation (`remove DIR` or `put FILE CONTENT`), which runs once after the
    /// first operation that starts with `prefix`.
    pub fn inject_after(&self, prefix: &str, injected: &str) {
        *lock(&self.injected) = Some((prefix.to_owned(), injected.to_owned()));
    }

    /// Counts the operations that start with `prefix`.
    pub fn count(&self, prefix: &str) -> usize {
        lock(&self.operations).iter().filter(|operation| operation.starts_with(prefix)).count()
    }

    fn record_operation(&self, operation: String) {
        let injected = lock(&self.injected).take_if(|(prefix, _)| operation.starts_with(prefix.as_str()));
        let mut files = lock(&self.files);
        match injected.as_ref().and_then(|(_, injected)| injected.split_once(' ')) {
            Some(("remove", dir)) => files.retain(|name, _| !name.starts_with(dir)),
            Some((_, file)) => {
                let (name, content) = file.split_once(' ').unwrap_or((file, ""));
                files.insert(name.to_owned(), Bytes::copy_from_slice(content.as_bytes()));
            }
            None => {}
        }
        lock(&self.operations).push(operation);
    }

    /// Lists the files under `dir`, with paths relative to it.
    fn files_under(&self, dir: &str) -> Vec<FileEntry> {
        let dir = if dir.is_empty() { String::new() } else { format!("{dir}/") };
        let files = lock(&self.files);
        let entries = files.iter().filter_map(|(name, content)| {
            Some(FileEntry { name: name.strip_prefix(&dir)?.to_owned(), bytes: content.len() as u64 })
        });
        entries.collect()
    }
}

impl ObjectStore for MemoryStore {
    fn location(&self) -> String {
        "memory".to_owned()
    }

    fn put(&self, name: String, content: Bytes) -> BoxFuture<'_, Result<(), StoreError>> {
        lock(&self.files).insert(name.clone(), content);
        self.record_operation(format!("put {name}"));
        ready(Ok(())).boxed()
    }

    fn get(&self, name: String) -> BoxFuture<'_, Result<Bytes, StoreError>> {
        self.record_operation(format!("get {name}"));
        let found = lock(&self.files).get(&name).cloned();
        ready(found.ok_or(StoreError::Missing(name))).boxed()
    }

    fn list_files(&self, dir: String) -> BoxFuture<'_, Result<Vec<FileEntry>, StoreError>> {
        ready(Ok(self.files_under(&dir))).boxed()
    }

    fn list_dirs(&self, dir: String) -> BoxFuture<'_, Result<Vec<String>, StoreError>> {
        let names = self.files_under(&dir);
        let mut dirs: Vec<String> =
            names.iter().filter_map(|file| Some(file.name.split_once('/')?.0.to_owned())).collect();
        dirs.dedup();
        ready(Ok(dirs)).boxed()
    }

    fn remove(&self, name: String) -> BoxFuture<'_, Result<(), StoreError>> {
        lock(&self.files).remove(&name);
        self.record_operation(format!("remove {name}"));
        ready(Ok(())).boxed()
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
