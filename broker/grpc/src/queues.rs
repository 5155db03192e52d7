//! The `altair.v1.Queues` service: work queues, webhook subscriptions, dead letters and delayed records.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::time::Duration;

use futures::Stream;
use tokio::time::Instant;
use tonic::{Request, Response, Status};
use wire::api_error::ApiError;
use wire::ids::Offset;
use wire::pb;
use wire::pb::queues_server::Queues;

use super::calls::calls;
use super::context::context;
use super::convert::{place, queues};
use super::limits::Crowded;
use super::with_workers::Tray;
use api::{
    Api, ListQueuesRequest, METADATA_DEADLINE, NamedQueue, PauseQueueRequest, QueuePartition, ReceiveRequest,
    RequestContext, RotateSecretRequest, ScheduledQuery, SettleRequest, Settlement,
};

/// Maximum time that one receive request may wait for records.
const WAIT_MAX: Duration = Duration::from_secs(60);
/// Maximum receive wait on a connection with many in-flight requests, so that long polls do not use up its
/// request slots.
const CROWDED_WAIT_MAX: Duration = Duration::from_secs(1);
/// How long a stream waits for records before it checks whether the broker is shutting down.
const STREAM_WAIT: Duration = Duration::from_secs(5);
/// A worker at its record limit may settle its records through another broker. The stream checks for that
/// after this delay, which doubles up to `MAX_PROGRESS_POLL_INTERVAL`.
const LOOK_AFTER: Duration = Duration::from_millis(100);
const LOOK_MAX: Duration = Duration::from_secs(5);
/// Timeout for requests to partition leaders, in addition to any long-poll wait.
const ASK_WITHIN: Duration = Duration::from_secs(10);
/// Timeout for an endpoint test. It covers the longest configurable endpoint timeout and is below the
/// frontend's limit for all RPCs.
const TEST_WITHIN: Duration = Duration::from_secs(140);
/// Timeout for redriving dead letters to their original topics.
const LETTERS_WITHIN: Duration = Duration::from_secs(60);

/// The response stream of `ReceiveStream`.
type Records = Pin<Box<dyn Stream<Item = Result<pb::ReceiveResponse, Status>> + Send>>;

calls! {
    Queues, |api, context|

    create_queue(pb::CreateQueueRequest { name, settings, dry_run })
        -> pb::QueueDescription within METADATA_DEADLINE {
        queues::described(api.create_queue(&context, queues::put(name, settings, dry_run)).await?)
    }
    update_queue(pb::UpdateQueueRequest { name, settings, dry_run })
        -> pb::QueueDescription within METADATA_DEADLINE {
        queues::described(api.update_queue(&context, queues::put(name, settings, dry_run)).await?)
    }
    delete_queue(pb::DeleteQueueRequest { name, dry_run }) -> pb::DeleteQueueResponse within METADATA_DEADLINE {
        api.delete_queue(&context, NamedQueue { name, dry_run }).await?;
        pb::DeleteQueueResponse {}
    }
    list_queues(pb::ListQueuesRequest { filter, push_only }) -> pb::ListQueuesResponse within ASK_WITHIN {
        let found = api.list_queues(&context, ListQueuesRequest { filter, push_only }).await?;
        pb::ListQueuesResponse { queues: found.into_iter().map(queues::described).collect() }
    }
    describe_queue(pb::DescribeQueueRequest { name }) -> pb::QueueDescription within ASK_WITHIN {
        queues::described(api.describe_queue(&context, name).await?)
    }
    pause_queue(pb::PauseQueueRequest { name, paused }) -> pb::QueueDescription within METADATA_DEADLINE {
        queues::described(api.pause_queue(&context, PauseQueueRequest { name, paused }).await?)
    }
    seek_queue(pb::SeekQueueRequest as request) -> pb::SeekQueueResponse within METADATA_DEADLINE {
        queues::sought(api.seek_queue(&context, queues::seek(request)?).await?)
    }
    rotate_secret(pb::RotateSecretRequest { name, overlap_ms })
        -> pb::QueueDescription within METADATA_DEADLINE {
        let request = RotateSecretRequest { name, overlap: Duration::from_millis(overlap_ms) };
        queues::described(api.rotate_secret(&context, request).await?)
    }
    test_endpoint(pb::TestEndpointRequest { name }) -> pb::DeliveryAttempt within TEST_WITHIN {
        api.test_endpoint(&context, name).await?.into()
    }
    list_dead_letters(pb::ListDeadLettersRequest as request)
        -> pb::ListDeadLettersResponse within ASK_WITHIN {
        queues::letters(api.dead_letters(&context, queues::letter_query(request)).await?)
    }
    settle_dead_letters(pb::SettleDeadLettersRequest as request)
        -> pb::SettleDeadLettersResponse within LETTERS_WITHIN {
        let letters = api.settle_dead_letters(&context, queues::settle_letters(request)).await?;
        pb::SettleDeadLettersResponse { letters }
    }
    list_scheduled(pb::ListScheduledRequest { topic, limit, after })
        -> pb::ListScheduledResponse within ASK_WITHIN {
        let limit = usize::try_from(limit).unwrap_or(usize::MAX);
        queues::scheduled(api.scheduled(&context, ScheduledQuery { topic, limit, after }).await?)
    }
    cancel_scheduled(pb::CancelScheduledRequest { id })
        -> pb::CancelScheduledResponse within METADATA_DEADLINE {
        api.cancel_scheduled(&context, id).await?;
        pb::CancelScheduledResponse {}
    }
    trace_record(pb::TraceRecordRequest { topic, partition, offset })
        -> pb::TraceRecordResponse within ASK_WITHIN {
        queues::traced(api.trace_record(&context, place(topic, partition), Offset(offset)).await?)
    }
    --
    async fn receive(
        &self,
        request: Request<pb::ReceiveRequest>,
    ) -> Result<Response<pb::ReceiveResponse>, Status> {
        let is_crowded = request.extensions().get::<Crowded>().is_some();
        let most = if is_crowded { CROWDED_WAIT_MAX } else { WAIT_MAX };
        let wait = Duration::from_millis(u64::from(request.get_ref().wait_ms)).min(most);
        let context = context(&request, wait + ASK_WITHIN);
        let bytes = queues::answer_bytes(request.get_ref());
        let request = queues::receive(request.into_inner(), wait);
        let queue = request.queue.clone();
        let records = self.api.receive(&context, request).await?;
        let (answer, left) = queues::leased(records, bytes);
        give_back(&self.api, &context, queue, left).await;
        Ok(Response::new(answer))
    }

    type ReceiveStreamStream = Records;

    async fn receive_stream(
        &self,
        request: Request<pb::ReceiveRequest>,
    ) -> Result<Response<Self::ReceiveStreamStream>, Status> {
        let context = context(&request, ASK_WITHIN);
        let bytes = queues::answer_bytes(request.get_ref());
        let request = queues::receive(request.into_inner(), STREAM_WAIT);
        let tray = self.with_workers.tray(request.max_records.max(1));
        let stream = RecordStream { api: self.api.clone(), context, request, bytes, tray };
        let records = futures::stream::unfold(Some(stream), |stream| async {
            let mut stream = stream?;
            match stream.next().await {
                Ok(records) => Some((Ok(records?), Some(stream))),
                Err(error) => Some((Err(error.into()), None)),
            }
        });
        Ok(Response::new(Box::pin(records)))
    }

    async fn settle(
        &self,
        request: Request<pb::SettleRequest>,
    ) -> Result<Response<pb::SettleResponse>, Status> {
        let context = context(&request, METADATA_DEADLINE);
        let request = queues::settle(request.into_inner())?;
        let notes = self.with_workers.notes(&request.settlements);
        let results = self.api.settle(&context, request).await?;
        self.with_workers.settled(notes, &results);
        Ok(Response::new(queues::refused(results)))
    }
}

