//! Peer RPCs that forward queue requests to partition leaders, and their protobuf conversions.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use engine::queue::Ranges;
use prost::Message as _;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{BrokerId, Offset, PartitionIndex, TopicPartition};
use wire::record::OwnedRecord;
use wire::{internal, pb};

use crate::queues::{Mark, QueueQuestion, QueueWord, Queues, Waiting};
use crate::routes::relay::{ANSWER_WITHIN, damaged, encode};
use crate::{
    Attempt, EndpointReport, LeasedRecord, Outcome, Queue, QueueStanding, ReceiveRequest, Settlement,
};

pub(crate) const RECEIVE: u8 = 10;
pub(crate) const READY: u8 = 11;
pub(crate) const SETTLE: u8 = 12;
pub(crate) const STANDING: u8 = 13;
pub(crate) const SOON: u8 = 14;
pub(crate) const MARK: u8 = 15;

/// Handles a queue RPC from another broker.
pub(crate) async fn answer(api: &Queues, question: u8, body: Bytes) -> Result<Bytes, String> {
    let wrong = |error: prost::DecodeError| error.to_string();
    Ok(match question {
        RECEIVE => {
            let request = pb::ReceiveRequest::decode(body).map_err(wrong)?;
            let received = match queue(api, &request.queue) {
                Ok(queue) => api.receive_here(queue.id, &receive_in(request)).await,
                Err(error) => Err(error),
            };
            encode(received.map(|records| pb::ReceiveResponse {
                records: records.into_iter().map(pb::LeasedRecord::from).collect(),
            }))
        }
        READY => {
            let request = pb::ReceiveRequest::decode(body).map_err(wrong)?;
            let until = Instant::now() + Duration::from_millis(u64::from(request.wait_ms));
            match queue(api, &request.queue) {
                Ok(queue) => {
                    api.ready_here(queue.id, until).await;
                    encode(Ok(pb::ReceiveResponse::default()))
                }
                Err(error) => encode::<pb::ReceiveResponse>(Err(error)),
            }
        }
        SETTLE => {
            let request = pb::SettleRequest::decode(body).map_err(wrong)?;
            encode(match queue(api, &request.queue) {
                Ok(queue) => {
                    let settlements = request.settlements.into_iter().map(Settlement::try_from);
                    let settlements =
                        settlements.collect::<Result<Vec<_>, _>>().map_err(|error| error.to_string())?;
                    Ok(settled_out(api.settle_here(queue.id, settlements).await))
                }
                Err(error) => Err(error),
            })
        }
        STANDING => {
            let request = internal::QueueStandingRequest::decode(body).map_err(wrong)?;
            let of = TopicPartition { topic: request.topic, partition: PartitionIndex(request.partition) };
            let record = request.offset.map(|offset| (of, Offset(offset)));
            let question = QueueQuestion { record, with_done: request.with_done };
            encode(match queue(api, &request.queue) {
                Ok(queue) => Ok(word_out(api.queue_word(&queue, &question).await)),
                Err(error) => Err(error),
            })
        }
        SOON => {
            let request = internal::QueueSoonRequest::decode(body).map_err(wrong)?;
            encode(list_waiting(api, request).await)
        }
        _ => {
            let request = internal::QueueMarkRequest::decode(body).map_err(wrong)?;
            let of = TopicPartition { topic: request.topic, partition: PartitionIndex(request.partition) };
            let mark = request.seek.map_or(Mark::Done(request.done), Mark::Seek);
            encode(api.mark_here(&request.queue, &of, mark).await.map(|()| internal::QueueMarkResponse {}))
        }
    })
}

async fn list_waiting(
    api: &Queues,
    request: internal::QueueSoonRequest,
) -> Result<internal::QueueSoonResponse, ApiError> {
    let queue = queue(api, &request.queue)?;
    let limit = usize::try_from(request.limit).unwrap_or(usize::MAX);
    let soon = match request.failed_only {
        true => api.failed_scheduled_local(limit),
        false => api.soon_here(queue.id, (request.from_ms, request.offset), limit).await,
    };
    let record = |(due_ms, partition, offset): Waiting| internal::SoonRecord {
        due_ms,
        partition: partition.0,
        offset,
    };
    Ok(internal::QueueSoonResponse { records: soon.into_iter().map(record).collect() })
}

