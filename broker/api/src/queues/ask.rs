//! Commands for a queue task, and the handle that sends them.

use std::collections::BTreeMap;
use std::sync::Arc;

use engine::partition::Replica;
use engine::queue::{Queue, Ranges};
use tokio::sync::{mpsc, oneshot};
use wire::ids::{PartitionIndex, TopicId, TopicIdPartition, TopicPartition};

use crate::queues::lease::Lease;
use crate::queues::partition::Reply;
use crate::queues::requests::{LeasedRecord, QueueStanding, Settlement};

/// A partition that this broker leads.
pub(super) type LedPartition = (TopicIdPartition, Arc<str>, Arc<Replica>);

/// A command for a queue task.
pub(super) enum Ask {
    /// Leases records to a worker.
    Receive(Waiter),
    /// Notifies the sender when records are ready for delivery.
    Ready(oneshot::Sender<()>),
    /// Applies settlements (acknowledge, release, nack, extend or reject) from workers.
    Settle(Vec<(Lease, Settlement)>, Reply),
    /// Returns the status of the local partitions, with their acknowledged ranges if the flag is set, and the
    /// dead-letter count.
    Standing(bool, oneshot::Sender<(Standings, u64)>),
    /// Resets the queue to an offset in one partition.
    Seek(TopicPartition, u64, Reply),
    /// Acknowledges these offsets without a lease, even if a worker holds them.
    Mark(TopicPartition, Vec<u64>, Reply),
    /// Parks a leased record until this deleted topic is restored or purged.
    SetAside(Lease, TopicId),
    /// Releases the records that were parked for these topics.
    Resume(Vec<TopicId>),
    /// Returns the attempt count, state description, and due or lease expiry time of one record.
    Word(TopicPartition, u64, oneshot::Sender<Option<(u32, &'static str, Option<i64>)>>),
    /// Lists delayed records.
    Soon(Looker),
    /// Replaces the set of partitions that this broker leads.
    Places(Vec<LedPartition>),
    /// Applies updated queue settings.
    Changed(Arc<Queue>),
}

/// The status of a queue in each partition, with the acknowledged offsets above the ack floor.
pub(super) type Standings = BTreeMap<TopicPartition, (QueueStanding, Ranges)>;

/// The due time (Unix milliseconds), partition and offset of a delayed record.
pub(crate) type Waiting = (i64, PartitionIndex, u64);

/// A request to list delayed records.
pub(super) struct Looker {
    /// Inclusive lower bound of the listing, as (due time, offset).
    pub(super) from: (i64, u64),
    pub(super) most: usize,
    pub(super) reply: oneshot::Sender<Vec<Waiting>>,
}

/// A worker's pending request for records.
pub(super) struct Waiter {
    pub(super) most: usize,
    pub(super) bytes: usize,
    /// Lease duration in milliseconds, or `None` for the queue's default.
    pub(super) lease_ms: Option<u32>,
    /// See [`super::ReceiveRequest::in_order`].
    pub(super) in_order: bool,
    /// True if the request returns immediately instead of waiting for new records.
    pub(super) at_once: bool,
    pub(super) reply: oneshot::Sender<Vec<LeasedRecord>>,
}

/// Sends commands to a queue task.
#[derive(Clone)]
pub(super) struct QueueHandle(pub(super) mpsc::Sender<Ask>);

impl QueueHandle {
    /// Sends a command. Returns false if the task has stopped.
    pub(super) async fn ask(&self, command: QueueCommand) -> bool {
        self.0.send(command).await.is_ok()
    }
}
