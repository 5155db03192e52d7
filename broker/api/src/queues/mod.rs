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
use crate::queues::hub::Hub;
use crate::queues::own_ids::OwnIds;

pub(crate) use ask::Waiting;
pub(crate) use describe::{QueueQuestion, QueueWord};
pub use endpoint::{Attempt, EndpointReport, PushStanding, Pusher};
pub use letters::{DeadLetter, DeadLetterTopic, DeadLetters, LetterQuery, SettleLettersRequest};
pub use progress::{PartitionProgress, SetProgressRequest};
pub use requests::{
    LeasedRecord, ListQueuesRequest, NamedQueue, Outcome, PauseQueueRequest, PushWishes, PutQueueRequest,
    QueueDescription, QueuePartition, QueueStanding, QueueWishes, ReceiveRequest, RotateSecretRequest,
    SettleRequest, Settlement,
};
pub use scheduled::{ScheduledQuery, ScheduledRecord, ScheduledRecords};
pub(crate) use seek::Mark;
pub use seek::{SeekQueueRequest, SoughtPartition};
pub use trace::{TraceStep, TracedRecord};

pub use engine::queue::{
    Backoff, Mode, Paused, PushSettings, PushTerms, Queue, QueueId, QueueSettings, Secret, SigningSecret,
    Start,
};

/// The API layer for queues and delayed records. Cheap to clone.
#[derive(Clone)]
pub struct Queues {
    groups: ConsumerGroups,
    hub: Arc<Hub>,
    /// The transactional ids under which this broker runs atomic produce requests.
    own_ids: Arc<OwnIds>,
}

impl Queues {
    pub(crate) fn new(groups: ConsumerGroups) -> Self {
        Self { groups, hub: Arc::default(), own_ids: Arc::default() }
    }
}

impl Deref for Queues {
    type Target = ConsumerGroups;

    fn deref(&self) -> &ConsumerGroups {
        &self.groups
    }
}
