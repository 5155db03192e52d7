//! Queue setup and teardown: creates a queue before the workload and drains it afterwards.

use std::sync::Arc;
use std::time::Duration;

use client::{Client, ClientError, NewQueue};
use tokio::time::{Instant, timeout, timeout_at};
use wire::error_code::ErrorCode;
use wire::pb;

use super::member::NotDrained;
use super::queue_worker::{begin, end, receive, settle};
use super::spec::{EmptySpec, QueueSpec, TopicTarget};
use super::value;
use super::worker::Worker;
use crate::history::{Answer, Arrive, Empty, Letter, Letters, LettersAnswer, Op, OpenQueue, Recorder};

/// Interval between retries and status checks.
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// Maximum number of records per request while draining.
const BATCH: u32 = 1_000;
/// Long-poll timeout of each receive while draining.
const WAIT: Duration = Duration::from_millis(200);
/// Parameters of the final check for abandoned receives: how many are abandoned, their long-poll timeout, and
/// the delay after which each is cancelled. The broker gets the same delay to notice the cancellations.
const GONE: usize = 3;
const GONE_WAIT: Duration = Duration::from_secs(20);
const GONE_AFTER: Duration = Duration::from_millis(500);

/// Creates a queue over `topics`, together with its dead letter topic. Retries transient errors until the
/// cluster has created both.
///
/// # Errors
/// Returns the first permanent error.
pub async fn open_queue(
    client: &Client,
    queue: &QueueSpec,
    topics: &[TopicTarget],
    (recorder, worker): (&Recorder, u32),
) -> Result<(), ClientError> {
    let call = recorder.invoke(
        worker,
        Op::OpenQueue(OpenQueue {
            queue: queue.name.as_str().into(),
            topics: topics.iter().map(|topic| topic.name.as_str().into()).collect(),
            keyed: queue.keyed,
            letters: queue.letters.as_deref().map(Into::into),
        }),
    );
    let ended = make(client, queue, topics).await;
    match &ended {
        Ok(()) => recorder.ok(call, Answer::OpenQueue),
        Err(error) => recorder.fail(call, error.code().name()),
    }
    ended
}

async fn make(client: &Client, queue: &QueueSpec, topics: &[TopicTarget]) -> Result<(), ClientError> {
    let (admin, queues) = (client.admin(), client.queues());
    if let Some(letters) = &queue.letters {
        let request = pb::CreateTopicRequest {
            name: letters.clone(),
            partitions: 1,
            replication_factor: queue.replicas,
            wait_ms: 10_000,
            ..pb::CreateTopicRequest::default()
        };
        until_made(ErrorCode::TopicExists, || admin.create_topic(request.clone())).await?;
    }
    let lease = Duration::from_millis(u64::from(queue.lease_ms));
    let mut new = NewQueue::new(&queue.name).lease(lease).backoff(queue.backoff.clone());
    if queue.keyed {
        new = new.keyed();
    }
    if let Some(letters) = &queue.letters {
        new = new.dead_letters(queue.max_attempts, letters);
    }
    new = topics.iter().fold(new, |new, topic| new.topic(&topic.name));
    until_made(ErrorCode::GroupModeDiffers, || queues.create_queue(new.clone())).await
}

/// Retries `call` until it succeeds or fails with `exists`, which means that an earlier attempt succeeded.
async fn until_made<T, F>(exists: ErrorCode, call: impl Fn() -> F) -> Result<(), ClientError>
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
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// Waits until all delayed records are delivered, acknowledges all records left in the queue, and reads its
/// dead letters. All steps are recorded in the history.
///
/// # Errors
/// Fails if a step does not finish before the timeout, which means that the queue is not delivering its
/// records, or if the final check for abandoned receives fails.
pub async fn empty(spec: &EmptySpec, recorder: &Recorder) -> Result<(), NotDrained> {
    let worker = Worker::last(spec.worker, &spec.client, recorder, &[]);
    let ended = async {
        let client = Client::start(spec.client.clone()).map_err(|error| error.to_string())?;
        let deadline = Instant::now() + spec.patience;
        arrive(&worker, &client, deadline).await?;
        if let Some(queue) = &spec.queue {
            do_rest(&worker, &client, queue, deadline).await?;
            letters(&worker, &client, queue, deadline).await?;
            forgets_who_is_gone(&client, queue).await?;
        }
        Ok(())
    };
    let group = spec.queue.as_ref().map_or_else(String::new, |queue| queue.name.clone());
    ended.await.map_err(|why| NotDrained { group, why })
}

