//! Reads histories, matches calls with their outcomes, and merges several files.

use std::collections::HashMap;
use std::path::Path;

use super::event::{
    CallId, FaultDescription, HistoryEvent, HistoryEventPayload, Op, Response, RunAssumptions, VERSION,
};

/// The position of an event in a history: its time, file and line.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct HistoryPosition {
    /// Nanoseconds since the harness started.
    pub t: u64,
    /// The file, as an index in [`History::files`].
    pub file: u16,
    /// The line number in that file, starting at 1.
    pub line: u32,
}

impl HistoryPosition {
    /// Returns true if this event definitely happened before `other`: on an earlier line of the same file, or
    /// at an earlier time in a different file. Events with the same time in different files are unordered.
    pub fn happens_before(self, other: Self) -> bool {
        if self.file == other.file { self.line < other.line } else { self.t < other.t }
    }
}

/// Outcome of a call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CallOutcome {
    /// The call succeeded.
    Ok(Response),
    /// The call definitely had no effect. Holds the error name.
    Fail(String),
    /// The outcome is unknown. Holds the error name, which is empty if no outcome was recorded.
    Info(String),
}

/// A call and its outcome.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CallWithOutcome {
    /// The call's ID within its file.
    pub id: CallId,
    /// The worker that made the call.
    pub worker: u32,
    /// The request.
    pub op: Op,
    /// When the call started.
    pub invoked: HistoryPosition,
    /// When the outcome was recorded, or `None` if the call never completed.
    pub completed: Option<HistoryPosition>,
    /// The outcome of the call.
    pub outcome: CallOutcome,
}

/// An injected fault and the time at which it was recorded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FaultEvent {
    /// When the fault was recorded.
    pub at: HistoryPosition,
    /// The fault.
    pub fault: FaultDescription,
}

/// All client calls of a run, with their outcomes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct History {
    /// The calls, sorted by invocation time.
    pub calls: Vec<CallWithOutcome>,
    /// The faults, sorted by time.
    pub faults: Vec<FaultEvent>,
    /// The expectations, if the recording has any.
    pub expectations: Option<RunAssumptions>,
    /// Names of the files that the history was read from.
    pub files: Vec<String>,
    /// Number of lines read.
    pub events: u64,
    /// Time of the last event, in nanoseconds since the harness started.
    pub end: u64,
}

/// An error that prevents a history from being recorded, loaded or checked.
#[derive(Debug, thiserror::Error)]
pub enum HistoryError {
    /// A file cannot be read or created.
    #[error("{path}: cannot be opened; check the path and its permissions")]
    Io {
        /// The file.
        path: String,
        /// The underlying I/O error.
        #[source]
        source: std::io::Error,
    },
    /// The recording is incomplete because it could not be written.
    #[error("failed to write the history; free up disk space or choose another location, then run again")]
    Write {
        /// The underlying I/O error.
        #[source]
        source: std::io::Error,
    },
    /// A line is malformed or inconsistent with the preceding lines.
    #[error("{path}:{line}: {problem}; {hint}")]
    Corrupt {
        /// The file.
        path: String,
        /// The line number, starting at 1.
        line: u32,
        /// A description of the problem.
        problem: String,
        /// A hint on how to fix the problem.
        hint: &'static str,
    },
    /// A directory contains no history files.
    #[error("{path}: no .jsonl file found; pass the directory of one run, or its history files")]
    NoHistoryFiles {
        /// The directory.
        path: String,
    },
    /// A history file is empty.
    #[error(
        "{path}: the file is empty; expected one JSON event per line, as written by the simulator, the \
             chaos harness and `altair-cli verify`"
    )]
    Empty {
        /// The file.
        path: String,
    },
    /// Too many files, or too many lines in one.
    #[error(
        "{path}: the history is too large to check at once (at most {limit}); check its parts separately"
    )]
    TooLarge {
        /// The file.
        path: String,
        /// The limit that was exceeded.
        limit: &'static str,
    },
}

const HINT_TRUNCATED: &str =
    "the writer was killed in the middle of a line: delete that line to check the preceding events";
const HINT_INVALID_LINE: &str = "the file was modified or is not a history: record the run again";
const HINT_MISSING_LINES: &str =
    "lines are missing: pass the complete file as it was recorded, not an excerpt";
const HINT_VERSION: &str = "check it with the version of Altair that recorded it";
const HINT_BEGIN: &str =
    "pass the complete file as it was recorded: the first line, and no other, must be a \"begin\" event";
const HINT_MULTIPLE_RUNS: &str = "pass the files of only one run";
const HINT_DUPLICATE_VALUE: &str = "each value must be sent only once: give each worker of a run a unique number, and pass the files of \
     only one run";
const HINT_ORDER: &str = "do not sort or concatenate history files: pass each recorded file unchanged";

