//! Consumer group members that consume, commit, leave and rejoin, and the final member that drains the group.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use client::{
    Client, ClientConfig, ClientError, Committer, ConsumedRecord, ConsumerConfig, GroupConfig, GroupConsumer,
    Guarantee, OffsetCommit, OffsetReset, Rebalance, TopicPartition,
};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use wire::pb;

use super::reader::{pause, polled_parts};
use super::spec::{DrainSpec, MemberSpec};
use super::worker::{Place, STOPPED, Worker};
use crate::history::{
    Answer, Assign, CallId, Commit, CommitPart, Committed, CommittedAnswer, Drain, Op, Poll, PollAnswer,
    Recorder, Release,
};

/// Backoff after a failed poll, so that a permanent error does not flood the history.
const ERROR_PAUSE: Duration = Duration::from_millis(200);
/// One in this many commits is fetched back immediately after it completes.
const ASKS_EVERY: u64 = 4;
/// Timeout for closing the consumer and leaving the group.
const GOODBYE: Duration = Duration::from_secs(5);

pub(super) struct Member {
    worker: Worker,
    spec: MemberSpec,
    group: Arc<str>,
    /// Number of consumers created so far.
    consumers: u32,
    /// The partitions that the current consumer owns, with their assignment epochs.
    owned: BTreeMap<TopicPartition, u64>,
    /// Partitions assigned since the last check. A partition can be revoked and reassigned in the same epoch
    /// during one poll, in which case it restarts at its committed offset.
    begun: Arc<Mutex<Vec<TopicPartition>>>,
}

impl Member {
    pub(super) fn new(worker: Worker, spec: MemberSpec) -> Self {
        let group = spec.group.as_str().into();
        Self { worker, spec, group, consumers: 0, owned: BTreeMap::new(), begun: Arc::default() }
    }

    pub(super) async fn run(mut self, stop: CancellationToken) {
        while !stop.is_cancelled() {
            match self.join() {
                Ok((asking, consumer)) => self.live(&asking, consumer, &stop).await,
                Err(error) => {
                    tracing::debug!(worker = self.worker.number, %error, "failed to create group member")
                }
            }
            pause(ERROR_PAUSE, &stop).await;
        }
    }

    /// Creates a new group consumer, and a separate client for fetching committed offsets.
    fn join(&mut self) -> Result<(Client, GroupConsumer), ClientError> {
        self.consumers += 1;
        (self.owned, self.begun) = Default::default();
        // Each new client needs a different seed, or it would reuse the previous client's member ID.
        let random_seed = self.worker.config.random_seed.map(|seed| seed ^ u64::from(self.consumers) << 40);
        let config = ClientConfig { random_seed, ..self.worker.config.clone() };
        let group = GroupConfig {
            session_timeout_ms: self.spec.session_timeout_ms,
            // Commit manually, so that each commit is recorded as a call in the history.
            guarantee: Guarantee::Manual,
            consumer: ConsumerConfig { offset_reset: OffsetReset::Earliest, ..ConsumerConfig::default() },
            ..GroupConfig::new(self.spec.group.clone())
        };
        let asking = Client::start(config.clone())?;
        let mut consumer = Client::start(config)?.group_consumer(group)?;
        consumer.subscribe(self.worker.topics().iter().map(|topic| &**topic))?;
        let begun = Arc::clone(&self.begun);
        consumer.on_rebalance(move |change| {
            if let Rebalance::Assigned(partitions) = change {
                begun.lock().unwrap_or_else(PoisonError::into_inner).extend(partitions);
            }
            std::future::ready(())
        });
        Ok((asking, consumer))
    }

