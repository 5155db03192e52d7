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
use wire::collect_map::CollectMap;
use wire::pb;

use super::common_worker_state::{CommonWorkerState, STOPPED, WorkloadPartition};
use super::reader::{group_by_partition, sleep_or_stop};
use super::spec::{GroupDrainSpec, GroupMemberSpec};
use crate::history::{
    AssignCall, CallId, CommitCall, CommittedOffsetCall, CommittedOffsetResponse, DrainGroupCall,
    HistoryRecorder, Op, PartitionCommit, PollCall, PollResponse, ReleaseCall, Response,
};

/// Backoff after a failed poll, so that a permanent error does not flood the history.
const ERROR_BACKOFF: Duration = Duration::from_millis(200);
/// One in this many commits is fetched back immediately after it completes.
const READ_BACK_ONE_IN: u64 = 4;
/// Timeout for closing the consumer and leaving the group.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct GroupMember {
    worker: CommonWorkerState,
    spec: GroupMemberSpec,
    group: Arc<str>,
    /// Number of consumers created so far.
    consumers_created: u32,
    /// The partitions that the current consumer owns, with their assignment epochs.
    owned: BTreeMap<TopicPartition, u64>,
    /// Partitions assigned since the last check. A partition can be revoked and reassigned in the same epoch
    /// during one poll, in which case it restarts at its committed offset.
    newly_assigned: Arc<Mutex<Vec<TopicPartition>>>,
}

impl GroupMember {
    pub(super) fn new(worker: CommonWorkerState, spec: GroupMemberSpec) -> Self {
        let group = spec.group.as_str().into();
        Self {
            worker,
            spec,
            group,
            consumers_created: 0,
            owned: BTreeMap::new(),
            newly_assigned: Arc::default(),
        }
    }

    pub(super) async fn run(mut self, stop: CancellationToken) {
        while !stop.is_cancelled() {
            match self.join() {
                Ok((offset_client, consumer)) => self.consume(&offset_client, consumer, &stop).await,
                Err(error) => {
                    tracing::debug!(worker = self.worker.number, %error, "failed to create group member")
                }
            }
            sleep_or_stop(ERROR_BACKOFF, &stop).await;
        }
    }

    /// Creates a new group consumer, and a separate client for fetching committed offsets.
    fn join(&mut self) -> Result<(Client, GroupConsumer), ClientError> {
        self.consumers_created += 1;
        (self.owned, self.newly_assigned) = Default::default();
        // Each new client needs a different seed, or it would reuse the previous client's member ID.
        let random_seed =
            self.worker.config.random_seed.map(|seed| seed ^ u64::from(self.consumers_created) << 40);
        let config = ClientConfig { random_seed, ..self.worker.config.clone() };
        let group = GroupConfig {
            session_timeout_ms: self.spec.session_timeout_ms,
            // Commit manually, so that each commit is recorded as a call in the history.
            guarantee: Guarantee::Manual,
            consumer: ConsumerConfig { offset_reset: OffsetReset::Earliest, ..ConsumerConfig::default() },
            ..GroupConfig::new(self.spec.group.clone())
        };
        let offset_client = Client::start(config.clone())?;
        let mut consumer = Client::start(config)?.group_consumer(group)?;
        consumer.subscribe(self.worker.topics().iter().map(|topic| &**topic))?;
        let newly_assigned = Arc::clone(&self.newly_assigned);
        consumer.on_rebalance(move |change| {
            if let Rebalance::Assigned(partitions) = change {
                newly_assigned.lock().unwrap_or_else(PoisonError::into_inner).extend(partitions);
            }
            std::future::ready(())
        });
        Ok((offset_client, consumer))
    }

    /// Consumes and commits until `stop` is cancelled or the member is due to restart.
    async fn consume(
        &mut self,
        offset_client: &Client,
        mut consumer: GroupConsumer,
        stop: &CancellationToken,
    ) {
        let restart_interval = self.spec.restart_every;
        let restart_at =
            (!restart_interval.is_zero()).then(|| Instant::now() + self.worker.rng.jitter(restart_interval));
        while restart_at.is_none_or(|restart_at| Instant::now() < restart_at) {
            let call = self.begin_poll();
            let polled = tokio::select! {
                biased;
                () = stop.cancelled() => None,
                polled = consumer.poll(self.spec.poll_timeout) => Some(polled),
            };
            self.record_assignment_changes(&consumer);
            match polled {
                None => {
                    self.worker.recorder.fail(call, STOPPED);
                    let _ = tokio::time::timeout(CLOSE_TIMEOUT, consumer.close()).await;
                    return;
                }
                Some(Ok(records)) => {
                    let committer = (consumer.committer(), consumer.member().is_some());
                    let committed_partition = self.record_and_commit(call, &records, committer).await;
                    // Read the offset back before another commit can change it.
                    if let Some(partition) =
                        committed_partition.filter(|_| self.worker.rng.below(READ_BACK_ONE_IN) == 0)
                    {
                        self.fetch_committed(offset_client, &partition).await;
                    }
                }
                Some(Err(error)) => {
                    self.worker.record_error(call, &error);
                    sleep_or_stop(ERROR_BACKOFF, stop).await;
                }
            }
        }
        // Half of the members exit without leaving the group, as if they had crashed.
        if self.worker.rng.below(2) == 0 {
            self.release_all();
            let _ = tokio::time::timeout(CLOSE_TIMEOUT, consumer.close()).await;
        }
    }

