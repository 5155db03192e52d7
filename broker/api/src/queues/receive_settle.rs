//! Receive and settle requests. Any broker accepts them and forwards them to the partition leaders.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use engine::metadata::feature_level;
use engine::metadata::image::MetadataImage;
use engine::queue::{QueueDefinition, QueueId, QueueMode};
use engine::security::{QuotaMetric, ResourceKind};
use futures::StreamExt as _;
use futures::future::{BoxFuture, join_all};
use futures::stream::FuturesUnordered;
use mutant::Mutant;
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, timeout_at};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{BrokerId, PartitionIndex};
use wire::record::OwnedRecord;
use wire::worker_status::{WorkerState, WorkerStatus};

use crate::access::audit::pending_entries::AdmittedRequestAudit;
use crate::access::response_memory::{ResponseMemory, no_response_memory_error};
use crate::access::tracing_spans::{SpanAttributes, SpanOperation, trace_from_headers};
use crate::queues::lease_token::LeaseToken;
use crate::queues::request_response_types::{
    LeasedRecord, ReceiveRequest, ReceiveResponse, RequestedSettlement, SettleRequest, Settlement,
};
use crate::queues::runtime::actor::command::{PendingReceive, QueueCommand};
use crate::queues::runtime::actor::delivered_records::DeliveredPartitionRecords;
use crate::queues::runtime::actor::partition_leader_state::not_leader_error;
use crate::queues::{QueueLayer, validate_settings};
use crate::routing::replica_lookup;
use crate::{Operation, RequestContext};

/// How long a broker keeps trying to reach a partition leader. A failover takes less than a second.
pub(super) const LEADER_TIMEOUT: Duration = Duration::from_secs(5);
/// Backoff between two attempts to reach a leader.
pub(super) const RETRY_BACKOFF: Duration = Duration::from_millis(50);
/// Default and maximum number of records and bytes in a receive response.
const DEFAULT_RECORDS: usize = 1;
pub(super) const MAX_RECORDS: usize = 10_000;
const DEFAULT_BYTES: usize = 4 << 20;
pub(super) const MAX_BYTES: usize = 8 << 20;
/// Maximum number of settlements in one request, and of records that they cover in total.
const MAX_SETTLEMENTS: usize = 10_000;
const MAX_SETTLED_RECORDS: u64 = 100_000;
/// Maximum long-poll time of a receive request.
pub(super) const MAX_WAIT: Duration = Duration::from_secs(60);
/// Timeout for requests that should return without waiting: a receive without long polling, or a metadata
/// refresh.
pub(super) const NO_WAIT_TIMEOUT: Duration = Duration::from_secs(3);
/// Duration of one readiness poll on a remote leader. It is short because that leader cannot detect that the
/// worker has disconnected.
const READY_POLL_TIMEOUT: Duration = Duration::from_secs(1);

