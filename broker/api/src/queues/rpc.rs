//! Peer RPCs that forward queue requests to partition leaders, and their protobuf conversions.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use engine::queue::{OffsetRanges, RecordRetryState};
use prost::Message as _;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::collect_map::CollectMap;
use wire::error_code::ErrorCode;
use wire::ids::{BrokerId, Offset, PartitionIndex, TopicPartition};
use wire::worker_status::WorkerStatus;
use wire::{internal, pb};

use super::ReceiveResponse;
use crate::duration::{millis, millis_u32};
use crate::queues::share::KnownMembers;
use crate::queues::{
    AdminAckStateChange, DelayedRecordDueEntry, LeaderQueueReport, QueueLayer, QueueMember,
    QueueReportOptions, UnfinishedRecords,
};
use crate::records::rpc::stored_record_from_proto;
use crate::routing::peer_rpc::{
    PEER_RPC_TIMEOUT, PeerHandlers, PeerMethod, malformed_request, malformed_response,
};
use crate::{
    LeasedRecord, QueueDefinition, QueuePartitionStatus, ReceiveRequest, RequestedSettlement, Settlement,
    WebhookAttempt, WebhookHealthReport,
};

const RECEIVE: PeerMethod<pb::ReceiveRequest, pb::ReceiveResponse> = PeerMethod::transfer(10);
/// Responds without records once records are available.
const WAIT_READY: PeerMethod<pb::ReceiveRequest, pb::ReceiveResponse> = PeerMethod::bulk(11);
const SETTLE: PeerMethod<pb::SettleRequest, pb::SettleResponse> = PeerMethod::bulk(12);
const STATUS: PeerMethod<internal::QueueStandingRequest, QueueStatusResponse> = PeerMethod::control(13);
const LIST_DELAYED: PeerMethod<internal::QueueSoonRequest, internal::QueueSoonResponse> =
    PeerMethod::control(14);
const UPDATE_ACKS: PeerMethod<internal::QueueMarkRequest, internal::QueueMarkResponse> =
    PeerMethod::control(15);
const LIST_MEMBERS: PeerMethod<pb::ListQueueMembersRequest, KnownMembersResponse> = PeerMethod::control(76);

/// Requires a broker that supports feature level 15.
const RECEIVE_WITH_STATUS: PeerMethod<WorkerReceiveRequest, WorkerReceiveResponse> = PeerMethod::transfer(78);

#[derive(Clone, prost::Message)]
struct WorkerReceiveRequest {
    #[prost(message, required, tag = "1")]
    request: pb::ReceiveRequest,
    /// The text of a [`WorkerStatus`].
    #[prost(string, tag = "2")]
    status: String,
}

#[derive(Clone, prost::Message)]
struct WorkerReceiveResponse {
    #[prost(message, repeated, tag = "1")]
    records: Vec<pb::LeasedRecord>,
    #[prost(uint32, optional, tag = "2")]
    isolate_ms: Option<u32>,
}

/// The response to `STATUS`. Older brokers send and read it as an [`internal::QueueStandingResponse`].
#[derive(Clone, prost::Message)]
struct QueueStatusResponse {
    #[prost(message, repeated, tag = "1")]
    partitions: Vec<internal::QueueStanding>,
    #[prost(bytes = "bytes", tag = "2")]
    endpoint: Bytes,
    #[prost(uint64, tag = "3")]
    dead: u64,
    #[prost(uint32, tag = "4")]
    attempts: u32,
    #[prost(string, tag = "5")]
    word: String,
    #[prost(int64, tag = "6")]
    until_ms: i64,
    #[prost(bool, tag = "7")]
    is_rate_limited: bool,
}

/// The response to `LIST_MEMBERS`. Older brokers send and read it as a [`pb::ListQueueMembersResponse`].
#[derive(Clone, prost::Message)]
struct KnownMembersResponse {
    #[prost(message, repeated, tag = "1")]
    members: Vec<pb::QueueMember>,
    #[prost(bool, tag = "2")]
    may_be_incomplete: bool,
    #[prost(int32, tag = "3")]
    group_epoch: i32,
}

