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

mod ack_copy;
mod ack_export_import;
mod admin;
mod cron;
mod dead_letters;
mod delayed_admin;
mod delayed_jobs;
mod delivery_log;
mod describe;
mod job_action_types;
mod job_actions;
mod job_listing;
mod job_listing_types;
mod job_redelivery;
mod lease_token;
mod metrics;
mod position_admin;
mod proto;
mod rate_coordinator;
mod rate_limiter;
pub(crate) mod read_span;
mod receive_settle;
mod record_history;
mod record_selector;
mod redelivery;
mod redelivery_headers;
mod rejected_parts;
mod request_response_types;
pub(crate) mod rpc;
pub(crate) mod runtime;
mod schedule_id;
mod share;
mod unacked_reads;
mod unfinished_records;
pub(crate) mod validate_settings;
mod validate_target_topics;
mod webhook_pusher_interface;
mod webhook_secrets;

use std::sync::Arc;

use crate::access::AccessLayer;
use crate::groups::ConsumerGroupLayer;
use crate::queues::runtime::task_registry::QueueTaskRegistry;
use crate::records::RecordsLayer;
use crate::routing::RoutingLayer;
use crate::topics::TopicLayer;

pub use ack_export_import::{PartitionAckProgress, SetAckProgressRequest};
pub use cron::{CronDescription, CronPage, TriggeredRecord};
pub use dead_letters::{
    DeadLetter, DeadLetterListing, DeadLetterQuery, DeadLetterTopicSummary, RedriveOrDropRequest,
    RedriveOrDropResponse,
};
pub use delayed_admin::{ListScheduledRecordsQuery, ScheduledRecord, ScheduledRecordPage};
pub(crate) use describe::{LeaderQueueReport, QueueReportOptions};
pub use job_action_types::{CancelJobsRequest, JobActionResponse, JobOutcome, RetryJobsRequest};
pub use job_listing_types::{ListQueueJobsRequest, QueueJob, QueueJobPage};
pub(crate) use position_admin::AdminAckStateChange;
pub use position_admin::{PartitionSeekResult, SeekQueueRequest};
pub use rate_limiter::RateLimiter;
pub use record_history::{RecordHistoryEvent, RecordWithHistory};
pub use redelivery_headers::RecordIdentity;
pub use request_response_types::{
    DeleteQueueRequest, LeasedRecord, ListQueuesRequest, PauseQueueRequest, PushSettingsUpdate,
    PutQueueRequest, QueueDescription, QueuePartitionDescription, QueuePartitionStatus, QueueSettingsUpdate,
    ReceiveRequest, ReceiveResponse, RequestedSettlement, RotateSecretRequest, SettleRequest, Settlement,
};
pub(crate) use runtime::actor::command::DelayedRecordDueEntry;
pub use share::{
    AcknowledgeType, AcknowledgedRange, AcquiredBatch, AssignedTopic, QueueMember, ShareFetchRequest,
    ShareGroupMember, ShareHeartbeatRequest, ShareResponse, ShareSessionLeases,
};
pub use unfinished_records::UnfinishedRecords;
pub use webhook_pusher_interface::{BrokerWebhookStats, WebhookAttempt, WebhookHealthReport, WebhookPusher};

pub use engine::queue::{
    Backoff, PauseInfo, PushSettings, QueueDefinition, QueueId, QueueMode, QueueSettings, QueueStartPosition,
    Secret, SigningSecret, WebhookConnectionOptions,
};

/// The API layer for queues and delayed records. Cheap to clone.
#[derive(Clone)]
pub struct QueueLayer {
    pub(crate) access: AccessLayer,
    pub(crate) routing: Arc<RoutingLayer>,
    pub(crate) topics: Arc<TopicLayer>,
    pub(crate) records: Arc<RecordsLayer>,
    pub(crate) groups: Arc<ConsumerGroupLayer>,
    pub(crate) registry: Arc<QueueTaskRegistry>,
}

impl QueueLayer {
    pub(crate) fn new(groups: Arc<ConsumerGroupLayer>) -> Self {
        Self {
            access: groups.access.clone(),
            routing: groups.routing.clone(),
            topics: groups.records.topics.clone(),
            records: groups.records.clone(),
            registry: Arc::new(QueueTaskRegistry::new(
                groups.access.deps().partitions.memory_budget().clone(),
            )),
            groups,
        }
    }
}