    fn consumer_id(&self) -> u64 {
        self.worker.session_id(self.consumers_created)
    }

    fn begin_poll(&self) -> CallId {
        self.worker.begin_call(Op::Poll(PollCall { consumer: self.consumer_id() }))
    }

    /// Records the assignment changes that happened during a poll. They must precede the poll's records in
    /// the history.
    fn record_assignment_changes(&mut self, consumer: &GroupConsumer) {
        let current = consumer.owned();
        let newly_assigned =
            std::mem::take(&mut *self.newly_assigned.lock().unwrap_or_else(PoisonError::into_inner));
        let is_kept = |partition: &TopicPartition, epoch: u64| {
            !newly_assigned.contains(partition)
                && current.iter().any(|owned| owned.at == *partition && owned.since == epoch)
        };
        let revoked: Vec<TopicPartition> = self
            .owned
            .iter()
            .filter(|(partition, epoch)| !is_kept(partition, **epoch))
            .map(|(partition, _)| partition.clone())
            .collect();
        for partition in revoked {
            self.release(&partition);
        }
        for owned in current {
            if self.owned.insert(owned.at.clone(), owned.since).is_none() {
                let op = Op::Assign(AssignCall {
                    consumer: self.consumer_id(),
                    group: Arc::clone(&self.group),
                    topic: owned.at.topic.as_str().into(),
                    part: owned.at.partition.0,
                    since: owned.since,
                    from: owned.from,
                });
                self.worker.record_completed_call(op, Response::Assign);
            }
        }
    }

    /// Records the release of all partitions before the consumer closes.
    fn release_all(&mut self) {
        let all: Vec<TopicPartition> = self.owned.keys().cloned().collect();
        all.iter().for_each(|partition| self.release(partition));
    }

    fn release(&mut self, partition: &TopicPartition) {
        self.owned.remove(partition);
        let (consumer, group) = (self.consumer_id(), Arc::clone(&self.group));
        let (topic, part) = (partition.topic.as_str().into(), partition.partition.0);
        self.worker.record_completed_call(
            Op::Release(ReleaseCall { consumer, group, topic, part }),
            Response::Release,
        );
    }

    /// Records the result of a poll and commits its offsets. Returns one of the committed partitions, if any.
    async fn record_and_commit(
        &self,
        call: CallId,
        records: &[ConsumedRecord],
        (committer, is_member): (Committer, bool),
    ) -> Option<TopicPartition> {
        let parts = group_by_partition(records);
        let next_offsets = parts.iter().filter_map(|part| {
            let (topic, off) = (Arc::clone(&part.topic), part.recs.last()?.0 + 1);
            Some(PartitionCommit { topic, part: part.part, off })
        });
        let next_offsets: Vec<PartitionCommit> = next_offsets.collect();
        self.worker.recorder.ok(call, Response::Poll(PollResponse { parts }));
        self.worker.update_progress(|worker| {
            worker.read += records.len() as u64;
            worker.successes += u64::from(is_member);
        });
        self.commit(committer, next_offsets).await
    }

    /// Commits offsets and waits for the outcome. Returns the first partition, or `None` if there is nothing
    /// to commit.
    async fn commit(&self, committer: Committer, parts: Vec<PartitionCommit>) -> Option<TopicPartition> {
        let offsets = parts.iter().map(|end| OffsetCommit {
            at: TopicPartition { topic: end.topic.to_string(), partition: end.part.into() },
            offset: end.off,
            metadata: String::new(),
        });
        let offsets: Vec<OffsetCommit> = offsets.collect();
        let (is_single_partition, first) = (offsets.len() == 1, offsets.first()?.at.clone());
        let (consumer, group) = (self.consumer_id(), Arc::clone(&self.group));
        let call = self.worker.begin_call(Op::Commit(CommitCall { consumer, group, parts }));
        match committer.commit(offsets).await {
            Ok(()) => self.worker.recorder.ok(call, Response::Commit),
            Err(ClientError::Failed(error)) if is_single_partition => {
                self.worker.recorder.fail(call, error.code.name())
            }
            // Some of the offsets may have been committed.
            Err(error) => self.worker.recorder.info(call, error.code().name()),
        }
        Some(first)
    }

