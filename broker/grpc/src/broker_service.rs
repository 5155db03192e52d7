//! The `altair.v1.Broker` service: produce, fetch, key and offset lookups, and metadata.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use engine::queue::Filter;
use futures::Stream;
use tokio::time::Instant;
use tonic::{Request, Response, Status, Streaming};
use wire::api_error::ApiError;
use wire::ids::Offset;
use wire::limits::FETCH_WAIT_MS_MAX;
use wire::pb;
use wire::pb::broker_server::Broker;
use wire::record::split_batches;

use super::convert::fetch::FetchResponseByteBudget;
use super::request_context::{idempotency_key, request_context};
use super::shared_service_impl::calls;
use super::stream_framing::{MessageReader, UnframedBody, stream_response};
use super::{convert, produce_stream};
use api::{
    Api, DEFAULT_METADATA_TIMEOUT, FetchRequest, GapSkippingFetch, Isolation, PartitionFetchRequest,
    PartitionFetchResult, ProduceRequest, RequestContext, ResponseMemory, parse_filter,
};

/// Response size limit if the client sets none. Most gRPC clients reject messages larger than 4 MiB by
/// default.
const DEFAULT_RESPONSE_BYTES: usize = 4 << 20;
/// Bytes of the default response size that are reserved for each partition's topic name, IDs and offsets.
const PARTITION_OVERHEAD_BYTES: usize = 512;
/// Minimum bytes of the default response size that remain for records, regardless of the number of
/// partitions.
const MIN_RECORD_BYTES: usize = 1 << 20;
/// Largest response size limit that a client may request. Only a response with a single batch can be larger.
const MAX_RESPONSE_BYTES: usize = 8 << 20;
/// Interval at which an idle fetch stream sends an empty response.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);
/// Timeout for a read, in addition to the time spent waiting for new records.
pub(super) const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for a write by key.
pub(super) const PUT_KEY_TIMEOUT: Duration = Duration::from_secs(30);

/// The response stream of a server-streaming RPC.
pub(super) type ResponseStream<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

