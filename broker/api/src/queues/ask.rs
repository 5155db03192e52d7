//! What the task of a queue is asked, and where.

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

/// What a task is asked.
pub(super) enum Ask {
    /// A worker wants records.
    Receive(Waiter),
    /// Somebody wants to know when there are records.
    Ready(oneshot::Sender<()>),
    /// Workers say what became of records.
    Settle(Vec<(Lease, Settlement)>, Reply),
    /// How far the queue is here, if wanted with what is done, and how many records it gave up.
    Standing(bool, oneshot::Sender<(Standings, u64)>),
    /// Goes on from another offset in a partition.
    Seek(TopicPartition, u64, Reply),
    /// These records are done, whoever has them.
    Mark(TopicPartition, Vec<u64>, Reply),
    /// A record waits until this topic comes back or is gone for good.
    SetAside(Lease, TopicId),
    /// Records that waited for these topics come again.
    Resume(Vec<TopicId>),
    /// What the desk knows of a record.
    Word(TopicPartition, u64, oneshot::Sender<Option<(u32, &'static str, Option<i64>)>>),
    /// Somebody wants to know which records wait for their time.
    Soon(Looker),
    /// The partitions that this broker leads.
    Places(Vec<LedPartition>),
    /// The queue has other settings.
    Changed(Arc<Queue>),
}

/// Where a queue stands in partitions, and which records above the floor are done.
pub(super) type Standings = BTreeMap<TopicPartition, (QueueStanding, Ranges)>;

/// When a record is due, and where it is.
pub(crate) type Waiting = (i64, PartitionIndex, u64);

/// Somebody who wants to know which records wait for their time.
pub(super) struct Looker {
    /// A moment and an offset: those before are not wanted.
    pub(super) from: (i64, u64),
    pub(super) most: usize,
    pub(super) reply: oneshot::Sender<Vec<Waiting>>,
}

/// A worker who waits for records.
pub(super) struct Waiter {
    pub(super) most: usize,
    pub(super) bytes: usize,
    /// How long the worker may take; `None` = as the queue says.
    pub(super) lease_ms: Option<u32>,
    /// As in [`super::ReceiveRequest`].
    pub(super) in_order: bool,
    /// It does not wait for records that are still to come.
    pub(super) at_once: bool,
    pub(super) reply: oneshot::Sender<Vec<LeasedRecord>>,
}

/// Where a task is asked.
#[derive(Clone)]
pub(super) struct QueueHandle(pub(super) mpsc::Sender<Ask>);

impl QueueHandle {
    /// False if the task is closed.
    pub(super) async fn ask(&self, command: QueueCommand) -> bool {
        self.0.send(command).await.is_ok()
    }
}
