//! Admin operations on queues, webhook subscriptions, dead letters and delayed records.

use std::ops::RangeInclusive;
use std::time::Duration;

use futures::{Stream, StreamExt};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::pb;

use super::rpc_macro::calls;
use crate::any_broker_rpc::call_any_broker;
use crate::error::ClientError;
use crate::retry::read_only_error;
use crate::time::{ms, to_ms};

/// Maximum time that an endpoint test waits for the endpoint's response. Brokers time out every call after
/// 150 s.
const ENDPOINT_TEST_TIMEOUT: Duration = Duration::from_secs(140);
/// Extra time allowed for redriving dead letters, in addition to the normal request timeout.
pub(super) const REDRIVE_TIMEOUT: Duration = Duration::from_secs(60);

calls! {
    /// Manages queues, dead letters and delayed records. Any broker can serve these requests. A request that
    /// is not idempotent is retried only if the failed attempt definitely had no effect.
    ///
    /// To process the records of a queue, use [`Client::queue`](crate::Client::queue) instead.
    QueueAdmin, queues:
    /// Leases records to the caller, which reports their outcomes with [`settle`](Self::settle). Waits up to
    /// the request's `wait_ms` for the first record. If the response is lost, the records are redelivered
    /// when their leases (visibility timeouts) expire.
    receive(ReceiveRequest) -> ReceiveResponse, IfDefinite, |request| ms(request.wait_ms);
    /// Updates the queue settings that are present in the request.
    update_queue(UpdateQueueRequest) -> QueueDescription, IfDefinite;
    /// Deletes a queue and its delivery state. The records remain in their topics.
    delete_queue(DeleteQueueRequest) -> DeleteQueueResponse, IfDefinite;
    /// Lists all queues, or only those whose name contains a given substring.
    list_queues(ListQueuesRequest) -> ListQueuesResponse, Always;
    /// Describes one queue, including its partitions and the most recent requests to its webhook endpoint.
    describe_queue(DescribeQueueRequest) -> QueueDescription, Always;
    /// Returns further properties of queues and cron schedules, such as the options of queues.
    list_resource_details(ListResourceDetailsRequest) -> ListResourceDetailsResponse, Always;
    /// Lists the Kafka share consumers of a queue. Other workers are not members.
    list_queue_members(ListQueueMembersRequest) -> ListQueueMembersResponse, Always;
    /// Lists a page of the records that have been delivered and are not finished.
    list_queue_jobs(ListQueueJobsRequest) -> ListQueueJobsResponse, Always;
    /// Pauses or resumes delivery.
    pause_queue(PauseQueueRequest) -> QueueDescription, IfDefinite;
    /// Resets the position of a queue. Every record from the new position onwards is delivered again, and
    /// earlier records are skipped.
    seek_queue(SeekQueueRequest) -> SeekQueueResponse, IfDefinite;
    /// Generates a new webhook signing secret. The secret is returned only in this response.
    rotate_secret(RotateSecretRequest) -> QueueDescription, IfDefinite;
    /// Sends one test record to the webhook endpoint, without retries, and returns the endpoint's response.
    test_endpoint(TestEndpointRequest) -> DeliveryAttempt, IfDefinite, |_| ENDPOINT_TEST_TIMEOUT;
    /// Reports the outcomes of leased records. Each settlement is accepted or rejected individually.
    settle(SettleRequest) -> SettleResponse, IfDefinite;
    /// Lists dead letters. If the request names no topic, lists the topics that have dead letters.
    list_dead_letters(ListDeadLettersRequest) -> ListDeadLettersResponse, Always;
    /// Redrives dead letters to their original topics, or discards them, in one request. For any number of them, use
    /// [`resolve_dead_letters`](Self::resolve_dead_letters).
    settle_dead_letters(SettleDeadLettersRequest) -> SettleDeadLettersResponse, IfDefinite, |_| REDRIVE_TIMEOUT;
    /// Lists the delayed records that have not been delivered yet.
    list_scheduled(ListScheduledRequest) -> ListScheduledResponse, Always;
    /// Cancels a delayed record that has not been delivered yet.
    cancel_scheduled(CancelScheduledRequest) -> CancelScheduledResponse, IfDefinite;
    /// Returns one record and its delivery status in each group.
    trace_record(TraceRecordRequest) -> TraceRecordResponse, Always;
    /// Returns which records of each partition have been acknowledged, as needed to copy or back up a queue.
    /// Fails if the leader of any partition does not respond.
    progress(QueueProgressRequest) -> QueueProgressResponse, Always, as backup.queue_progress;
    /// Creates a paused queue, which delivers nothing until it is resumed with
    /// [`pause_queue`](Self::pause_queue).
    create_paused(CreateQueueRequest) -> QueueDescription, IfDefinite, as backup.create_paused_queue;
    /// Like [`create_paused`](Self::create_paused), but the queue's workers also need permission to read its
    /// topics.
    create_requiring_topic_read(CreateQueueRequest) -> QueueDescription, IfDefinite,
        as backup.create_queue_requiring_topic_read;
    /// Lists all queues, and names those whose workers need permission to read the queue's topics.
    export_queues(ExportQueuesRequest) -> ExportQueuesResponse, Always, as backup.export_queues;
    /// Sets which records of a partition count as acknowledged. A failed request may be partially applied.
    /// Retrying the same request applies it completely.
    set_progress(SetQueueProgressRequest) -> SetQueueProgressResponse, Idempotent, as backup.set_queue_progress;
}

