//! Queues: groups that share out records. Any broker answers; the leader of each partition hands out what is in it.
//!
//! ```text
//! worker ─► api of any broker ─► (peer link) ─► task of the queue at the partition's leader ─► desk, ledger
//! ```
//!
//! A [`task`] is the one task of a queue on a broker. It has a desk for each partition that the broker leads, and everybody
//! who waits for records stands in its line. HTTP endpoints and the schedule are workers like others.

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

/// The floor of queues, and of records that wait for their time. Cheap to clone.
#[derive(Clone)]
pub struct Queues {
    groups: ConsumerGroups,
    hub: Arc<Hub>,
    /// Under which this broker writes requests all or none.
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