impl QueueLayer {
    /// Leases records to a worker from any partition leader. Returns no records if none become available
    /// within the wait time. `worker` is the status of a worker that can isolate a job.
    ///
    /// # Errors
    /// `UnknownGroup`, `GroupModeDiffers`, or the last error if a leader is unavailable and no records were
    /// received.
    ///
    /// # Cancel safety
    /// Records that were already leased are redelivered when their lease expires.
    pub fn receive(
        &self,
        context: &RequestContext,
        request: ReceiveRequest,
        worker: Option<WorkerStatus>,
    ) -> BoxFuture<'_, Result<ReceiveResponse, ApiError>> {
        let context = context.clone();
        let admitted = self.access.admit(&context, Operation::Receive, &[&request.queue]);
        let admitted = admitted.and_then(|audit| {
            self.access.charge_quota(&context, QuotaMetric::Fetched, None, 0).map(|()| audit)
        });
        if mutant::is_active(Mutant::DisconnectedWorkersServed)
            && let Some(tasks) = self.registry.tasks()
        {
            let (api, (sender, response)) = (self.clone(), oneshot::channel());
            tasks.spawn("gone", async move {
                drop(sender.send(api.poll_leaders(admitted, context, request, worker).await))
            });
            return Box::pin(async move { response.await.unwrap_or_else(|_| Err(not_leader_error())) });
        }
        self.poll_leaders(admitted, context, request, worker)
    }

    fn poll_leaders(
        &self,
        admitted: Result<AdmittedRequestAudit, ApiError>,
        context: RequestContext,
        request: ReceiveRequest,
        worker: Option<WorkerStatus>,
    ) -> BoxFuture<'_, Result<ReceiveResponse, ApiError>> {
        let deadline = context.deadline;
        self.access.run_admitted(admitted, async move {
            let queue = self.find_user_queue(&request.queue, deadline).await?;
            for topic in &queue.settings.topics.topics {
                self.access.charge_quota(&context, QuotaMetric::Fetched, Some(topic), 0)?;
            }
            let request = validate_receive(request)?;
            let is_isolating = worker.as_ref().is_some_and(|worker| worker.state != WorkerState::Working);
            let worker = worker.filter(|_| self.supports_crash_isolation());
            if is_isolating && worker.is_none() {
                return Ok(ReceiveResponse::default());
            }
            let until = deadline.min(Instant::now() + request.wait.min(MAX_WAIT));
            // Subscribe before the first check, so that no metadata change is missed.
            let mut images = self.access.deps().metadata.watch();
            loop {
                let image = images.borrow_and_update().clone();
                let current = image.queues.get(&queue.name).filter(|current| current.id == queue.id);
                let current = current.ok_or_else(|| validate_settings::queue_not_found(&request.queue))?;
                if current.settings.requires_topic_read() {
                    self.authorize_topics(&context, &image, &current.settings)?;
                }
                let mut leaders = self.leaders_of_queue(&image, &queue);
                let first = self.registry.next_first_leader(leaders.len());
                leaders.rotate_left(first);
                // A partition without a leader may still have records, so an empty result is reported as an
                // error.
                let mut failure = leaderless_error(&image, &queue);
                let Some(max_bytes) =
                    self.access.begin_receive(&context, request.max_bytes, context.memory_deadline()).await
                else {
                    return Err(no_response_memory_error());
                };
                let limited = ReceiveRequest { max_bytes, ..request.clone() };
                for leader in &leaders {
                    match self.receive_from(*leader, &queue, &limited, worker.clone()).await {
                        Ok(ReceiveResponse { records, isolate_ms: None }) if records.is_empty() => {}
                        Ok(ReceiveResponse { records, isolate_ms }) => {
                            if let Err(error) = self.authorize_delivery(&context, &queue, &records) {
                                self.release_undelivered(&queue, records).await;
                                return Err(error);
                            }
                            self.record_deliveries(&context, &queue, &records);
                            let isolate_ms = isolate_ms.or(worker.is_some().then_some(0));
                            return Ok(ReceiveResponse { records, isolate_ms });
                        }
                        Err(error) => failure = Some(error),
                    }
                }
                context.response_memory.iter().for_each(ResponseMemory::release);
                // A worker that waited for a suspect, or retried after an error, would keep its handlers idle.
                if is_isolating {
                    return Ok(ReceiveResponse::default());
                }
                // Another broker may reach the leaders that an impaired one cannot, so the worker must not wait here.
                if Instant::now() >= until || failure.is_some() && self.access.is_impaired() {
                    return failure.map_or(Ok(ReceiveResponse::default()), Err);
                }
                if failure.is_some() || leaders.is_empty() {
                    tokio::time::sleep_until(until.min(Instant::now() + RETRY_BACKOFF)).await;
                }
                self.wait_ready_any(&leaders, &mut images, &queue, until).await;
                self.access.check_not_withdrawn()?;
                if self.access.is_stopping() {
                    return Ok(ReceiveResponse::default());
                }
            }
        })
    }

    /// Crash isolation stores nothing, so it needs only upgraded brokers, and no finalized upgrade.
    pub(super) fn supports_crash_isolation(&self) -> bool {
        let metadata = &self.access.deps().metadata;
        metadata.image().feature_level >= feature_level::CRASH_ISOLATION
            || metadata.supported_levels().values().all(|level| *level >= feature_level::CRASH_ISOLATION)
    }

    fn record_deliveries(&self, context: &RequestContext, queue: &QueueDefinition, records: &[LeasedRecord]) {
        if let Some(memory) = &context.response_memory {
            memory.charge(records.iter().map(|leased| record_size(&leased.record)).sum());
        }
        for LeasedRecord { topic, partition, record, .. } in records {
            self.trace_delivery(&queue.name.0, topic, *partition, record);
            self.access.charge_quota_after_read(context, QuotaMetric::Fetched, topic, record_size(record));
        }
    }

    /// Fails if the caller may not read records that an automatically created queue or its copy has leased. The
    /// partition leader may know a topic of the queue that this broker's metadata does not list yet.
    fn authorize_delivery(
        &self,
        context: &RequestContext,
        queue: &QueueDefinition,
        records: &[LeasedRecord],
    ) -> Result<(), ApiError> {
        if !queue.settings.requires_topic_read() {
            return Ok(());
        }
        let mut topics: Vec<&str> = records.iter().map(|leased| leased.topic.as_str()).collect();
        topics.dedup();
        self.access.authorize_topics_and_patterns(context, topics, [])
    }

    /// Records a span for the delivery in the record's trace.
    pub(super) fn trace_delivery(
        &self,
        queue: &str,
        topic: &str,
        partition: PartitionIndex,
        record: &OwnedRecord,
    ) {
        if let Some(span) = self.access.spans().begin(|| trace_from_headers(&record.headers)) {
            let facts = SpanAttributes {
                operation: SpanOperation::Deliver,
                topic: topic.to_owned(),
                position: Some((partition.0, Some(record.offset.0))),
                records: 1,
                queue: queue.to_owned(),
                ..SpanAttributes::default()
            };
            self.access.spans().end(span, facts);
        }
    }

    /// Leases the records that a leader has ready, without waiting.
    async fn receive_from(
        &self,
        leader: BrokerId,
        queue: &Arc<QueueDefinition>,
        request: &ReceiveRequest,
        worker: Option<WorkerStatus>,
    ) -> Result<ReceiveResponse, ApiError> {
        let request = ReceiveRequest { wait: Duration::ZERO, ..request.clone() };
        if leader == self.access.broker_id {
            return self.receive_from_task(queue.id, &request, worker).await;
        }
        let Some(tasks) = self.registry.tasks() else { return Err(not_leader_error()) };
        // Use a separate task, so that records in flight to a worker that disconnects are released
        // immediately.
        let (api, queue) = (self.clone(), queue.clone());
        let (sender, response) = oneshot::channel();
        tasks.spawn("receive", async move {
            let received =
                api.receive_remote(leader, &request, worker, Instant::now() + NO_WAIT_TIMEOUT).await;
            if let Err(Ok(ReceiveResponse { records, .. })) = sender.send(received) {
                api.release_undelivered(&queue, records).await;
            }
        });
        response.await.unwrap_or_else(|_| Err(not_leader_error()))
    }

    /// Releases leased records that never reached a worker.
    async fn release_undelivered(&self, queue: &QueueDefinition, records: Vec<LeasedRecord>) {
        let release = |record: LeasedRecord| Settlement {
            lease: record.lease,
            outcome: RequestedSettlement::Release(Duration::ZERO),
        };
        let settlements: Vec<Settlement> = records.into_iter().map(release).collect();
        let indexes: Vec<usize> = (0..settlements.len()).collect();
        // If the release fails, the records are redelivered when their leases expire.
        let mut results = vec![Err(not_leader_error()); settlements.len()];
        self.settle_at_leaders(queue, &settlements, &indexes, &mut results).await;
    }

    /// Waits until any leader has records ready, or until the metadata changes.
    async fn wait_ready_any(
        &self,
        leaders: &[BrokerId],
        images: &mut watch::Receiver<Arc<MetadataImage>>,
        queue: &QueueDefinition,
        until: Instant,
    ) {
        let mut waits: FuturesUnordered<_> = leaders
            .iter()
            .map(|leader| async move {
                if *leader == self.access.broker_id {
                    return self.wait_ready_local(queue.id, until).await;
                }
                loop {
                    let poll_until = until.min(Instant::now() + READY_POLL_TIMEOUT);
                    if self.wait_ready_remote(*leader, &queue.name.0, poll_until).await.is_err() {
                        return tokio::time::sleep_until(until.min(Instant::now() + RETRY_BACKOFF)).await;
                    }
                    // A return before `poll_until` means that records are ready. Otherwise poll again until
                    // the overall deadline.
                    if Instant::now() < poll_until || poll_until >= until {
                        return;
                    }
                }
            })
            .collect();
        tokio::select! {
            _ = waits.next(), if !waits.is_empty() => {}
            // Partition leaders may have changed, or the queue may have been deleted.
            _ = timeout_at(until, images.changed()) => {}
            () = self.access.stopping() => {}
            () = self.access.wait_until_withdrawn() => {}
        }
    }

    /// Leases records from the partitions that this broker leads. With a zero wait, returns as soon as it is
    /// known whether any are ready.
    ///
    /// # Errors
    /// `NotLeader` if this broker runs no task for the queue. A task that no longer leads any partition
    /// returns no records instead. With a zero wait, `RemoteStorageUnavailable` if only unreadable records remain.
    pub fn receive_local(
        &self,
        queue: QueueId,
        request: &ReceiveRequest,
    ) -> BoxFuture<'_, Result<Vec<LeasedRecord>, ApiError>> {
        let request = request.clone();
        Box::pin(async move { Ok(self.receive_from_task(queue, &request, None).await?.records) })
    }

    pub(super) async fn receive_from_task(
        &self,
        queue: QueueId,
        request: &ReceiveRequest,
        worker: Option<WorkerStatus>,
    ) -> Result<ReceiveResponse, ApiError> {
        let task = self.registry.task_handle(queue).ok_or_else(not_leader_error)?;
        let (reply, mut response) = oneshot::channel();
        let no_wait = request.wait.is_zero();
        let waiter = PendingReceive {
            max_records: request.max_records.max(1),
            max_bytes: request.max_bytes.max(1),
            lease_ms: request.lease.map(|lease| u32::try_from(lease.as_millis()).unwrap_or(u32::MAX)),
            in_order: request.in_order,
            no_wait,
            share_partitions: None,
            worker: worker.as_ref().map(|status| status.id.clone()),
            is_served: Arc::default(),
            reply,
        };
        let (isolation, mut isolate_ms) = oneshot::channel();
        let awaits_suspect = worker.as_ref().is_some_and(|status| status.state == WorkerState::Empty);
        let command = match worker {
            Some(status) => QueueCommand::ReceiveWithStatus(waiter, status, isolation),
            None => QueueCommand::Receive(waiter),
        };
        if !task.send(command).await {
            return Err(not_leader_error());
        }
        let wait = if no_wait { NO_WAIT_TIMEOUT } else { request.wait };
        let delivered = timeout_at(Instant::now() + wait, &mut response).await.map_or_else(
            |_| {
                // Records that were sent at this moment would stay leased.
                response.close();
                response.try_recv().ok()
            },
            Result::ok,
        );
        let records: Vec<_> = delivered
            .transpose()?
            .iter()
            .flatten()
            .flat_map(DeliveredPartitionRecords::leased_records)
            .collect();
        let isolate_ms = isolate_ms.try_recv().ok().filter(|_| !(awaits_suspect && records.is_empty()));
        Ok(ReceiveResponse { records, isolate_ms })
    }

    /// Waits until this broker has records of the queue ready for delivery.
    pub(crate) async fn wait_ready_local(&self, queue: QueueId, until: Instant) {
        let Some(task) = self.registry.task_handle(queue) else {
            return tokio::time::sleep_until(until.min(Instant::now() + RETRY_BACKOFF)).await;
        };
        let (reply, ready) = oneshot::channel();
        if task.send(QueueCommand::NotifyReady(reply)).await {
            drop(timeout_at(until, ready).await);
        }
    }

    /// Settles leased records and returns one result per settlement, in order. An accepted settlement is on
    /// the disks of a quorum, except for a lease extension, which only the leader keeps in memory.
    ///
    /// # Errors
    /// `UnknownGroup`, `GroupModeDiffers`. Errors of individual settlements are reported in their results.
    ///
    /// # Cancel safety
    /// Settlements that were already submitted are still applied.
    pub fn settle(
        &self,
        context: &RequestContext,
        request: SettleRequest,
    ) -> BoxFuture<'_, Result<Vec<Result<(), ApiError>>, ApiError>> {
        let (deadline, caller) = (context.deadline, context.clone());
        self.access.run_admitted(
            self.access.admit(context, Operation::Settle, &[&request.queue]),
            async move {
                let queue = self.find_user_queue(&request.queue, deadline).await?;
                let count = request.settlements.len();
                check_size(&request.settlements)?;
                for settlement in &request.settlements {
                    if let RequestedSettlement::Extend(duration) = settlement.outcome {
                        validate_settings::lease_duration(duration)?;
                    }
                }
                let retry_until = deadline.min(Instant::now() + LEADER_TIMEOUT);
                let mut results: Vec<Result<(), ApiError>> = vec![Err(not_leader_error()); count];
                let mut pending: Vec<usize> = (0..count).collect();
                loop {
                    self.settle_at_leaders(&queue, &request.settlements, &pending, &mut results).await;
                    // Only an acknowledgement is safe to repeat, and in a keyed queue only if no other kind of
                    // settlement has an unknown outcome, since that one may be for an earlier record with the
                    // same key.
                    let is_ack =
                        |index: &usize| request.settlements[*index].outcome == RequestedSettlement::Done;
                    let is_uncertain =
                        |index: &usize| results[*index].as_ref().is_err_and(|error| !error.definite());
                    let may_repeat = queue.settings.mode != QueueMode::KeyedQueue
                        || !pending.iter().any(|index| is_uncertain(index) && !is_ack(index));
                    let needs_retry = |index: &usize| {
                        let is_ack = is_ack(index) && may_repeat;
                        let is_retriable = |error: &ApiError| {
                            if error.definite() { is_leader_change(error) } else { is_ack }
                        };
                        results[*index].as_ref().is_err_and(is_retriable)
                    };
                    pending.retain(needs_retry);
                    if pending.is_empty() || Instant::now() + RETRY_BACKOFF >= retry_until {
                        let errors = results.iter().filter_map(|result| result.as_ref().err());
                        errors.for_each(|error| {
                            self.access.record_rejection(
                                &caller,
                                (ResourceKind::Group, &request.queue),
                                error,
                            )
                        });
                        return Ok(results);
                    }
                    tokio::time::sleep(RETRY_BACKOFF).await;
                }
            },
        )
    }

    async fn settle_at_leaders(
        &self,
        queue: &QueueDefinition,
        settlements: &[Settlement],
        pending: &[usize],
        results: &mut [Result<(), ApiError>],
    ) {
        let image = self.access.deps().metadata.image();
        let mut by_leader: BTreeMap<BrokerId, Vec<usize>> = BTreeMap::new();
        for index in pending {
            match lease_leader(&image, queue, &settlements[*index].lease) {
                Ok(leader) => by_leader.entry(leader).or_default().push(*index),
                Err(error) => merge_result(&mut results[*index], Err(error)),
            }
        }
        let requests = by_leader.into_iter().map(|(leader, indexes)| async move {
            let part: Vec<Settlement> = indexes.iter().map(|index| settlements[*index].clone()).collect();
            let replies = if leader == self.access.broker_id {
                self.settle_local(queue.id, part).await
            } else {
                self.settle_remote(leader, &queue.name.0, part, Instant::now() + LEADER_TIMEOUT).await
            };
            (indexes, replies)
        });
        for (indexes, replies) in join_all(requests).await {
            indexes
                .into_iter()
                .zip(replies)
                .for_each(|(index, result)| merge_result(&mut results[index], result));
        }
    }

    /// Like [`QueueLayer::settle`], for records in partitions that this broker leads.
    pub fn settle_local(
        &self,
        queue: QueueId,
        settlements: Vec<Settlement>,
    ) -> BoxFuture<'_, Vec<Result<(), ApiError>>> {
        Box::pin(async move {
            let mut results = vec![Err(not_leader_error()); settlements.len()];
            let (mut parsed, mut indexes) = (Vec::with_capacity(settlements.len()), Vec::new());
            for (index, settlement) in settlements.into_iter().enumerate() {
                match settlement.lease.parse::<LeaseToken>() {
                    Ok(lease) => {
                        parsed.push((lease, settlement.outcome));
                        indexes.push(index);
                    }
                    Err(error) => results[index] = Err(error),
                }
            }
            let replies = self.settle_leases(queue, parsed).await;
            indexes.into_iter().zip(replies).for_each(|(index, result)| results[index] = result);
            results
        })
    }

    /// Like [`QueueLayer::settle_local`], for parsed leases.
    pub(super) async fn settle_leases(
        &self,
        queue: QueueId,
        settlements: Vec<(LeaseToken, RequestedSettlement)>,
    ) -> Vec<Result<(), ApiError>> {
        let (count, (reply, response)) = (settlements.len(), oneshot::channel());
        if let Some(task) = self.registry.task_handle(queue).filter(|_| count > 0)
            && task.send(QueueCommand::Settle(settlements, reply)).await
            && let Ok(replies) = response.await
        {
            return replies;
        }
        vec![Err(not_leader_error()); count]
    }

    /// Looks up a queue by name. Refreshes the metadata on a miss, because another broker may have just
    /// created the queue.
    pub(crate) async fn resolve_queue(
        &self,
        name: &str,
        deadline: Instant,
    ) -> Result<Arc<QueueDefinition>, ApiError> {
        let metadata = &self.access.deps().metadata;
        if let Some(queue) = self.find_queue(&metadata.image(), name) {
            return Ok(queue);
        }
        let group = validate_settings::queue_name(name)?;
        let is_current = metadata.refresh(deadline.min(Instant::now() + NO_WAIT_TIMEOUT)).await.is_ok();
        let image = metadata.image();
        match self.find_queue(&image, name) {
            Some(queue) => Ok(queue),
            None if image.consumer_groups.get(&group).is_some() => Err(validate_settings::not_a_queue(name)),
            None if is_current => {
                Err(self.access.not_ready_if_stale(validate_settings::queue_not_found(name)))
            }
            None => Err(self.access.stale_metadata_error(&validate_settings::queue_not_found(name))),
        }
    }
}

