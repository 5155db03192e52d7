//! The WAL files that are open for reading segments. One bound serves the whole broker, so that a replica needs
//! only the file descriptor of its active segment.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use disk::{DiskFile, locked};

const DEFAULT_CAPACITY: usize = 64;

/// Identifies a link that one instance of a segment's data file has opened. Links with the same number are
/// different files if the data directory was copied without its hard links.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct OpenLinkKey {
    pub(crate) owner: u64,
    pub(crate) file: u64,
}

/// An open link stays readable after its removal, when its file may get holes. A reader therefore notes the
/// [generation](Self::generation) before it gets or opens a link, and reads again if that has changed afterwards.
#[derive(Debug)]
pub(crate) struct OpenLinkCache {
    capacity: usize,
    /// The most recently used link is the last.
    links: Mutex<VecDeque<(OpenLinkKey, Arc<dyn DiskFile>)>>,
    generation: AtomicU64,
    next_owner: AtomicU64,
}

impl OpenLinkCache {
    pub(crate) fn new(capacity: usize) -> Self {
        let (generation, next_owner) = Default::default();
        Self { capacity: capacity.max(1), links: Mutex::default(), generation, next_owner }
    }

    pub(crate) fn new_owner(&self) -> u64 {
        self.next_owner.fetch_add(1, Ordering::Relaxed)
    }

    pub(crate) fn generation(&self) -> u64 {
        self.generation.load(Ordering::SeqCst)
    }

    pub(crate) fn get(&self, key: OpenLinkKey) -> Option<Arc<dyn DiskFile>> {
        let mut links = locked(&self.links);
        let position = links.iter().rposition(|(other, _)| *other == key)?;
        let (_, link) = links.remove(position)?;
        links.push_back((key, link.clone()));
        Some(link)
    }

    /// Keeps a link open, unless the cache was invalidated after `generation`.
    pub(crate) fn insert(&self, key: OpenLinkKey, link: Arc<dyn DiskFile>, generation: u64) {
        let mut links = locked(&self.links);
        if generation != self.generation() {
            return;
        }
        links.push_back((key, link));
        let evicted = if links.len() > self.capacity { links.pop_front() } else { None };
        // Closing the last handle of a removed file frees its blocks, which takes time.
        drop(links);
        drop(evicted);
    }

    /// Closes all links, and makes the reads in flight repeat.
    pub(crate) fn invalidate(&self) {
        let mut links = locked(&self.links);
        let closed = std::mem::take(&mut *links);
        self.generation.fetch_add(1, Ordering::SeqCst);
        drop(links);
        drop(closed);
    }

    pub(crate) fn close_owned_by(&self, owner: u64) {
        let mut links = locked(&self.links);
        let (closed, kept): (VecDeque<_>, _) = links.drain(..).partition(|(key, _)| key.owner == owner);
        *links = kept;
        drop(links);
        drop(closed);
    }
}

impl Default for OpenLinkCache {
    fn default() -> Self {
        Self::new(DEFAULT_CAPACITY)
    }
}
