//! Administration of queues.

use std::ops::RangeInclusive;
use std::time::Duration;

use futures::{Stream, StreamExt};
use wire::api_error::ApiError;
use wire::pb;

use super::calls::calls;
use crate::any_broker::ask;
use crate::error::ClientError;
use crate::retry::unanswered;
use crate::time::{ms, to_ms};

/// The longest answer of an endpoint that a test waits for. Brokers end every call after 150 s.
const ENDPOINT_ANSWERS_WITHIN: Duration = Duration::from_secs(140);
/// Time for writing dead letters to their topics again, besides that of other calls.
const LETTERS_WITHIN: Duration = Duration::from_secs(60);

calls! {
    /// Administration of queues, and of what they give up or keep for later. Any broker can answer. A call that
    /// must not be applied twice is repeated only if the failed attempt certainly had no effect.
    ///
    /// Applications that work on the records of a queue use [`Client::queue`](crate::Client::queue).
    QueueAdmin, queues:
    /// Leases records to the caller, who says with [`settle`](Self::settle) what became of them. Waits for
    /// the first one as long as the request says. If the answer is lost, the records come again when their
    /// leases end.
    receive(ReceiveRequest) -> ReceiveResponse, IfDefinite, |request| ms(request.wait_ms);
    /// Changes the settings that are named.
    update_queue(UpdateQueueRequest) -> QueueDescription, IfDefinite;
    /// Removes a queue, with what it knows of its records. The records stay.
    delete_queue(DeleteQueueRequest) -> DeleteQueueResponse, IfDefinite;
    /// All queues, or those whose name contains a text.
    list_queues(ListQueuesRequest) -> ListQueuesResponse, Always;
    /// One queue, with its partitions and the last requests to its endpoint.
    describe_queue(DescribeQueueRequest) -> QueueDescription, Always;
    /// Stops handing out records, or goes on with it.
    pause_queue(PauseQueueRequest) -> QueueDescription, IfDefinite;
    /// Moves a queue: everything from a place on is handed out once more, and nothing before it is.
    seek_queue(SeekQueueRequest) -> SeekQueueResponse, IfDefinite;
    /// Makes another signing secret. It is in this answer and in no other.
    rotate_secret(RotateSecretRequest) -> QueueDescription, IfDefinite;
    /// Sends a made-up record to the endpoint, once, and returns the answer.
    test_endpoint(TestEndpointRequest) -> DeliveryAttempt, IfDefinite, |_| ENDPOINT_ANSWERS_WITHIN;
    /// Says what became of leased records. Each is accepted or refused by itself.
    settle(SettleRequest) -> SettleResponse, IfDefinite;
    /// Records that were given up; without a topic, the topics that have some.
    list_dead_letters(ListDeadLettersRequest) -> ListDeadLettersResponse, Always;
    /// Writes dead letters to the topics that they are from, or drops them.
    settle_dead_letters(SettleDeadLettersRequest) -> SettleDeadLettersResponse, IfDefinite, |_| LETTERS_WITHIN;
    /// Records that wait for their time.
    list_scheduled(ListScheduledRequest) -> ListScheduledResponse, Always;
    /// Drops a record that waits for its time.
    cancel_scheduled(CancelScheduledRequest) -> CancelScheduledResponse, IfDefinite;
    /// One record, and what each group did with it.
    trace_record(TraceRecordRequest) -> TraceRecordResponse, Always;
    /// Which records of each partition are done: what a copy of a queue needs. Fails also if the leader of one partition
    /// does not answer.
    progress(QueueProgressRequest) -> QueueProgressResponse, Always, as backup.queue_progress;
    /// Creates a queue that hands out nothing until [`pause_queue`](Self::pause_queue) lets it go on.
    create_paused(CreateQueueRequest) -> QueueDescription, IfDefinite, as backup.create_paused_queue;
    /// Says which records of a partition are done. After an error a part may be set, and the same request again sets the
    /// whole.
    set_progress(SetQueueProgressRequest) -> SetQueueProgressResponse, Idempotent, as backup.set_queue_progress;
}

impl QueueAdmin {
    /// Creates a queue from a [`NewQueue`](super::NewQueue), or from the protocol's own message. The secrets for its endpoint, if it has
    /// one, are in this answer and in no other.
    ///
    /// # Errors
    /// [`ClientError::Failed`] when it certainly had no effect, such as `GroupModeDiffers` for a name that is taken;
    /// [`ClientError::Unknown`] when it may have had.
    pub async fn create_queue(
        &self,
        queue: impl Into<pb::CreateQueueRequest>,
    ) -> Result<pb::QueueDescription, ClientError> {
        ask!(self.core, IfDefinite, queues.create_queue(queue.into()))
    }