/// Limits the size of a settle request, because the queue task handles no other request while it processes
/// these records.
fn check_size(settlements: &[Settlement]) -> Result<(), ApiError> {
    let count = settlements.len();
    if count > MAX_SETTLEMENTS {
        let message = format!("a request can contain at most {MAX_SETTLEMENTS} leases, got {count}");
        return Err(ApiError::new(ErrorCode::InvalidRequest, message));
    }
    let leases = settlements.iter().filter_map(|settlement| settlement.lease.parse::<LeaseToken>().ok());
    let records: u64 = leases.map(|lease| lease.last - lease.first + 1).sum();
    if records > MAX_SETTLED_RECORDS {
        let message = format!(
            "a request can acknowledge, release, fail, reject or extend at most {MAX_SETTLED_RECORDS} \
             records, got {records}"
        );
        return Err(ApiError::new(ErrorCode::InvalidRequest, message)
            .reason("every record in each lease range counts, even if ranges overlap")
            .hint("include each record only once, or split the request"));
    }
    Ok(())
}

/// Total size of a record's key, value and headers, in bytes.
pub(super) fn record_size(record: &OwnedRecord) -> usize {
    let length = |part: &Option<Bytes>| part.as_ref().map_or(0, Bytes::len);
    let headers = record.headers.iter().map(|(name, value)| name.len() + value.len()).sum::<usize>();
    length(&record.key) + length(&record.value) + headers
}

