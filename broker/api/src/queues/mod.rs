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

mod actor;
mod admin;
mod atomic;
mod dead_letters;
pub(crate) mod delayed;
mod delayed_admin;
mod describe;
mod internal_txn_ids;
mod keyed_transaction;
mod lease;
mod metrics;
mod produce;
mod progress;
mod push_endpoint;
mod receive_settle;
mod registry;
mod requests;
pub(crate) mod rpc;
mod seek;
mod split_limit;
mod topic_sink;
mod topic_sink_check;
mod trace;
mod validate;

use std::ops::Deref;
use std::sync::Arc;

use crate::groups::ConsumerGroups;
use crate::queues::internal_txn_ids::InternalTxnIds;
use crate::queues::registry::QueueRegistry;

pub(crate) use actor::command::DelayedEntry;
pub use dead_letters::{DeadLetter, DeadLetterQuery, DeadLetterTopic, DeadLetters, SettleDeadLettersRequest};
pub use delayed_admin::{ScheduledQuery, ScheduledRecord, ScheduledRecords};
pub(crate) use describe::{LeaderQueueReport, QueueReportQuery};
pub use progress::{PartitionProgress, SetProgressRequest};
pub use push_endpoint::{EndpointReport, PushStats, Pusher, WebhookAttempt};
pub use requests::{
    DeleteQueueRequest, LeasedRecord, ListQueuesRequest, PauseQueueRequest, PushUpdate, PutQueueRequest,
    QueueDescription, QueuePartition, QueuePartitionStatus, QueueUpdate, ReceiveRequest, RotateSecretRequest,
    SettleOutcome, SettleRequest, Settlement,
};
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