    /// [`receive`](Self::receive) without end: the broker sends records while the caller has fewer than `max_records` of which it did
    /// not say what became of them.
    ///
    /// # Errors
    /// As [`receive`](Self::receive). An error on the stream ends it; another stream goes on where it was.
    pub async fn receive_stream(
        &self,
        request: pb::ReceiveRequest,
    ) -> Result<impl Stream<Item = Result<pb::ReceiveResponse, ClientError>> + Send + use<>, ClientError>
    {
        let answers = ask!(self.core, IfDefinite, queues.receive_stream(request))?;
        // Receiving has no effect that could be in doubt: what was leased comes again.
        let told = |status: tonic::Status| ClientError::Failed(unanswered(ApiError::from_status(&status)));
        Ok(answers.map(move |answer| answer.map_err(told)))
    }
}

/// A queue to be created: see [`QueueAdmin::create_queue`](super::QueueAdmin::create_queue).
#[derive(Debug, Clone, PartialEq)]
#[must_use = "the queue is not created until this is passed to QueueAdmin::create_queue"]
pub struct NewQueue {
    name: String,
    settings: pb::QueueSettings,
    dry_run: bool,
}

impl NewQueue {
    /// A queue over the [topics](Self::topic) that are named next. It begins with their oldest records; one with an
    /// [endpoint](Self::endpoint) with those that come next.
    pub fn new(name: impl Into<String>) -> Self {
        Self { name: name.into(), settings: pb::QueueSettings::default(), dry_run: false }
    }

    /// Adds a topic, by name or pattern (`orders.*` matches exactly one part, `orders.>` one or more).
    pub fn topic(mut self, topic: impl Into<String>) -> Self {
        self.settings.topics.push(topic.into());
        self
    }

    /// Hands out records of one key one after the other. Other keys go on meanwhile.
    pub fn keyed(mut self) -> Self {
        self.settings.mode = Some("keyed-queue".to_owned());
        self
    }

    /// Begins with the oldest records.
    pub fn from_earliest(mut self) -> Self {
        self.settings.start = Some("earliest".to_owned());
        self
    }

    /// Begins with the records that come next.
    pub fn from_latest(mut self) -> Self {
        self.settings.start = Some("latest".to_owned());
        self
    }

    /// Sets how long a worker has for a record if it does not say. Default 30 s.
    pub fn lease(mut self, time: Duration) -> Self {
        self.settings.lease_ms = Some(to_ms(time));
        self
    }

    /// Gives a record up after so many attempts, and writes it to another topic, which must exist. Records can be
    /// rejected as well then. Default: they are tried for ever.
    pub fn dead_letters(mut self, max_attempts: u32, topic: impl Into<String>) -> Self {
        self.settings.max_attempts = Some(max_attempts);
        self.settings.dead_letters = Some(topic.into());
        self
    }

    /// Sets the pause after the first failure of a record, which doubles with each one, and the longest. Default 1 s to
    /// 10 min.
    pub fn backoff(mut self, pause: RangeInclusive<Duration>) -> Self {
        let ms = |time: &Duration| Some(u64::try_from(time.as_millis()).unwrap_or(u64::MAX));
        self.settings.backoff_first_ms = ms(pause.start());
        self.settings.backoff_most_ms = ms(pause.end());
        self
    }

    /// Gives up records that are older. Default: none.
    pub fn ttl(mut self, time: Duration) -> Self {
        self.settings.ttl_ms = Some(u64::try_from(time.as_millis()).unwrap_or(u64::MAX));
        self
    }

    /// Hands out only records that pass, for example `key = 7 and header.type ~ "order-*"`. The others count as done.
    pub fn filter(mut self, filter: impl Into<String>) -> Self {
        self.settings.filter = Some(filter.into());
        self
    }

    /// Lets the brokers hand the records to an HTTP endpoint, or write them to another topic, as `topic:orders.eu`. The secret that its requests are signed with is in the
    /// answer to the creation, and in no other.
    pub fn endpoint(mut self, url: impl Into<String>) -> Self {
        self.settings.push.get_or_insert_default().url = Some(url.into());
        self
    }

    /// Only checks the request, without creating the queue.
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
