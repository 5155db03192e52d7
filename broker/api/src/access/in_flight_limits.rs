//! Limits on the in-flight requests and bytes of a connection, and their charge to the broker's memory budget.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use disk::{locked, saturating_usize};
use engine::config::LimitsConfig;
use engine::runtime::{MemoryBudget, MemoryReservation, MemoryUse};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

/// Retry delay reported to a rejected client.
pub(super) const RETRY_AFTER_MS: u32 = 100;
/// How long a request waits for capacity when the budget is exhausted, and how often it retries.
const CAPACITY_TIMEOUT: Duration = Duration::from_secs(30);
const CAPACITY_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Requests of this size may exceed the budget by half, so that heartbeats, fetches and small writes pass large ones.
const SMALL_REQUEST_BYTES: usize = 16 << 10;

/// The requests of all connections of a broker.
#[derive(Debug, Clone)]
pub(super) struct BrokerRequestLimits {
    requests_per_connection: usize,
    bytes_per_connection: usize,
    budget: MemoryBudget,
    /// A single permit that lets one request at a time exceed the budget.
    overdraft: Arc<Semaphore>,
}

impl BrokerRequestLimits {
    pub(super) fn new(limits: &LimitsConfig, budget: MemoryBudget) -> Self {
        Self {
            requests_per_connection: saturating_usize(limits.in_flight_requests).min(Semaphore::MAX_PERMITS),
            bytes_per_connection: saturating_usize(limits.in_flight_bytes),
            budget,
            overdraft: Arc::new(Semaphore::new(1)),
        }
    }

    pub(super) fn add_connection(&self) -> InFlightLimiter {
        let requests = Arc::new(Semaphore::new(self.requests_per_connection));
        InFlightLimiter(Arc::new(ConnectionRequests { limits: self.clone(), requests, bytes: 0.into() }))
    }
}

/// Limits the in-flight requests and bytes of one connection. Cheap to clone.
#[derive(Debug, Clone)]
pub struct InFlightLimiter(Arc<ConnectionRequests>);

#[derive(Debug)]
struct ConnectionRequests {
    limits: BrokerRequestLimits,
    requests: Arc<Semaphore>,
    bytes: AtomicUsize,
}

impl InFlightLimiter {
    /// True if more than half of the request permits are in use, in which case long polls should not wait.
    pub fn is_congested(&self) -> bool {
        self.0.requests.available_permits() < self.0.limits.requests_per_connection / 2
    }

    /// Acquires a permit for one more request.
    ///
    /// # Errors
    /// `Overloaded` if the connection has too many requests in flight.
    pub fn begin(&self) -> Result<InFlightRequestPermit, ApiError> {
        let permit = self.0.requests.clone().try_acquire_owned();
        let permit = permit.map_err(|_| overloaded("too many requests in flight on this connection"))?;
        Ok(self.permit(Some(permit)))
    }

    /// Returns a permit for the bytes of one message of a stream, which already counts as a request.
    #[must_use]
    pub fn begin_message(&self) -> InFlightRequestPermit {
        self.permit(None)
    }

    fn permit(&self, request: Option<OwnedSemaphorePermit>) -> InFlightRequestPermit {
        let memory = Mutex::new(self.0.limits.budget.reservation(MemoryUse::Requests));
        InFlightRequestPermit { _request: request, connection: self.0.clone(), memory, overdraft: None }
    }
}

fn overloaded(message: &str) -> ApiError {
    ApiError::new(ErrorCode::Overloaded, message)
        .reason("each connection is limited by limits.in_flight_requests and limits.in_flight_bytes")
        .retry_after_ms(RETRY_AFTER_MS)
}

/// Accounts for one in-flight request and its bytes. Dropping the guard releases both.
#[derive(Debug)]
pub struct InFlightRequestPermit {
    _request: Option<OwnedSemaphorePermit>,
    connection: Arc<ConnectionRequests>,
    memory: Mutex<MemoryReservation>,
    /// See [`InFlightRequestPermit::grow`].
    overdraft: Option<OwnedSemaphorePermit>,
}

impl InFlightRequestPermit {
    /// Reserves capacity for bytes that were received.
    ///
    /// # Errors
    /// `Overloaded` if the per-connection or broker-wide limit on in-flight bytes would be exceeded. Nothing
    /// is reserved in that case.
    pub fn add_bytes(&self, bytes: usize) -> Result<(), ApiError> {
        let ConnectionRequests { limits, bytes: connection_bytes, .. } = &*self.connection;
        let sum = |used: usize| used.checked_add(bytes).filter(|sum| *sum <= limits.bytes_per_connection);
        if connection_bytes.try_update(Ordering::Relaxed, Ordering::Relaxed, sum).is_err() {
            return Err(overloaded("too many bytes in flight on this connection"));
        }
        let mut memory = locked(&self.memory);
        let request_bytes = memory.bytes() + bytes;
        let (budget, requests) = (&limits.budget, MemoryUse::Requests);
        let may_exceed = self.overdraft.is_some()
            || request_bytes <= SMALL_REQUEST_BYTES
                && budget.used(requests) + bytes <= budget.limit(requests) / 2 * 3;
        if may_exceed {
            memory.resize(request_bytes);
        }
        if may_exceed || memory.try_grow(bytes) {
            return Ok(());
        }
        connection_bytes.fetch_sub(bytes, Ordering::Relaxed);
        Err(ApiError::new(ErrorCode::Overloaded, "too many bytes in flight across all connections")
            .reason("in-flight requests may use an eighth of the broker's memory, up to 512 MiB")
            .retry_after_ms(RETRY_AFTER_MS))
    }