/// Streams leased records to one worker for as long as the worker keeps reading.
struct RecordStream {
    api: Api,
    context: RequestContext,
    request: ReceiveRequest,
    /// Size limit of one response message.
    bytes: usize,
    tray: Tray,
}

impl RecordStream {
    /// Returns the next records, or `None` once the broker is shutting down. The client then reconnects to
    /// another broker.
    ///
    /// # Cancel safety
    /// Cancel safe: records that were leased but not yet returned go back to the queue.
    async fn next(&mut self) -> Result<Option<pb::ReceiveResponse>, ApiError> {
        loop {
            let Some(room) = self.room().await else { return Ok(None) };
            let context = self.context.until(Instant::now() + STREAM_WAIT + ASK_WITHIN);
            let request = ReceiveRequest { max_records: room, ..self.request.clone() };
            let (answer, left) = queues::leased(self.api.receive(&context, request).await?, self.bytes);
            give_back(&self.api, &context, self.request.queue.clone(), left).await;
            if !answer.records.is_empty() {
                self.tray.put(&answer.records, self.api.now_ms());
                return Ok(Some(answer));
            }
        }
    }

    /// Waits until the worker can accept more records and returns how many. Returns `None` once the broker is
    /// shutting down.
    async fn room(&mut self) -> Option<usize> {
        let mut pause = LOOK_AFTER;
        loop {
            tokio::select! {
                biased;
                () = self.api.stopping() => return None,
                room = self.tray.room() => return Some(room),
                () = tokio::time::sleep(pause) => {}
            }
            // The worker may have settled its records through another broker.
            let floors = self.floors().await;
            self.tray.forget_done(&floors);
            pause = (pause * 2).min(LOOK_MAX);
        }
    }

    /// Returns the first unacknowledged offset of each partition. Partitions whose state is unavailable are
    /// omitted.
    async fn floors(&self) -> BTreeMap<String, u64> {
        let context = self.context.until(Instant::now() + ASK_WITHIN);
        let described = self.api.describe_queue(&context, self.request.queue.clone()).await;
        let partitions = described.map(|queue| queue.partitions).unwrap_or_default();
        let floor = |QueuePartition { topic, partition, result }| {
            let standing = result.ok()?;
            Some((format!("{topic}/{}", partition.0), standing.floor))
        };
        partitions.into_iter().filter_map(floor).collect()
    }
}

/// Releases records that were leased but not sent, so that other workers can receive them.
async fn give_back(api: &Api, context: &RequestContext, queue: String, settlements: Vec<Settlement>) {
    if settlements.is_empty() {
        return;
    }
    // If the release fails, the records are redelivered when their leases expire.
    if let Err(error) = api.settle(context, SettleRequest { queue, settlements }).await {
        tracing::debug!(%error, "failed to release unsent records");
    }
}
