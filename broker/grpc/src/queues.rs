//! The `altair.v1.Queues` service: work queues, webhook subscriptions, dead letters and delayed records.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::time::Duration;

use futures::Stream;
use tokio::time::Instant;
use tonic::{Request, Response, Status};
use wire::api_error::ApiError;
use wire::collect_map::CollectMap;
use wire::ids::Offset;
use wire::pb;
use wire::pb::queues_server::Queues;
use wire::worker_status::{ISOLATE_HEADER, WORKER_HEADER, WorkerStatus};

use super::convert::{queues, topic_partition};
use super::middleware::BusyConnectionMarker;
use super::receive_flow_control::StreamUnsettledRecords;
use super::request_context::request_context;
use super::shared_service_impl::calls;
use super::stream_framing::stream_response;
use api::{
    Api, DEFAULT_METADATA_TIMEOUT, DeleteQueueRequest, ListQueuesRequest, ListScheduledRecordsQuery,
    PauseQueueRequest, QueuePartitionDescription, ReceiveRequest, RequestContext, RotateSecretRequest,
    SettleRequest, Settlement,
};

/// Maximum time that one receive request may wait for records.
const MAX_RECEIVE_WAIT: Duration = Duration::from_secs(60);
/// Maximum receive wait on a connection with many in-flight requests, so that long polls do not use up its
/// request slots.
const MAX_BUSY_RECEIVE_WAIT: Duration = Duration::from_secs(1);
/// How long a stream waits for records before it checks whether the broker is shutting down.
const STREAM_WAIT: Duration = Duration::from_secs(5);
/// A worker at its record limit may settle its records through another broker. The stream checks for that
/// after this delay, which doubles up to `MAX_PROGRESS_POLL_INTERVAL`.
const MIN_PROGRESS_POLL_INTERVAL: Duration = Duration::from_millis(100);
const MAX_PROGRESS_POLL_INTERVAL: Duration = Duration::from_secs(5);
/// Timeout for requests to partition leaders, in addition to any long-poll wait.
const LEADER_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for an endpoint test. It covers the longest configurable endpoint timeout and is below the
/// frontend's limit for all RPCs.
const ENDPOINT_TEST_TIMEOUT: Duration = Duration::from_secs(140);
/// Timeout for redriving dead letters or redelivering finished jobs.
const REDRIVE_TIMEOUT: Duration = Duration::from_secs(60);

/// The response stream of `ReceiveStream`.
type ReceiveResponseStream = Pin<Box<dyn Stream<Item = Result<pb::ReceiveResponse, Status>> + Send>>;

