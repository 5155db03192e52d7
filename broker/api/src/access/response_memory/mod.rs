//! Charges responses to the broker's memory budget, from the read of their records until the client has them.
//!
//! While memory is short, responses shrink to one batch. If even those do not fit, reads wait. A frontend puts a
//! [`ResponseMemory`] into the context of a request, and passes the encoded response through
//! [`ResponseMemory::attach`].

mod limiter;
#[cfg(test)]
mod tests;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use disk::locked;
use engine::partition::FetchResult;
use engine::runtime::{MemoryReservation, MemoryUse};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

pub use self::limiter::ResponseReservation;
pub(crate) use self::limiter::{ClientKey, ResponseLimiter};
use self::limiter::{ReaderConnection, RejectedRead};

/// A response of this size fits into the socket's buffer, so it is not charged and never waits.
const SMALL_RESPONSE_BYTES: usize = 16 << 10;
/// Responses do not shrink below these sizes.
const MIN_READ_BYTES: usize = 128 << 10;
const MIN_DECODED_BYTES: usize = 2 << 20;
/// One read takes at most this fraction of the free memory.
const FREE_MEMORY_DIVISOR: usize = 4;
/// A waiting read checks this often for overdue responses, and for memory that queues have returned.
const RECHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The memory of one request's response, or of the next message of a stream. Cheap to clone.
#[derive(Debug, Clone)]
pub struct ResponseMemory {
    connection: Arc<ReaderConnection>,
    pending: Arc<Mutex<PendingResponse>>,
}

/// Records that have been read, but not yet encoded.
#[derive(Debug, Default)]
struct PendingResponse {
    reservation: Option<ResponseReservation>,
    /// True if `reservation` was granted to a waiting read, which has not used it yet.
    is_granted: bool,
    /// True if the next message responds to a read, and so shows the speed of the client.
    responds_to_read: bool,
    /// Set while the next read has to wait for memory.
    rejected: Option<RejectedRead>,
}

impl ResponseLimiter {
    /// Returns the memory of the responses on a new connection, which closes when `close` is cancelled.
    pub(crate) fn add_connection(self: &Arc<Self>, close: CancellationToken) -> ResponseMemory {
        let connection = Arc::new(ReaderConnection::new(self.clone(), close));
        ResponseMemory { connection, pending: Arc::default() }
    }

    /// Returns the memory of a response to another broker, which never keeps it waiting for a client.
    pub(crate) fn for_peer(self: &Arc<Self>) -> ResponseMemory {
        // A peer link is never closed for its memory, and is not counted as closed.
        let close = CancellationToken::new();
        close.cancel();
        let memory = self.add_connection(close);
        locked(&memory.connection.history).is_established = true;
        memory
    }

    /// Returns an empty reservation for [`ResponseLimiter::limit_read`].
    pub(crate) fn read_reservation(&self) -> MemoryReservation {
        self.budget.reservation(MemoryUse::Responses)
    }

    /// Returns the size limit of a read that wants `max_bytes`, for a response that already has the bytes of
    /// `reservation`. What it takes of the free memory is added to `reservation`, so that concurrent reads get less.
    pub(crate) fn limit_read(&self, reservation: &mut MemoryReservation, max_bytes: usize) -> usize {
        let used = reservation.bytes();
        let reserved = max_bytes.min(((self.free_bytes() + used) / FREE_MEMORY_DIVISOR).saturating_sub(used));
        let min_bytes = MIN_READ_BYTES.saturating_sub(used);
        reservation.resize(used + reserved);
        reserved.max(min_bytes).min(max_bytes)
    }
}

impl ResponseMemory {
    /// Returns the memory of another request on the same connection.
    #[must_use]
    pub fn for_next_request(&self) -> Self {
        Self { connection: self.connection.clone(), pending: Arc::default() }
    }