    /// Like [`InFlightRequestPermit::add_bytes`], for a partially received request that waits for capacity. If all
    /// requests waited while holding bytes, they would deadlock, so one request at a time may exceed the
    /// broker-wide limit.
    ///
    /// # Errors
    /// Same as [`InFlightRequestPermit::add_bytes`]. The call can be retried.
    pub fn grow(&mut self, bytes: usize) -> Result<(), ApiError> {
        let Err(error) = self.add_bytes(bytes) else { return Ok(()) };
        match self.connection.limits.overdraft.clone().try_acquire_owned() {
            Ok(overdraft) if self.overdraft.is_none() => self.overdraft = Some(overdraft),
            _ => return Err(error),
        }
        self.add_bytes(bytes).inspect_err(|_| self.overdraft = None)
    }
}

impl Drop for InFlightRequestPermit {
    fn drop(&mut self) {
        self.connection.bytes.fetch_sub(locked(&self.memory).bytes(), Ordering::Relaxed);
    }
}

/// Repeats `reserve` until it succeeds. The caller reads no further bytes meanwhile, which slows its client down.
///
/// # Errors
/// The error of the last attempt, after 30 seconds.
pub async fn wait_for_request_capacity<T>(
    mut reserve: impl FnMut() -> Result<T, ApiError>,
) -> Result<T, ApiError> {
    let mut deadline = None;
    loop {
        match reserve() {
            Err(_) if Instant::now() < *deadline.get_or_insert_with(|| Instant::now() + CAPACITY_TIMEOUT) => {
                tokio::time::sleep(CAPACITY_POLL_INTERVAL).await;
            }
            result => return result,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KIB: usize = 1 << 10;

    /// Returns two connections of a broker with 800 KiB for requests.
    fn connections(limits: &LimitsConfig) -> ([InFlightLimiter; 2], MemoryBudget) {
        let budget = MemoryBudget::new(0, 800 << 10);
        let limits = BrokerRequestLimits::new(limits, budget.clone());
        ([(); 2].map(|()| limits.add_connection()), budget)
    }

    #[test]
    fn per_connection_requests_and_bytes_are_limited_and_released() {
        let limits = LimitsConfig { in_flight_requests: 2, in_flight_bytes: 100, ..Default::default() };
        let ([connection, _], _) = connections(&limits);
        let [first, second] = [(); 2].map(|()| connection.begin().expect("request is admitted"));
        assert_eq!(connection.begin().expect_err("third request is rejected").code, ErrorCode::Overloaded);
        first.add_bytes(60).expect("60 of 100");
        let error = second.add_bytes(60).expect_err("120 of 100");
        assert_eq!((error.code, error.retry_after_ms), (ErrorCode::Overloaded, RETRY_AFTER_MS));
        drop((first, second));
        connection
            .begin()
            .expect("request permits were released")
            .add_bytes(100)
            .expect("all bytes were released");
    }

    #[test]
    fn total_in_flight_bytes_are_limited_and_large_requests_leave_capacity_for_small_ones() {
        let (connections, budget) = connections(&LimitsConfig::default());
        let [first, second] = connections.each_ref().map(InFlightLimiter::begin_message);
        first.add_bytes(700 * KIB).expect("700 of 800");
        let error = second.add_bytes(101 * KIB).expect_err("801 of 800");
        assert_eq!((error.code, error.retry_after_ms), (ErrorCode::Overloaded, RETRY_AFTER_MS));
        second.add_bytes(100 * KIB).expect("800 of 800");
        let small: Vec<_> = (0..50).map(|_| connections[0].begin_message()).collect();
        assert_eq!(small.iter().filter(|permit| permit.add_bytes(10 * KIB).is_ok()).count(), 40);
        drop((first, second, small));
        assert_eq!(budget.used(MemoryUse::Requests), 0);
    }

    #[test]
    fn one_request_may_exceed_total_limit_to_avoid_deadlock() {
        let (connections, budget) = connections(&LimitsConfig::default());
        let [mut first, mut second] = connections.each_ref().map(InFlightLimiter::begin_message);
        first.grow(350 * KIB).expect("first half of the total limit");
        second.grow(350 * KIB).expect("second half of the total limit");
        first.grow(300 * KIB).expect("one request may exceed the total limit");
        assert!(second.grow(300 * KIB).is_err(), "only one request at a time may exceed the limit");
        first.grow(200 * KIB).expect("up to the per-connection limit");
        drop(first);
        second.grow(300 * KIB).expect("the first request released its bytes");
        drop(second);
        assert_eq!(budget.used(MemoryUse::Requests), 0);
    }
}