/// The error for the first partition of a queue that has no leader, if there is one.
fn leaderless_error(image: &MetadataImage, queue: &QueueDefinition) -> Option<ApiError> {
    image.covered_topics(&queue.settings.topics).into_iter().find_map(|topic| {
        let leaderless = topic.partitions.iter().find(|partition| partition.leader_broker().is_none())?;
        Some(replica_lookup::redirect_to_leader(image, topic, leaderless))
    })
}

fn validate_receive(request: ReceiveRequest) -> Result<ReceiveRequest, ApiError> {
    let or_default = |given: usize, default: usize| if given == 0 { default } else { given };
    let max_records = or_default(request.max_records, DEFAULT_RECORDS);
    if max_records > MAX_RECORDS {
        let message = format!(
            "a worker can receive at most {MAX_RECORDS} records per request, but {max_records} were \
             requested"
        );
        return Err(ApiError::new(ErrorCode::InvalidRequest, message));
    }
    let lease = request.lease.map(validate_settings::lease_duration).transpose()?;
    Ok(ReceiveRequest {
        max_records,
        max_bytes: or_default(request.max_bytes, DEFAULT_BYTES).min(MAX_BYTES),
        lease,
        ..request
    })
}

/// The broker that leads the partition named in a lease.
fn lease_leader(image: &MetadataImage, queue: &QueueDefinition, lease: &str) -> Result<BrokerId, ApiError> {
    let lease: LeaseToken = lease.parse()?;
    let name = &lease.topic_partition.topic;
    let topic = image.topic(name).filter(|topic| queue.settings.topics.covers(&topic.name));
    let partition = topic.and_then(|topic| topic.partition(lease.topic_partition.partition));
    let partition = partition.ok_or_else(|| {
        ApiError::new(
            ErrorCode::UnknownLease,
            format!("queue {:?} does not read partition {}", queue.name.0, lease.topic_partition),
        )
    })?;
    partition.leader_broker().ok_or_else(|| {
        ApiError::new(ErrorCode::NoLeader, format!("partition {} has no leader", lease.topic_partition))
            .retry_after_ms(50)
    })
}

