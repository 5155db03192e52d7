//! Resolves user-supplied paths to history files.

use std::path::{Path, PathBuf};

use super::loader::HistoryError;

/// File extension that identifies history files in a directory.
const HISTORY_EXTENSION: &str = "jsonl";

/// Returns the history files of one run. A file path is used as is, and a directory is expanded to its
/// `.jsonl` files, sorted by name. Subdirectories are ignored because they belong to other runs.
///
/// # Errors
/// Returns [`HistoryError::Io`] if a directory cannot be read, and [`HistoryError::NoHistoryFiles`] if it
/// contains no history file.
pub fn find_history_files<P: AsRef<Path>>(paths: &[P]) -> Result<Vec<PathBuf>, HistoryError> {
    let mut files = Vec::new();
    for path in paths {
        let path = path.as_ref();
        if path.is_dir() { files.extend(list_history_files(path)?) } else { files.push(path.to_owned()) }
    }
    Ok(files)
}

fn list_history_files(dir: &Path) -> Result<Vec<PathBuf>, HistoryError> {
    let io_error = |source| HistoryError::Io { path: dir.display().to_string(), source };
    let mut found = Vec::new();
    for entry in std::fs::read_dir(dir).map_err(io_error)? {
        let path = entry.map_err(io_error)?.path();
        if path.is_file() && path.extension().is_some_and(|extension| extension == HISTORY_EXTENSION) {
            found.push(path);
        }
    }
    if found.is_empty() {
        return Err(HistoryError::NoHistoryFiles { path: dir.display().to_string() });
    }
    found.sort();
    Ok(found)
}