/// Looks up a queue by name. This broker's metadata may lag behind the caller's, so a miss is retriable.
fn queue(api: &Queues, name: &str) -> Result<Arc<Queue>, ApiError> {
    let known = api.queue_in(&api.parts().metadata.image(), name);
    known.ok_or_else(|| {
        ApiError::new(ErrorCode::NotReady, "the queue is not in this broker's metadata yet")
            .retry_after_ms(50)
    })
}

impl Queues {
    pub(crate) async fn ask_receive(
        &self,
        broker: BrokerId,
        request: &ReceiveRequest,
        deadline: Instant,
    ) -> Result<Vec<LeasedRecord>, ApiError> {
        let within = deadline.saturating_duration_since(Instant::now());
        let question = receive_out(request);
        let answer: pb::ReceiveResponse = self.ask_beside(broker, RECEIVE, &question, within).await?;
        answer.records.into_iter().map(|record| leased_in(record).ok_or_else(damaged)).collect()
    }

    pub(crate) async fn ask_ready(
        &self,
        broker: BrokerId,
        queue: &str,
        until: Instant,
    ) -> Result<(), ApiError> {
        let wait = until.saturating_duration_since(Instant::now());
        let wait_ms = u32::try_from(wait.as_millis()).unwrap_or(u32::MAX);
        let question =
            pb::ReceiveRequest { queue: queue.to_owned(), wait_ms, ..pb::ReceiveRequest::default() };
        let answer = self.ask_beside::<pb::ReceiveResponse>(broker, READY, &question, wait + ANSWER_WITHIN);
        answer.await.map(drop)
    }

    pub(crate) async fn ask_settle(
        &self,
        broker: BrokerId,
        queue: &str,
        settlements: Vec<Settlement>,
        deadline: Instant,
    ) -> Vec<Result<(), ApiError>> {
        let count = settlements.len();
        let settlements = settlements.into_iter().map(pb::Settlement::from).collect();
        let question = pb::SettleRequest { queue: queue.to_owned(), settlements };
        let within = deadline.saturating_duration_since(Instant::now());
        match self.ask_beside::<pb::SettleResponse>(broker, SETTLE, &question, within).await {
            Err(error) => vec![Err(error); count],
            Ok(answer) => {
                let mut results = vec![Ok(()); count];
                for refused in answer.refused {
                    let at = usize::try_from(refused.at).unwrap_or(usize::MAX);
                    let error = refused.error.map_or_else(damaged, ApiError::from);
                    results.get_mut(at).into_iter().for_each(|result| *result = Err(error.clone()));
                }
                results
            }
        }
    }

    pub(crate) async fn ask_queue_word(
        &self,
        broker: BrokerId,
        queue: &str,
        question: &QueueQuestion,
        deadline: Instant,
    ) -> Result<QueueWord, ApiError> {
        let (of, offset) = question.record.clone().unzip();
        let of = of.unwrap_or(TopicPartition { topic: String::new(), partition: PartitionIndex(0) });
        let question = internal::QueueStandingRequest {
            queue: queue.to_owned(),
            topic: of.topic,
            partition: of.partition.0,
            offset: offset.map(|offset| offset.0),
            with_done: question.with_done,
        };
        self.ask(broker, STANDING, &question, deadline).await.map(word_in)
    }

    pub(crate) async fn ask_soon(
        &self,
        broker: BrokerId,
        queue: &str,
        ((from_ms, offset), limit): ((i64, u64), usize),
        failed_only: bool,
        deadline: Instant,
    ) -> Result<Vec<Waiting>, ApiError> {
        let limit = u32::try_from(limit).unwrap_or(u32::MAX);
        let question =
            internal::QueueSoonRequest { queue: queue.to_owned(), from_ms, offset, limit, failed_only };
        let answer: internal::QueueSoonResponse = self.ask(broker, SOON, &question, deadline).await?;
        let one =
            |record: internal::SoonRecord| (record.due_ms, PartitionIndex(record.partition), record.offset);
        Ok(answer.records.into_iter().map(one).collect())
    }

