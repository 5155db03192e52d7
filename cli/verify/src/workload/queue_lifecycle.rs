//! Queue setup and teardown: creates a queue before the workload and drains it afterwards.

use std::sync::Arc;
use std::time::Duration;

use client::{Client, ClientError, NewQueue};
use tokio::time::{Instant, timeout, timeout_at};
use wire::error_code::ErrorCode;
use wire::pb;

use super::common_worker_state::CommonWorkerState;
use super::group_member::GroupOrQueueDrainError;
use super::queue_worker::{begin_receive, complete_receive, receive, settle};
use super::spec::{QueueDrainSpec, QueueSpec, WorkloadTopic};
use super::value_encoding;
use crate::history::{
    AwaitDelayedRecordsCall, DeadLetter, DeadLettersResponse, DrainQueueCall, HistoryRecorder,
    ListDeadLettersCall, Op, OpenQueueCall, Response,
};

/// Interval between retries and status checks.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum number of records per request while draining.
const BATCH_SIZE: u32 = 1_000;
/// Long-poll timeout of each receive while draining.
const RECEIVE_WAIT: Duration = Duration::from_millis(200);
/// Parameters of the final check for abandoned receives: how many are abandoned, their long-poll timeout, and
/// the delay after which each is cancelled. The broker gets the same delay to notice the cancellations.
const ABANDONED_RECEIVES: usize = 3;
const LONG_POLL_WAIT: Duration = Duration::from_secs(20);
const ABANDON_DELAY: Duration = Duration::from_millis(500);

/// Creates a queue over `topics`, together with its dead letter topic. Retries transient errors until the
/// cluster has created both.
///
/// # Errors
/// Returns the first permanent error.
pub async fn create_queue(
    client: &Client,
    queue: &QueueSpec,
    topics: &[WorkloadTopic],
    recorder: &HistoryRecorder,
    worker: u32,
) -> Result<(), ClientError> {
    let call = recorder.invoke(
        worker,
        Op::OpenQueue(OpenQueueCall {
            queue: queue.name.as_str().into(),
            topics: topics.iter().map(|topic| topic.name.as_str().into()).collect(),
            keyed: queue.keyed,
            dead_letter_topic: queue.dead_letter_topic.as_deref().map(Into::into),
        }),
    );
    let result = create_queue_and_dlq(client, queue, topics).await;
    match &result {
        Ok(()) => recorder.ok(call, Response::OpenQueue),
        Err(error) => recorder.fail(call, error.code().name()),
    }
    result
}

async fn create_queue_and_dlq(
    client: &Client,
    queue: &QueueSpec,
    topics: &[WorkloadTopic],
) -> Result<(), ClientError> {
    let (admin, queues) = (client.admin(), client.queues());
    if let Some(dead_letter_topic) = &queue.dead_letter_topic {
        let request = pb::CreateTopicRequest {
            name: dead_letter_topic.clone(),
            partitions: 1,
            replication_factor: queue.replicas,
            wait_ms: 10_000,
            ..pb::CreateTopicRequest::default()
        };
        retry_until_created(ErrorCode::TopicExists, || admin.create_topic(request.clone())).await?;
    }
    let lease = Duration::from_millis(u64::from(queue.lease_ms));
    let mut new_queue = NewQueue::new(&queue.name).lease(lease).backoff(queue.backoff.clone());
    if queue.keyed {
        new_queue = new_queue.keyed();
    }
    if let Some(dead_letter_topic) = &queue.dead_letter_topic {
        new_queue = new_queue.dead_letters(queue.max_attempts, dead_letter_topic);
    }
    new_queue = topics.iter().fold(new_queue, |new_queue, topic| new_queue.topic(&topic.name));
    retry_until_created(ErrorCode::GroupModeDiffers, || queues.create_queue(new_queue.clone())).await
}

