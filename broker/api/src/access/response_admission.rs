//! Makes the reads of a request wait for the memory of its response.

use std::time::Duration;

use tokio::time::Instant;
use wire::api_error::ApiError;

use crate::RequestContext;
use crate::access::AccessLayer;
use crate::access::response_memory::{ClientKey, no_response_memory_error};

/// A wait ends this long before the request's deadline, so that the client gets the reason.
const DEADLINE_MARGIN: Duration = Duration::from_secs(1);

impl AccessLayer {
    /// Waits until the client has memory for leased records, and returns the size limit for them. Returns `None` if it
    /// has none by `until`. The caller then charges the records, or releases the memory. Cancel safe.
    pub(crate) async fn begin_receive(
        &self,
        context: &RequestContext,
        max_bytes: usize,
        until: Instant,
    ) -> Option<usize> {
        let Some(memory) = &context.response_memory else { return Some(max_bytes) };
        let client = context.client_key();
        tokio::select! {
            biased;
            max_bytes = memory.reserve_ahead(&client, max_bytes, until) => max_bytes,
            () = self.stopping() => None,
        }
    }

    /// Returns the result of a wait for memory, or false once the broker is stopping.
    pub(crate) async fn unless_stopping(&self, has_memory: impl Future<Output = bool>) -> bool {
        tokio::select! {
            biased;
            has_memory = has_memory => has_memory,
            () = self.stopping() => false,
        }
    }
}

impl RequestContext {
    /// Repeats a read until its result, of which `size` returns the bytes, fits into the memory for responses.
    ///
    /// # Errors
    /// The error of `read`; `Overloaded` if the result does not fit before the deadline.
    pub(crate) async fn read_within_memory<T, F: Future<Output = Result<T, ApiError>>>(
        &self,
        mut read: impl FnMut() -> F,
        size: impl Fn(&T) -> usize,
    ) -> Result<T, ApiError> {
        let Some(memory) = &self.response_memory else { return read().await };
        memory.begin_read_now(&self.client_key());
        loop {
            let result = read().await?;
            if memory.try_charge(size(&result)) {
                return Ok(result);
            }
            drop(result);
            if !memory.begin_read(&self.client_key(), self.memory_deadline()).await {
                return Err(no_response_memory_error());
            }
        }
    }

    /// Identifies the client among the slow readers.
    pub(crate) fn client_key(&self) -> ClientKey {
        (self.host, self.client_id.clone())
    }

    /// The time until which the request waits for the memory of its response.
    pub(crate) fn memory_deadline(&self) -> Instant {
        self.deadline.checked_sub(DEADLINE_MARGIN).unwrap_or(self.deadline)
    }
}