/// Waits until all delayed records have been delivered to their topics.
async fn arrive(worker: &Worker, client: &Client, deadline: Instant) -> Result<(), String> {
    let mut waiting = "no broker reported the number of pending delayed records".to_owned();
    loop {
        let request = pb::ListScheduledRequest { limit: 1, ..pb::ListScheduledRequest::default() };
        match timeout_at(deadline, client.queues().list_scheduled(request)).await {
            Ok(Ok(answer)) if answer.waiting == 0 => break,
            Ok(Ok(answer)) => waiting = format!("{} delayed records are still pending", answer.waiting),
            Ok(Err(error)) => waiting = error.to_string(),
            // On timeout, keep the previous status, which is more informative.
            Err(_) => {}
        }
        if Instant::now() >= deadline {
            return Err(waiting);
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
    worker.did(Op::Arrive(Arrive {}), Answer::Arrive);
    Ok(())
}

/// Receives and acknowledges records until the queue has no unsettled records.
async fn do_rest(
    worker: &Worker,
    client: &Client,
    queue: &QueueSpec,
    deadline: Instant,
) -> Result<(), String> {
    let name: Arc<str> = queue.name.as_str().into();
    let empty = worker.begin(Op::Empty(Empty { queue: Arc::clone(&name) }));
    loop {
        let call = begin(worker, &name);
        match receive(client, &name, BATCH, WAIT).await {
            Ok(records) => {
                end(worker, call, &records);
                let done = |leased| (leased, pb::settlement::Outcome::Done(true));
                settle(client, worker, &name, records.into_iter().map(done).collect()).await;
            }
            Err(error) => worker.note_error(call, &error),
        }
        let left = match open(client, &name).await {
            Ok(0) => break,
            Ok(open) => format!("{open} records are still unsettled"),
            Err(why) => why,
        };
        if Instant::now() >= deadline {
            worker.recorder.info(empty, &left);
            return Err(left);
        }
    }
    worker.recorder.ok(empty, Answer::Empty);
    Ok(())
}

/// Reads the queue's dead letters into the history, retrying until the deadline.
async fn letters(
    worker: &Worker,
    client: &Client,
    queue: &QueueSpec,
    deadline: Instant,
) -> Result<(), String> {
    let Some(topic) = &queue.letters else { return Ok(()) };
    let recorder = &worker.recorder;
    loop {
        let call = worker.begin(Op::Letters(Letters { queue: queue.name.as_str().into() }));
        match all_letters(client, topic).await {
            Ok(letters) => {
                recorder.ok(call, Answer::Letters(LettersAnswer { letters }));
                return Ok(());
            }
            Err(error) if Instant::now() >= deadline => {
                recorder.fail(call, error.code().name());
                return Err(format!("failed to read the dead letters: {error}"));
            }
            Err(error) => recorder.fail(call, error.code().name()),
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// Checks that no records are leased to workers that disconnected during a long poll. The queue is rewound to
/// redeliver the last record of each partition, and those records must go to a connected worker on their
/// first attempt. These calls are not recorded in the history.
async fn forgets_who_is_gone(client: &Client, queue: &QueueSpec) -> Result<(), String> {
    for _ in 0..GONE {
        match timeout(GONE_AFTER, receive(client, &queue.name, BATCH, GONE_WAIT)).await {
            // The timeout cancelled the long poll, as intended.
            Err(_) => {}
            Ok(Ok(records)) => return Err(format!("received {} records from an empty queue", records.len())),
            Ok(Err(error)) => return Err(format!("long poll on the empty queue failed: {error}")),
        }
    }
    tokio::time::sleep(GONE_AFTER).await;
    let request = pb::SeekQueueRequest {
        name: queue.name.clone(),
        to: Some(pb::seek_queue_request::To::BeforeEnd(1)),
        ..pb::SeekQueueRequest::default()
    };
    client.queues().seek_queue(request).await.map_err(|error| error.to_string())?;
    let first = receive(client, &queue.name, BATCH, GONE_WAIT).await.map_err(|error| error.to_string())?;
    match first.iter().find(|leased| leased.attempt() > 1) {
        Some(leased) => Err(format!(
            "a record was leased to a disconnected worker: this is delivery attempt {}",
            leased.attempt()
        )),
        None if first.is_empty() => Err("the queue delivered no records after seeking backwards".to_owned()),
        None => Ok(()),
    }
}

/// Returns the number of unsettled records in a queue, as reported by all partition leaders.
async fn open(client: &Client, queue: &str) -> Result<u64, String> {
    let request = pb::DescribeQueueRequest { name: queue.to_owned() };
    let queue = client.queues().describe_queue(request).await.map_err(|error| error.to_string())?;
    let silent = queue.partitions.iter().find(|partition| partition.error.is_some());
    match silent {
        Some(silent) => Err(format!(
            "the number of unsettled records in {}/{} is unavailable",
            silent.topic, silent.partition
        )),
        None => Ok(queue.partitions.iter().map(|partition| partition.open).sum()),
    }
}

async fn all_letters(client: &Client, topic: &str) -> Result<Vec<Letter>, ClientError> {
    let (mut letters, mut after) = (Vec::new(), String::new());
    loop {
        let request = pb::ListDeadLettersRequest {
            topic: topic.to_owned(),
            limit: BATCH,
            after,
            ..pb::ListDeadLettersRequest::default()
        };
        let page = client.queues().list_dead_letters(request).await?;
        letters.extend(page.letters.into_iter().map(letter));
        after = page.next;
        if after.is_empty() {
            return Ok(letters);
        }
    }
}

/// Converts a dead letter to its history form. If its origin cannot be parsed, the topic is empty and the
/// partition and offset are 0.
fn letter(letter: pb::DeadLetter) -> Letter {
    let place = letter.origin.rsplit_once('@').and_then(|(of, offset)| {
        let (topic, part) = of.rsplit_once('/')?;
        Some((topic, part.parse().ok()?, offset.parse().ok()?))
    });
    let (topic, part, off) = place.unwrap_or(("", 0, 0));
    let record = letter.record.and_then(|stored| stored.record).unwrap_or_default();
    let val = value::decode(record.value.as_deref());
    Letter { topic: topic.into(), part, off, val, reason: letter.reason.as_str().into() }
}