calls! {
    Queues, |api, context|

    put_queue(pb::PutQueueRequest as request) -> pb::QueueDetails within DEFAULT_METADATA_TIMEOUT {
        let (exists, paused) = (request.exists, request.paused);
        let request = queues::put_request_with_options(request)?;
        let change = match (exists, paused) {
            (true, _) => api.queues.update_queue(&context, request),
            (false, true) => api.queues.create_paused_queue(&context, request),
            (false, false) => api.queues.create_queue(&context, request),
        };
        queues::details_to_proto(change.await?)
    }
    get_queue(pb::GetQueueRequest { name, .. }) -> pb::QueueDetails within LEADER_TIMEOUT {
        queues::details_to_proto(api.queues.describe_queue(&context, name).await?)
    }
    create_queue(pb::CreateQueueRequest { name, settings, dry_run })
        -> pb::QueueDescription within DEFAULT_METADATA_TIMEOUT {
        queues::description_to_proto(api.queues.create_queue(&context, queues::put_request(name, settings, dry_run)).await?)
    }
    update_queue(pb::UpdateQueueRequest { name, settings, dry_run })
        -> pb::QueueDescription within DEFAULT_METADATA_TIMEOUT {
        queues::description_to_proto(api.queues.update_queue(&context, queues::put_request(name, settings, dry_run)).await?)
    }
    delete_queue(pb::DeleteQueueRequest { name, dry_run }) -> pb::DeleteQueueResponse within DEFAULT_METADATA_TIMEOUT {
        api.queues.delete_queue(&context, DeleteQueueRequest { name, dry_run, if_unused: false }).await?;
        pb::DeleteQueueResponse {}
    }
    list_queues(pb::ListQueuesRequest { filter, push_only }) -> pb::ListQueuesResponse within LEADER_TIMEOUT {
        let descriptions = api.queues.list_queues(&context, ListQueuesRequest { filter, push_only }).await?;
        pb::ListQueuesResponse { queues: descriptions.into_iter().map(queues::description_to_proto).collect() }
    }
    describe_queue(pb::DescribeQueueRequest { name }) -> pb::QueueDescription within LEADER_TIMEOUT {
        queues::description_to_proto(api.queues.describe_queue(&context, name).await?)
    }
    list_resource_details(pb::ListResourceDetailsRequest { .. }) -> pb::ListResourceDetailsResponse within LEADER_TIMEOUT {
        let api::ResourceUsers { queues, crons, queues_with_options } = api.access.list_resource_details(&context)?;
        let mut response = pb::ListResourceDetailsResponse::default();
        for (details, users) in [(&mut response.queues, queues), (&mut response.crons, crons)] {
            for (name, user) in users {
                details.entry(name).or_default().set_by = Some(user);
            }
        }
        for queue in queues_with_options {
            let details = response.queues.entry(queue.name.0.clone()).or_default();
            details.options = Some(queues::options_to_proto(&queue.settings));
        }
        response
    }
    list_queue_members(pb::ListQueueMembersRequest { name }) -> pb::ListQueueMembersResponse within LEADER_TIMEOUT {
        let (_, members) = api.queues.list_queue_members(&context, name).await?;
        pb::ListQueueMembersResponse { members: members.into_iter().map(|entry| entry.member.into()).collect() }
    }
    list_queue_jobs(pb::ListQueueJobsRequest { queue, state, limit, after })
        -> pb::ListQueueJobsResponse within LEADER_TIMEOUT {
        let page = api.queues.list_queue_jobs(&context, api::ListQueueJobsRequest { queue, state, limit, after }).await?;
        let jobs = page.jobs.into_iter().map(Into::into).collect();
        pb::ListQueueJobsResponse { jobs, next: page.next, unavailable_partitions: page.unavailable_partitions }
    }
    retry_jobs(pb::RetryJobsRequest { queue, positions, unfinished_only, .. })
        -> pb::JobActionResponse within REDRIVE_TIMEOUT {
        let request = api::RetryJobsRequest { queue, positions, unfinished_only };
        queues::job_action_response(api.queues.retry_jobs(&context, request).await?)
    }
    cancel_jobs(pb::CancelJobsRequest { queue, positions, .. }) -> pb::JobActionResponse within LEADER_TIMEOUT {
        let request = api::CancelJobsRequest { queue, positions, waiting_only: false };
        queues::job_action_response(api.queues.cancel_jobs(&context, request).await?)
    }
    cancel_waiting_jobs(pb::CancelJobsRequest { queue, positions, .. }) -> pb::JobActionResponse within LEADER_TIMEOUT {
        let request = api::CancelJobsRequest { queue, positions, waiting_only: true };
        queues::job_action_response(api.queues.cancel_jobs(&context, request).await?)
    }
    pause_queue(pb::PauseQueueRequest { name, paused }) -> pb::QueueDescription within DEFAULT_METADATA_TIMEOUT {
        queues::description_to_proto(api.queues.pause_queue(&context, PauseQueueRequest { name, paused }).await?)
    }
    seek_queue(pb::SeekQueueRequest as request) -> pb::SeekQueueResponse within DEFAULT_METADATA_TIMEOUT {
        queues::seek_response(api.queues.seek_queue(&context, queues::seek_request(request)?).await?)
    }
    rotate_secret(pb::RotateSecretRequest { name, overlap_ms })
        -> pb::QueueDescription within DEFAULT_METADATA_TIMEOUT {
        let request = RotateSecretRequest { name, overlap: Duration::from_millis(overlap_ms) };
        queues::description_to_proto(api.queues.rotate_secret(&context, request).await?)
    }
    test_endpoint(pb::TestEndpointRequest { name }) -> pb::DeliveryAttempt within ENDPOINT_TEST_TIMEOUT {
        api.queues.test_endpoint(&context, name).await?.into()
    }
    list_dead_letters(pb::ListDeadLettersRequest as request)
        -> pb::ListDeadLettersResponse within LEADER_TIMEOUT {
        let query = queues::dead_letter_query(request, String::new());
        queues::dead_letters_response(api.queues.dead_letters(&context, query).await?)
    }
    find_dead_letters(pb::FindDeadLettersRequest { selection, queue, .. })
        -> pb::FindDeadLettersResponse within LEADER_TIMEOUT {
        let query = queues::dead_letter_query(selection.unwrap_or_default(), queue);
        let page = api.queues.dead_letters(&context, query).await?;
        let mut response = pb::FindDeadLettersResponse::default();
        response.page = Some(queues::dead_letters_response(page));
        response
    }
    settle_dead_letters(pb::SettleDeadLettersRequest as request)
        -> pb::SettleDeadLettersResponse within REDRIVE_TIMEOUT {
        let request = queues::settle_dead_letters_request(request, String::new());
        pb::SettleDeadLettersResponse { letters: api.queues.settle_dead_letters(&context, request).await?.letters }
    }
    resolve_dead_letters(pb::ResolveDeadLettersRequest { selection, queue, limit, after, .. })
        -> pb::ResolveDeadLettersResponse within REDRIVE_TIMEOUT {
        let mut request = queues::settle_dead_letters_request(selection.unwrap_or_default(), queue);
        (request.query.limit, request.query.after) = (limit as usize, after);
        let settled = api.queues.settle_dead_letters(&context, request).await?;
        let mut response = pb::ResolveDeadLettersResponse::default();
        (response.letters, response.warnings, response.next) = (settled.letters, settled.warnings, settled.next);
        response
    }
    list_scheduled(pb::ListScheduledRequest { topic, limit, after })
        -> pb::ListScheduledResponse within LEADER_TIMEOUT {
        let limit = usize::try_from(limit).unwrap_or(usize::MAX);
        queues::scheduled_response(api.queues.list_scheduled(&context, ListScheduledRecordsQuery { topic, limit, after }).await?)
    }
    cancel_scheduled(pb::CancelScheduledRequest { id })
        -> pb::CancelScheduledResponse within DEFAULT_METADATA_TIMEOUT {
        api.queues.cancel_scheduled(&context, id).await?;
        pb::CancelScheduledResponse {}
    }
    trace_record(pb::TraceRecordRequest { topic, partition, offset })
        -> pb::TraceRecordResponse within LEADER_TIMEOUT {
        queues::trace_response(api.queues.trace_record(&context, topic_partition(topic, partition), Offset(offset)).await?)
    }
    --
    async fn receive(
        &self,
        request: Request<pb::ReceiveRequest>,
    ) -> Result<Response<pb::ReceiveResponse>, Status> {
        let is_busy = request.extensions().get::<BusyConnectionMarker>().is_some();
        let max_wait = if is_busy { MAX_BUSY_RECEIVE_WAIT } else { MAX_RECEIVE_WAIT };
        let wait = Duration::from_millis(u64::from(request.get_ref().wait_ms)).min(max_wait);
        let context = request_context(&request, wait + LEADER_TIMEOUT);
        let max_bytes = queues::max_response_bytes(request.get_ref());
        let worker = request.metadata().get(WORKER_HEADER);
        let worker = worker.map(|text| text.to_str().unwrap_or_default().parse::<WorkerStatus>()).transpose()?;
        let request = queues::receive_request(request.into_inner(), wait);
        let queue = request.queue.clone();
        let received = self.api.queues.receive(&context, request, worker).await?;
        let (response, unsent) = queues::receive_response(received.records, max_bytes);
        release_unsent(&self.api, &context, queue, unsent).await;
        let mut response = Response::new(response);
        if let Some(isolate_ms) = received.isolate_ms {
            response.metadata_mut().insert(ISOLATE_HEADER, isolate_ms.into());
        }
        Ok(response)
    }

    type ReceiveStreamStream = ReceiveResponseStream;

    async fn receive_stream(
        &self,
        request: Request<pb::ReceiveRequest>,
    ) -> Result<Response<Self::ReceiveStreamStream>, Status> {
        let context = request_context(&request, LEADER_TIMEOUT);
        let max_bytes = queues::max_response_bytes(request.get_ref());
        let request = queues::receive_request(request.into_inner(), STREAM_WAIT);
        let unsettled = self.deliveries.track_stream(request.max_records.max(1));
        let stream = LeasedRecordStream { api: self.api.clone(), context, request, max_bytes, unsettled };
        let records = futures::stream::unfold(Some(stream), |stream| async {
            let mut stream = stream?;
            match stream.next().await {
                Ok(records) => Some((Ok(records?), Some(stream))),
                Err(error) => Some((Err(error.into()), None)),
            }
        });
        Ok(stream_response(records))
    }

    async fn settle(
        &self,
        request: Request<pb::SettleRequest>,
    ) -> Result<Response<pb::SettleResponse>, Status> {
        let context = request_context(&request, DEFAULT_METADATA_TIMEOUT);
        let request = queues::settle_request(request.into_inner())?;
        let pending = self.deliveries.prepare_settlements(&request.settlements);
        let results = self.api.queues.settle(&context, request).await?;
        self.deliveries.apply_results(pending, &results);
        Ok(Response::new(pb::SettleResponse::from(results)))
    }
}