    /// The size that a response should not exceed now, unless it has only one batch.
    #[must_use]
    pub fn allowance(&self) -> usize {
        (self.limiter().free_bytes() / FREE_MEMORY_DIVISOR).max(MIN_READ_BYTES)
    }

    /// True if a response that already holds `bytes` may wait for further reads. Otherwise partial responses could
    /// hold all memory and deadlock.
    #[must_use]
    pub fn may_grow(&self, bytes: usize) -> bool {
        bytes <= SMALL_RESPONSE_BYTES || bytes < self.limiter().free_bytes() / FREE_MEMORY_DIVISOR
    }

    /// The size that the decoded records of a response should not exceed now. The rest of a batch is read and decoded
    /// again, so this does not shrink as far as [`ResponseMemory::allowance`].
    #[must_use]
    pub fn decoded_allowance(&self) -> usize {
        self.allowance().max(MIN_DECODED_BYTES)
    }

    /// Charges a message that is ready to be sent, instead of the records that were read for it, until the result is
    /// dropped.
    #[must_use]
    pub fn charge_message(&self, bytes: usize) -> Option<ResponseReservation> {
        // A response that is empty for lack of memory says nothing about the client.
        let responds_to_read = std::mem::take(&mut locked(&self.pending).responds_to_read);
        if responds_to_read && !self.was_rejected() {
            self.connection.record_read();
        }
        self.charge_partial_message(bytes).inspect(ResponseReservation::mark_ready)
    }

    /// Like [`ResponseMemory::charge_message`], for decoded records that are sent one after another. They keep the
    /// batches that were read for them alive.
    #[must_use]
    pub fn charge_decoded_records(&self, bytes: usize) -> Option<ResponseReservation> {
        let batch_bytes = locked(&self.pending).reservation.as_ref().map_or(0, ResponseReservation::bytes);
        self.charge_message(bytes.max(batch_bytes))
    }

    /// Like [`ResponseMemory::charge_message`], for the first part of a message that needs further reads.
    #[must_use]
    pub fn charge_partial_message(&self, bytes: usize) -> Option<ResponseReservation> {
        let reservation = {
            let mut pending = locked(&self.pending);
            pending.is_granted = false;
            pending.reservation.take()
        };
        if bytes <= SMALL_RESPONSE_BYTES {
            return None;
        }
        let Some(mut reservation) = reservation else {
            return Some(self.limiter().reserve(&self.connection, bytes));
        };
        reservation.resize(bytes);
        Some(reservation)
    }

    /// Like [`ResponseMemory::charge_message`], until the last slice of the returned message is dropped.
    #[must_use]
    pub fn attach(&self, message: Bytes) -> Bytes {
        match self.charge_message(message.len()) {
            Some(reservation) => Bytes::from_owner(ChargedMessage { message, _reservation: reservation }),
            None => message,
        }
    }

    /// Charges records that must be sent whatever is free, such as leased ones.
    pub(crate) fn charge(&self, bytes: usize) {
        let mut pending = locked(&self.pending);
        let is_granted = std::mem::take(&mut pending.is_granted);
        match &mut pending.reservation {
            Some(granted) if is_granted => granted.resize(bytes),
            Some(earlier) => earlier.resize(earlier.bytes() + bytes),
            None if bytes <= SMALL_RESPONSE_BYTES => {}
            None => pending.reservation = Some(self.limiter().reserve(&self.connection, bytes)),
        }
    }

    /// Charges records that were read. If it returns false, the caller must drop them.
    pub(crate) fn try_charge(&self, bytes: usize) -> bool {
        if bytes == 0 {
            return true;
        }
        if bytes > SMALL_RESPONSE_BYTES && !self.is_granted() {
            let reserved = self.limiter().try_reserve(&self.connection, bytes);
            let mut pending = locked(&self.pending);
            match reserved {
                Err(rejected) => {
                    pending.rejected.get_or_insert(rejected);
                    return false;
                }
                Ok(reservation) if pending.reservation.is_none() => {
                    pending.reservation = Some(reservation);
                    return true;
                }
                Ok(_) => {}
            }
        }
        self.charge(bytes);
        true
    }

