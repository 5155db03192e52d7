//! An object store in a local directory, which several processes may share.
//!
//! As in a bucket, a subdirectory exists only while it holds a file. Besides the files that a caller removes, the
//! store deletes only empty directories and its own old temporary files. Neither can lose an object: a write that
//! still needs them starts again or fails.

#![expect(
    clippy::disallowed_types,
    reason = "uses the operator's directory; the Disk abstraction is only for data directories"
)]

use std::fs::{self, File};
use std::hash::{BuildHasher as _, RandomState};
use std::io::{self, ErrorKind, Write as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use outbound_http::BlockingLimiter;

use crate::options::{StoreOptions, TIMED_OUT};
use crate::store::{FileEntry, ObjectStore, StoreError};

/// Suffix of the temporary name under which a file is written before it is renamed.
const TEMP_SUFFIX: &str = ".altair.part";
/// A listing deletes the temporary files that have not changed for this long.
const ABANDONED_FILE_AGE: Duration = Duration::from_secs(600);
/// The number of threads that an unresponsive mount can block.
const MAX_CONCURRENT_OPERATIONS: usize = 4;
/// Maximum attempts for a write whose directory is removed concurrently.
const MAX_WRITE_ATTEMPTS: usize = 100;

/// An object store in a local or mounted directory.
#[derive(Debug)]
pub(crate) struct LocalStore {
    root: PathBuf,
    options: StoreOptions,
    threads: BlockingLimiter,
}

impl LocalStore {
    pub(crate) fn new(root: PathBuf, options: StoreOptions) -> Self {
        Self { root, options, threads: BlockingLimiter::new(MAX_CONCURRENT_OPERATIONS) }
    }

    /// Runs an operation on a blocking thread, with the root and the path of `name`, and converts its error.
    fn run_blocking<T: Send + 'static>(
        &self,
        verb: &'static str,
        name: String,
        operation: impl FnOnce(&Path, &Path) -> io::Result<T> + Send + 'static,
    ) -> BoxFuture<'_, Result<T, StoreError>> {
        let (root, needs_root) = (self.root.clone(), !self.options.creates_root);
        let path = if name.is_empty() { root.clone() } else { root.join(&name) };
        let shown = path.display().to_string();
        let task = self.threads.run(move || {
            let result = operation(&root, &path);
            if needs_root && !root.try_exists()? {
                return Err(io::Error::other(format!("the directory {} does not exist", root.display())));
            }
            result
        });
        let convert = move |result: Option<io::Result<T>>| {
            result.unwrap_or_else(|| Err(io::Error::other(TIMED_OUT))).map_err(|error| match error.kind() {
                ErrorKind::NotFound => StoreError::Missing(shown),
                _ => StoreError::Failed { what: format!("cannot {verb} {shown}"), reason: error.to_string() },
            })
        };
        self.options.within_deadline(task).map(convert).boxed()
    }
}

impl ObjectStore for LocalStore {
    fn location(&self) -> String {
        self.root.display().to_string()
    }

    fn put(&self, name: String, content: Bytes) -> BoxFuture<'_, Result<(), StoreError>> {
        let creates_root = self.options.creates_root;
        self.run_blocking("write", name, move |root, path| {
            if creates_root {
                fs::create_dir_all(root)?;
            }
            for _ in 0..MAX_WRITE_ATTEMPTS {
                if if_exists(write_atomically(root, path, &content))?.is_some() {
                    return sync_parents(root, path);
                }
            }
            Err(io::Error::other("its directory was removed"))
        })
    }

    fn get(&self, name: String) -> BoxFuture<'_, Result<Bytes, StoreError>> {
        let limit = self.options.max_object_bytes;
        self.run_blocking("read", name, move |_, path| {
            if fs::metadata(path)?.len() > limit as u64 {
                return Err(io::Error::other(format!("the file is larger than {limit} bytes")));
            }
            fs::read(path).map(Bytes::from)
        })
    }

    fn list_files(&self, dir: String) -> BoxFuture<'_, Result<Vec<FileEntry>, StoreError>> {
        self.run_blocking("list", dir, |root, dir| {
            let mut found = Vec::new();
            collect_files(root, dir, "", &mut found)?;
            found.sort_by(|a, b| a.name.cmp(&b.name));
            Ok(found)
        })
    }

    fn list_dirs(&self, dir: String) -> BoxFuture<'_, Result<Vec<String>, StoreError>> {
        self.run_blocking("list", dir, |root, dir| {
            let mut names: Vec<String> = list_entries(root, dir)?
                .into_iter()
                .filter(|(_, kind)| kind.is_dir())
                .map(|(name, _)| name)
                .collect();
            names.sort();
            Ok(names)
        })
    }

    fn remove(&self, name: String) -> BoxFuture<'_, Result<(), StoreError>> {
        self.run_blocking("remove", name, |root, path| {
            remove_with_empty_parents(root, path)?;
            sync_parents(root, path)
        })
    }
}