calls! {
    Broker, |api, context|

    list_offsets(pb::ListOffsetsRequest as request) -> pb::ListOffsetsResponse within READ_TIMEOUT {
        let offsets = api.records.list_offsets(&context, convert::list_offsets::request(request)?).await?;
        pb::ListOffsetsResponse { partitions: offsets.into_iter().map(convert::list_offsets::offset_to_proto).collect() }
    }
    get_metadata(pb::GetMetadataRequest { topics }) -> pb::GetMetadataResponse within READ_TIMEOUT {
        let metadata = api.records.metadata(&context, &topics);
        let metadata = metadata.map_err(|error| api.mirrors.add_cluster_fingerprint(&context, error))?;
        let mut response = convert::cluster_status::cluster_map(metadata);
        response.topics.iter_mut().for_each(convert::topics::omit_newer_defaults);
        response
    }
    get_key(pb::GetKeyRequest as request) -> pb::GetKeyResponse within READ_TIMEOUT {
        let found = api.records.get_key(&context, convert::keys::get_request_from_proto(request)).await?;
        convert::keys::key_record_to_proto(found)
    }
    --
    async fn put_key(
        &self,
        request: Request<pb::PutKeyRequest>,
    ) -> Result<Response<pb::PutKeyResponse>, Status> {
        let context = request_context(&request, PUT_KEY_TIMEOUT);
        let key_in_metadata = idempotency_key(request.metadata());
        let mut put = convert::keys::put_request_from_proto(request.into_inner())?;
        // `Produce` takes its idempotency key from the metadata, so accept it there too.
        put.idempotency_key = put.idempotency_key.or(key_in_metadata);
        Ok(Response::new(convert::keys::put_result_to_proto(&self.api.produce.put_key(&context, put).await?)))
    }

    async fn produce(
        &self,
        request: Request<pb::ProduceRequest>,
    ) -> Result<Response<pb::ProduceResponse>, Status> {
        let context = request_context(&request, produce_stream::produce_timeout(request.get_ref().timeout_ms));
        let idempotency_key = idempotency_key(request.metadata());
        let message = request.into_inner();
        let correlation_id = message.correlation_id;
        let produce = ProduceRequest { idempotency_key, ..convert::produce::request(message)? };
        let routing_scope = convert::produce::routing_scope(&produce);
        // Each call runs in its own task. Only `ProduceStream` keeps the order of concurrent requests.
        let context = RequestContext { routing_scope, is_unordered: true, ..context };
        let outcomes = self.api.produce.produce(&context, produce).await?;
        let results = outcomes.into_iter().map(convert::produce::outcome).collect();
        Ok(Response::new(pb::ProduceResponse { correlation_id, results }))
    }

    type ProduceStreamStream = produce_stream::ProduceResponseStream;

    async fn produce_stream(
        &self,
        request: Request<Streaming<pb::ProduceRequest>>,
    ) -> Result<Response<Self::ProduceStreamStream>, Status> {
        let context = request_context(&request, Duration::ZERO);
        let extensions = request.extensions();
        let (Some(body), Some(in_flight)) = (extensions.get::<UnframedBody>(), extensions.get().cloned()) else {
            return Err(Status::internal("the call has bypassed the middleware"));
        };
        let requests = MessageReader::new(body.take(), in_flight, self.max_message_bytes).into_stream();
        let (pump, responses) = produce_stream::open(self.api.clone(), context, requests);
        self.tasks.spawn("produce-stream", pump);
        Ok(Response::new(responses))
    }

    async fn fetch(&self, request: Request<pb::FetchRequest>) -> Result<Response<pb::FetchResponse>, Status> {
        let wait = Duration::from_millis(u64::from(request.get_ref().max_wait_ms.min(FETCH_WAIT_MS_MAX)));
        let context = request_context(&request, wait + READ_TIMEOUT);
        let session = FetchSession::new(self.api.clone(), request.into_inner())?;
        Ok(Response::new(session.read(&context, wait).await?))
    }

    type FetchStreamStream = ResponseStream<pb::FetchResponse>;

    async fn fetch_stream(
        &self,
        request: Request<pb::FetchRequest>,
    ) -> Result<Response<Self::FetchStreamStream>, Status> {
        let context = request_context(&request, READ_TIMEOUT);
        let session = FetchSession::new(self.api.clone(), request.into_inner())?;
        let responses = futures::stream::unfold(Some((session, context)), |state| async {
            let (mut session, context) = state?;
            if session.api.access.is_stopping() {
                return None;
            }
            let context = context.with_deadline(Instant::now() + HEARTBEAT_INTERVAL + READ_TIMEOUT);
            let response = match session.read(&context, HEARTBEAT_INTERVAL).await {
                Ok(response) => response,
                Err(error) => return Some((Err(error.into()), None)),
            };
            // A partition error ends the stream after this response. The client decides where to resume.
            let should_continue = session.advance(&response);
            Some((Ok(response), should_continue.then_some((session, context))))
        });
        Ok(stream_response(responses))
    }

    async fn init_producer(
        &self,
        request: Request<pb::InitProducerRequest>,
    ) -> Result<Response<pb::InitProducerResponse>, Status> {
        let mut context = request_context(&request, DEFAULT_METADATA_TIMEOUT);
        if !request.get_ref().client_id.is_empty() {
            context.client_id = request.into_inner().client_id.into();
        }
        let id = self.api.records.init_producer(&context).await?;
        Ok(Response::new(pb::InitProducerResponse { producer_id: id.0, epoch: 0 }))
    }
}

/// The state of one client's fetch: its options and its position in each partition.
struct FetchSession {
    api: Api,
    items: Vec<PartitionFetchRequest>,
    /// Index of the partition that is read first. It rotates with each response of a stream, because a
    /// response can fill up before the last partition is reached.
    first_index: usize,
    min_bytes: usize,
    max_bytes: usize,
    plain_records: bool,
    /// Whether the client supports batches with offset gaps.
    supports_gaps: bool,
    filter: Option<Arc<Filter>>,
}

