//! The recorder, which writes history events while a workload runs.

use std::collections::BTreeMap;
use std::fmt;
use std::io::{BufWriter, Write};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::event::{
    CallId, FaultDescription, FaultOutcome, HistoryEvent, HistoryEventPayload, Op, Response, RunAssumptions,
    VERSION,
};
use super::loader::{History, HistoryError};

/// Returns the time in nanoseconds since the harness started. All recorders of a run share one clock.
pub type RecorderClockFn = Arc<dyn Fn() -> u64 + Send + Sync>;

/// Records the calls of any number of workers. Cloning is cheap, and all clones write to the same sink.
///
/// Events are written, and call IDs assigned, in the order of the method calls, so a single-threaded run with
/// the same calls produces the same history. An [`invoke`](Self::invoke) made after an [`ok`](Self::ok) has
/// returned also follows it in the history, regardless of the clock's resolution.
#[derive(Clone)]
pub struct HistoryRecorder {
    clock: RecorderClockFn,
    state: Arc<Mutex<RecorderState>>,
}

struct RecorderState {
    sink: HistoryEventSink,
    calls: u64,
    /// The worker of each call that has no outcome yet.
    pending: BTreeMap<CallId, u32>,
    events: u64,
    last_time: u64,
    finished: bool,
    write_error: Option<std::io::Error>,
}

enum HistoryEventSink {
    Memory(Vec<HistoryEvent>),
    Writer(Box<dyn Write + Send>),
}

impl fmt::Debug for HistoryRecorder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Recorder").field("events", &self.lock().events).finish_non_exhaustive()
    }
}

impl HistoryRecorder {
    /// Creates a recorder that keeps the history in memory. Retrieve it with [`history`](Self::history).
    pub fn memory(clock: RecorderClockFn) -> Self {
        Self::new(clock, HistoryEventSink::Memory(Vec::new()))
    }