/// Converts the error for a missing file to `None`.
fn if_exists<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// Returns the directories between `path` and `root`, innermost first.
fn parents<'a>(root: &Path, path: &'a Path) -> Vec<&'a Path> {
    path.ancestors().skip(1).take_while(|dir| *dir != root && dir.starts_with(root)).collect()
}

/// Writes to a temporary file and renames it, so that a crash never leaves a partial file under the final
/// name. Never creates `root`.
fn write_atomically(root: &Path, path: &Path, content: &[u8]) -> io::Result<()> {
    for dir in parents(root, path).into_iter().rev() {
        match fs::create_dir(dir) {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => return Err(error),
            _ => {}
        }
    }
    // The name is random, because an abandoned write of the same file may still be running.
    let temp_path = path.with_file_name(format!(".{:016x}{TEMP_SUFFIX}", RandomState::new().hash_one(path)));
    let written = File::create_new(&temp_path).and_then(|mut file| {
        file.write_all(content)?;
        file.sync_all()
    });
    written.and_then(|()| fs::rename(&temp_path, path)).inspect_err(|_| {
        // Report the original error. The cleanup is best effort.
        let _ = remove_with_empty_parents(root, &temp_path);
    })
}

/// Syncs every directory up to the root, because each may have just gained or lost an entry.
fn sync_parents(root: &Path, path: &Path) -> io::Result<()> {
    for dir in parents(root, path).into_iter().chain([root]) {
        if_exists(File::open(dir).and_then(|dir| dir.sync_all()))?;
    }
    Ok(())
}

fn remove_with_empty_parents(root: &Path, path: &Path) -> io::Result<()> {
    if_exists(fs::remove_file(path))?;
    // Fails at the first directory that is not empty.
    let _ = parents(root, path).into_iter().try_for_each(|dir| if_exists(fs::remove_dir(dir)).map(drop));
    Ok(())
}

/// Lists a directory without its hidden entries, and deletes its abandoned temporary files. A missing directory
/// is treated as empty.
fn list_entries(root: &Path, dir: &Path) -> io::Result<Vec<(String, fs::FileType)>> {
    let mut found = Vec::new();
    for entry in if_exists(fs::read_dir(dir))?.into_iter().flatten() {
        let entry = entry?;
        let Ok(name) = entry.file_name().into_string() else { continue };
        if !name.starts_with('.') {
            found.extend(if_exists(entry.file_type())?.map(|kind| (name, kind)));
        } else if name.ends_with(TEMP_SUFFIX) && is_abandoned(&entry) {
            // The directory may be read-only.
            let _ = remove_with_empty_parents(root, &entry.path());
        }
    }
    Ok(found)
}

fn is_abandoned(entry: &fs::DirEntry) -> bool {
    let modified = entry.metadata().and_then(|metadata| metadata.modified());
    modified.is_ok_and(|time| time.elapsed().is_ok_and(|age| age > ABANDONED_FILE_AGE))
}

