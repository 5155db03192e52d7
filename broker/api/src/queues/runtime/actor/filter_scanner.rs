//! Reads the new records of a partition once for all filtered subscriptions that have reached its end.
//!
//! With one subscription per customer, nearly all of them skip each record. The scanner wakes only those that select
//! it, and periodically acknowledges the skipped records of the others in one log entry. If that entry is lost, the
//! next leader filters the records again.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use disk::locked;
use engine::partition::Replica;
use engine::queue::{AckChange, QueueId};
use engine::runtime::TaskScope;
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard};
use wire::ids::{LeaderEpoch, Offset, TopicIdPartition};

use super::log_reads::{MAX_READ_BYTES, RecordsReadFromLog, read_chunk};
use crate::queues::record_selector::RecordSelector;

/// Interval between two writes of the skipped offsets, and the timeout of each.
const WRITE_INTERVAL: Duration = Duration::from_secs(3);

/// The running scanners of a broker.
#[derive(Default)]
pub(crate) struct FilterScanners(Mutex<BTreeMap<TopicIdPartition, Weak<FilterScannerHandle>>>);

impl FilterScanners {
    pub(crate) fn get_or_start(&self, replica: &Arc<Replica>, tasks: &TaskScope) -> Arc<FilterScannerHandle> {
        let (id, mut handles) = (replica.topic_partition(), locked(&self.0));
        let running = handles.get(&id).and_then(Weak::upgrade);
        if let Some(handle) = running.filter(|handle| Arc::ptr_eq(&handle.scanner.replica, replica)) {
            return handle;
        }
        let scanner = Arc::new(FilterScanner {
            replica: replica.clone(),
            watches: Mutex::default(),
            watch_added: Notify::new(),
            write_lock: tokio::sync::Mutex::default(),
        });
        let stop = tasks.token().child_token();
        let handle =
            Arc::new(FilterScannerHandle { scanner: scanner.clone(), _stop: stop.clone().drop_guard() });
        // One task runs both loops, so no watch advances while a write collects the offsets.
        tasks.spawn("filter scanner", async move {
            stop.run_until_cancelled(futures::future::join(scanner.scan(), scanner.write_skipped())).await;
        });
        handles.retain(|_, handle| handle.strong_count() > 0);
        handles.insert(id, Arc::downgrade(&handle));
        handle
    }
}

/// Keeps a partition's scanner running.
pub(crate) struct FilterScannerHandle {
    scanner: Arc<FilterScanner>,
    _stop: DropGuard,
}

impl FilterScannerHandle {
    /// Skips records from offset `from` on, until `selector` selects one.
    pub(crate) fn watch(&self, queue: QueueId, selector: Arc<RecordSelector>, from: u64) -> FilterWatch {
        let state = Arc::new(WatchState {
            queue,
            selector,
            epoch: self.scanner.replica.leader_epoch(),
            written_end: AtomicU64::new(from),
            skipped_end: AtomicU64::new(from),
            ended: CancellationToken::new(),
        });
        locked(&self.scanner.watches).push(state.clone());
        self.scanner.watch_added.notify_one();
        FilterWatch(state)
    }

    /// Waits for the write in flight. It may include a watch that has ended since, and must precede a seek.
    pub(crate) async fn wait_for_write(&self) {
        drop(self.scanner.write_lock.lock().await);
    }
}

/// One queue's registration with a scanner. Dropping it ends the watch.
pub(crate) struct FilterWatch(Arc<WatchState>);

impl FilterWatch {
    /// The skipped offsets that the scanner has not acknowledged yet.
    pub(crate) fn skipped_offsets(&self) -> Range<u64> {
        self.0.unwritten_offsets()
    }

    /// Cancelled when the queue has to read for itself.
    pub(crate) fn ended(&self) -> &CancellationToken {
        &self.0.ended
    }

    /// Returns the final [`Self::skipped_offsets`]. The scanner acknowledges no offset after them.
    pub(crate) fn end(self) -> Range<u64> {
        self.0.ended.cancel();
        self.skipped_offsets()
    }
}

impl Drop for FilterWatch {
    fn drop(&mut self) {
        self.0.ended.cancel();
    }
}

struct WatchState {
    queue: QueueId,
    selector: Arc<RecordSelector>,
    epoch: LeaderEpoch,
    written_end: AtomicU64,
    skipped_end: AtomicU64,
    ended: CancellationToken,
}

impl WatchState {
    fn unwritten_offsets(&self) -> Range<u64> {
        self.written_end.load(SeqCst)..self.skipped_end.load(SeqCst)
    }

    /// Skips the records of a chunk that starts at or before `skipped_end`, up to the first selected one.
    fn skip(&self, chunk: &RecordsReadFromLog) {
        let from = self.skipped_end.load(SeqCst);
        let unseen = &chunk.records[chunk.records.partition_point(|record| record.offset.0 < from)..];
        let selected = unseen.iter().find(|record| self.selector.selects(record));
        self.skipped_end.fetch_max(selected.map_or(chunk.next_offset, |record| record.offset.0), SeqCst);
        if selected.is_some() {
            self.ended.cancel();
        }
    }
}

struct FilterScanner {
    replica: Arc<Replica>,
    watches: Mutex<Vec<Arc<WatchState>>>,
    watch_added: Notify,
    write_lock: tokio::sync::Mutex<()>,
}

impl FilterScanner {
    fn active_watches(&self) -> Vec<Arc<WatchState>> {
        let mut watches = locked(&self.watches);
        watches.retain(|watch| !watch.ended.is_cancelled());
        watches.clone()
    }

    async fn scan(&self) {
        loop {
            let watches = self.active_watches();
            let from = watches.iter().map(|watch| watch.skipped_end.load(SeqCst)).min();
            let from = from.unwrap_or_default();
            tokio::select! {
                biased;
                () = self.replica.wait_readable(Offset(from)), if !watches.is_empty() => {}
                () = self.watch_added.notified() => continue,
            }
            // The queue tasks report and retry failed reads, and count the records that retention has removed.
            let chunk = read_chunk(&self.replica, from, MAX_READ_BYTES, Duration::ZERO).await.ok();
            let chunk = chunk.filter(|chunk| chunk.next_offset > from && self.replica.log_start().0 <= from);
            for watch in watches {
                match &chunk {
                    Some(chunk) => watch.skip(chunk),
                    None => watch.ended.cancel(),
                }
                tokio::task::consume_budget().await;
            }
        }
    }

    async fn write_skipped(&self) {
        loop {
            tokio::time::sleep(WRITE_INTERVAL).await;
            let _writing = self.write_lock.lock().await;
            let (epoch, mut changes, mut written) = (self.replica.leader_epoch(), Vec::new(), Vec::new());
            for watch in self.active_watches() {
                let Range { start, end } = watch.unwritten_offsets();
                if watch.epoch != epoch {
                    watch.ended.cancel();
                } else if start < end {
                    changes.push((watch.queue, AckChange::Done(vec![(start, end)])));
                    written.push((watch, end));
                }
            }
            // After a failure, the next write includes these offsets.
            if !changes.is_empty()
                && self.replica.propose_ack_changes(&changes, Instant::now() + WRITE_INTERVAL).await.is_ok()
            {
                written.into_iter().for_each(|(watch, end)| watch.written_end.store(end, SeqCst));
            }
        }
    }
}
