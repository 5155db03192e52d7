//! Cancels jobs by the schedule ID that they got as delayed records.
//!
//! A record that is still delayed is cancelled in the schedule topic. A due record was written under an idempotency key
//! that names its schedule ID, so its partition knows its offset for as long as it remembers that key.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use engine::queue::QueueDefinition;
use futures::future::join_all;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::collect_map::CollectMap;
use wire::error_code::ErrorCode;
use wire::ids::{PartitionIndex, ProducerId, TopicPartition};

use super::QueueLayer;
use super::delayed_admin::{SCHEDULE_PARTITIONS, SCHEDULE_TOPIC, schedule_queue};
use super::job_action_types::{JobPosition, format_position};
use super::receive_settle::{LEADER_TIMEOUT, RETRY_BACKOFF, repeat_during_leader_change};
use super::record_selector::RecordSelector;
use super::schedule_id::{DUE_REASON, ScheduleId, due_key};
use crate::records::idempotency::IdempotencyKey;
use crate::routing::peer_rpc::{PeerHandlers, PeerMethod};
use crate::{Operation, RequestContext};

/// Maximum number of delayed records that a request reads, or of partitions that it searches, at a time.
const CONCURRENCY: usize = 32;
const FIND_DUE_RECORDS: PeerMethod<FindDueRecordsRequest, FindDueRecordsResponse> = PeerMethod::control(84);

#[derive(Clone, prost::Message)]
struct FindDueRecordsRequest {
    #[prost(string, tag = "1")]
    topic: String,
    #[prost(uint32, tag = "2")]
    partition: u32,
    /// The producer ids of the records' idempotency keys.
    #[prost(fixed64, repeated, tag = "3")]
    producers: Vec<u64>,
}

#[derive(Clone, prost::Message)]
struct FindDueRecordsResponse {
    /// The offsets of the records that the partition has, by producer id.
    #[prost(btree_map = "fixed64, uint64", tag = "1")]
    offsets: BTreeMap<u64, u64>,
}

/// The state of a delayed record that a request cancels.
pub(super) enum DelayedJobState {
    /// It was still delayed, and is now cancelled.
    Cancelled,
    /// It is a job at this position, and is unchanged.
    Due(JobPosition),
}

/// The result of an attempt to cancel a record in the schedule topic.
enum ScheduleCancellation {
    Cancelled,
    /// The record is due, and may or may not be in its topic yet.
    BeingWritten,
    /// The record is not pending, or is not one that this request may cancel.
    NotPending,
}

pub(super) fn register(handlers: &mut PeerHandlers<Arc<QueueLayer>>) {
    handlers
        .add(FIND_DUE_RECORDS, |api, request| async move { Ok(api.find_local_due_records(&request).await?) });
}

impl QueueLayer {
    /// Cancels the records that are still delayed, and finds the others in the queue's topics.
    pub(super) async fn cancel_or_find_delayed(
        &self,
        context: &RequestContext,
        queue: &QueueDefinition,
        mut ids: Vec<ScheduleId>,
    ) -> BTreeMap<ScheduleId, Result<DelayedJobState, ApiError>> {
        let now = Instant::now();
        let retry_until = now + LEADER_TIMEOUT.min(context.deadline.saturating_duration_since(now) / 2);
        let mut states = BTreeMap::new();
        while !ids.is_empty() {
            let (mut missing, mut being_written) = (Vec::new(), BTreeSet::new());
            for chunk in std::mem::take(&mut ids).chunks(CONCURRENCY) {
                let attempts = chunk.iter().map(|id| {
                    repeat_during_leader_change(context.deadline, move || {
                        self.cancel_in_schedule(context, queue, *id)
                    })
                });
                for (id, attempt) in chunk.iter().zip(join_all(attempts).await) {
                    match attempt {
                        Ok(ScheduleCancellation::Cancelled) => {
                            _ = states.insert(*id, Ok(DelayedJobState::Cancelled))
                        }
                        Ok(ScheduleCancellation::BeingWritten) => {
                            being_written.insert(*id);
                            missing.push(*id);
                        }
                        Ok(ScheduleCancellation::NotPending) => missing.push(*id),
                        Err(error) => _ = states.insert(*id, Err(error)),
                    }
                }
            }
            // The search comes second, because a record leaves the schedule only after it has been written.
            for (id, found) in self.find_due_records(queue, &missing, context.deadline).await {
                let state = match found {
                    Ok(Some(position)) => Ok(DelayedJobState::Due(position)),
                    Ok(None) if !being_written.contains(&id) => Err(unknown_job_error(queue, id)),
                    Ok(None) if Instant::now() >= retry_until => Err(being_written_error(id)),
                    Ok(None) => {
                        ids.push(id);
                        continue;
                    }
                    Err(error) => Err(error),
                };
                states.insert(id, state);
            }
            if !ids.is_empty() {
                tokio::time::sleep(RETRY_BACKOFF).await;
            }
        }
        states
    }