fn collect_files(root: &Path, dir: &Path, prefix: &str, found: &mut Vec<FileEntry>) -> io::Result<()> {
    for (name, kind) in list_entries(root, dir)? {
        let path = dir.join(&name);
        let name = format!("{prefix}{name}");
        if kind.is_dir() {
            collect_files(root, &path, &format!("{name}/"), found)?;
        } else if let Some(metadata) = if_exists(fs::metadata(&path))? {
            found.push(FileEntry { name, bytes: metadata.len() });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn listing_finds_files_and_skips_temporary_ones() {
        let root = tempfile::tempdir().unwrap();
        let store = LocalStore::new(root.path().join("not/yet"), StoreOptions::for_backups(Duration::ZERO));
        assert_eq!(store.list_dirs(String::new()).await, Ok(Vec::new()));
        for name in ["a/x/2", "a/x/1", "a/y/3", "b/4"] {
            store.put(name.to_owned(), Bytes::copy_from_slice(name.as_bytes())).await.unwrap();
        }
        std::fs::write(root.path().join("not/yet/a/x/.5.part"), "half").unwrap();
        let names = |files: Vec<FileEntry>| files.into_iter().map(|file| file.name).collect::<Vec<_>>();
        assert_eq!(names(store.list_files("a".into()).await.unwrap()), ["x/1", "x/2", "y/3"]);
        assert_eq!(
            store.list_files("a/x".into()).await.unwrap()[0],
            FileEntry { name: "1".into(), bytes: 5 }
        );
        assert_eq!(store.list_dirs(String::new()).await.unwrap(), ["a", "b"]);
        assert_eq!(store.get("a/y/3".into()).await.unwrap(), "a/y/3");
        store.remove("a/y/3".into()).await.unwrap();
        store.remove("a/y/3".into()).await.unwrap();
        assert!(matches!(store.get("a/y/3".into()).await, Err(StoreError::Missing(_))));
    }

    fn open(root: &Path) -> LocalStore {
        LocalStore::new(root.to_owned(), StoreOptions { max_object_bytes: 4, ..StoreOptions::BROKER })
    }

    #[tokio::test]
    async fn missing_root_fails_every_operation_of_a_broker() {
        let mount = tempfile::tempdir().unwrap();
        let store = open(&mount.path().join("data"));
        crate::store::assert_every_operation_fails(&store, "data does not exist").await;
        assert!(!store.root.exists());
    }

    #[tokio::test]
    async fn unresponsive_mount_fails_at_the_deadline() {
        let root = tempfile::tempdir().unwrap();
        let mut store = open(root.path());
        (store.threads, store.options.deadline) = (BlockingLimiter::new(0), Some(Duration::ZERO));
        crate::store::assert_every_operation_fails(&store, TIMED_OUT).await;
    }

    #[tokio::test]
    async fn oversized_file_is_not_read() {
        let root = tempfile::tempdir().unwrap();
        fs::write(root.path().join("a"), "12345").unwrap();
        let error = open(root.path()).get("a".into()).await.unwrap_err();
        assert!(error.to_string().ends_with("larger than 4 bytes"), "{error}");
    }

    #[tokio::test]
    async fn listing_deletes_only_abandoned_temporary_files() {
        let root = tempfile::tempdir().unwrap();
        for (dir, name) in
            [("abandoned", ".1.altair.part"), ("active", ".1.altair.part"), ("foreign", ".1.part")]
        {
            fs::create_dir(root.path().join(dir)).unwrap();
            let file = File::create(root.path().join(dir).join(name)).unwrap();
            if dir != "active" {
                file.set_modified(std::time::UNIX_EPOCH).unwrap();
            }
        }
        let store = open(root.path());
        assert_eq!(store.list_files(String::new()).await, Ok(Vec::new()));
        assert_eq!(store.list_dirs(String::new()).await.unwrap(), ["active", "foreign"]);
    }

    #[tokio::test]
    async fn concurrent_operations_succeed_and_leave_only_the_root() {
        let root = tempfile::tempdir().unwrap();
        let store = &open(root.path());
        let writers = ["a/b/1", "a/b/1", "a/b/2", "a/c/3"].map(|name| async move {
            for _ in 0..10 {
                store.put(name.into(), "1234".into()).await.unwrap();
                assert!(store.list_files("a".into()).await.unwrap().iter().all(|file| file.bytes == 4));
                store.remove(name.into()).await.unwrap();
            }
        });
        futures::future::join_all(writers).await;
        assert_eq!(fs::read_dir(root.path()).unwrap().count(), 0);
    }
}