    /// Fetches a committed offset and records the response.
    async fn fetch_committed(&self, client: &Client, partition: &TopicPartition) -> Option<u64> {
        let (topic, part) = (partition.topic.as_str().into(), partition.partition.0);
        let call = self.worker.begin_call(Op::Committed(CommittedOffsetCall {
            group: Arc::clone(&self.group),
            topic,
            part,
        }));
        let request = pb::FetchOffsetsRequest {
            group_id: self.group.to_string(),
            partitions: vec![pb::PartitionRef { topic: partition.topic.clone(), partition: part }],
            linearizable: true,
        };
        let result = client.groups().fetch_offsets(request).await;
        let found =
            result.map(|response| response.partitions.into_iter().find(|found| found.error.is_none()));
        match found {
            Ok(Some(found)) => {
                let off = found.offset;
                self.worker.recorder.ok(call, Response::Committed(CommittedOffsetResponse { off }));
                return off;
            }
            Ok(None) => self.worker.recorder.fail(call, "NoAnswer"),
            Err(error) => self.worker.recorder.fail(call, error.code().name()),
        }
        None
    }

    /// Consumes and commits all records up to the current end offsets.
    async fn consume_to_end(&mut self) -> Result<(), ClientError> {
        let (client, mut consumer) = self.join()?;
        let partitions: Vec<TopicPartition> =
            self.worker.partitions.iter().map(WorkloadPartition::to_topic_partition).collect();
        let reader = client.consumer(ConsumerConfig::default())?;
        let starts = reader.beginning_offsets(&partitions).await?;
        let ends = reader.end_offsets(&partitions).await?;
        drop(reader);
        let mut remaining: BTreeMap<TopicPartition, u64> =
            ends.into_iter().filter(|(partition, end)| starts.get(partition) != Some(end)).collect_map();
        while !remaining.is_empty() {
            let call = self.begin_poll();
            let polled = consumer.poll(self.spec.poll_timeout).await;
            self.record_assignment_changes(&consumer);
            match polled {
                Ok(records) => {
                    drop(self.record_and_commit(call, &records, (consumer.committer(), true)).await)
                }
                Err(error) => self.worker.recorder.fail(call, error.code().name()),
            }
            // Offsets committed earlier count too, because there may be nothing left to read.
            for (partition, end) in remaining.clone() {
                if self.fetch_committed(&client, &partition).await.is_some_and(|offset| offset >= end) {
                    remaining.remove(&partition);
                }
            }
        }
        self.release_all();
        consumer.close().await
    }
}

/// A consumer group or queue could not be drained.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("failed to drain group {group:?}: {reason}")]
pub struct GroupOrQueueDrainError {
    /// The name of the group or queue.
    pub group: String,
    /// Why it was not drained.
    pub reason: String,
}

/// Joins a group after all its members have left, consumes and commits all remaining records, and records the
/// outcome.
///
/// # Errors
/// Fails if a client error occurs, or if the group is not drained before the timeout, which means that the
/// cluster is not making progress.
pub async fn drain_group(
    spec: &GroupDrainSpec,
    recorder: &HistoryRecorder,
) -> Result<(), GroupOrQueueDrainError> {
    let worker = CommonWorkerState::for_drain(spec.worker, &spec.client, recorder, &spec.topics);
    let mut member =
        GroupMember::new(worker, GroupMemberSpec { group: spec.group.clone(), ..GroupMemberSpec::default() });
    let (group, topics) = (Arc::clone(&member.group), member.worker.topics());
    let call = member.worker.begin_call(Op::Drain(DrainGroupCall { group, topics }));
    let reason = match tokio::time::timeout(spec.timeout, member.consume_to_end()).await {
        Ok(Ok(())) => {
            recorder.ok(call, Response::Drain);
            return Ok(());
        }
        Ok(Err(error)) => error.to_string(),
        Err(_) => {
            format!(
                "the end offsets were not reached after {:?}; the member owns {} partitions",
                spec.timeout,
                member.owned.len()
            )
        }
    };
    recorder.info(call, &reason);
    Err(GroupOrQueueDrainError { group: spec.group.clone(), reason })
}
