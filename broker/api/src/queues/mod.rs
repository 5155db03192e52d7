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
mod dead_letters;
pub(crate) mod delayed;
mod delayed_admin;
mod describe;
mod lease;
mod metrics;
mod progress;
mod push_endpoint;
mod receive_settle;
mod registry;
mod requests;
pub(crate) mod rpc;
mod seek;
mod topic_sink;
mod topic_sink_check;
mod trace;
mod validate;

use std::sync::Arc;

use crate::access::Access;
use crate::groups::ConsumerGroups;
use crate::queues::registry::QueueRegistry;
use crate::records::Records;
use crate::routing::Routing;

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
    pub(crate) access: Access,
    pub(crate) routing: Arc<Routing>,
    pub(crate) records: Arc<Records>,
    pub(crate) groups: Arc<ConsumerGroups>,
    registry: Arc<QueueRegistry>,
}

impl Queues {
    pub(crate) fn new(groups: Arc<ConsumerGroups>) -> Self {
        Self {
            access: groups.access.clone(),
            routing: groups.routing.clone(),
            records: groups.records.clone(),
            groups,
            registry: Arc::default(),
        }
    }
}