    pub(crate) async fn ask_mark(
        &self,
        broker: BrokerId,
        (queue, of): (&str, &TopicPartition),
        mark: Mark,
        deadline: Instant,
    ) -> Result<(), ApiError> {
        let (seek, done) = match mark {
            Mark::Seek(to) => (Some(to), Vec::new()),
            Mark::Done(offsets) => (None, offsets),
        };
        let (queue, topic) = (queue.to_owned(), of.topic.clone());
        let question = internal::QueueMarkRequest { queue, topic, partition: of.partition.0, seek, done };
        self.ask::<internal::QueueMarkResponse>(broker, MARK, &question, deadline).await.map(drop)
    }
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

fn millis_32(time: Duration) -> u32 {
    u32::try_from(time.as_millis()).unwrap_or(u32::MAX)
}

fn receive_out(request: &ReceiveRequest) -> pb::ReceiveRequest {
    pb::ReceiveRequest {
        queue: request.queue.clone(),
        max_records: u32::try_from(request.max_records).unwrap_or(u32::MAX),
        max_bytes: u32::try_from(request.max_bytes).unwrap_or(u32::MAX),
        lease_ms: request.lease.map_or(0, millis_32),
        wait_ms: millis_32(request.wait),
        in_order: request.in_order,
    }
}

fn receive_in(request: pb::ReceiveRequest) -> ReceiveRequest {
    let time = |ms: u32| Duration::from_millis(u64::from(ms));
    ReceiveRequest {
        queue: request.queue,
        max_records: usize::try_from(request.max_records).unwrap_or(usize::MAX),
        max_bytes: usize::try_from(request.max_bytes).unwrap_or(usize::MAX),
        lease: (request.lease_ms > 0).then(|| time(request.lease_ms)),
        wait: time(request.wait_ms),
        in_order: request.in_order,
    }
}

impl From<LeasedRecord> for pb::LeasedRecord {
    fn from(leased: LeasedRecord) -> Self {
        let OwnedRecord { offset, timestamp_ms, key, value, headers } = Arc::unwrap_or_clone(leased.record);
        let record = pb::Record { key, value, timestamp_ms, ..pb::Record::default() }.with_headers(headers);
        Self {
            topic: leased.topic,
            partition: leased.partition.0,
            record: Some(pb::StoredRecord { offset: offset.0, record: Some(record) }),
            lease: leased.lease,
            attempt: leased.attempt,
            lease_until_ms: leased.lease_until_ms,
        }
    }
}

fn leased_in(leased: pb::LeasedRecord) -> Option<LeasedRecord> {
    let stored = leased.record?;
    let mut record = stored.record?;
    let headers = record.take_headers();
    let pb::Record { key, value, timestamp_ms, .. } = record;
    let record = OwnedRecord { offset: Offset(stored.offset), timestamp_ms, key, value, headers };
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
        use pb::settlement::Outcome as Out;
        let outcome = match settlement.outcome {
            Outcome::Done => Out::Done(true),
            Outcome::Release(after) => Out::ReleaseAfterMs(millis(after)),
            Outcome::Failed(reason) => Out::Failed(reason),
            Outcome::Extend(by) => Out::ExtendMs(millis_32(by)),
            Outcome::Rejected(reason) => Out::Rejected(reason),
        };
        Self { lease: settlement.lease, outcome: Some(outcome) }
    }
}

impl TryFrom<pb::Settlement> for Settlement {
    type Error = ApiError;

    fn try_from(settlement: pb::Settlement) -> Result<Self, ApiError> {
        use pb::settlement::Outcome as Out;
        let outcome = match settlement.outcome {
            Some(Out::Done(true)) => Outcome::Done,
            Some(Out::ReleaseAfterMs(ms)) => Outcome::Release(Duration::from_millis(ms)),
            Some(Out::Failed(reason)) => Outcome::Failed(reason),
            Some(Out::ExtendMs(ms)) => Outcome::Extend(Duration::from_millis(u64::from(ms))),
            Some(Out::Rejected(reason)) => Outcome::Rejected(reason),
            Some(Out::Done(false)) | None => {
                return Err(ApiError::new(ErrorCode::InvalidRequest, "the settlement has no outcome")
                    .hint("set one of done, release_after_ms, failed, extend_ms, rejected"));
            }
        };
        Ok(Self { lease: settlement.lease, outcome })
    }
}

/// Converts settlement results to a response, which lists only the rejected settlements.
fn settled_out(results: Vec<Result<(), ApiError>>) -> pb::SettleResponse {
    let refused = (0..).zip(results).filter_map(|(at, result)| {
        result.err().map(|error| pb::SettleError { at, error: Some(error.into()) })
    });
    pb::SettleResponse { refused: refused.collect() }
}

