//! The simulated bucket. A write that was sent takes effect at its own time, even if its sender has crashed or
//! stopped waiting.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use object_storage::FileEntry;

use super::checker::RemoteLogChecker;
use crate::sim::fault_kinds::FaultKind;
use crate::sim::trace::{SimClock, Trace};

/// The bucket of one cluster. Cheap to clone.
#[derive(Debug, Clone)]
pub(in crate::sim) struct SimBucket {
    clock: SimClock,
    trace: Trace,
    state: Arc<Mutex<BucketState>>,
}

/// A fault that affects the requests that are sent before it ends.
#[derive(Debug)]
pub(in crate::sim) struct ActiveStoreFault {
    pub(in crate::sim) kind: FaultKind,
    /// The affected broker, or `None` for all brokers.
    pub(in crate::sim) broker: Option<u32>,
    pub(in crate::sim) ends_at: Duration,
}

#[derive(Debug, Default)]
pub(in crate::sim) struct BucketState {
    pub(in crate::sim) checker: RemoteLogChecker,
    pub(in crate::sim) faults: Vec<ActiveStoreFault>,
    pub(super) objects: BTreeMap<String, Bytes>,
    /// The writes in flight, by arrival time and object name. A write without content removes the object.
    pending_writes: BTreeMap<(Duration, String), Option<Bytes>>,
}

impl SimBucket {
    pub(in crate::sim) fn new(clock: SimClock, trace: Trace) -> Self {
        Self { clock, trace, state: Arc::default() }
    }

    /// Returns the state, after applying the writes that have arrived.
    pub(in crate::sim) fn state(&self) -> MutexGuard<'_, BucketState> {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        while let Some(write) = state.pending_writes.first_entry().filter(|write| write.key().0 <= self.now())
        {
            let ((_, name), content) = write.remove_entry();
            if let Some(content) = content {
                self.trace.record(format_args!("bucket stored {name}, {} bytes", content.len()));
                state.checker.on_stored(&name);
                state.objects.insert(name, content);
            } else if state.objects.remove(&name).is_some() {
                self.trace.record(format_args!("bucket removed {name}"));
                state.checker.on_removed(&name);
            }
        }
        state
    }

    fn now(&self) -> Duration {
        Duration::from_nanos(self.clock.now_ns())
    }

    pub(super) fn write_after(&self, delay: Duration, name: String, content: Option<Bytes>) {
        self.state().pending_writes.insert((self.now() + delay, name), content);
    }

    /// Returns the newest fault that affects a broker.
    pub(super) fn fault_for(&self, broker: u32) -> Option<FaultKind> {
        let mut state = self.state();
        state.faults.retain(|fault| fault.ends_at > self.now());
        state.faults.iter().rfind(|fault| fault.broker.is_none_or(|id| id == broker)).map(|fault| fault.kind)
    }

    pub(in crate::sim) fn list(&self, dir: &str) -> Vec<FileEntry> {
        let prefix = if dir.is_empty() { String::new() } else { format!("{dir}/") };
        let state = self.state();
        let entries = state.objects.range(prefix.clone()..).map_while(|(name, content)| {
            Some(FileEntry { name: name.strip_prefix(&prefix)?.to_owned(), bytes: content.len() as u64 })
        });
        entries.collect()
    }

    /// Returns an object, stored or in flight, that no partition needs.
    pub(in crate::sim) fn find_unlisted_object(&self) -> Option<String> {
        let state = self.state();
        let mut names = state.pending_writes.keys().map(|(_, name)| name).chain(state.objects.keys());
        names.find(|name| !state.checker.is_needed(name)).cloned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn late_write_recreates_a_removed_object() {
        let clock = SimClock::default();
        let bucket = SimBucket::new(clock.clone(), Trace::new(clock.clone(), false));
        bucket.write_after(Duration::from_secs(2), "a/b".to_owned(), Some(Bytes::new()));
        bucket.write_after(Duration::from_secs(1), "a/b".to_owned(), None);
        clock.set(Duration::from_secs(1));
        assert_eq!((bucket.list("a").len(), bucket.find_unlisted_object().as_deref()), (0, Some("a/b")));
        clock.set(Duration::from_secs(2));
        assert_eq!(bucket.list("a"), [FileEntry { name: "b".to_owned(), bytes: 0 }]);
    }
}