    /// Takes over the records that another request of the connection has read, in place of the previous ones.
    pub(crate) fn adopt(&self, reservation: Option<ResponseReservation>) {
        reservation.iter().for_each(ResponseReservation::mark_in_preparation);
        locked(&self.pending).reservation = reservation;
    }

    /// Releases the records of the request's previous read.
    pub(crate) fn release(&self) {
        let mut pending = locked(&self.pending);
        (pending.reservation, pending.is_granted, pending.responds_to_read) = (None, false, true);
    }

    /// Starts a read without waiting.
    pub(super) fn begin_read_now(&self, client: &ClientKey) {
        self.release();
        locked(&self.connection.history).client = client.clone();
    }

    /// Starts a read. If the previous one was rejected, waits until its records can be charged. Returns false if that is
    /// not the case by `until`. Cancel safe.
    pub(crate) async fn begin_read(&self, client: &ClientKey, until: Instant) -> bool {
        self.begin_read_now(client);
        let Some(rejected) = locked(&self.pending).rejected else { return true };
        loop {
            let recheck_at = until.min(Instant::now() + RECHECK_INTERVAL);
            if let Some(reservation) = self.limiter().wait(&self.connection, rejected, recheck_at).await {
                let mut pending = locked(&self.pending);
                (pending.reservation, pending.is_granted, pending.rejected) = (Some(reservation), true, None);
                return true;
            }
            if recheck_at == until {
                return false;
            }
        }
    }

    /// Reserves memory for a read of up to `max_bytes` that cannot be undone. Returns the size limit of the read, or
    /// `None` if the connection has got no memory by `until`. Cancel safe.
    pub(super) async fn reserve_ahead(
        &self,
        client: &ClientKey,
        max_bytes: usize,
        until: Instant,
    ) -> Option<usize> {
        if !self.begin_read(client, until).await {
            return None;
        }
        let max_bytes = max_bytes.min(self.allowance());
        if !self.is_granted() && !self.try_charge(max_bytes) && !self.begin_read(client, until).await {
            return None;
        }
        locked(&self.pending).is_granted = true;
        Some(max_bytes)
    }

    /// True if memory is reserved for the next read, which therefore must not wait for new records.
    pub(crate) fn is_granted(&self) -> bool {
        locked(&self.pending).is_granted
    }

    /// True if the next read waits for memory.
    pub(crate) fn was_rejected(&self) -> bool {
        locked(&self.pending).rejected.is_some()
    }

    /// Charges one leader's part of a fetch, or fails its partitions. If the fetch began with a grant, every part is
    /// charged, because the first to arrive would otherwise starve the others.
    pub(crate) fn charge_or_fail(&self, results: &mut [Result<FetchResult, ApiError>], was_granted: bool) {
        let bytes = results.iter().flatten().flat_map(|fetched| &fetched.batches).map(Bytes::len).sum();
        if was_granted {
            self.charge(bytes);
        } else if !self.try_charge(bytes) {
            results.fill(Err(no_response_memory_error()));
        }
    }

    fn limiter(&self) -> &ResponseLimiter {
        &self.connection.limiter
    }
}

/// The error of a read that has waited for memory until its deadline.
pub(crate) fn no_response_memory_error() -> ApiError {
    ApiError::new(ErrorCode::Overloaded, "the broker has no memory for this response")
        .reason("responses that clients have not read yet may use an eighth of the broker's memory")
        .hint("try again; if this lasts, give the broker more memory, or let slow consumers fetch smaller batches")
        .retry_after_ms(100)
}

struct ChargedMessage {
    message: Bytes,
    _reservation: ResponseReservation,
}

impl AsRef<[u8]> for ChargedMessage {
    fn as_ref(&self) -> &[u8] {
        &self.message
    }
}