pub(crate) fn register(handlers: &mut PeerHandlers<Arc<QueueLayer>>) {
    super::ack_copy::register(handlers);
    super::delayed_jobs::register(handlers);
    super::job_actions::register(handlers);
    super::job_listing::register(handlers);
    super::rate_coordinator::register(handlers);
    handlers.add(RECEIVE_WITH_STATUS, |api, WorkerReceiveRequest { request, status }| async move {
        let queue = find_queue(&api, &request.queue)?;
        let ReceiveResponse { records, isolate_ms } =
            api.receive_from_task(queue.id, &receive_from_proto(request), Some(status.parse()?)).await?;
        Ok(WorkerReceiveResponse {
            records: records.into_iter().map(pb::LeasedRecord::from).collect(),
            isolate_ms,
        })
    });
    handlers.add(RECEIVE, |api, request| async move {
        let queue = find_queue(&api, &request.queue)?;
        let records = api.receive_local(queue.id, &receive_from_proto(request)).await?;
        Ok(pb::ReceiveResponse { records: records.into_iter().map(pb::LeasedRecord::from).collect() })
    });
    handlers.add(WAIT_READY, |api, request| async move {
        let until = Instant::now() + Duration::from_millis(u64::from(request.wait_ms));
        api.wait_ready_local(find_queue(&api, &request.queue)?.id, until).await;
        Ok(pb::ReceiveResponse::default())
    });
    handlers.add(SETTLE, |api, request| async move {
        let queue = find_queue(&api, &request.queue)?;
        let settlements = request.settlements.into_iter().map(Settlement::try_from);
        let settlements = settlements.collect::<Result<Vec<_>, _>>().map_err(malformed_request)?;
        Ok(pb::SettleResponse::from(api.settle_local(queue.id, settlements).await))
    });
    handlers.add(STATUS, |api, request| async move {
        let queue = find_queue(&api, &request.queue)?;
        let tp = TopicPartition { topic: request.topic, partition: PartitionIndex(request.partition) };
        let query = QueueReportOptions {
            record: request.offset.map(|offset| (tp, Offset(offset))),
            with_acked: request.with_done,
            with_unfinished: request.with_unfinished,
        };
        Ok(report_to_proto(api.local_queue_report(&queue, &query).await))
    });
    handlers.add(LIST_DELAYED, |api, request| async move {
        let queue = find_queue(&api, &request.queue)?;
        let limit = usize::try_from(request.limit).unwrap_or(usize::MAX);
        let entries = match request.failed_only {
            true => api.failed_scheduled_local(limit),
            false => api.list_delayed_local(queue.id, (request.from_ms, request.offset), limit).await,
        };
        let record = |(due_ms, partition, offset): DelayedRecordDueEntry| internal::SoonRecord {
            due_ms,
            partition: partition.0,
            offset,
        };
        Ok(internal::QueueSoonResponse { records: entries.into_iter().map(record).collect() })
    });
    handlers.add(UPDATE_ACKS, |api, request| async move {
        let tp = TopicPartition { topic: request.topic, partition: PartitionIndex(request.partition) };
        let unfinished = pb::UnfinishedRecords::decode(request.unfinished).map_err(malformed_request)?;
        let update = match request.seek {
            Some(offset) => AdminAckStateChange::Seek(offset, unfinished.into()),
            None => AdminAckStateChange::Ack(request.done),
        };
        api.update_acks_local(&request.queue, &tp, update).await?;
        Ok(internal::QueueMarkResponse {})
    });
    handlers.add(LIST_MEMBERS, |api, request| async move {
        let KnownMembers { members, may_be_incomplete, group_epoch } = api.queue_members_local(&request.name);
        let members = members.into_iter().map(pb::QueueMember::from).collect();
        Ok(KnownMembersResponse { members, may_be_incomplete, group_epoch })
    });
}

/// Looks up a queue by name. This broker's metadata may lag behind the caller's, so a miss is retriable.
fn find_queue(api: &QueueLayer, name: &str) -> Result<Arc<QueueDefinition>, ApiError> {
    let queue = api.find_queue(&api.access.deps().metadata.image(), name);
    queue.ok_or_else(|| {
        ApiError::new(ErrorCode::NotReady, "the queue is not in this broker's metadata yet")
            .retry_after_ms(50)
    })
}