impl QueueAdmin {
    /// Like [`list_resource_details`](Self::list_resource_details), but also works with older brokers, which have no
    /// details.
    ///
    /// # Errors
    /// Same as [`list_queues`](Self::list_queues).
    pub async fn resource_details(&self) -> Result<pb::ListResourceDetailsResponse, ClientError> {
        match self.list_resource_details(pb::ListResourceDetailsRequest::default()).await {
            Err(error) if error.code() == ErrorCode::UnsupportedVersion => {
                Ok(pb::ListResourceDetailsResponse::default())
            }
            result => result,
        }
    }

    /// Like [`export_queues`](Self::export_queues), but also works with older brokers, which cannot name the
    /// queues that require permission to read their topics.
    ///
    /// # Errors
    /// Same as [`list_queues`](Self::list_queues).
    pub async fn export(&self) -> Result<pb::ExportQueuesResponse, ClientError> {
        match self.export_queues(pb::ExportQueuesRequest::default()).await {
            Err(error) if error.code() == ErrorCode::UnsupportedVersion => {}
            result => return result,
        }
        let queues = self.list_queues(pb::ListQueuesRequest::default()).await?.queues;
        Ok(pb::ExportQueuesResponse { queues, requiring_topic_read: Vec::new() })
    }

    /// Creates a queue from a [`NewQueue`](super::NewQueue) or from the raw protocol request. If the queue
    /// has a webhook endpoint, its signing secrets are returned only in this response.
    ///
    /// # Errors
    /// Returns [`ClientError::Failed`] if the request definitely had no effect (for example,
    /// `GroupModeDiffers` if the name is already in use), and [`ClientError::Unknown`] if it may have taken
    /// effect.
    pub async fn create_queue(
        &self,
        queue: impl Into<pb::CreateQueueRequest>,
    ) -> Result<pb::QueueDescription, ClientError> {
        call_any_broker!(self.core, IfDefinite, queues.create_queue(queue.into()))
    }

    /// The streaming version of [`receive`](Self::receive). The broker keeps sending records while the caller
    /// has fewer than `max_records` unsettled records.
    ///
    /// # Errors
    /// Same as [`receive`](Self::receive). An error on the stream ends it. Open a new stream to continue
    /// receiving.
    pub async fn receive_stream(
        &self,
        request: pb::ReceiveRequest,
    ) -> Result<impl Stream<Item = Result<pb::ReceiveResponse, ClientError>> + Send + use<>, ClientError>
    {
        let responses = call_any_broker!(self.core, IfDefinite, queues.receive_stream(request))?;
        // A failed receive is always a definite failure, because any records it leased are redelivered.
        let to_client_error =
            |status: tonic::Status| ClientError::Failed(read_only_error(ApiError::from_status(&status)));
        Ok(responses.map(move |response| response.map_err(to_client_error)))
    }
}

