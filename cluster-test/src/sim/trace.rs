//! The event trace of a run. It records events in order with their simulated times, and keeps a hash that
//! must be identical for two runs of the same seed, and optionally the lines for printing.

use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// The global simulated clock. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(super) struct SimClock(Arc<ClockState>);

#[derive(Debug, Default)]
struct ClockState {
    /// Simulated time at the last tick boundary, in nanoseconds.
    last_tick_ns: AtomicU64,
    /// True while hosts are being torn down, when their own clocks are unavailable.
    frozen: AtomicBool,
}

impl SimClock {
    /// Returns the nanoseconds since the start of the simulation. Uses the calling host's clock during a
    /// tick, and the last tick boundary otherwise.
    pub(super) fn now_ns(&self) -> u64 {
        let last_tick_ns = self.0.last_tick_ns.load(Ordering::Relaxed);
        if self.0.frozen.load(Ordering::Relaxed) {
            return last_tick_ns;
        }
        turmoil::sim_elapsed().map_or(last_tick_ns, to_nanos)
    }

    pub(super) fn set(&self, elapsed: Duration) {
        self.0.last_tick_ns.store(to_nanos(elapsed), Ordering::Relaxed);
    }

    /// Runs `work` with the clock frozen at the last tick boundary. Required for any operation that tears
    /// down hosts.
    pub(super) fn with_frozen<T>(&self, work: impl FnOnce() -> T) -> T {
        self.0.frozen.store(true, Ordering::Relaxed);
        let result = work();
        self.0.frozen.store(false, Ordering::Relaxed);
        result
    }
}

fn to_nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

const FNV_OFFSET: u64 = 0xCBF2_9CE4_8422_2325;
const FNV_PRIME: u64 = 0x0100_0000_01B3;

/// The event trace of one seed. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Trace(Arc<TraceInner>);

#[derive(Debug)]
struct TraceInner {
    clock: SimClock,
    keep_lines: bool,
    state: Mutex<TraceState>,
}

#[derive(Debug)]
struct TraceState {
    hash: u64,
    events: u64,
    /// The time in nanoseconds and the text of each event, if lines are kept.
    lines: Vec<(u64, String)>,
}

impl Trace {
    /// Creates an empty trace. With `keep_lines`, events are stored for printing as well as hashed.
    pub(super) fn new(clock: SimClock, keep_lines: bool) -> Self {
        let state = TraceState { hash: FNV_OFFSET, events: 0, lines: Vec::new() };
        Self(Arc::new(TraceInner { clock, keep_lines, state: Mutex::new(state) }))
    }

    fn state(&self) -> MutexGuard<'_, TraceState> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds an event at the current time.
    pub(super) fn record(&self, event: fmt::Arguments<'_>) {
        self.record_at(self.0.clock.now_ns(), event.to_string());
    }

    /// Adds an event with an explicit time in nanoseconds, such as an event from the client history.
    pub(super) fn record_at(&self, time: u64, text: String) {
        let mut state = self.state();
        for byte in time.to_le_bytes().iter().chain(text.as_bytes()) {
            state.hash = (state.hash ^ u64::from(*byte)).wrapping_mul(FNV_PRIME);
        }
        state.events += 1;
        if self.0.keep_lines {
            state.lines.push((time, text));
        }
    }

    /// FNV-1a over all events with their times (<http://www.isthe.com/chongo/tech/comp/fnv/>).
    pub(super) fn hash(&self) -> u64 {
        self.state().hash
    }

    /// Number of events.
    pub(super) fn events(&self) -> u64 {
        self.state().events
    }

    /// Adds log output at the current time. It is not included in the hash.
    pub(super) fn append_log(&self, text: &str) {
        let time = self.0.clock.now_ns();
        self.state().lines.extend(text.lines().map(|line| (time, line.to_owned())));
    }

    /// Returns the stored lines, sorted by time.
    pub fn lines(&self) -> Vec<String> {
        let mut lines = self.state().lines.clone();
        // The sort is stable, so events with the same time keep their order.
        lines.sort_by_key(|(time, _)| *time);
        let format_line = |(time, text): (u64, String)| {
            format!("{:>12.6} {text}", Duration::from_nanos(time).as_secs_f64())
        };
        lines.into_iter().map(format_line).collect()
    }
}
