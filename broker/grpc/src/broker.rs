//! The `altair.v1.Broker` service: produce, fetch, offset lookup and metadata.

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
use wire::record::{BatchHeader, split_batches};

use super::calls::calls;
use super::context::{context, idempotency_key};
use super::convert::fetch::Room;
use super::{convert, produce_stream};
use api::{
    Api, FetchItem, FetchRequest, FetchedItem, Isolation, METADATA_DEADLINE, ProduceRequest, RequestContext,
    filter_of,
};

/// Response size limit if the client sets none. Most gRPC clients reject messages larger than 4 MiB by
/// default.
const ANSWER_BYTES_DEFAULT: usize = 4 << 20;
/// Bytes of the default response size that are reserved for each partition's topic name, IDs and offsets.
const PARTITION_BYTES: usize = 512;
/// Minimum bytes of the default response size that remain for records, regardless of the number of
/// partitions.
const RECORD_BYTES_LEAST: usize = 1 << 20;
/// Largest response size limit that a client may request. Even with one extra batch, the response stays below
/// the gRPC message limit.
const ANSWER_BYTES_MAX: usize = 8 << 20;
/// Interval at which an idle fetch stream sends an empty response.
const HEARTBEAT_EVERY: Duration = Duration::from_secs(5);
/// Timeout for a read, in addition to the time spent waiting for new records.
const READ_WITHIN: Duration = Duration::from_secs(10);

/// The response stream of a server-streaming RPC.
type Stored<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

calls! {
    Broker, |api, context|

    list_offsets(pb::ListOffsetsRequest as request) -> pb::ListOffsetsResponse within READ_WITHIN {
        let offsets = api.list_offsets(&context, convert::offsets::request(request)?).await?;
        pb::ListOffsetsResponse { partitions: offsets.into_iter().map(convert::offsets::found).collect() }
    }
    get_metadata(pb::GetMetadataRequest { topics }) -> pb::GetMetadataResponse within READ_WITHIN {
        convert::brokers::map(api.metadata(&context, &topics)?)
    }
    --
    async fn produce(
        &self,
        request: Request<pb::ProduceRequest>,
    ) -> Result<Response<pb::ProduceResponse>, Status> {
        let context = context(&request, produce_stream::within(request.get_ref().timeout_ms));
        let idempotency_key = idempotency_key(request.metadata());
        let message = request.into_inner();
        let correlation_id = message.correlation_id;
        let produce = ProduceRequest { idempotency_key, ..convert::produce::request(message)? };
        let context = RequestContext { reach: convert::produce::reach(&produce), ..context };
        let outcomes = self.api.produce(&context, produce).await?;
        let results = outcomes.into_iter().map(convert::produce::outcome).collect();
        Ok(Response::new(pb::ProduceResponse { correlation_id, results }))
    }

    type ProduceStreamStream = produce_stream::Answers;

    async fn produce_stream(
        &self,
        request: Request<Streaming<pb::ProduceRequest>>,
    ) -> Result<Response<Self::ProduceStreamStream>, Status> {
        let context = context(&request, Duration::ZERO);
        let (pump, answers) = produce_stream::open(self.api.clone(), context, request.into_inner());
        self.tasks.spawn("produce-stream", 0, pump);
        Ok(Response::new(answers))
    }

    async fn fetch(&self, request: Request<pb::FetchRequest>) -> Result<Response<pb::FetchResponse>, Status> {
        let wait = Duration::from_millis(u64::from(request.get_ref().max_wait_ms.min(FETCH_WAIT_MS_MAX)));
        let context = context(&request, wait + READ_WITHIN);
        let reader = Reader::new(self.api.clone(), request.into_inner())?;
        Ok(Response::new(reader.read(&context, wait).await?))
    }

    type FetchStreamStream = Stored<pb::FetchResponse>;

    async fn fetch_stream(
        &self,
        request: Request<pb::FetchRequest>,
    ) -> Result<Response<Self::FetchStreamStream>, Status> {
        let context = context(&request, READ_WITHIN);
        let reader = Reader::new(self.api.clone(), request.into_inner())?;
        let answers = futures::stream::unfold(Some((reader, context)), |reading| async {
            let (mut reader, context) = reading?;
            if reader.api.is_stopping() {
                return None;
            }
            let context = context.until(Instant::now() + HEARTBEAT_EVERY + READ_WITHIN);
            let response = match reader.read(&context, HEARTBEAT_EVERY).await {
                Ok(response) => response,
                Err(error) => return Some((Err(error.into()), None)),
            };
            // A partition error ends the stream after this response. The client decides where to resume.
            let goes_on = reader.advance(&response);
            Some((Ok(response), goes_on.then_some((reader, context))))
        });
        Ok(Response::new(Box::pin(answers)))
    }

    async fn init_producer(
        &self,
        request: Request<pb::InitProducerRequest>,
    ) -> Result<Response<pb::InitProducerResponse>, Status> {
        let mut context = context(&request, METADATA_DEADLINE);
        if !request.get_ref().client_id.is_empty() {
            context.client_id = request.into_inner().client_id.into();
        }
        let id = self.api.init_producer(&context).await?;
        Ok(Response::new(pb::InitProducerResponse { producer_id: id.0, epoch: 0 }))
    }
}