/// Streams leased records to one worker for as long as the worker keeps reading.
struct LeasedRecordStream {
    api: Api,
    context: RequestContext,
    request: ReceiveRequest,
    /// Size limit of one response message.
    max_bytes: usize,
    unsettled: StreamUnsettledRecords,
}

impl LeasedRecordStream {
    /// Returns the next records, or `None` once the broker is shutting down. The client then reconnects to
    /// another broker.
    ///
    /// # Cancel safety
    /// Cancel safe: records that were leased but not yet returned go back to the queue.
    async fn next(&mut self) -> Result<Option<pb::ReceiveResponse>, ApiError> {
        loop {
            let Some(capacity) = self.wait_for_capacity().await else { return Ok(None) };
            let context = self.context.with_deadline(Instant::now() + STREAM_WAIT + LEADER_TIMEOUT);
            let request = ReceiveRequest { max_records: capacity, ..self.request.clone() };
            let (response, unsent) = queues::receive_response(
                self.api.queues.receive(&context, request, None).await?.records,
                self.max_bytes,
            );
            release_unsent(&self.api, &context, self.request.queue.clone(), unsent).await;
            if !response.records.is_empty() {
                self.unsettled.track(&response.records, self.api.access.now_ms());
                return Ok(Some(response));
            }
        }
    }