/// Retries `call` until it succeeds or fails with `exists`, which means that an earlier attempt succeeded.
async fn retry_until_created<T, F>(exists: ErrorCode, call: impl Fn() -> F) -> Result<(), ClientError>
where
    F: Future<Output = Result<T, ClientError>>,
{
    loop {
        match call().await {
            Ok(_) => return Ok(()),
            Err(error) if error.code() == exists => return Ok(()),
            Err(error) if error.retriable() || matches!(error, ClientError::Unknown(_)) => {
                tracing::debug!(%error, "creation failed, retrying");
            }
            Err(error) => return Err(error),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Waits until all delayed records are delivered, acknowledges all records left in the queue, and reads its
/// dead letters. All steps are recorded in the history.
///
/// # Errors
/// Fails if a step does not finish before the timeout, which means that the queue is not delivering its
/// records, or if the final check for abandoned receives fails.
pub async fn drain_queue(
    spec: &QueueDrainSpec,
    recorder: &HistoryRecorder,
) -> Result<(), GroupOrQueueDrainError> {
    let worker = CommonWorkerState::for_drain(spec.worker, &spec.client, recorder, &[]);
    let result = async {
        let client = Client::start(spec.client.clone()).map_err(|error| error.to_string())?;
        let deadline = Instant::now() + spec.timeout;
        wait_for_delayed_records(&worker, &client, deadline).await?;
        if let Some(queue) = &spec.queue {
            ack_remaining_records(&worker, &client, queue, deadline).await?;
            record_dead_letters(&worker, &client, queue, deadline).await?;
            check_abandoned_receives(&client, queue).await?;
        }
        Ok(())
    };
    let group = spec.queue.as_ref().map_or_else(String::new, |queue| queue.name.clone());
    result.await.map_err(|reason| GroupOrQueueDrainError { group, reason })
}

/// Waits until all delayed records have been delivered to their topics.
async fn wait_for_delayed_records(
    worker: &CommonWorkerState,
    client: &Client,
    deadline: Instant,
) -> Result<(), String> {
    let mut status = "no broker reported the number of pending delayed records".to_owned();
    loop {
        let request = pb::ListScheduledRequest { limit: 1, ..pb::ListScheduledRequest::default() };
        match timeout_at(deadline, client.queues().list_scheduled(request)).await {
            Ok(Ok(response)) if response.waiting == 0 => break,
            Ok(Ok(response)) => status = format!("{} delayed records are still pending", response.waiting),
            Ok(Err(error)) => status = error.to_string(),
            // On timeout, keep the previous status, which is more informative.
            Err(_) => {}
        }
        if Instant::now() >= deadline {
            return Err(status);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    worker.record_completed_call(Op::Arrive(AwaitDelayedRecordsCall {}), Response::Arrive);
    Ok(())
}

/// Receives and acknowledges records until the queue has no unsettled records.
async fn ack_remaining_records(
    worker: &CommonWorkerState,
    client: &Client,
    queue: &QueueSpec,
    deadline: Instant,
) -> Result<(), String> {
    let name: Arc<str> = queue.name.as_str().into();
    let drain_call = worker.begin_call(Op::Empty(DrainQueueCall { queue: Arc::clone(&name) }));
    loop {
        let call = begin_receive(worker, &name);
        match receive(client, &name, BATCH_SIZE, RECEIVE_WAIT).await {
            Ok(records) => {
                complete_receive(worker, call, &records);
                let has_records = !records.is_empty();
                let ack = |leased| (leased, pb::settlement::Outcome::Done(true));
                settle(client, worker, &name, records.into_iter().map(ack).collect()).await;
                // With small segments, a receive returns few records, and counting after each slows the drain.
                if has_records && Instant::now() < deadline {
                    continue;
                }
            }
            Err(error) => worker.record_error(call, &error),
        }
        let status = match count_unsettled(client, &name).await {
            Ok(0) => break,
            Ok(unsettled) => format!("{unsettled} records are still unsettled"),
            Err(reason) => reason,
        };
        if Instant::now() >= deadline {
            worker.recorder.info(drain_call, &status);
            return Err(status);
        }
    }
    worker.recorder.ok(drain_call, Response::Empty);
    Ok(())
}

/// Reads the queue's dead letters into the history, retrying until the deadline.
async fn record_dead_letters(
    worker: &CommonWorkerState,
    client: &Client,
    queue: &QueueSpec,
    deadline: Instant,
) -> Result<(), String> {
    let Some(topic) = &queue.dead_letter_topic else { return Ok(()) };
    let recorder = &worker.recorder;
    loop {
        let call = worker.begin_call(Op::Letters(ListDeadLettersCall { queue: queue.name.as_str().into() }));
        match list_all_dead_letters(client, topic).await {
            Ok(dead_letters) => {
                recorder.ok(call, Response::Letters(DeadLettersResponse { letters: dead_letters }));
                return Ok(());
            }
            Err(error) if Instant::now() >= deadline => {
                recorder.fail(call, error.code().name());
                return Err(format!("failed to read the dead letters: {error}"));
            }
            Err(error) => recorder.fail(call, error.code().name()),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Checks that no records are leased to workers that disconnected during a long poll. The queue is rewound to
/// redeliver the last record of each partition, and those records must go to a connected worker on their
/// first attempt. These calls are not recorded in the history.
async fn check_abandoned_receives(client: &Client, queue: &QueueSpec) -> Result<(), String> {
    for _ in 0..ABANDONED_RECEIVES {
        match timeout(ABANDON_DELAY, receive(client, &queue.name, BATCH_SIZE, LONG_POLL_WAIT)).await {
            // The timeout cancelled the long poll, as intended.
            Err(_) => {}
            Ok(Ok(records)) => return Err(format!("received {} records from an empty queue", records.len())),
            Ok(Err(error)) => return Err(format!("long poll on the empty queue failed: {error}")),
        }
    }
    tokio::time::sleep(ABANDON_DELAY).await;
    let request = pb::SeekQueueRequest {
        name: queue.name.clone(),
        to: Some(pb::seek_queue_request::To::BeforeEnd(1)),
        ..pb::SeekQueueRequest::default()
    };
    client.queues().seek_queue(request).await.map_err(|error| error.to_string())?;
    let redelivered =
        receive(client, &queue.name, BATCH_SIZE, LONG_POLL_WAIT).await.map_err(|error| error.to_string())?;
    match redelivered.iter().find(|leased| leased.attempt() > 1) {
        Some(leased) => Err(format!(
            "a record was leased to a disconnected worker: this is delivery attempt {}",
            leased.attempt()
        )),
        None if redelivered.is_empty() => {
            Err("the queue delivered no records after seeking backwards".to_owned())
        }
        None => Ok(()),
    }
}

/// Returns the number of unsettled records in a queue, as reported by all partition leaders.
async fn count_unsettled(client: &Client, queue: &str) -> Result<u64, String> {
    let request = pb::DescribeQueueRequest { name: queue.to_owned() };
    let queue = client.queues().describe_queue(request).await.map_err(|error| error.to_string())?;
    let unavailable = queue.partitions.iter().find(|partition| partition.error.is_some());
    match unavailable {
        Some(unavailable) => Err(format!(
            "the number of unsettled records in {}/{} is unavailable",
            unavailable.topic, unavailable.partition
        )),
        None => Ok(queue.partitions.iter().map(|partition| partition.open).sum()),
    }
}

async fn list_all_dead_letters(client: &Client, topic: &str) -> Result<Vec<DeadLetter>, ClientError> {
    let (mut dead_letters, mut after) = (Vec::new(), String::new());
    loop {
        let request = pb::ListDeadLettersRequest {
            topic: topic.to_owned(),
            limit: BATCH_SIZE,
            after,
            ..pb::ListDeadLettersRequest::default()
        };
        let page = client.queues().list_dead_letters(request).await?;
        dead_letters.extend(page.letters.into_iter().map(dead_letter));
        after = page.next;
        if after.is_empty() {
            return Ok(dead_letters);
        }
    }
}

/// Converts a dead letter to its history form. If its origin cannot be parsed, the topic is empty and the
/// partition and offset are 0.
fn dead_letter(dead_letter: pb::DeadLetter) -> DeadLetter {
    let origin = dead_letter.origin.rsplit_once('@').and_then(|(topic_partition, offset)| {
        let (topic, part) = topic_partition.rsplit_once('/')?;
        Some((topic, part.parse().ok()?, offset.parse().ok()?))
    });
    let (topic, part, off) = origin.unwrap_or(("", 0, 0));
    let record = dead_letter.record.and_then(|stored| stored.record).unwrap_or_default();
    let val = value_encoding::decode(record.value.as_deref());
    DeadLetter { topic: topic.into(), part, off, val, reason: dead_letter.reason.as_str().into() }
}