/// Merges the result of a retry into the current result. If an earlier attempt may have been applied, a later
/// error does not prove otherwise, so the outcome stays unknown.
fn merge_result(current: &mut Result<(), ApiError>, result: Result<(), ApiError>) {
    let is_uncertain = current.as_ref().is_err_and(|error| !error.definite());
    if result.is_ok() || !is_uncertain {
        *current = result;
    }
}

/// True if the error indicates a leader change that has happened or is in progress.
pub(super) fn is_leader_change(error: &ApiError) -> bool {
    use ErrorCode::{NoLeader, NotLeader, NotReady, NotReplica, ShuttingDown, Unavailable};
    matches!(error.code, NoLeader | NotLeader | NotReady | NotReplica | ShuttingDown | Unavailable)
}

/// Repeats a call to a partition's leader for a few seconds, as long as it definitely fails for lack of a leader.
pub(super) async fn repeat_during_leader_change<T, F: Future<Output = Result<T, ApiError>>>(
    deadline: Instant,
    call: impl Fn() -> F,
) -> Result<T, ApiError> {
    let retry_until = deadline.min(Instant::now() + LEADER_TIMEOUT);
    loop {
        match call().await {
            Err(error)
                if error.definite()
                    && is_leader_change(&error)
                    && Instant::now() + RETRY_BACKOFF < retry_until => {}
            result => return result,
        }
        tokio::time::sleep(RETRY_BACKOFF).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settle_request_size_is_limited() {
        let ack = |lease: &str| Settlement { lease: lease.to_owned(), outcome: RequestedSettlement::Done };
        let ranges = |count: usize| vec![ack("orders/3@0-9999:1f000000025e6c1a2b"); count];
        assert_eq!(check_size(&ranges(10)), Ok(()));
        assert_eq!(check_size(&ranges(11)).unwrap_err().code, ErrorCode::InvalidRequest);
        assert!(check_size(&vec![ack("no lease"); MAX_SETTLEMENTS + 1]).is_err());
    }

    #[test]
    fn unknown_outcome_is_kept_after_a_later_error() {
        let unknown = || Err(ApiError::new(ErrorCode::OutcomeUnknown, "outcome unknown"));
        let mut current = Err(not_leader_error());
        merge_result(&mut current, unknown());
        merge_result(&mut current, Err(not_leader_error()));
        assert!(!current.as_ref().unwrap_err().definite());
        merge_result(&mut current, Ok(()));
        assert_eq!(current, Ok(()));
    }
}
