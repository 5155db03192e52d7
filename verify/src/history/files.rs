//! Resolves user-supplied paths to history files.

use std::path::{Path, PathBuf};

use super::merge::HistoryError;

/// File extension that identifies history files in a directory.
const ENDING: &str = "jsonl";

/// Returns the history files of one run. A file path is used as is, and a directory is expanded to its
/// `.jsonl` files, sorted by name. Subdirectories are ignored because they belong to other runs.
///
/// # Errors
/// Returns [`HistoryError::Io`] if a directory cannot be read, and [`HistoryError::NoHistoryFiles`] if it
/// contains no history file.
pub fn files_of<P: AsRef<Path>>(paths: &[P]) -> Result<Vec<PathBuf>, HistoryError> {
    let mut files = Vec::new();
    for path in paths {
        let path = path.as_ref();
        if path.is_dir() { files.extend(histories_in(path)?) } else { files.push(path.to_owned()) }
    }
    Ok(files)
}

fn histories_in(dir: &Path) -> Result<Vec<PathBuf>, HistoryError> {
    let unreadable = |source| HistoryError::Io { path: dir.display().to_string(), source };
    let mut found = Vec::new();
    for entry in std::fs::read_dir(dir).map_err(unreadable)? {
        let path = entry.map_err(unreadable)?.path();
        if path.is_file() && path.extension().is_some_and(|ending| ending == ENDING) {
            found.push(path);
        }
    }
    if found.is_empty() {
        return Err(HistoryError::NoneThere { path: dir.display().to_string() });
    }
    found.sort();
    Ok(found)
}
