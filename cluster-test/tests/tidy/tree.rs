//! Helpers that read the workspace's files as plain text.

use std::path::{Path, PathBuf};

/// A Rust source file.
pub(crate) struct SourceFile {
    /// Path relative to the workspace root, with `/` as the separator.
    pub(crate) path: String,
    /// The full contents of the file.
    pub(crate) text: String,
}

impl SourceFile {
    /// Returns the source text without comment lines and without the trailing unit tests.
    pub(crate) fn code(&self) -> String {
        let mut code = String::new();
        for line in self.text.lines() {
            if line.trim_start().starts_with("#[cfg(test)]") && !line.starts_with(' ') {
                break;
            }
            if !line.trim_start().starts_with("//") {
                code.push_str(line);
                code.push('\n');
            }
        }
        code
    }
}

/// Returns the root directory of the workspace.
pub(crate) fn workspace_root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

/// Reads a file, given its path relative to the workspace root.
pub(crate) fn read_file(path: &str) -> String {
    std::fs::read_to_string(workspace_root().join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// Reads all Rust source files except generated ones.
pub(crate) fn rust_sources() -> Vec<SourceFile> {
    let files = workspace_files(".rs");
    assert!(files.len() > 20, "only {} Rust files found: is this the workspace's root?", files.len());
    files.into_iter().map(|path| SourceFile { text: read_file(&path), path }).collect()
}

/// Returns the sorted paths of all files whose name ends with `suffix`, excluding build output.
pub(crate) fn workspace_files(suffix: &str) -> Vec<String> {
    let mut paths = Vec::new();
    let mut directories = vec![PathBuf::new()];
    while let Some(directory) = directories.pop() {
        let Ok(entries) = std::fs::read_dir(workspace_root().join(&directory)) else { continue };
        for entry in entries.flatten() {
            let name = entry.file_name().to_string_lossy().into_owned();
            let path = directory.join(&name);
            if entry.path().is_dir() {
                let skipped =
                    matches!(name.as_str(), "target" | "data" | "node_modules") || name.starts_with('.');
                if !skipped {
                    directories.push(path);
                }
            } else if name.ends_with(suffix) {
                paths.push(path.to_string_lossy().into_owned());
            }
        }
    }
    paths.sort();
    paths
}