impl From<EndpointReport> for pb::EndpointState {
    fn from(report: EndpointReport) -> Self {
        Self {
            circuit: if report.is_open { "open" } else { "closed" }.to_owned(),
            in_flight: report.in_flight,
            window: report.window,
            attempts: report.attempts.into_iter().map(pb::DeliveryAttempt::from).collect(),
            delivered: report.delivered,
            failed: report.failed,
            pause_ms: report.pause_ms,
            open_since_ms: report.open_since_ms.unwrap_or_default(),
            last_fault: report.last_fault,
            silent_since_ms: report.silent_since_ms.unwrap_or_default(),
        }
    }
}

impl From<Attempt> for pb::DeliveryAttempt {
    fn from(attempt: Attempt) -> Self {
        let Attempt { time_ms, id, status, took_ms, error, fault, answer } = attempt;
        Self { time_ms, id, status: u32::from(status), took_ms, error, fault, answer }
    }
}

fn report_in(state: pb::EndpointState) -> EndpointReport {
    let attempt = |attempt: pb::DeliveryAttempt| Attempt {
        time_ms: attempt.time_ms,
        id: attempt.id,
        status: u16::try_from(attempt.status).unwrap_or(u16::MAX),
        took_ms: attempt.took_ms,
        error: attempt.error,
        fault: attempt.fault,
        answer: attempt.answer,
    };
    EndpointReport {
        is_open: state.circuit == "open",
        in_flight: state.in_flight,
        window: state.window,
        attempts: state.attempts.into_iter().map(attempt).collect(),
        delivered: state.delivered,
        failed: state.failed,
        pause_ms: state.pause_ms,
        open_since_ms: Some(state.open_since_ms).filter(|ms| *ms != 0),
        last_fault: state.last_fault,
        silent_since_ms: Some(state.silent_since_ms).filter(|ms| *ms != 0),
    }
}

fn word_out(word: QueueWord) -> internal::QueueStandingResponse {
    let partition =
        |(of, (standing, done)): (TopicPartition, (QueueStanding, Ranges))| internal::QueueStanding {
            topic: of.topic,
            partition: of.partition.0,
            floor: standing.floor,
            high_watermark: standing.high_watermark,
            open: standing.open,
            leased: standing.leased,
            waiting: standing.waiting,
            has_begun: standing.has_begun,
            lost: standing.lost,
            lost_ms: standing.lost_ms,
            done: done.iter().flat_map(|(first, end)| [first, end]).collect(),
        };
    let (attempts, text, until_ms) = word.record.unwrap_or_default();
    internal::QueueStandingResponse {
        partitions: word.partitions.into_iter().map(partition).collect(),
        endpoint: word
            .endpoint
            .map(|report| pb::EndpointState::from(report).encode_to_vec().into())
            .unwrap_or_default(),
        dead: word.dead,
        attempts,
        word: text,
        until_ms: until_ms.unwrap_or_default(),
    }
}

fn word_in(answer: internal::QueueStandingResponse) -> QueueWord {
    let partition = |partition: internal::QueueStanding| {
        let standing = QueueStanding {
            floor: partition.floor,
            high_watermark: partition.high_watermark,
            open: partition.open,
            leased: partition.leased,
            waiting: partition.waiting,
            oldest_ms: 0,
            lost: partition.lost,
            lost_ms: partition.lost_ms,
            has_begun: partition.has_begun,
        };
        let (pairs, _) = partition.done.as_chunks::<2>();
        let done = pairs.iter().map(|[first, end]| (*first, *end)).collect();
        let of = TopicPartition { topic: partition.topic, partition: PartitionIndex(partition.partition) };
        (of, (standing, done))
    };
    let endpoint =
        (!answer.endpoint.is_empty()).then(|| pb::EndpointState::decode(answer.endpoint).ok()).flatten();
    let until_ms = (answer.until_ms != 0).then_some(answer.until_ms);
    QueueWord {
        partitions: answer.partitions.into_iter().map(partition).collect::<BTreeMap<_, _>>(),
        endpoint: endpoint.map(report_in),
        dead: answer.dead,
        record: (!answer.word.is_empty()).then_some((answer.attempts, answer.word, until_ms)),
    }
}
