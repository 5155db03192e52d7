//! Tells other tasks that a leader is about to step down, so that they can first store state for its successor.

use std::sync::Mutex;
use std::time::Duration;

use disk::locked;
use futures::future::join_all;
use tokio::sync::oneshot;
use tokio_util::sync::{CancellationToken, DropGuard};
use wire::ids::RaftGroupId;

/// How long a leadership transfer waits for the subscribers.
const PREPARE_TIMEOUT: Duration = Duration::from_secs(2);

/// Announces one leadership transfer to one subscriber.
#[derive(Debug)]
pub struct LeaderTransferNotice {
    /// The transfer starts when this is dropped.
    pub delay: oneshot::Sender<()>,
    /// Cancelled when the transfer has succeeded or failed.
    pub ended: CancellationToken,
}

/// The subscribers to a replica's next leadership transfer.
#[derive(Debug, Default)]
pub struct LeaderTransferSubscribers {
    senders: Mutex<Vec<oneshot::Sender<LeaderTransferNotice>>>,
    /// Makes a concurrent transfer, which finds no subscribers, wait for them too.
    preparing: tokio::sync::Mutex<()>,
}

impl LeaderTransferSubscribers {
    /// Subscribes to the next transfer.
    pub fn subscribe(&self) -> oneshot::Receiver<LeaderTransferNotice> {
        let (sender, receiver) = oneshot::channel();
        let mut subscribers = locked(&self.senders);
        subscribers.retain(|subscriber| !subscriber.is_closed());
        subscribers.push(sender);
        receiver
    }

    /// Announces a transfer, and waits until the subscribers are ready for it. The caller keeps the guard until the
    /// transfer has ended.
    pub async fn prepare(&self, group: RaftGroupId) -> DropGuard {
        let _preparing = self.preparing.lock().await;
        let ended = CancellationToken::new();
        let guard = ended.clone().drop_guard();
        let subscribers = std::mem::take(&mut *locked(&self.senders));
        let ready = subscribers.into_iter().map(|subscriber| {
            let (delay, ready) = oneshot::channel();
            drop(subscriber.send(LeaderTransferNotice { delay, ended: ended.clone() }));
            ready
        });
        if tokio::time::timeout(PREPARE_TIMEOUT, join_all(ready)).await.is_err() {
            tracing::warn!(%group, "stepping down before the leases of a queue are stored; its jobs may run again");
        }
        guard
    }
}