/// A builder for a new queue. See [`QueueAdmin::create_queue`](super::QueueAdmin::create_queue).
#[derive(Debug, Clone, PartialEq)]
#[must_use = "the queue is not created until this is passed to QueueAdmin::create_queue"]
pub struct NewQueue {
    name: String,
    settings: pb::QueueSettings,
    dry_run: bool,
}

impl NewQueue {
    /// Starts building a queue. Add its source topics with [`topic`](Self::topic). By default the queue
    /// starts at the oldest records, or at new records only if it has an [`endpoint`](Self::endpoint).
    pub fn new(name: impl Into<String>) -> Self {
        Self { name: name.into(), settings: pb::QueueSettings::default(), dry_run: false }
    }

    /// Adds a source topic, by name or by pattern (`orders.*` matches exactly one name segment, and
    /// `orders.>` matches one or more).
    pub fn topic(mut self, topic: impl Into<String>) -> Self {
        self.settings.topics.push(topic.into());
        self
    }

    /// Delivers records with the same key one at a time, in order (FIFO per key). Records with other keys are
    /// not blocked.
    pub fn keyed(mut self) -> Self {
        self.settings.mode = Some("keyed-queue".to_owned());
        self
    }

    /// Starts at the oldest available records.
    pub fn from_earliest(mut self) -> Self {
        self.settings.start = Some("earliest".to_owned());
        self
    }

    /// Starts at the end of the topics, so that only new records are delivered.
    pub fn from_latest(mut self) -> Self {
        self.settings.start = Some("latest".to_owned());
        self
    }

    /// Sets the lease duration (visibility timeout) that applies when a worker does not request one. Default:
    /// 30 s.
    pub fn lease(mut self, duration: Duration) -> Self {
        self.settings.lease_ms = Some(to_ms(duration));
        self
    }

    /// Moves a record to a dead-letter topic (DLQ) after `max_attempts` delivery attempts. The topic must
    /// exist. This also allows workers to reject records. By default, records are retried indefinitely.
    pub fn dead_letters(mut self, max_attempts: u32, topic: impl Into<String>) -> Self {
        self.settings.max_attempts = Some(max_attempts);
        self.settings.dead_letters = Some(topic.into());
        self
    }

    /// Discards a record after `max_attempts` delivery attempts (0 means unlimited), instead of moving it to a
    /// dead-letter topic. This also allows workers to reject records.
    pub fn discard(self, max_attempts: u32) -> Self {
        self.dead_letters(max_attempts, wire::topic_name::DISCARD_DEAD_LETTERS)
    }

    /// Sets the retry backoff. The start of the range is the delay after a record's first failure. The delay
    /// doubles with each further failure, up to the end of the range. Default: 1 s to 10 min.
    pub fn backoff(mut self, range: RangeInclusive<Duration>) -> Self {
        let ms = |duration: &Duration| Some(u64::try_from(duration.as_millis()).unwrap_or(u64::MAX));
        self.settings.backoff_first_ms = ms(range.start());
        self.settings.backoff_most_ms = ms(range.end());
        self
    }

    /// Sets the time to live (TTL). Records older than this expire, and are dead-lettered if the queue has a
    /// dead-letter topic. Default: no TTL.
    pub fn ttl(mut self, duration: Duration) -> Self {
        self.settings.ttl_ms = Some(u64::try_from(duration.as_millis()).unwrap_or(u64::MAX));
        self
    }

    /// Delivers only records that match the filter expression, such as `key = 7 and header.type ~ "order-*"`.
    /// Other records count as acknowledged.
    pub fn filter(mut self, filter: impl Into<String>) -> Self {
        self.settings.filter = Some(filter.into());
        self
    }

    /// Makes the brokers push records to an HTTP endpoint (a webhook), or route them to another topic with a
    /// URL such as `topic:orders.eu`. The secret that signs webhook requests is returned only in the response
    /// to the create request.
    pub fn endpoint(mut self, url: impl Into<String>) -> Self {
        self.settings.push.get_or_insert_default().url = Some(url.into());
        self
    }

    /// Validates the request without creating the queue.
    pub fn dry_run(mut self) -> Self {
        self.dry_run = true;
        self
    }
}

impl From<NewQueue> for pb::CreateQueueRequest {
    fn from(queue: NewQueue) -> Self {
        let NewQueue { name, settings, dry_run } = queue;
        Self { name, settings: Some(settings), dry_run }
    }
}
