//! An object store in a local directory.

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;

use crate::store::{FileEntry, ObjectStore, StoreError};

/// Suffix of the temporary name under which a file is written before it is renamed.
const TEMP_SUFFIX: &str = ".part";

/// An object store in a local or mounted directory.
#[derive(Debug)]
pub(crate) struct LocalStore {
    root: PathBuf,
}

impl LocalStore {
    pub(crate) fn new(root: PathBuf) -> Self {
        Self { root }
    }

    /// Runs a file system operation on the blocking thread pool and converts its error.
    fn run_blocking<T: Send + 'static>(
        &self,
        verb: &'static str,
        name: String,
        operation: impl FnOnce(&Path, &str) -> io::Result<T> + Send + 'static,
    ) -> BoxFuture<'_, Result<T, StoreError>> {
        let root = self.root.clone();
        async move {
            let result = tokio::task::spawn_blocking(move || {
                let path = if name.is_empty() { root.clone() } else { root.join(&name) };
                operation(&root, &name).map_err(|error| match error.kind() {
                    io::ErrorKind::NotFound => StoreError::Missing(path.display().to_string()),
                    _ => StoreError::Failed {
                        what: format!("cannot {verb} {}", path.display()),
                        reason: error.to_string(),
                    },
                })
            });
            result.await.unwrap_or_else(|error| {
                Err(StoreError::Failed { what: format!("cannot {verb}"), reason: error.to_string() })
            })
        }
        .boxed()
    }
}

impl ObjectStore for LocalStore {
    fn location(&self) -> String {
        self.root.display().to_string()
    }

    fn put(&self, name: String, content: Bytes) -> BoxFuture<'_, Result<(), StoreError>> {
        self.run_blocking("write", name, move |root, name| write_atomically(root, name, &content))
    }

    fn get(&self, name: String) -> BoxFuture<'_, Result<Bytes, StoreError>> {
        self.run_blocking("read", name, |root, name| std::fs::read(root.join(name)).map(Bytes::from))
    }

    fn list_files(&self, dir: String) -> BoxFuture<'_, Result<Vec<FileEntry>, StoreError>> {
        self.run_blocking("list", dir, |root, dir| {
            let mut found = Vec::new();
            collect_files(&root.join(dir), "", &mut found)?;
            found.sort_by(|a, b| a.name.cmp(&b.name));
            Ok(found)
        })
    }

    fn list_dirs(&self, dir: String) -> BoxFuture<'_, Result<Vec<String>, StoreError>> {
        self.run_blocking("list", dir, |root, dir| {
            let mut names: Vec<String> = list_entries(&root.join(dir))?
                .into_iter()
                .filter(|(_, kind)| kind.is_dir())
                .map(|(name, _)| name)
                .collect();
            names.sort();
            Ok(names)
        })
    }

    fn remove(&self, name: String) -> BoxFuture<'_, Result<(), StoreError>> {
        self.run_blocking("remove", name, |root, name| match std::fs::remove_file(root.join(name)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        })
    }
}

/// Writes to a temporary file and renames it, so that a crash never leaves a partial file under the final
/// name.
#[expect(
    clippy::disallowed_types,
    reason = "writes to the operator's backup directory; the Disk abstraction is only for broker data"
)]
fn write_atomically(root: &Path, name: &str, content: &[u8]) -> io::Result<()> {
    let path = root.join(name);
    let dir = path.parent().unwrap_or(root);
    std::fs::create_dir_all(dir)?;
    let file_name = path.file_name().unwrap_or_default().to_string_lossy();
    let temp_path = dir.join(format!(".{file_name}{TEMP_SUFFIX}"));
    let written = std::fs::File::create(&temp_path).and_then(|mut file| {
        file.write_all(content)?;
        file.sync_all()
    });
    if let Err(error) = written.and_then(|()| std::fs::rename(&temp_path, &path)) {
        // Report the original error. The cleanup is best effort.
        let _ = std::fs::remove_file(&temp_path);
        return Err(error);
    }
    // Sync the parent directories too, because they may have just been created.
    for dir in dir.ancestors().take_while(|dir| dir.starts_with(root)) {
        std::fs::File::open(dir)?.sync_all()?;
    }
    Ok(())
}

/// Lists a directory, skipping hidden entries, which are not backup files. A missing directory is treated as
/// empty.
fn list_entries(dir: &Path) -> io::Result<Vec<(String, std::fs::FileType)>> {
    let listed = match std::fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        listed => listed?,
    };
    let mut found = Vec::new();
    for entry in listed {
        let entry = entry?;
        if let Ok(name) = entry.file_name().into_string()
            && !name.starts_with('.')
        {
            found.push((name, entry.file_type()?));
        }
    }
    Ok(found)
}

fn collect_files(dir: &Path, prefix: &str, found: &mut Vec<FileEntry>) -> io::Result<()> {
    for (name, kind) in list_entries(dir)? {
        let path = dir.join(&name);
        let name = format!("{prefix}{name}");
        if kind.is_dir() {
            collect_files(&path, &format!("{name}/"), found)?;
        } else {
            found.push(FileEntry { name, bytes: std::fs::metadata(&path)?.len() });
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
        let store = LocalStore::new(root.path().join("not/yet"));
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
}