    /// Waits until the worker can accept more records and returns how many. Returns `None` once the broker is
    /// shutting down.
    async fn wait_for_capacity(&mut self) -> Option<usize> {
        let mut poll_interval = MIN_PROGRESS_POLL_INTERVAL;
        loop {
            tokio::select! {
                biased;
                () = self.api.access.stopping() => return None,
                capacity = self.unsettled.wait_for_capacity() => return Some(capacity),
                () = tokio::time::sleep(poll_interval) => {}
            }
            // The worker may have settled its records through another broker.
            let ack_floors = self.fetch_ack_floors().await;
            self.unsettled.remove_acknowledged(&ack_floors);
            poll_interval = (poll_interval * 2).min(MAX_PROGRESS_POLL_INTERVAL);
        }
    }

    /// Returns the first unacknowledged offset of each partition. Partitions whose state is unavailable are
    /// omitted.
    async fn fetch_ack_floors(&self) -> BTreeMap<String, u64> {
        let context = self.context.with_deadline(Instant::now() + LEADER_TIMEOUT);
        let description = self.api.queues.describe_queue(&context, self.request.queue.clone()).await;
        let partitions = description.map(|queue| queue.partitions).unwrap_or_default();
        let floor = |QueuePartitionDescription { topic, partition, result }| {
            let status = result.ok()?;
            Some((format!("{topic}/{}", partition.0), status.floor))
        };
        partitions.into_iter().filter_map(floor).collect_map()
    }
}

/// Releases records that were leased but not sent, so that other workers can receive them.
async fn release_unsent(api: &Api, context: &RequestContext, queue: String, settlements: Vec<Settlement>) {
    if settlements.is_empty() {
        return;
    }
    // If the release fails, the records are redelivered when their leases expire.
    if let Err(error) = api.queues.settle(context, SettleRequest { queue, settlements }).await {
        tracing::debug!(%error, "failed to release unsent records");
    }
}