    /// Consumes and commits until `stop` is cancelled or the member is due to restart.
    async fn live(&mut self, asking: &Client, mut consumer: GroupConsumer, stop: &CancellationToken) {
        let every = self.spec.restart_every;
        let ends = (!every.is_zero()).then(|| Instant::now() + self.worker.choices.around(every));
        while ends.is_none_or(|ends| Instant::now() < ends) {
            let call = self.poll();
            let polled = tokio::select! {
                biased;
                () = stop.cancelled() => None,
                polled = consumer.poll(self.spec.poll) => Some(polled),
            };
            self.owns(&consumer);
            match polled {
                None => {
                    self.worker.recorder.fail(call, STOPPED);
                    let _ = tokio::time::timeout(GOODBYE, consumer.close()).await;
                    return;
                }
                Some(Ok(records)) => {
                    let committer = (consumer.committer(), consumer.member().is_some());
                    let asked = self.take(call, &records, committer).await;
                    // Read the offset back before another commit can change it.
                    if let Some(at) = asked.filter(|_| self.worker.choices.below(ASKS_EVERY) == 0) {
                        self.committed(asking, &at).await;
                    }
                }
                Some(Err(error)) => {
                    self.worker.note_error(call, &error);
                    pause(ERROR_PAUSE, stop).await;
                }
            }
        }
        // Half of the members exit without leaving the group, as if they had crashed.
        if self.worker.choices.below(2) == 0 {
            self.lets_go();
            let _ = tokio::time::timeout(GOODBYE, consumer.close()).await;
        }
    }

    fn consumer(&self) -> u64 {
        self.worker.session(self.consumers)
    }

    fn poll(&self) -> CallId {
        self.worker.begin(Op::Poll(Poll { consumer: self.consumer() }))
    }

    /// Records the assignment changes that happened during a poll. They must precede the poll's records in
    /// the history.
    fn owns(&mut self, consumer: &GroupConsumer) {
        let now = consumer.owned();
        let begun = std::mem::take(&mut *self.begun.lock().unwrap_or_else(PoisonError::into_inner));
        let is_kept = |at: &TopicPartition, since: u64| {
            !begun.contains(at) && now.iter().any(|owned| owned.at == *at && owned.since == since)
        };
        let gone: Vec<TopicPartition> =
            self.owned.iter().filter(|(at, since)| !is_kept(at, **since)).map(|(at, _)| at.clone()).collect();
        for at in gone {
            self.release(&at);
        }
        for owned in now {
            if self.owned.insert(owned.at.clone(), owned.since).is_none() {
                let op = Op::Assign(Assign {
                    consumer: self.consumer(),
                    group: Arc::clone(&self.group),
                    topic: owned.at.topic.as_str().into(),
                    part: owned.at.partition.0,
                    since: owned.since,
                    from: owned.from,
                });
                self.worker.did(op, Answer::Assign);
            }
        }
    }

    /// Records the release of all partitions before the consumer closes.
    fn lets_go(&mut self) {
        let all: Vec<TopicPartition> = self.owned.keys().cloned().collect();
        all.iter().for_each(|at| self.release(at));
    }

    fn release(&mut self, at: &TopicPartition) {
        self.owned.remove(at);
        let (consumer, group) = (self.consumer(), Arc::clone(&self.group));
        let (topic, part) = (at.topic.as_str().into(), at.partition.0);
        self.worker.did(Op::Release(Release { consumer, group, topic, part }), Answer::Release);
    }

    /// Records the result of a poll and commits its offsets. Returns one of the committed partitions, if any.
    async fn take(
        &self,
        call: CallId,
        records: &[ConsumedRecord],
        (committer, is_member): (Committer, bool),
    ) -> Option<TopicPartition> {
        let parts = polled_parts(records);
        let ends = parts.iter().filter_map(|part| {
            let (topic, off) = (Arc::clone(&part.topic), part.recs.last()?.0 + 1);
            Some(CommitPart { topic, part: part.part, off })
        });
        let ends: Vec<CommitPart> = ends.collect();
        self.worker.recorder.ok(call, Answer::Poll(PollAnswer { parts }));
        self.worker.count(|worker| {
            worker.read += records.len() as u64;
            worker.answers += u64::from(is_member);
        });
        self.commit(committer, ends).await
    }

