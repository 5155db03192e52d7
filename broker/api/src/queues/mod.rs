//! Work queues: groups that distribute individual records among workers. Any broker accepts requests; the
//! leader of each partition delivers that partition's records.
//!
//! ```text
//! worker ─► API of any broker ─► (peer link) ─► queue task on the partition leader ─► dispatcher, ack state
//! ```
//!
//! Each queue has one `QueueTask` per broker. The task owns a dispatcher for each partition that the broker
//! leads, and serves waiting workers in FIFO order. Webhook delivery and the release of delayed records act
//! as ordinary workers.

mod admin;
mod ask;
mod atomic;
mod check;
mod copy;
mod deliver;
mod describe;
mod endpoint;
mod event;
mod hub;
mod keyed_transaction;
mod lease;
mod letters;
pub(crate) mod messages;
mod metrics;
mod own_ids;
mod partition;
mod produce;
mod progress;
mod requests;
mod route;
pub(crate) mod schedule;
mod scheduled;
mod seek;
mod serve;
mod settle;
mod split_limit;
mod steps;
mod task;
mod trace;
mod work;

use std::ops::Deref;
use std::sync::Arc;

use crate::groups::ConsumerGroups;
use crate::queues::hub::QueueRegistry;
use crate::queues::own_ids::InternalTxnIds;

pub(crate) use ask::DelayedEntry;
pub(crate) use describe::{LeaderQueueReport, QueueReportQuery};
pub use endpoint::{EndpointReport, PushStats, Pusher, WebhookAttempt};
pub use letters::{DeadLetter, DeadLetterQuery, DeadLetterTopic, DeadLetters, SettleDeadLettersRequest};
pub use progress::{PartitionProgress, SetProgressRequest};
pub use requests::{
    DeleteQueueRequest, LeasedRecord, ListQueuesRequest, PauseQueueRequest, PushUpdate, PutQueueRequest,
    QueueDescription, QueuePartition, QueuePartitionStatus, QueueUpdate, ReceiveRequest, RotateSecretRequest,
    SettleOutcome, SettleRequest, Settlement,
};
pub use scheduled::{ScheduledQuery, ScheduledRecord, ScheduledRecords};
pub(crate) use seek::AckUpdate;
pub use seek::{PartitionSeekResult, SeekQueueRequest};
pub use trace::{TraceStep, TracedRecord};

pub use engine::queue::{
    Backoff, PauseInfo, PushConnectionOptions, PushSettings, Queue, QueueId, QueueMode, QueueSettings,
    QueueStart, Secret, SigningSecret,
};

/// The API layer for queues and delayed records. Cheap to clone.
#[derive(Clone)]
pub struct Queues {
    groups: ConsumerGroups,
    registry: Arc<QueueRegistry>,
    /// The transactional ids under which this broker runs atomic produce requests.
    txn_ids: Arc<InternalTxnIds>,
}

impl Queues {
    pub(crate) fn new(groups: ConsumerGroups) -> Self {
        Self { groups, registry: Arc::default(), txn_ids: Arc::default() }
    }
}

impl Deref for Queues {
    type Target = ConsumerGroups;

    fn deref(&self) -> &ConsumerGroups {
        &self.groups
    }
}