impl QueueLayer {
    pub(crate) async fn receive_remote(
        &self,
        broker: BrokerId,
        request: &ReceiveRequest,
        worker: Option<WorkerStatus>,
        deadline: Instant,
    ) -> Result<ReceiveResponse, ApiError> {
        let timeout = deadline.saturating_duration_since(Instant::now());
        let request = receive_to_proto(request);
        let (records, isolate_ms) = match worker {
            Some(status) => {
                let message = WorkerReceiveRequest { request, status: status.to_string() };
                let response = self
                    .routing
                    .call_peer_with_timeout(broker, RECEIVE_WITH_STATUS, &message, timeout)
                    .await?;
                (response.records, response.isolate_ms)
            }
            None => {
                (self.routing.call_peer_with_timeout(broker, RECEIVE, &request, timeout).await?.records, None)
            }
        };
        let records: Option<_> = records.into_iter().map(leased_from_proto).collect();
        Ok(ReceiveResponse { records: records.ok_or_else(malformed_response)?, isolate_ms })
    }

    pub(crate) async fn wait_ready_remote(
        &self,
        broker: BrokerId,
        queue: &str,
        until: Instant,
    ) -> Result<(), ApiError> {
        let wait = until.saturating_duration_since(Instant::now());
        let wait_ms = millis_u32(wait);
        let message =
            pb::ReceiveRequest { queue: queue.to_owned(), wait_ms, ..pb::ReceiveRequest::default() };
        let response =
            self.routing.call_peer_with_timeout(broker, WAIT_READY, &message, wait + PEER_RPC_TIMEOUT);
        response.await.map(drop)
    }

    pub(crate) async fn settle_remote(
        &self,
        broker: BrokerId,
        queue: &str,
        settlements: Vec<Settlement>,
        deadline: Instant,
    ) -> Vec<Result<(), ApiError>> {
        let count = settlements.len();
        let settlements = settlements.into_iter().map(pb::Settlement::from).collect();
        let message = pb::SettleRequest { queue: queue.to_owned(), settlements };
        let timeout = deadline.saturating_duration_since(Instant::now());
        match self.routing.call_peer_with_timeout(broker, SETTLE, &message, timeout).await {
            Err(error) => vec![Err(error); count],
            Ok(response) => {
                let mut results = vec![Ok(()); count];
                for rejected in response.refused {
                    let index = usize::try_from(rejected.at).unwrap_or(usize::MAX);
                    let error = rejected.error.map_or_else(malformed_response, ApiError::from);
                    results.get_mut(index).into_iter().for_each(|result| *result = Err(error.clone()));
                }
                results
            }
        }
    }

    pub(crate) async fn remote_queue_report(
        &self,
        broker: BrokerId,
        queue: &str,
        query: &QueueReportOptions,
        deadline: Instant,
    ) -> Result<LeaderQueueReport, ApiError> {
        let (tp, offset) = query.record.clone().unzip();
        let tp = tp.unwrap_or(TopicPartition { topic: String::new(), partition: PartitionIndex(0) });
        let message = internal::QueueStandingRequest {
            queue: queue.to_owned(),
            topic: tp.topic,
            partition: tp.partition.0,
            offset: offset.map(|offset| offset.0),
            with_done: query.with_acked,
            with_unfinished: query.with_unfinished,
        };
        self.routing.call_peer(broker, STATUS, &message, deadline).await.map(report_from_proto)
    }

    pub(crate) async fn queue_members_remote(
        &self,
        broker: BrokerId,
        queue: &str,
        deadline: Instant,
    ) -> Result<KnownMembers, ApiError> {
        let request = pb::ListQueueMembersRequest { name: queue.to_owned() };
        let response = self.routing.call_peer(broker, LIST_MEMBERS, &request, deadline).await?;
        let from_proto = |pb::QueueMember { member_id: id, client_id, host, rack, epoch, topics }| {
            QueueMember { id, client_id, host, rack, epoch, topics }
        };
        let members = response.members.into_iter().map(from_proto).collect();
        Ok(KnownMembers {
            members,
            may_be_incomplete: response.may_be_incomplete,
            group_epoch: response.group_epoch,
        })
    }

