//! Limits the large entries that this broker's leaders have proposed, and its WAL has not written yet.
//!
//! Hundreds of heavy partitions would otherwise fill the WAL's queue with one entry each, and leave no room for the
//! appends of other brokers.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use super::Wal;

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

/// A place in the window, until it is dropped. The default takes no room.
#[derive(Debug, Default)]
pub struct ProposalWindowPermit(Option<OwnedSemaphorePermit>);

impl ProposalWindowPermit {
    /// Returns the part that an entry of this size does not need to the window.
    pub fn shrink_to(&mut self, bytes: usize) {
        if let Some(permit) = &mut self.0 {
            drop(permit.split(permit.num_permits().saturating_sub(bytes)));
        }
    }
}

impl Wal {
    /// Waits for a place for an entry of up to `bytes`. It does not wait for a faulty disk, because the followers commit
    /// without it, nor for long behind entries that do not reach the WAL. Cancel safe.
    pub async fn reserve_proposal(&self, bytes: usize) -> ProposalWindowPermit {
        let shared = &self.shared;
        if shared.queue.is_slow() {
            return ProposalWindowPermit::default();
        }
        let bytes = u32::try_from(bytes.min(WINDOW_BYTES)).unwrap_or(u32::MAX);
        let mut acquire = std::pin::pin!(shared.proposal_window.0.clone().acquire_many_owned(bytes));
        loop {
            match timeout(SATURATION_CHECK_INTERVAL, &mut acquire).await {
                Ok(permit) => return ProposalWindowPermit(permit.ok()),
                Err(_) if shared.queue.is_saturated() => {}
                Err(_) => return ProposalWindowPermit::default(),
            }
        }
    }
}