impl History {
    /// Reads the files of one run and merges them by time.
    ///
    /// # Errors
    /// Returns an error, with a hint, for the first invalid file or line.
    pub fn read<P: AsRef<Path>>(paths: &[P]) -> Result<Self, HistoryError> {
        let mut history = Self::default();
        for path in paths {
            let name = path.as_ref().display().to_string();
            let bytes = std::fs::read(path.as_ref())
                .map_err(|source| HistoryError::Io { path: name.clone(), source })?;
            history.add_file(&name, parse_lines(&name, &bytes))?;
        }
        history.finish()
    }

    /// Parses the contents of one history file from memory.
    ///
    /// # Errors
    /// Same as [`read`](Self::read). `name` is used as the file name.
    pub fn from_bytes(name: &str, bytes: &[u8]) -> Result<Self, HistoryError> {
        let mut history = Self::default();
        history.add_file(name, parse_lines(name, bytes))?;
        history.finish()
    }

    /// Builds a history directly from the events of several recorders, without files.
    ///
    /// # Errors
    /// Same as [`read`](Self::read). A recorder's n-th event is reported as line n.
    pub fn from_events(recorders: Vec<(String, Vec<HistoryEvent>)>) -> Result<Self, HistoryError> {
        let mut history = Self::default();
        for (name, events) in recorders {
            history.add_file(&name, events.into_iter().map(Ok))?;
        }
        history.finish()
    }

    /// Returns the display name of a call: its ID, prefixed with the file name if there are several files.
    pub fn call_name(&self, call: &CallWithOutcome) -> String {
        match self.files.get(usize::from(call.invoked.file)) {
            Some(file) if self.files.len() > 1 => format!("{file}{}", call.id),
            _ => call.id.to_string(),
        }
    }

    fn add_file(
        &mut self,
        name: &str,
        events: impl Iterator<Item = Result<HistoryEvent, HistoryError>>,
    ) -> Result<(), HistoryError> {
        let file = u16::try_from(self.files.len())
            .map_err(|_| HistoryError::TooLarge { path: name.to_owned(), limit: "65,535 files" })?;
        self.files.push(name.to_owned());
        let mut loader = HistoryFileLoader {
            path: name,
            file,
            first_call: self.calls.len(),
            ..HistoryFileLoader::default()
        };
        for (number, event) in (1_u64..).zip(events) {
            let line = u32::try_from(number)
                .map_err(|_| HistoryError::TooLarge { path: name.to_owned(), limit: "4 billion lines" })?;
            loader.add_event(self, line, event?)?;
        }
        if loader.lines == 0 {
            return Err(HistoryError::Empty { path: name.to_owned() });
        }
        self.events += loader.lines;
        self.end = self.end.max(loader.last_time);
        Ok(())
    }

    /// Sorts the calls and faults of all files, and rejects values that were sent twice.
    fn finish(mut self) -> Result<Self, HistoryError> {
        self.calls.sort_by_key(|call| call.invoked);
        self.faults.sort_by_key(|fault| fault.at);
        let mut senders = HashMap::new();
        for call in &self.calls {
            let Some(send) = call.op.as_send() else { continue };
            for value in &send.vals {
                if let Some(first) = senders.insert(*value, call) {
                    let file = usize::from(call.invoked.file);
                    let (call_name, first) = (self.call_name(call), self.call_name(first));
                    return Err(HistoryError::Corrupt {
                        path: self.files.get(file).cloned().unwrap_or_default(),
                        line: call.invoked.line,
                        problem: format!(
                            "call {call_name} sends value {value}, which call {first} already sent"
                        ),
                        hint: HINT_DUPLICATE_VALUE,
                    });
                }
            }
        }
        Ok(self)
    }
}

/// Parses the events of one file. The last line must end with a newline.
fn parse_lines<'a>(
    path: &'a str,
    bytes: &'a [u8],
) -> impl Iterator<Item = Result<HistoryEvent, HistoryError>> + 'a {
    let is_truncated = !bytes.is_empty() && bytes.last() != Some(&b'\n');
    let body = bytes.strip_suffix(b"\n").unwrap_or(bytes);
    let count = if bytes.is_empty() { 0 } else { body.split(|byte| *byte == b'\n').count() };
    body.split(|byte| *byte == b'\n').take(count).enumerate().map(move |(index, text)| {
        let corrupt = |problem, hint| HistoryError::Corrupt {
            path: path.to_owned(),
            line: u32::try_from(index + 1).unwrap_or(u32::MAX),
            problem,
            hint,
        };
        if is_truncated && index + 1 == count {
            return Err(corrupt("the last line is truncated".to_owned(), HINT_TRUNCATED));
        }
        HistoryEvent::parse(text).map_err(|problem| corrupt(problem, HINT_INVALID_LINE))
    })
}

/// Loads the events of one file into a history and matches each outcome with its call.
#[derive(Default)]
struct HistoryFileLoader<'a> {
    path: &'a str,
    file: u16,
    /// Index of this file's first call in the history. Call n is at `first_call + n - 1`.
    first_call: usize,
    lines: u64,
    last_time: u64,
    calls: u64,
    ended: bool,
}