/// The state of one client's fetch: its options and its position in each partition.
struct Reader {
    api: Api,
    items: Vec<FetchItem>,
    /// Index of the partition that is read first. It rotates with each response of a stream, because a
    /// response can fill up before the last partition is reached.
    first: usize,
    min_bytes: usize,
    max_bytes: usize,
    plain: bool,
    /// Whether the client supports batches with offset gaps.
    gaps: bool,
    filter: Option<Arc<Filter>>,
}

impl Reader {
    fn new(api: Api, request: pb::FetchRequest) -> Result<Self, Status> {
        let bytes = |asked: u32| usize::try_from(asked).unwrap_or(usize::MAX);
        let items = convert::fetch::items(request.partitions)?;
        let max_bytes = match request.max_bytes {
            0 => ANSWER_BYTES_DEFAULT
                .saturating_sub(items.len().saturating_add(1) * PARTITION_BYTES)
                .max(RECORD_BYTES_LEAST),
            asked => bytes(asked).min(ANSWER_BYTES_MAX),
        };
        Ok(Self {
            api,
            items,
            first: 0,
            min_bytes: bytes(request.min_bytes).min(max_bytes),
            max_bytes,
            plain: request.plain,
            gaps: request.gaps,
            filter: filter_of(&request.filter)?,
        })
    }

    async fn read(&self, context: &RequestContext, wait: Duration) -> Result<pb::FetchResponse, ApiError> {
        let mut items = self.items.clone();
        items.rotate_left(self.first);
        let until = context.deadline.min(Instant::now() + wait);
        loop {
            let left = until.saturating_duration_since(Instant::now());
            let response = self.read_once(context, &items, left).await?;
            let is_empty = |read: &pb::PartitionFetched| {
                read.error.is_none() && read.records.is_empty() && read.batches.is_empty()
            };
            let (read, mut response) = response;
            let knows_gaps = self.gaps && !self.plain;
            if knows_gaps || Instant::now() >= until || !response.partitions.iter().all(is_empty) {
                response.partitions.rotate_right(self.first);
                return Ok(response);
            }
            // These clients resume after the last record they received. Given an empty response they would
            // retry immediately, so skip the gap here.
            items.iter_mut().zip(read).for_each(|(item, next)| item.offset = next.max(item.offset));
        }
    }

    /// Fetches from `items` once. Returns the next offset of each partition along with the response.
    async fn read_once(
        &self,
        context: &RequestContext,
        items: &[FetchItem],
        wait: Duration,
    ) -> Result<(Vec<Offset>, pb::FetchResponse), ApiError> {
        let request = FetchRequest {
            items: items.to_vec(),
            min_bytes: self.min_bytes,
            max_bytes: self.max_bytes,
            wait,
            isolation: Isolation::Committed,
            filter: self.filter.clone(),
        };
        let fetched = self.api.fetch(context, request).await?;
        let mut room = Room::new(self.max_bytes);
        let next = |fetched: &FetchedItem| {
            let last = fetched.result.as_ref().ok()?.batches.last()?;
            BatchHeader::parse(last).ok().map(|header| header.next_offset())
        };
        let read = fetched.iter().map(|fetched| next(fetched).unwrap_or_default()).collect();
        let partitions: Vec<_> = fetched
            .into_iter()
            .zip(items)
            .map(|(fetched, asked)| {
                convert::fetch::fetched(fetched, asked.offset, (self.plain, self.gaps), &mut room)
            })
            .collect();
        Ok((read, pb::FetchResponse { partitions }))
    }

    /// Advances each partition's offset past the records in `response`. Returns `false` if a partition
    /// failed.
    fn advance(&mut self, response: &pb::FetchResponse) -> bool {
        for (item, read) in self.items.iter_mut().zip(&response.partitions) {
            if read.error.is_some() {
                return false;
            }
            if let Some(last) = read.records.last() {
                item.offset = Offset(last.offset.saturating_add(1));
            }
            if let Some(Ok((header, _))) = split_batches(read.batches.clone()).last() {
                item.offset = header.next_offset();
            }
            if let Some(next) = read.next_offset {
                item.offset = item.offset.max(Offset(next));
            }
        }
        self.first = (self.first + 1).checked_rem(self.items.len()).unwrap_or(0);
        true
    }
}
