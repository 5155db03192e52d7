//! The builder for the settings of a new queue that only `PutQueue` can carry.

use wire::pb;

use super::queues::NewQueue;

/// A [`NewQueue`] with a rate limit or a delivery log. Pass it to
/// [`QueueAdmin::put_queue`](crate::QueueAdmin::put_queue). `create_queue` does not accept it, because its request
/// has no fields for these options.
///
/// ```no_run
/// # async fn example(client: altair_client::Client) -> Result<(), altair_client::ClientError> {
/// let queue = altair_client::NewQueue::new("carrier").topic("labels").rate("100/m");
/// client.queues().put_queue(queue).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone, PartialEq)]
#[must_use = "the queue is not created until this is passed to QueueAdmin::put_queue"]
pub struct NewQueueWithOptions(pb::PutQueueRequest);

impl NewQueue {
    /// Limits deliveries across all workers and brokers, for example to `10/s`, `100/m` or `500/h`. Retries count.
    /// For a webhook, it limits requests. Call this after the other methods of `NewQueue`.
    pub fn rate(self, rate: impl Into<String>) -> NewQueueWithOptions {
        NewQueueWithOptions(self.into()).rate(rate)
    }

    /// Writes the delivery attempts of a webhook to a topic, which must exist. Call this after the other methods of
    /// `NewQueue`.
    pub fn log_topic(self, topic: impl Into<String>) -> NewQueueWithOptions {
        NewQueueWithOptions(self.into()).log_topic(topic)
    }
}

impl NewQueueWithOptions {
    /// See [`NewQueue::rate`].
    pub fn rate(mut self, rate: impl Into<String>) -> Self {
        self.0.options.get_or_insert_default().rate = Some(rate.into());
        self
    }

    /// See [`NewQueue::log_topic`].
    pub fn log_topic(mut self, topic: impl Into<String>) -> Self {
        self.0.options.get_or_insert_default().log_topic = Some(topic.into());
        self
    }
}

impl From<NewQueue> for pb::PutQueueRequest {
    fn from(queue: NewQueue) -> Self {
        let pb::CreateQueueRequest { name, settings, dry_run } = pb::CreateQueueRequest::from(queue);
        let mut request = Self::default();
        (request.name, request.settings, request.dry_run) = (name, settings, dry_run);
        request
    }
}

impl From<NewQueueWithOptions> for pb::PutQueueRequest {
    fn from(queue: NewQueueWithOptions) -> Self {
        queue.0
    }
}