impl HistoryFileLoader<'_> {
    fn add_event(
        &mut self,
        history: &mut History,
        line: u32,
        event: HistoryEvent,
    ) -> Result<(), HistoryError> {
        if self.ended {
            return Err(self.corrupt(line, "unexpected line after the \"end\" event".to_owned(), HINT_ORDER));
        }
        if event.t < self.last_time {
            let problem = format!("time goes backwards from {} ns to {} ns", self.last_time, event.t);
            return Err(self.corrupt(line, problem, HINT_ORDER));
        }
        let at = HistoryPosition { t: event.t, file: self.file, line };
        let is_begin = matches!(event.kind, HistoryEventPayload::Begin { .. });
        if is_begin != (self.lines == 0) {
            let problem = if is_begin { "duplicate \"begin\" event" } else { "missing \"begin\" event" };
            return Err(self.corrupt(line, problem.to_owned(), HINT_BEGIN));
        }
        match event.kind {
            HistoryEventPayload::Begin { version } => self.check_version(line, version)?,
            HistoryEventPayload::Expect(expectations) => {
                self.set_expectations(history, line, expectations)?
            }
            HistoryEventPayload::Invoke { id, op } => self.add_call(history, at, id, event.w, op)?,
            HistoryEventPayload::Ok { id, response } => {
                self.complete_call(history, at, id, CallOutcome::Ok(response))?
            }
            HistoryEventPayload::Fail { id, err } => {
                self.complete_call(history, at, id, CallOutcome::Fail(err))?
            }
            HistoryEventPayload::Info { id, err } => {
                self.complete_call(history, at, id, CallOutcome::Info(err))?
            }
            HistoryEventPayload::Fault(fault) => history.faults.push(FaultEvent { at, fault }),
            HistoryEventPayload::End { events } if events == self.lines => self.ended = true,
            HistoryEventPayload::End { events } => {
                let problem = format!(
                    "the \"end\" event expects {events} preceding lines, but there are {}",
                    self.lines
                );
                return Err(self.corrupt(line, problem, HINT_MISSING_LINES));
            }
        }
        self.last_time = event.t;
        self.lines += 1;
        Ok(())
    }

    fn check_version(&self, line: u32, version: u32) -> Result<(), HistoryError> {
        if version == VERSION {
            return Ok(());
        }
        let problem = format!("unsupported history format version {version} (expected {VERSION})");
        Err(self.corrupt(line, problem, HINT_VERSION))
    }

    fn set_expectations(
        &self,
        history: &mut History,
        line: u32,
        expectations: RunAssumptions,
    ) -> Result<(), HistoryError> {
        match history.expectations.replace(expectations) {
            None => Ok(()),
            Some(_) => Err(self.corrupt(line, "duplicate \"expect\" event".to_owned(), HINT_MULTIPLE_RUNS)),
        }
    }

    fn add_call(
        &mut self,
        history: &mut History,
        at: HistoryPosition,
        id: CallId,
        worker: u32,
        op: Op,
    ) -> Result<(), HistoryError> {
        if id.0 != self.calls + 1 {
            let problem = format!("found call {id}, but expected call #{}", self.calls + 1);
            return Err(self.corrupt(at.line, problem, HINT_MISSING_LINES));
        }
        self.calls += 1;
        let outcome = CallOutcome::Info(String::new());
        history.calls.push(CallWithOutcome { id, worker, op, invoked: at, completed: None, outcome });
        Ok(())
    }

    fn complete_call(
        &self,
        history: &mut History,
        at: HistoryPosition,
        id: CallId,
        outcome: CallOutcome,
    ) -> Result<(), HistoryError> {
        let call =
            id.0.checked_sub(1)
                .and_then(|call_index| usize::try_from(call_index).ok())
                .and_then(|call_index| history.calls.get_mut(self.first_call + call_index));
        let Some(call) = call else {
            let problem = format!("outcome for call {id}, which was never invoked");
            return Err(self.corrupt(at.line, problem, HINT_MISSING_LINES));
        };
        if let Some(earlier) = call.completed {
            let problem = format!("call {id} has a second outcome; the first is on line {}", earlier.line);
            return Err(self.corrupt(at.line, problem, HINT_INVALID_LINE));
        }
        if let Some(problem) = outcome_mismatch(&call.op, &outcome) {
            return Err(self.corrupt(at.line, format!("call {id} {problem}"), HINT_INVALID_LINE));
        }
        call.completed = Some(at);
        call.outcome = outcome;
        Ok(())
    }

    fn corrupt(&self, line: u32, problem: String, hint: &'static str) -> HistoryError {
        HistoryError::Corrupt { path: self.path.to_owned(), line, problem, hint }
    }
}

/// Describes the mismatch if an outcome does not fit its request.
fn outcome_mismatch(op: &Op, outcome: &CallOutcome) -> Option<String> {
    let CallOutcome::Ok(response) = outcome else { return None };
    if op.name() != response.name() {
        return Some(format!("is a {:?} request, but has a {:?} response", op.name(), response.name()));
    }
    if let (Op::Send(send), Response::Send(receipt)) = (op, response)
        && !receipt.off.is_empty()
        && receipt.off.len() != send.vals.len()
    {
        return Some(format!("sent {} values, but received {} offsets", send.vals.len(), receipt.off.len()));
    }
    None
}
