//! The local wall clock. It is never used directly for decisions: code that records or compares times uses
//! [`ClusterTime`](crate::raft::ClusterTime), which also takes the other brokers' clocks into account.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustix::time::{ClockId, clock_gettime};

/// Source of wall-clock time; cheap to clone. Deadlines and waits use `tokio::time` instead.
#[derive(Clone)]
pub struct Clock(WallClockSource);

#[derive(Clone)]
enum WallClockSource {
    System,
    Simulated(Arc<dyn Fn() -> i64 + Send + Sync>),
}

impl Clock {
    /// The operating system's clock.
    #[must_use]
    pub fn system() -> Self {
        Self(WallClockSource::System)
    }

    /// A clock that a simulation drives: `now` returns milliseconds since the Unix epoch.
    pub fn simulated(now: impl Fn() -> i64 + Send + Sync + 'static) -> Self {
        Self(WallClockSource::Simulated(Arc::new(now)))
    }

    /// Milliseconds since the Unix epoch; a clock set before 1970 reads 0.
    #[must_use]
    pub fn now_ms(&self) -> i64 {
        match &self.0 {
            WallClockSource::System => system_ms(),
            WallClockSource::Simulated(now) => now(),
        }
    }

    /// The CPU time that this process has used. A simulated process uses none.
    pub(crate) fn cpu_time(&self) -> Duration {
        match &self.0 {
            WallClockSource::System => clock_gettime(ClockId::ProcessCPUTime).try_into().unwrap_or_default(),
            WallClockSource::Simulated(_) => Duration::ZERO,
        }
    }
}

#[expect(clippy::disallowed_methods, reason = "this is the production implementation of `Clock`")]
fn system_ms() -> i64 {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since_epoch.as_millis()).unwrap_or(i64::MAX)
}

impl fmt::Debug for Clock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.0 {
            WallClockSource::System => "Clock(system)",
            WallClockSource::Simulated(_) => "Clock(simulated)",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::Clock;

    #[test]
    fn simulated_clock_returns_injected_time() {
        assert_eq!(Clock::simulated(|| 42).now_ms(), 42);
    }

    #[test]
    fn system_clock_is_after_2020() {
        assert!(Clock::system().now_ms() > 1_577_836_800_000);
    }
}
