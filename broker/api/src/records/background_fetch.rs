//! Fetches for a stream that may stop polling them, because it waits for its client.

use futures::future::BoxFuture;
use tokio::sync::oneshot;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use crate::RequestContext;
use crate::access::response_memory::ResponseMemory;
use crate::records::RecordsLayer;
use crate::records::fetch_types::{FetchRequest, PartitionFetchResult};
use crate::records::polled_partition::fetched_bytes;

impl RecordsLayer {
    /// Like [`RecordsLayer::fetch`], in a task that ends when the result is dropped. Another leader sends its records
    /// whether or not the caller waits for them, so the task charges them as they arrive.
    ///
    /// # Errors
    /// As [`RecordsLayer::fetch`], or `Unavailable` if the broker stops.
    pub fn fetch_in_background(
        &self,
        mut context: RequestContext,
        request: FetchRequest,
    ) -> BoxFuture<'static, Result<Vec<PartitionFetchResult>, ApiError>> {
        let stream_memory = context.response_memory.take();
        stream_memory.iter().for_each(ResponseMemory::release);
        context.response_memory = stream_memory.as_ref().map(ResponseMemory::for_next_request);
        let (records, (mut sender, response)) = (self.clone(), oneshot::channel());
        self.access.deps().env.tasks.spawn_until_stopped("stream fetch", async move {
            let fetched = tokio::select! {
                biased;
                () = sender.closed() => return,
                fetched = records.fetch(&context, request) => fetched,
            };
            let bytes = fetched.iter().flatten().flat_map(|item| &item.result).map(fetched_bytes).sum();
            let reservation = context.response_memory.and_then(|memory| memory.charge_message(bytes));
            drop(sender.send((fetched, reservation)));
        });
        Box::pin(async move {
            let stopping = |_| ApiError::new(ErrorCode::Unavailable, "the broker is stopping");
            let (fetched, reservation) = response.await.map_err(stopping)?;
            if let Some(memory) = stream_memory {
                memory.adopt(reservation);
            }
            fetched
        })
    }
}