    /// Creates a recorder that writes the history to a new file.
    ///
    /// # Errors
    /// Returns [`HistoryError::Io`] if the file cannot be created.
    #[expect(
        clippy::disallowed_types,
        reason = "a history file belongs to the user who runs the check and is not broker data"
    )]
    pub fn file(clock: RecorderClockFn, path: &Path) -> Result<Self, HistoryError> {
        let file = std::fs::File::create(path)
            .map_err(|source| HistoryError::Io { path: path.display().to_string(), source })?;
        Ok(Self::writer(clock, Box::new(file)))
    }

    /// Creates a recorder that writes the history to `writer` through a buffer.
    pub fn writer(clock: RecorderClockFn, writer: Box<dyn Write + Send>) -> Self {
        Self::new(clock, HistoryEventSink::Writer(Box::new(BufWriter::with_capacity(BUFFER_BYTES, writer))))
    }

    fn new(clock: RecorderClockFn, sink: HistoryEventSink) -> Self {
        let state = RecorderState {
            sink,
            calls: 0,
            pending: BTreeMap::new(),
            events: 0,
            last_time: 0,
            finished: false,
            write_error: None,
        };
        let recorder = Self { clock, state: Arc::new(Mutex::new(state)) };
        recorder.write(&mut recorder.lock(), 0, HistoryEventPayload::Begin { version: VERSION });
        recorder
    }

    /// Records the expectations. Call this only once per run, on one recorder: a history with two `expect`
    /// events is rejected.
    pub fn expect(&self, expectations: RunAssumptions) {
        self.write(&mut self.lock(), 0, HistoryEventPayload::Expect(expectations));
    }

    /// Returns the current time of the history's clock, in nanoseconds.
    pub fn now(&self) -> u64 {
        (self.clock)()
    }

    /// Records the start of a call by `worker`. Call this before sending the request.
    pub fn invoke(&self, worker: u32, op: Op) -> CallId {
        let mut state = self.lock();
        state.calls += 1;
        let id = CallId(state.calls);
        state.pending.insert(id, worker);
        self.write(&mut state, worker, HistoryEventPayload::Invoke { id, op });
        id
    }

    /// Records that the call succeeded. Call this after the response has arrived.
    pub fn ok(&self, id: CallId, response: Response) {
        self.record_outcome(id, HistoryEventPayload::Ok { id, response });
    }

    /// Records that the call definitely had no effect. `err` is the reason.
    pub fn fail(&self, id: CallId, err: impl fmt::Display) {
        self.record_outcome(id, HistoryEventPayload::Fail { id, err: err.to_string() });
    }

    /// Records that the outcome of the call is unknown.
    pub fn info(&self, id: CallId, err: impl fmt::Display) {
        self.record_outcome(id, HistoryEventPayload::Info { id, err: err.to_string() });
    }

    /// Records an injected fault with its type, target, outcome and human-readable details.
    pub fn fault(
        &self,
        kind: impl Into<String>,
        target: impl Into<String>,
        outcome: FaultOutcome,
        detail: impl Into<String>,
    ) {
        let fault =
            FaultDescription { kind: kind.into(), target: target.into(), outcome, detail: detail.into() };
        self.write(&mut self.lock(), 0, HistoryEventPayload::Fault(fault));
    }

    /// Returns the number of events recorded so far.
    pub fn events(&self) -> u64 {
        self.lock().events
    }

    /// Finishes the recording: writes the `end` event and flushes the buffer. Later events are ignored, so
    /// calls still in flight keep an unknown outcome. Calling this again has no effect.
    ///
    /// # Errors
    /// Returns [`HistoryError::Write`] if any event could not be written, which leaves the history
    /// incomplete.
    pub fn finish(&self) -> Result<(), HistoryError> {
        let mut state = self.lock();
        if !state.finished {
            let events = state.events;
            self.write(&mut state, 0, HistoryEventPayload::End { events });
            state.finished = true;
            if let HistoryEventSink::Writer(writer) = &mut state.sink
                && let Err(error) = writer.flush()
            {
                state.write_error.get_or_insert(error);
            }
        }
        match state.write_error.take() {
            Some(source) => Err(HistoryError::Write { source }),
            None => Ok(()),
        }
    }

    /// Finishes the recording and returns the in-memory history.
    ///
    /// # Errors
    /// Fails if [`History::from_events`] rejects the events: a call has two outcomes, a response does not
    /// match its request, or a value was sent twice.
    pub fn history(&self) -> Result<History, HistoryError> {
        self.finish()?;
        History::from_events(vec![("memory".to_owned(), self.take_events())])
    }

    /// Removes and returns the events buffered in memory. Returns nothing if the recorder writes to a file or
    /// writer.
    pub fn take_events(&self) -> Vec<HistoryEvent> {
        match &mut self.lock().sink {
            HistoryEventSink::Memory(events) => std::mem::take(events),
            HistoryEventSink::Writer(_) => Vec::new(),
        }
    }

    /// Records the outcome of a call. A duplicate outcome indicates a bug in the harness, and is written
    /// anyway so that loading the history fails.
    fn record_outcome(&self, id: CallId, kind: HistoryEventPayload) {
        let mut state = self.lock();
        let worker = state.pending.remove(&id).unwrap_or(0);
        self.write(&mut state, worker, kind);
    }

    fn write(&self, state: &mut RecorderState, worker: u32, kind: HistoryEventPayload) {
        if state.finished {
            return;
        }
        // The clock is read under the lock and clamped so that it never decreases within a file. This keeps
        // the lines in time order.
        state.last_time = state.last_time.max((self.clock)());
        let event = HistoryEvent { t: state.last_time, w: worker, kind };
        state.events += 1;
        match &mut state.sink {
            HistoryEventSink::Memory(events) => events.push(event),
            HistoryEventSink::Writer(writer) => {
                let written = serde_json::to_writer(&mut *writer, &event)
                    .map_err(std::io::Error::from)
                    .and_then(|()| writer.write_all(b"\n"));
                if let Err(error) = written {
                    state.write_error.get_or_insert(error);
                }
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, RecorderState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Size of the recorder's write buffer, which holds a few thousand lines.
const BUFFER_BYTES: usize = 256 << 10;
