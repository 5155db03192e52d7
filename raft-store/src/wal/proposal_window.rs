//! Limits the large entries that this broker's leaders have proposed, and its WAL has not written yet.
//!
//! Hundreds of heavy partitions would otherwise fill the WAL's queue with one entry each, and leave no room for the
//! appends of other brokers.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::request_queue::RequestQueue;
use crate::types::ProposalWindowPermit;

/// As much as each peer may have in flight. With less, the partitions that a saturated broker leads would get a smaller
/// share of its disk than those that it follows.
const WINDOW_BYTES: usize = 32 << 20;
/// How often a waiting proposer checks that it is the disk that keeps the window full.
const SATURATION_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Grants its places in the order of the requests.
#[derive(Debug)]
pub(super) struct ProposalWindow(Arc<Semaphore>);

impl Default for ProposalWindow {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(WINDOW_BYTES)))
    }
}

impl ProposalWindow {
    /// See [`Wal::reserve_proposal`](super::Wal::reserve_proposal).
    pub(super) async fn reserve(&self, queue: &RequestQueue, bytes: usize) -> ProposalWindowPermit {
        if queue.is_slow() {
            return ProposalWindowPermit::default();
        }
        let bytes = u32::try_from(bytes.min(WINDOW_BYTES)).unwrap_or(u32::MAX);
        let mut acquire = std::pin::pin!(self.0.clone().acquire_many_owned(bytes));
        loop {
            match timeout(SATURATION_CHECK_INTERVAL, &mut acquire).await {
                Ok(permit) => return ProposalWindowPermit(permit.ok()),
                Err(_) if queue.is_saturated() => {}
                Err(_) => return ProposalWindowPermit::default(),
            }
        }
    }
}