    /// Commits offsets and waits for the outcome. Returns the first partition, or `None` if there is nothing
    /// to commit.
    async fn commit(&self, committer: Committer, parts: Vec<CommitPart>) -> Option<TopicPartition> {
        let offsets = parts.iter().map(|end| OffsetCommit {
            at: TopicPartition { topic: end.topic.to_string(), partition: end.part.into() },
            offset: end.off,
            metadata: String::new(),
        });
        let offsets: Vec<OffsetCommit> = offsets.collect();
        let (is_one, first) = (offsets.len() == 1, offsets.first()?.at.clone());
        let (consumer, group) = (self.consumer(), Arc::clone(&self.group));
        let call = self.worker.begin(Op::Commit(Commit { consumer, group, parts }));
        match committer.commit(offsets).await {
            Ok(()) => self.worker.recorder.ok(call, Answer::Commit),
            Err(ClientError::Failed(error)) if is_one => self.worker.recorder.fail(call, error.code.name()),
            // Some of the offsets may have been committed.
            Err(error) => self.worker.recorder.info(call, error.code().name()),
        }
        Some(first)
    }

    /// Fetches a committed offset and records the response.
    async fn committed(&self, client: &Client, at: &TopicPartition) -> Option<u64> {
        let (topic, part) = (at.topic.as_str().into(), at.partition.0);
        let call =
            self.worker.begin(Op::Committed(Committed { group: Arc::clone(&self.group), topic, part }));
        let request = pb::FetchOffsetsRequest {
            group_id: self.group.to_string(),
            partitions: vec![pb::PartitionRef { topic: at.topic.clone(), partition: part }],
            linearizable: true,
        };
        let asked = client.groups().fetch_offsets(request).await;
        let found = asked.map(|answer| answer.partitions.into_iter().find(|found| found.error.is_none()));
        match found {
            Ok(Some(found)) => {
                let off = found.offset;
                self.worker.recorder.ok(call, Answer::Committed(CommittedAnswer { off }));
                return off;
            }
            Ok(None) => self.worker.recorder.fail(call, "NoAnswer"),
            Err(error) => self.worker.recorder.fail(call, error.code().name()),
        }
        None
    }

    /// Consumes and commits all records up to the current end offsets.
    async fn read_out(&mut self) -> Result<(), ClientError> {
        let (client, mut consumer) = self.join()?;
        let places: Vec<TopicPartition> = self.worker.places.iter().map(Place::at).collect();
        let ends = client.consumer(ConsumerConfig::default())?.end_offsets(&places).await?;
        let mut left: BTreeMap<TopicPartition, u64> = ends.into_iter().filter(|(_, end)| *end > 0).collect();
        while !left.is_empty() {
            let call = self.poll();
            let polled = consumer.poll(self.spec.poll).await;
            self.owns(&consumer);
            match polled {
                Ok(records) => drop(self.take(call, &records, (consumer.committer(), true)).await),
                Err(error) => self.worker.recorder.fail(call, error.code().name()),
            }
            // Offsets committed earlier count too, because there may be nothing left to read.
            for (at, end) in left.clone() {
                if self.committed(&client, &at).await.is_some_and(|offset| offset >= end) {
                    left.remove(&at);
                }
            }
        }
        self.lets_go();
        consumer.close().await
    }
}

/// A consumer group or queue could not be drained.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("failed to drain group {group:?}: {why}")]
pub struct NotDrained {
    /// The name of the group or queue.
    pub group: String,
    /// Why it was not drained.
    pub why: String,
}

/// Joins a group after all its members have left, consumes and commits all remaining records, and records the
/// outcome.
///
/// # Errors
/// Fails if a client error occurs, or if the group is not drained before the timeout, which means that the
/// cluster is not making progress.
pub async fn drain(spec: &DrainSpec, recorder: &Recorder) -> Result<(), NotDrained> {
    let worker = Worker::last(spec.worker, &spec.client, recorder, &spec.topics);
    let mut last = Member::new(worker, MemberSpec { group: spec.group.clone(), ..MemberSpec::default() });
    let (group, topics) = (Arc::clone(&last.group), last.worker.topics());
    let call = last.worker.begin(Op::Drain(Drain { group, topics }));
    let why = match tokio::time::timeout(spec.patience, last.read_out()).await {
        Ok(Ok(())) => {
            recorder.ok(call, Answer::Drain);
            return Ok(());
        }
        Ok(Err(error)) => error.to_string(),
        Err(_) => {
            format!(
                "the end offsets were not reached after {:?}; the member owns {} partitions",
                spec.patience,
                last.owned.len()
            )
        }
    };
    recorder.info(call, &why);
    Err(NotDrained { group: spec.group.clone(), why })
}