    async fn cancel_in_schedule(
        &self,
        context: &RequestContext,
        queue: &QueueDefinition,
        (partition, offset): ScheduleId,
    ) -> Result<ScheduleCancellation, ApiError> {
        let image = self.access.deps().metadata.image();
        if partition.0 >= SCHEDULE_PARTITIONS || schedule_queue(&image).is_none() {
            return Ok(ScheduleCancellation::NotPending);
        }
        let scheduled = match self.read_scheduled(&image, partition, offset, context.deadline).await {
            Err(error) if error.code == ErrorCode::OffsetOutOfRange => None,
            result => result?,
        };
        // The cancellation also affects the other readers of the topic, so it needs a permission on the topic.
        let is_cancellable = scheduled.is_some_and(|scheduled| {
            image.is_subscribed(&queue.settings.topics, &scheduled.topic)
                && RecordSelector::new(queue)
                    .matches_filter(scheduled.record.key.as_deref(), &scheduled.record.headers)
                && self.access.is_allowed(context, Operation::CancelScheduled, &scheduled.topic)
        });
        if !is_cancellable {
            return Ok(ScheduleCancellation::NotPending);
        }
        let tp = TopicPartition { topic: SCHEDULE_TOPIC.to_owned(), partition };
        match self.force_ack(SCHEDULE_TOPIC, &tp, vec![offset], context.deadline).await {
            Ok(()) => Ok(ScheduleCancellation::Cancelled),
            Err(error) if error.code != ErrorCode::UnknownSchedule => Err(error),
            Err(error) if error.reason == DUE_REASON => Ok(ScheduleCancellation::BeingWritten),
            Err(_) => Ok(ScheduleCancellation::NotPending),
        }
    }

    /// Searches all partitions of a queue, because the schedule topic does not keep a record that it has delivered.
    async fn find_due_records(
        &self,
        queue: &QueueDefinition,
        ids: &[ScheduleId],
        deadline: Instant,
    ) -> Vec<(ScheduleId, Result<Option<JobPosition>, ApiError>)> {
        let producer_of = |id: &ScheduleId| {
            let key = IdempotencyKey::new_internal(&due_key(id.0, id.1)).ok()?;
            Some(key.producer_id(0).0)
        };
        let producers: Vec<u64> = ids.iter().filter_map(producer_of).collect();
        let image = self.access.deps().metadata.image();
        let mut partitions = Vec::new();
        for topic in image.covered_topics(&queue.settings.topics).into_iter().filter(|_| !ids.is_empty()) {
            let indexes = topic.partitions.iter().map(|partition| partition.index);
            partitions
                .extend(indexes.map(|partition| TopicPartition { topic: topic.name.clone(), partition }));
        }
        let (mut found, mut failure) = (BTreeMap::<u64, Vec<JobPosition>>::new(), None);
        for chunk in partitions.chunks(CONCURRENCY) {
            let searches = chunk.iter().map(|tp| {
                let producers = producers.as_slice();
                repeat_during_leader_change(deadline, move || self.find_at_leader(tp, producers, deadline))
            });
            for (tp, response) in chunk.iter().zip(join_all(searches).await) {
                match response {
                    Ok(response) => {
                        for (producer, offset) in response.offsets {
                            found.entry(producer).or_default().push((tp.clone(), offset));
                        }
                    }
                    Err(error) => failure = Some(error),
                }
            }
        }
        let result_of = |id: &ScheduleId| {
            let positions = producer_of(id).and_then(|producer| found.get(&producer));
            match positions.map_or(&[][..], Vec::as_slice) {
                [] => failure.clone().map_or(Ok(None), Err),
                [position] => Ok(Some(position.clone())),
                several => Err(ambiguous_id_error(*id, several)),
            }
        };
        ids.iter().map(|id| (*id, result_of(id))).collect()
    }

    async fn find_at_leader(
        &self,
        tp: &TopicPartition,
        producers: &[u64],
        deadline: Instant,
    ) -> Result<FindDueRecordsResponse, ApiError> {
        let leader =
            self.routing.require_leader(&self.access.deps().metadata.image(), &tp.topic, tp.partition)?;
        let request = FindDueRecordsRequest {
            topic: tp.topic.clone(),
            partition: tp.partition.0,
            producers: producers.to_vec(),
        };
        if leader == self.access.broker_id {
            self.find_local_due_records(&request).await
        } else {
            self.routing.call_peer(leader, FIND_DUE_RECORDS, &request, deadline).await
        }
    }

    async fn find_local_due_records(
        &self,
        request: &FindDueRecordsRequest,
    ) -> Result<FindDueRecordsResponse, ApiError> {
        let image = self.access.deps().metadata.image();
        let topic = self.routing.topic(&image, &request.topic)?;
        let replica = self.routing.replica(&image, topic, PartitionIndex(request.partition))?;
        replica.read_index(Instant::now() + LEADER_TIMEOUT).await?;
        let find = |producer: &u64| Some((*producer, replica.last_batch_offset(ProducerId(*producer))?.0));
        Ok(FindDueRecordsResponse { offsets: request.producers.iter().filter_map(find).collect_map() })
    }
}

fn unknown_job_error(queue: &QueueDefinition, (partition, offset): ScheduleId) -> ApiError {
    let message =
        format!("queue {:?} has no known job with the schedule ID {partition}@{offset}", queue.name.0);
    ApiError::new(ErrorCode::UnknownSchedule, message)
        .reason("it was cancelled while it was delayed, became due too long ago, or is not for this queue or this user")
        .hint("check the queue's name; if the queue lists the job, cancel it by its position")
}

fn being_written_error((partition, offset): ScheduleId) -> ApiError {
    let message =
        format!("the delayed record {partition}@{offset} is due, and is being written to its topic");
    ApiError::new(ErrorCode::NotReady, message)
        .hint("retry; if the error persists, check the record's error in the list of delayed records")
        .retry_after_ms(1_000)
}

/// A repeated write can reach another partition after the topic has grown.
fn ambiguous_id_error((partition, offset): ScheduleId, positions: &[JobPosition]) -> ApiError {
    let positions: Vec<_> = positions.iter().map(format_position).collect();
    let message = format!("several jobs have the schedule ID {partition}@{offset}: {}", positions.join(", "));
    ApiError::new(ErrorCode::Conflict, message).hint("cancel them by their positions")
}