    pub(crate) async fn list_delayed_remote(
        &self,
        broker: BrokerId,
        queue: &str,
        (from_ms, offset): (i64, u64),
        limit: usize,
        failed_only: bool,
        deadline: Instant,
    ) -> Result<Vec<DelayedRecordDueEntry>, ApiError> {
        let limit = u32::try_from(limit).unwrap_or(u32::MAX);
        let message =
            internal::QueueSoonRequest { queue: queue.to_owned(), from_ms, offset, limit, failed_only };
        let response = self.routing.call_peer(broker, LIST_DELAYED, &message, deadline).await?;
        let to_entry =
            |record: internal::SoonRecord| (record.due_ms, PartitionIndex(record.partition), record.offset);
        Ok(response.records.into_iter().map(to_entry).collect())
    }

    pub(crate) async fn update_acks_remote(
        &self,
        broker: BrokerId,
        queue: &str,
        tp: &TopicPartition,
        update: AdminAckStateChange,
        deadline: Instant,
    ) -> Result<(), ApiError> {
        let (seek, done, unfinished) = match update {
            AdminAckStateChange::Seek(offset, unfinished) => (
                Some(offset),
                Vec::new(),
                Bytes::from(pb::UnfinishedRecords::from(unfinished).encode_to_vec()),
            ),
            AdminAckStateChange::Ack(offsets) => (None, offsets, Bytes::new()),
        };
        let (queue, topic) = (queue.to_owned(), tp.topic.clone());
        let message =
            internal::QueueMarkRequest { queue, topic, partition: tp.partition.0, seek, done, unfinished };
        self.routing.call_peer(broker, UPDATE_ACKS, &message, deadline).await.map(drop)
    }
}

fn receive_to_proto(request: &ReceiveRequest) -> pb::ReceiveRequest {
    pb::ReceiveRequest {
        queue: request.queue.clone(),
        max_records: u32::try_from(request.max_records).unwrap_or(u32::MAX),
        max_bytes: u32::try_from(request.max_bytes).unwrap_or(u32::MAX),
        lease_ms: request.lease.map_or(0, millis_u32),
        wait_ms: millis_u32(request.wait),
        in_order: request.in_order,
    }
}

fn receive_from_proto(request: pb::ReceiveRequest) -> ReceiveRequest {
    let duration = |ms: u32| Duration::from_millis(u64::from(ms));
    ReceiveRequest {
        queue: request.queue,
        max_records: usize::try_from(request.max_records).unwrap_or(usize::MAX),
        max_bytes: usize::try_from(request.max_bytes).unwrap_or(usize::MAX),
        lease: (request.lease_ms > 0).then(|| duration(request.lease_ms)),
        wait: duration(request.wait_ms),
        in_order: request.in_order,
    }
}

impl From<UnfinishedRecords> for pb::UnfinishedRecords {
    fn from(UnfinishedRecords { retries, expired_end }: UnfinishedRecords) -> Self {
        let retries = retries.into_iter().map(|(offset, retry)| {
            let RecordRetryState { attempts, failures, due_ms, rejected } = retry;
            pb::RecordRetry { offset, attempts, failures, due_ms, rejected }
        });
        Self { retries: retries.collect(), expired_end }
    }
}

impl From<pb::UnfinishedRecords> for UnfinishedRecords {
    fn from(pb::UnfinishedRecords { retries, expired_end }: pb::UnfinishedRecords) -> Self {
        let convert = |pb::RecordRetry { offset, attempts, failures, due_ms, rejected }| {
            // The dispatcher increments the counters.
            let [attempts, failures] = [attempts, failures].map(|count: u32| count.min(u32::MAX / 2));
            (offset, RecordRetryState { attempts, failures, due_ms: due_ms.max(0), rejected })
        };
        Self { retries: retries.into_iter().map(convert).collect(), expired_end }
    }
}

impl From<QueueMember> for pb::QueueMember {
    fn from(QueueMember { id: member_id, client_id, host, rack, epoch, topics }: QueueMember) -> Self {
        Self { member_id, client_id, host, rack, epoch, topics }
    }
}

