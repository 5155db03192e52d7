//! A cache of downloaded objects with a memory limit, which includes the downloads in flight.
//!
//! Each download is a task, so readers share it and it outlives their requests. Three rules guarantee progress
//! when readers need more than fits:
//!
//! - Downloads get their memory in the order in which they were requested.
//! - An object is held, which exempts it from eviction, until its reader has had the chance to read it.
//! - No object is held for longer than [`MAX_HOLD`].

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use disk::locked;
use futures::future::BoxFuture;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

use crate::read_error::{PendingDownload, RemoteReadError};

/// The time within which an active reader repeats a request that returned nothing.
const RETRY_WINDOW: Duration = Duration::from_secs(2);
/// How long an object is held for the next read of its reader.
const NEXT_READ_HOLD: Duration = Duration::from_millis(100);
const MAX_HOLD: Duration = Duration::from_secs(2);
/// A queued download is dropped if no reader has requested it for this long.
const ABANDON_AFTER: Duration = Duration::from_secs(10);
/// Interval at which the first queued download checks for expired holds.
const HOLD_CHECK_INTERVAL: Duration = Duration::from_millis(25);
/// Each download uses a connection.
const MAX_DOWNLOADS: usize = 64;
/// Limits on the objects in memory and on all entries, because starting a download scans the entries.
const MAX_OBJECTS: u64 = 2_048;
const MAX_ENTRIES: usize = 16_384;

/// Starts a background task.
pub type TaskSpawner = Arc<dyn Fn(BoxFuture<'static, ()>) + Send + Sync>;
pub(crate) type Download<V> = BoxFuture<'static, Result<V, RemoteReadError>>;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum DownloadPriority {
    /// A reader waits for the object.
    Demand,
    /// The download starts immediately or not at all, and evicts nothing that a reader still needs.
    Prefetch,
}

pub(crate) struct DownloadCache<V> {
    capacity_bytes: u64,
    spawn: TaskSpawner,
    entries: Mutex<BTreeMap<String, CacheEntry<V>>>,
    /// The queue of downloads that wait for memory. The lock is fair.
    admission: tokio::sync::Mutex<()>,
    memory_released: Notify,
}

struct CacheEntry<V> {
    state: EntryState<V>,
    bytes: u64,
    download: PendingDownload,
    last_used: Instant,
    held_until: Instant,
    /// True if the last reader has read the object to its end.
    is_consumed: bool,
}

enum EntryState<V> {
    Queued,
    Downloading,
    /// The result and its time. An error is kept until its reader has retried, which also limits the request rate.
    Finished(Result<V, RemoteReadError>, Instant),
}

impl<V> CacheEntry<V> {
    fn used_bytes(&self) -> u64 {
        if matches!(self.state, EntryState::Downloading | EntryState::Finished(Ok(_), _)) {
            self.bytes
        } else {
            0
        }
    }

    fn is_expired(&self, now: Instant) -> bool {
        matches!(self.state, EntryState::Finished(Err(_), at) if now >= at + RETRY_WINDOW)
    }

    fn is_evictable(&self, priority: DownloadPriority, now: Instant) -> bool {
        let EntryState::Finished(Ok(_), at) = self.state else { return false };
        let is_held = now < at + MAX_HOLD && (now < self.held_until || self.download.has_waiters());
        !is_held && (priority == DownloadPriority::Demand || !self.is_needed(now))
    }

    fn is_needed(&self, now: Instant) -> bool {
        !self.is_consumed && now < self.last_used + ABANDON_AFTER
    }
}

