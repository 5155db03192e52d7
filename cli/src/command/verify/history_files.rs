//! Manages the output files of a `verify` run: the history and the report.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use tokio::time::Instant;
use verify::history::HistoryRecorder;
use verify::report::Report;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use crate::exit_codes::CommandFailure;

/// File name of the history in the `--keep` directory.
const HISTORY_FILE_NAME: &str = "history.jsonl";

/// The locations of a run's history and report files.
#[derive(Debug)]
pub(super) struct HistoryFiles {
    /// The `--keep` directory, if one was given.
    dir: Option<PathBuf>,
    pub(super) history: PathBuf,
}

impl HistoryFiles {
    /// Creates the history file, in `dir` or in the temporary directory, and a recorder that writes to it.
    ///
    /// # Errors
    /// Fails if the directory or file cannot be created, or if the history file already exists.
    pub(super) fn create(dir: Option<&Path>, topic: &str) -> Result<(Self, HistoryRecorder), CommandFailure> {
        let history = match dir {
            Some(dir) => {
                std::fs::create_dir_all(dir).map_err(|error| write_failure(dir, &error))?;
                dir.join(HISTORY_FILE_NAME)
            }
            None => std::env::temp_dir().join(format!("{topic}.jsonl")),
        };
        let file = create_new(&history)?;
        let started_at = Instant::now();
        let clock = Arc::new(move || u64::try_from(started_at.elapsed().as_nanos()).unwrap_or(u64::MAX));
        let recorder = HistoryRecorder::writer(clock, file);
        Ok((Self { dir: dir.map(Path::to_owned), history }, recorder))
    }

    /// Returns true if the user asked to keep the files.
    pub(super) fn keep_requested(&self) -> bool {
        self.dir.is_some()
    }

    /// Writes the report next to the history, if `--keep` was given.
    ///
    /// # Errors
    /// Fails if a report file cannot be written.
    pub(super) fn save_report(&self, report: &Report) -> Result<(), CommandFailure> {
        let Some(dir) = &self.dir else { return Ok(()) };
        for (name, text) in
            [("report.txt", report.to_string()), ("report.json", format!("{}\n", report.json_line()))]
        {
            let path = dir.join(name);
            std::fs::write(&path, text).map_err(|error| write_failure(&path, &error))?;
        }
        Ok(())
    }

    /// Deletes the history file when it is no longer needed.
    pub(super) fn remove(&self) {
        // Ignore errors: a leftover temporary file is harmless.
        let _ = std::fs::remove_file(&self.history);
    }
}

#[expect(
    clippy::disallowed_types,
    reason = "this is the user's file, not broker data, so it does not go through Disk"
)]
fn create_new(path: &Path) -> Result<Box<dyn std::io::Write + Send>, CommandFailure> {
    match std::fs::File::create_new(path) {
        Ok(file) => Ok(Box::new(file)),
        Err(error) if error.kind() == std::io::ErrorKind::AlreadyExists => Err(CommandFailure::Api(
            ApiError::new(ErrorCode::Conflict, format!("{} already exists", path.display()))
                .reason("it may be the history of another run, so it is not overwritten")
                .hint("use another directory with --keep"),
        )),
        Err(error) => Err(write_failure(path, &error)),
    }
}

fn write_failure(path: &Path, error: &std::io::Error) -> CommandFailure {
    CommandFailure::Api(
        ApiError::new(ErrorCode::LocalIo, format!("failed to write {}", path.display()))
            .reason(error.to_string())
            .hint("pass a writable directory to --keep"),
    )
}