impl From<LeasedRecord> for pb::LeasedRecord {
    fn from(leased: LeasedRecord) -> Self {
        Self {
            topic: leased.topic,
            partition: leased.partition.0,
            record: Some(pb::StoredRecord::from(Arc::unwrap_or_clone(leased.record))),
            lease: leased.lease,
            attempt: leased.attempt,
            lease_until_ms: leased.lease_until_ms,
        }
    }
}

fn leased_from_proto(leased: pb::LeasedRecord) -> Option<LeasedRecord> {
    let record = stored_record_from_proto(leased.record.filter(|stored| stored.record.is_some())?);
    Some(LeasedRecord {
        topic: leased.topic,
        partition: PartitionIndex(leased.partition),
        record: Arc::new(record),
        lease: leased.lease,
        failures: 0,
        attempt: leased.attempt,
        lease_until_ms: leased.lease_until_ms,
    })
}

impl From<Settlement> for pb::Settlement {
    fn from(settlement: Settlement) -> Self {
        use pb::settlement::Outcome as WireOutcome;
        let outcome = match settlement.outcome {
            RequestedSettlement::Done => WireOutcome::Done(true),
            RequestedSettlement::Release(after) => WireOutcome::ReleaseAfterMs(millis(after)),
            RequestedSettlement::Failed(reason) => WireOutcome::Failed(reason),
            RequestedSettlement::Extend(extension) => WireOutcome::ExtendMs(millis_u32(extension)),
            RequestedSettlement::Rejected(reason) => WireOutcome::Rejected(reason),
        };
        Self { lease: settlement.lease, outcome: Some(outcome) }
    }
}

impl TryFrom<pb::Settlement> for Settlement {
    type Error = ApiError;

    fn try_from(settlement: pb::Settlement) -> Result<Self, ApiError> {
        use pb::settlement::Outcome as WireOutcome;
        let outcome = match settlement.outcome {
            Some(WireOutcome::Done(true)) => RequestedSettlement::Done,
            Some(WireOutcome::ReleaseAfterMs(ms)) => RequestedSettlement::Release(Duration::from_millis(ms)),
            Some(WireOutcome::Failed(reason)) => RequestedSettlement::Failed(reason),
            Some(WireOutcome::ExtendMs(ms)) => {
                RequestedSettlement::Extend(Duration::from_millis(u64::from(ms)))
            }
            Some(WireOutcome::Rejected(reason)) => RequestedSettlement::Rejected(reason),
            Some(WireOutcome::Done(false)) | None => {
                return Err(ApiError::new(
                    ErrorCode::InvalidRequest,
                    "the request does not specify what to do with the lease",
                )
                .hint("set one of the fields done, release_after_ms, failed, extend_ms, rejected"));
            }
        };
        Ok(Self { lease: settlement.lease, outcome })
    }
}

impl From<WebhookHealthReport> for pb::EndpointState {
    fn from(report: WebhookHealthReport) -> Self {
        Self {
            circuit: if report.is_circuit_open { "open" } else { "closed" }.to_owned(),
            in_flight: report.in_flight,
            window: report.window,
            attempts: report.attempts.into_iter().map(pb::DeliveryAttempt::from).collect(),
            delivered: report.delivered,
            failed: report.failed,
            pause_ms: report.pause_ms,
            open_since_ms: report.open_since_ms.unwrap_or_default(),
            last_fault: report.last_fault,
            silent_since_ms: report.unreachable_since_ms.unwrap_or_default(),
        }
    }
}

impl From<WebhookAttempt> for pb::DeliveryAttempt {
    fn from(attempt: WebhookAttempt) -> Self {
        let WebhookAttempt { time_ms, id, status, took_ms, error, fault, response_body: response } = attempt;
        Self { time_ms, id, status: u32::from(status), took_ms, error, fault, answer: response }
    }
}