impl FetchSession {
    fn new(api: Api, request: pb::FetchRequest) -> Result<Self, Status> {
        let to_usize = |requested: u32| usize::try_from(requested).unwrap_or(usize::MAX);
        let items = convert::fetch::items_from_proto(request.partitions)?;
        let max_bytes = match request.max_bytes {
            0 => DEFAULT_RESPONSE_BYTES
                .saturating_sub(items.len().saturating_add(1) * PARTITION_OVERHEAD_BYTES)
                .max(MIN_RECORD_BYTES),
            requested => to_usize(requested).min(MAX_RESPONSE_BYTES),
        };
        Ok(Self {
            api,
            items,
            first_index: 0,
            min_bytes: to_usize(request.min_bytes).min(max_bytes),
            max_bytes,
            plain_records: request.plain,
            supports_gaps: request.gaps,
            filter: parse_filter(&request.filter)?,
        })
    }

    async fn read(&self, context: &RequestContext, wait: Duration) -> Result<pb::FetchResponse, ApiError> {
        let mut items = self.items.clone();
        items.rotate_left(self.first_index);
        let request = FetchRequest {
            items,
            min_bytes: self.min_bytes,
            max_bytes: self.max_bytes,
            wait,
            isolation: Isolation::Committed,
            filter: self.filter.clone(),
        };
        let mut fetch = GapSkippingFetch::new(context, request);
        let handles_gaps = self.supports_gaps && !self.plain_records;
        let is_empty = |partition: &pb::PartitionFetched| {
            partition.error.is_none() && partition.records.is_empty() && partition.batches.is_empty()
        };
        loop {
            let request = fetch.next_request();
            let offsets: Vec<Offset> = request.items.iter().map(|item| item.offset).collect();
            let fetched = self.api.records.fetch(context, request).await?;
            let retry_until = fetch.advance(&fetched);
            // Decoded records can be much larger than their batches.
            let allowance =
                context.response_memory.as_ref().map_or(usize::MAX, ResponseMemory::decoded_allowance);
            let mut partitions = self.partitions_to_proto(fetched, offsets, self.max_bytes.min(allowance));
            if handles_gaps || Instant::now() >= retry_until || !partitions.iter().all(is_empty) {
                partitions.rotate_right(self.first_index);
                return Ok(pb::FetchResponse { partitions });
            }
        }
    }

    /// Converts the results of one read. `offsets` has the requested offset of each partition.
    fn partitions_to_proto(
        &self,
        fetched: Vec<PartitionFetchResult>,
        offsets: Vec<Offset>,
        max_bytes: usize,
    ) -> Vec<pb::PartitionFetched> {
        let mut budget = FetchResponseByteBudget::new(max_bytes);
        let to_proto = |(fetched, offset)| {
            convert::fetch::partition_to_proto(
                fetched,
                offset,
                self.plain_records,
                self.supports_gaps,
                &mut budget,
            )
        };
        fetched.into_iter().zip(offsets).map(to_proto).collect()
    }

    /// Advances each partition's offset past the records in `response`. Returns `false` if a partition
    /// failed.
    fn advance(&mut self, response: &pb::FetchResponse) -> bool {
        for (item, partition) in self.items.iter_mut().zip(&response.partitions) {
            if partition.error.is_some() {
                return false;
            }
            if let Some(last) = partition.records.last() {
                item.offset = Offset(last.offset.saturating_add(1));
            }
            if let Some(Ok((header, _))) = split_batches(partition.batches.clone()).last() {
                item.offset = header.next_offset();
            }
            if let Some(next) = partition.next_offset {
                item.offset = item.offset.max(Offset(next));
            }
        }
        self.first_index = (self.first_index + 1).checked_rem(self.items.len()).unwrap_or(0);
        true
    }
}