impl<V: Clone + Send + 'static> DownloadCache<V> {
    pub(crate) fn new(capacity_bytes: u64, spawn: TaskSpawner) -> Arc<Self> {
        let (entries, admission, memory_released) = Default::default();
        Arc::new(Self { capacity_bytes, spawn, entries, admission, memory_released })
    }

    pub(crate) fn used_bytes(&self) -> u64 {
        locked(&self.entries).values().map(CacheEntry::used_bytes).sum()
    }

    /// Returns a cached object, or starts its download. The caller must drop the value before it waits, and then
    /// call [`DownloadCache::release`] unless it is prefetching.
    pub(crate) fn get(
        self: &Arc<Self>,
        name: &str,
        bytes: u64,
        priority: DownloadPriority,
        download: impl FnOnce() -> Download<V>,
    ) -> Result<V, RemoteReadError> {
        let (now, is_demand) = (Instant::now(), priority == DownloadPriority::Demand);
        let held_until = if is_demand { now + RETRY_WINDOW } else { now };
        let mut entries = locked(&self.entries);
        if let Some(entry) = entries.get_mut(name).filter(|entry| !entry.is_expired(now)) {
            (entry.last_used, entry.held_until, entry.is_consumed) =
                (now, entry.held_until.max(held_until), false);
            return match &entry.state {
                EntryState::Finished(result, _) => result.clone(),
                _ => Err(RemoteReadError::Pending(entry.download.clone())),
            };
        }
        entries.retain(|_, entry| !entry.is_expired(now));
        let bytes = bytes.max(self.capacity_bytes / MAX_OBJECTS);
        if entries.len() >= MAX_ENTRIES || !is_demand && !self.make_room(&mut entries, bytes, priority) {
            return Err(RemoteReadError::Unavailable("too many downloads are waiting".to_owned()));
        }
        let state = if is_demand { EntryState::Queued } else { EntryState::Downloading };
        let pending = PendingDownload::default();
        let entry = CacheEntry {
            state,
            bytes,
            download: pending.clone(),
            last_used: now,
            held_until,
            is_consumed: false,
        };
        entries.insert(name.to_owned(), entry);
        drop(entries);
        let (cache, name, download) = (self.clone(), name.to_owned(), download());
        (self.spawn)(Box::pin(async move {
            if !is_demand || cache.wait_for_memory(&name, bytes).await {
                let result = download.await;
                cache.finish(&name, result);
            }
        }));
        Err(RemoteReadError::Pending(pending))
    }

    /// Returns any cached object whose name starts with `prefix`. This does not count as a use.
    pub(crate) fn peek(&self, prefix: &str) -> Option<V> {
        let entries = locked(&self.entries);
        let mut matching =
            entries.range(prefix.to_owned()..).take_while(|(name, _)| name.starts_with(prefix));
        matching.find_map(|(_, entry)| match &entry.state {
            EntryState::Finished(Ok(value), _) => Some(value.clone()),
            _ => None,
        })
    }

    /// Ends a read. `is_consumed` is false if the reader is expected to continue in the same object.
    pub(crate) fn release(&self, name: &str, is_consumed: bool) {
        if let Some(entry) = locked(&self.entries).get_mut(name) {
            entry.held_until = Instant::now() + if is_consumed { Duration::ZERO } else { NEXT_READ_HOLD };
            entry.is_consumed = is_consumed;
        }
        if is_consumed {
            self.memory_released.notify_one();
        }
    }

    /// Reserves the memory of a queued download. Returns false if its readers have left.
    async fn wait_for_memory(&self, name: &str, bytes: u64) -> bool {
        let _first_in_queue = self.admission.lock().await;
        loop {
            {
                let mut entries = locked(&self.entries);
                let is_wanted =
                    |entry: &CacheEntry<V>| entry.download.has_waiters() || entry.is_needed(Instant::now());
                if !entries.get(name).is_some_and(is_wanted) {
                    entries.remove(name);
                    return false;
                }
                if self.make_room(&mut entries, bytes, DownloadPriority::Demand)
                    && let Some(entry) = entries.get_mut(name)
                {
                    entry.state = EntryState::Downloading;
                    return true;
                }
            }
            let _ = timeout(HOLD_CHECK_INTERVAL, self.memory_released.notified()).await;
        }
    }

    /// Evicts objects until `bytes` fit. Returns false, and evicts nothing, if the download cannot start yet.
    fn make_room(
        &self,
        entries: &mut BTreeMap<String, CacheEntry<V>>,
        bytes: u64,
        priority: DownloadPriority,
    ) -> bool {
        let now = Instant::now();
        let downloads =
            entries.values().filter(|entry| matches!(entry.state, EntryState::Downloading)).count();
        let kept = entries.values().filter(|entry| !entry.is_evictable(priority, now));
        let kept_bytes: u64 = kept.map(CacheEntry::used_bytes).sum();
        let can_start = match priority {
            // An object that is larger than the cache has the cache to itself.
            DownloadPriority::Demand => {
                downloads < MAX_DOWNLOADS && (kept_bytes == 0 || kept_bytes + bytes <= self.capacity_bytes)
            }
            // The rest of the connections and of the memory is reserved for demand.
            DownloadPriority::Prefetch => {
                downloads < MAX_DOWNLOADS / 2
                    && kept_bytes + bytes <= self.capacity_bytes / 4 * 3
                    && !entries.values().any(|entry| matches!(entry.state, EntryState::Queued))
            }
        };
        let mut used_bytes: u64 = entries.values().map(CacheEntry::used_bytes).sum();
        while can_start && used_bytes + bytes > self.capacity_bytes {
            let evictable = entries.iter().filter(|(_, entry)| entry.is_evictable(priority, now));
            let victim = evictable.min_by_key(|(_, entry)| (entry.is_needed(now), entry.last_used));
            let Some(name) = victim.map(|(name, _)| name.clone()) else { break };
            used_bytes -= entries.remove(&name).map_or(0, |entry| entry.bytes);
        }
        can_start
    }

    fn finish(&self, name: &str, result: Result<V, RemoteReadError>) {
        if let Some(entry) = locked(&self.entries).get_mut(name) {
            let now = Instant::now();
            entry.state = EntryState::Finished(result, now);
            if entry.download.has_waiters() {
                entry.held_until = now + RETRY_WINDOW;
            }
            entry.download.finish();
        }
        self.memory_released.notify_one();
    }
}