fn endpoint_from_proto(state: pb::EndpointState) -> WebhookHealthReport {
    let attempt = |attempt: pb::DeliveryAttempt| WebhookAttempt {
        time_ms: attempt.time_ms,
        id: attempt.id,
        status: u16::try_from(attempt.status).unwrap_or(u16::MAX),
        took_ms: attempt.took_ms,
        error: attempt.error,
        fault: attempt.fault,
        response_body: attempt.answer,
    };
    WebhookHealthReport {
        is_circuit_open: state.circuit == "open",
        in_flight: state.in_flight,
        window: state.window,
        attempts: state.attempts.into_iter().map(attempt).collect(),
        delivered: state.delivered,
        failed: state.failed,
        pause_ms: state.pause_ms,
        open_since_ms: Some(state.open_since_ms).filter(|ms| *ms != 0),
        last_fault: state.last_fault,
        unreachable_since_ms: Some(state.silent_since_ms).filter(|ms| *ms != 0),
    }
}

fn report_to_proto(report: LeaderQueueReport) -> QueueStatusResponse {
    let partition = |(tp, (status, done)): (TopicPartition, (QueuePartitionStatus, OffsetRanges))| {
        internal::QueueStanding {
            unfinished: report
                .unfinished
                .get(&tp)
                .map(|records| Bytes::from(pb::UnfinishedRecords::from(records.clone()).encode_to_vec()))
                .unwrap_or_default(),
            topic: tp.topic,
            partition: tp.partition.0,
            floor: status.floor,
            high_watermark: status.last_stable_offset,
            open: status.backlog,
            leased: status.leased,
            waiting: status.waiting,
            has_begun: status.is_initialized,
            lost: status.lost,
            lost_ms: status.lost_ms,
            suspects: status.suspects,
            memory_limited: status.memory_limited,
            has_idle_workers: status.has_idle_workers,
            blocked: status.blocking.map_or(0, |record| record.blocked),
            blocking_offset: status.blocking.map_or(0, |record| record.offset),
            done: done.iter().flat_map(|(first, end)| [first, end]).collect(),
        }
    };
    let (attempts, text, until_ms) = report.record.unwrap_or_default();
    QueueStatusResponse {
        is_rate_limited: report.partitions.values().any(|(status, _)| status.is_rate_limited),
        partitions: report.partitions.into_iter().map(partition).collect(),
        endpoint: report
            .endpoint
            .map(|report| pb::EndpointState::from(report).encode_to_vec().into())
            .unwrap_or_default(),
        dead: report.dead_lettered,
        attempts,
        word: text,
        until_ms: until_ms.unwrap_or_default(),
    }
}

fn report_from_proto(response: QueueStatusResponse) -> LeaderQueueReport {
    let mut unfinished = BTreeMap::new();
    let partition = |partition: internal::QueueStanding| {
        let status = QueuePartitionStatus {
            floor: partition.floor,
            last_stable_offset: partition.high_watermark,
            backlog: partition.open,
            leased: partition.leased,
            waiting: partition.waiting,
            oldest_ms: 0,
            lost: partition.lost,
            lost_ms: partition.lost_ms,
            suspects: partition.suspects,
            memory_limited: partition.memory_limited,
            has_idle_workers: partition.has_idle_workers,
            is_rate_limited: response.is_rate_limited,
            is_initialized: partition.has_begun,
            blocking: Some(engine::queue::BlockingRecord {
                offset: partition.blocking_offset,
                blocked: partition.blocked,
            })
            .filter(|record| record.blocked > 0),
        };
        let (pairs, _) = partition.done.as_chunks::<2>();
        let done = pairs.iter().map(|[first, end]| (*first, *end)).collect();
        let tp = TopicPartition { topic: partition.topic, partition: PartitionIndex(partition.partition) };
        unfinished.insert(
            tp.clone(),
            pb::UnfinishedRecords::decode(partition.unfinished)
                .map(UnfinishedRecords::from)
                .unwrap_or_default(),
        );
        (tp, (status, done))
    };
    let endpoint =
        (!response.endpoint.is_empty()).then(|| pb::EndpointState::decode(response.endpoint).ok()).flatten();
    let until_ms = (response.until_ms != 0).then_some(response.until_ms);
    LeaderQueueReport {
        partitions: response.partitions.into_iter().map(partition).collect_map(),
        unfinished,
        endpoint: endpoint.map(endpoint_from_proto),
        dead_lettered: response.dead,
        discarded: 0,
        record: (!response.word.is_empty()).then_some((response.attempts, response.word, until_ms)),
    }
}
