//! The `altair.v1.KeyBatches` service: many key lookups and writes by key in one call.

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use prost::Message as _;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::pb;
use wire::pb::key_batches_server::KeyBatches;
use wire::pb::key_operation_result::Outcome;

use super::broker_service::{PUT_KEY_TIMEOUT, ResponseStream};
use super::convert::keys::{
    get_request_from_proto, key_record_to_proto, put_request_from_proto, put_result_to_proto,
};
use super::request_context::request_context;
use super::shared_service_impl::GrpcService;
use api::{Api, InFlightLimiter, InFlightRequestPermit, RequestContext, ResponseMemory, ResponseReservation};

const MAX_OPERATIONS: usize = 100;

/// A result, which counts as an in-flight request and holds its memory until it is sent.
type UnsentResult = (pb::KeyOperationResult, (Option<InFlightRequestPermit>, Option<ResponseReservation>));

#[warn(clippy::missing_trait_methods)]
#[tonic::async_trait]
impl KeyBatches for GrpcService {
    type RunKeyBatchStream = ResponseStream<pb::KeyOperationResult>;

    async fn run_key_batch(
        &self,
        request: Request<pb::KeyBatchRequest>,
    ) -> Result<Response<Self::RunKeyBatchStream>, Status> {
        let context = request_context(&request, PUT_KEY_TIMEOUT);
        let limiter = request.extensions().get::<InFlightLimiter>().cloned();
        let operations = request.into_inner().operations;
        if !(1..=MAX_OPERATIONS).contains(&operations.len()) {
            let message =
                format!("a key batch needs 1 to {MAX_OPERATIONS} operations, but has {}", operations.len());
            return Err(ApiError::new(ErrorCode::InvalidRequest, message).into());
        }
        // The operations hold locks of their partitions, so they must not wait for a client that stops reading. They
        // run in a task of their own, and the channel has space for all results.
        let (sender, mut receiver) = mpsc::channel(operations.len());
        self.tasks.spawn("key-batch", run_operations(self.api.clone(), context, limiter, operations, sender));
        // The response headers share a socket write with the first results.
        let first = receiver.recv().await;
        let results = futures::stream::iter(first).chain(ReceiverStream::new(receiver));
        Ok(Response::new(Box::pin(results.map(|(result, _permit)| result).map(Ok::<_, Status>))))
    }
}

async fn run_operations(
    api: Api,
    context: RequestContext,
    limiter: Option<InFlightLimiter>,
    operations: Vec<pb::KeyOperation>,
    results: mpsc::Sender<UnsentResult>,
) {
    let (api, context, mut running) = (&api, &context, FuturesUnordered::new());
    for (index, operation) in (0_u32..).zip(operations) {
        // The permit of the call covers the first operation.
        let admitted = limiter.as_ref().filter(|_| index > 0).map(InFlightLimiter::begin).transpose();
        running.push(async move {
            let response_memory = context.response_memory.as_ref().map(ResponseMemory::for_next_request);
            let context = RequestContext { response_memory, ..context.clone() };
            let (outcome, permit) = match admitted {
                Ok(permit) => (run_operation(api, &context, operation).await, permit),
                Err(error) => (Err(error), None),
            };
            let outcome = Some(outcome.unwrap_or_else(|error| Outcome::Error(error.into())));
            let result = pb::KeyOperationResult { index, outcome };
            let memory =
                context.response_memory.and_then(|memory| memory.charge_message(result.encoded_len()));
            (result, (permit, memory))
        });
    }
    let send_results = async {
        while let Some(result) = running.next().await {
            drop(results.try_send(result));
        }
    };
    tokio::select! {
        biased;
        // The client has cancelled the call. Writes that were already submitted still take effect.
        () = results.closed() => {}
        () = send_results => {}
    }
}

async fn run_operation(
    api: &Api,
    context: &RequestContext,
    operation: pb::KeyOperation,
) -> Result<Outcome, ApiError> {
    match operation.request {
        Some(pb::key_operation::Request::Get(request)) => {
            let found = api.records.get_key(context, get_request_from_proto(request)).await?;
            Ok(Outcome::Get(key_record_to_proto(found)))
        }
        Some(pb::key_operation::Request::Put(request)) => {
            let written = api.produce.put_key(context, put_request_from_proto(request)?).await?;
            Ok(Outcome::Put(put_result_to_proto(&written)))
        }
        None => {
            Err(ApiError::new(ErrorCode::InvalidRequest, "the key operation has neither `get` nor `put`"))
        }
    }
}
