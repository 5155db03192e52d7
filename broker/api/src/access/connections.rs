//! Limits on client connections (in total and per address) and on in-flight requests and bytes.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use engine::config::{LimitsConfig, SecurityConfig};
use engine::runtime::{memory_limit, open_files_max};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use crate::access::connection::{Connection, OpenConnections};
use crate::metrics::{ALL_CONNECTIONS, ApiMetrics, CONNECTIONS_BEFORE_LOGIN, CONNECTIONS_PER_ADDRESS};

/// Retry delay reported to a rejected client.
const RETRY_AFTER_MS: u32 = 100;
/// Maximum in-flight request bytes across all connections. With less than 4 GiB of memory, the limit is an
/// eighth of the memory instead. This is twice the amount that may be queued for writing.
const ALL_BYTES_MAX: usize = 512 << 20;

/// Enforces the connection limits. Shared by all frontends and cheap to clone.
#[derive(Debug, Clone)]
pub struct Connections {
    places: Arc<Semaphore>,
    addresses: Arc<Addresses>,
    metrics: ApiMetrics,
    requests_per_connection: usize,
    bytes_per_connection: u64,
    /// In-flight bytes across all connections.
    bytes: Arc<Bytes>,
    open: Arc<OpenConnections>,
    /// Maximum number of unauthenticated connections per address, or `None` if security is disabled.
    strangers_max: Option<u32>,
}

/// A count of in-flight bytes with an upper limit.
#[derive(Debug)]
struct Bytes {
    taken: AtomicU64,
    most: u64,
    /// A single permit that lets one request at a time exceed the limit.
    beyond: Arc<Semaphore>,
}

impl Bytes {
    fn new(most: u64) -> Arc<Self> {
        Arc::new(Self { taken: AtomicU64::new(0), most, beyond: Arc::new(Semaphore::new(1)) })
    }

    /// Reserves `bytes`. Returns false and reserves nothing if that would exceed the limit.
    fn add(&self, bytes: u64) -> bool {
        let sum = |taken: u64| taken.checked_add(bytes).filter(|sum| *sum <= self.most);
        self.taken.fetch_update(Ordering::Relaxed, Ordering::Relaxed, sum).is_ok()
    }

    fn give_back(&self, bytes: u64) {
        self.taken.fetch_sub(bytes, Ordering::Relaxed);
    }
}

impl Connections {
    /// Creates a limiter from the `limits` section. If security is enabled, unauthenticated connections have
    /// an additional limit.
    pub fn new(limits: &LimitsConfig, security: &SecurityConfig, metrics: ApiMetrics) -> Self {
        let count = |number: u32| usize::try_from(number).unwrap_or(usize::MAX).min(Semaphore::MAX_PERMITS);
        // Leave half of the file descriptors for files.
        let half = usize::try_from(open_files_max() / 2).unwrap_or(usize::MAX);
        let places = count(limits.connections).min(half);
        let per_address = match limits.connections_per_address {
            None => (places - places / 10).max(1),
            Some(0) => usize::MAX,
            Some(most) => count(most),
        };
        Self {
            places: Arc::new(Semaphore::new(places)),
            addresses: Arc::new(Addresses { most: per_address, open: Mutex::default() }),
            metrics,
            requests_per_connection: count(limits.in_flight_requests),
            bytes_per_connection: limits.in_flight_bytes,
            // The total limit is never lower than the per-connection limit.
            bytes: Bytes::new(
                u64::try_from(memory_limit().part(8, ALL_BYTES_MAX))
                    .unwrap_or(u64::MAX)
                    .max(limits.in_flight_bytes),
            ),
            open: Arc::new(OpenConnections::behind(&security.trusted_proxies)),
            strangers_max: security.enabled.then_some(limits.connections_before_login),
        }
    }

    /// The registry of open connections and their users.
    pub(crate) fn open(&self) -> &OpenConnections {
        &self.open
    }

    /// Admits a new connection from the client at `from`.
    ///
    /// # Errors
    /// `Overloaded` if the total or a per-address limit is reached. The caller must close the connection.
    pub fn admit(&self, from: IpAddr) -> Result<Admission, ApiError> {
        self.metrics.connections.inc();
        let refused = |limit: &'static str, message: String| {
            self.metrics.connection_errors.inc();
            self.metrics.connections_refused(limit).inc();
            ApiError::new(ErrorCode::Overloaded, message)
                .reason(format!("limits.{limit} limits the number of open connections"))
                .retry_after_ms(RETRY_AFTER_MS)
        };
        // Trusted proxies are exempt from per-address limits, because each of their connections may belong to
        // a different client.
        let is_proxy = self.open.is_proxy(from);
        let Some(address) = self.addresses.clone().enter(from, is_proxy) else {
            return Err(refused(CONNECTIONS_PER_ADDRESS, format!("too many connections from {from}")));
        };
        let Ok(place) = self.places.clone().try_acquire_owned() else {
            return Err(refused(ALL_CONNECTIONS, "the broker has too many connections".to_owned()));
        };
        let strangers_max = self.strangers_max.filter(|_| !is_proxy);
        let Some(connection) = self.open.enter(counted_as(from), strangers_max) else {
            let message = format!("too many unauthenticated connections from {from}");
            return Err(refused(CONNECTIONS_BEFORE_LOGIN, message));
        };
        self.metrics.active_connections.inc();
        let in_flight = InFlight {
            requests: Arc::new(Semaphore::new(self.requests_per_connection)),
            requests_max: self.requests_per_connection,
            bytes: Bytes::new(self.bytes_per_connection),
            all_bytes: self.bytes.clone(),
        };
        Ok(Admission {
            _place: place,
            _address: address,
            metrics: self.metrics.clone(),
            in_flight,
            connection,
        })
    }

    /// Returns the number of open connections and the limit.
    pub(crate) fn taken(&self) -> (u64, u64) {
        let open = u64::try_from(self.metrics.active_connections.get()).unwrap_or_default();
        let free = u64::try_from(self.places.available_permits()).unwrap_or(u64::MAX);
        (open, open.saturating_add(free))
    }

    /// The counter that the accept loop increments when an accept fails.
    pub(crate) fn errors(&self) -> prometheus_client::metrics::counter::Counter {
        self.metrics.connection_errors.clone()
    }
}

/// Counts open connections per client address.
#[derive(Debug)]
struct Addresses {
    most: usize,
    /// Addresses without connections are removed, so the map is bounded by the number of open connections.
    open: Mutex<BTreeMap<IpAddr, usize>>,
}

impl Addresses {
    fn open(&self) -> MutexGuard<'_, BTreeMap<IpAddr, usize>> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn enter(self: Arc<Self>, from: IpAddr, is_unbounded: bool) -> Option<AddressPlace> {
        let address = counted_as(from);
        let mut all = self.open();
        let open = all.get(&address).copied().unwrap_or_default();
        if open >= self.most && !is_unbounded {
            return None;
        }
        all.insert(address, open + 1);
        drop(all);
        Some(AddressPlace { addresses: self, address })
    }
}

/// Counts one connection against its address's limit. Released on drop.
#[derive(Debug)]
struct AddressPlace {
    addresses: Arc<Addresses>,
    address: IpAddr,
}

impl Drop for AddressPlace {
    fn drop(&mut self) {
        let mut all = self.addresses.open();
        match all.get_mut(&self.address) {
            Some(open) if *open > 1 => *open -= 1,
            _ => {
                all.remove(&self.address);
            }
        }
    }
}

/// The address that per-address limits apply to. IPv6 addresses are grouped by /64 network, because a client
/// typically controls a whole /64.
pub(crate) fn counted_as(from: IpAddr) -> IpAddr {
    match from.to_canonical() {
        IpAddr::V6(address) => IpAddr::V6(Ipv6Addr::from_bits(address.to_bits() >> 64 << 64)),
        v4 => v4,
    }
}

/// The permit for one open connection. Dropping it frees capacity for another connection.
#[derive(Debug)]
pub struct Admission {
    _place: OwnedSemaphorePermit,
    _address: AddressPlace,
    metrics: ApiMetrics,
    in_flight: InFlight,
    connection: Arc<Connection>,
}

impl Admission {
    /// The connection's authentication state.
    pub fn connection(&self) -> &Arc<Connection> {
        &self.connection
    }

    /// The limiter for this connection's in-flight requests and bytes.
    pub fn in_flight(&self) -> InFlight {
        self.in_flight.clone()
    }

    /// Records that this connection failed or was closed because the client misbehaved.
    pub fn note_error(&self) {
        self.metrics.connection_errors.inc();
    }
}

impl Drop for Admission {
    fn drop(&mut self) {
        self.metrics.active_connections.dec();
    }
}

/// Limits the in-flight requests and bytes of one connection. Cheap to clone.
#[derive(Debug, Clone)]
pub struct InFlight {
    requests: Arc<Semaphore>,
    requests_max: usize,
    bytes: Arc<Bytes>,
    /// The byte budget shared by all connections.
    all_bytes: Arc<Bytes>,
}

impl InFlight {
    /// True if more than half of the request permits are in use, in which case long polls should not wait.
    pub fn is_crowded(&self) -> bool {
        self.requests.available_permits() < self.requests_max / 2
    }

    /// Acquires a permit for one more request.
    ///
    /// # Errors
    /// `Overloaded` if the connection has too many requests in flight.
    pub fn begin(&self) -> Result<RequestGuard, ApiError> {
        let place = self
            .requests
            .clone()
            .try_acquire_owned()
            .map_err(|_| overloaded("too many requests in flight on this connection"))?;
        let totals = [self.bytes.clone(), self.all_bytes.clone()];
        Ok(RequestGuard { _place: place, totals, own: AtomicU64::new(0), beyond: None })
    }
}

fn overloaded(message: &str) -> ApiError {
    ApiError::new(ErrorCode::Overloaded, message)
        .reason("each connection is limited by limits.in_flight_requests and limits.in_flight_bytes")
        .retry_after_ms(RETRY_AFTER_MS)
}

/// Accounts for one in-flight request and its bytes. Dropping the guard releases both.
#[derive(Debug)]
pub struct RequestGuard {
    _place: OwnedSemaphorePermit,
    /// The connection's byte budget, followed by the broker-wide budget.
    totals: [Arc<Bytes>; 2],
    own: AtomicU64,
    /// See [`RequestGuard::grow`].
    beyond: Option<OwnedSemaphorePermit>,
}

impl RequestGuard {
    /// Reserves capacity for bytes that were received.
    ///
    /// # Errors
    /// `Overloaded` if the per-connection or broker-wide limit on in-flight bytes would be exceeded. Nothing
    /// is reserved in that case.
    pub fn add_bytes(&self, bytes: usize) -> Result<(), ApiError> {
        let bytes = u64::try_from(bytes).unwrap_or(u64::MAX);
        let [connection, all] = &self.totals;
        if !connection.add(bytes) {
            return Err(overloaded("too many bytes in flight on this connection"));
        }
        if self.beyond.is_some() {
            all.taken.fetch_add(bytes, Ordering::Relaxed);
        } else if !all.add(bytes) {
            connection.give_back(bytes);
            let message = "too many bytes in flight across all connections";
            return Err(ApiError::new(ErrorCode::Overloaded, message)
                .reason("in-flight requests may use an eighth of the broker's memory, up to 512 MiB")
                .retry_after_ms(RETRY_AFTER_MS));
        }
        self.own.fetch_add(bytes, Ordering::Relaxed);
        Ok(())
    }

    /// Like [`RequestGuard::add_bytes`], for a partially received request that waits for capacity. If all
    /// requests waited while holding bytes, they would deadlock, so one request at a time may exceed the
    /// broker-wide limit.
    ///
    /// # Errors
    /// Same as [`RequestGuard::add_bytes`]. The call can be retried.
    pub fn grow(&mut self, bytes: usize) -> Result<(), ApiError> {
        let Err(error) = self.add_bytes(bytes) else { return Ok(()) };
        let [_, all] = &self.totals;
        match all.beyond.clone().try_acquire_owned() {
            Ok(beyond) if self.beyond.is_none() => self.beyond = Some(beyond),
            _ => return Err(error),
        }
        self.add_bytes(bytes).inspect_err(|_| self.beyond = None)
    }
}

impl Drop for RequestGuard {
    fn drop(&mut self) {
        let own = self.own.load(Ordering::Relaxed);
        self.totals.iter().for_each(|total| total.give_back(own));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn connections(limits: LimitsConfig) -> Connections {
        let metrics = ApiMetrics::new(&mut prometheus_client::registry::Registry::default());
        Connections::new(&limits, &SecurityConfig::default(), metrics)
    }

    fn address(text: &str) -> IpAddr {
        text.parse().expect("valid IP address")
    }

    #[test]
    fn a_connection_too_many_is_refused_until_another_closes() {
        let doors = connections(LimitsConfig { connections: 1, ..Default::default() });
        let first = doors.admit(address("10.0.0.1")).expect("first connection is admitted");
        let refused = doors.admit(address("10.0.0.2")).expect_err("second connection is rejected");
        assert_eq!((refused.code, refused.retry_after_ms), (ErrorCode::Overloaded, RETRY_AFTER_MS));
        drop(first);
        assert!(doors.admit(address("10.0.0.2")).is_ok());
        assert_eq!(doors.metrics.connection_errors.get(), 1);
        assert_eq!(doors.metrics.connections_refused(ALL_CONNECTIONS).get(), 1);
        assert_eq!(doors.metrics.active_connections.get(), 0);
    }

    #[test]
    fn an_address_has_its_own_bound_and_leaves_room_for_others() {
        let limits =
            |most| LimitsConfig { connections: 20, connections_per_address: most, ..Default::default() };
        for (setting, most) in [(Some(3), 3), (None, 18), (Some(0), 20)] {
            let doors = connections(limits(setting));
            let open: Vec<_> = std::iter::from_fn(|| doors.admit(address("10.0.0.1")).ok()).collect();
            assert_eq!(open.len(), most, "{setting:?}");
            // The same address in IPv4-mapped form, as a dual-stack listener reports it.
            assert!(doors.admit(address("::ffff:10.0.0.1")).is_err());
            assert_eq!(doors.admit(address("10.0.0.2")).is_ok(), most < 20);
            drop(open);
            assert!(doors.addresses.open().is_empty());
            assert!(doors.admit(address("10.0.0.1")).is_ok());
        }
    }

    #[test]
    fn the_addresses_of_one_ipv6_network_count_as_one() {
        assert_eq!(counted_as(address("2001:db8:1:2:3:4:5:6")), address("2001:db8:1:2::"));
        assert_eq!(counted_as(address("::ffff:10.0.0.1")), address("10.0.0.1"));
    }

    #[test]
    fn requests_and_bytes_of_one_connection_are_bounded_and_given_back() {
        let limits = LimitsConfig { in_flight_requests: 2, in_flight_bytes: 100, ..Default::default() };
        let connection =
            connections(limits).admit(address("10.0.0.1")).expect("connection is admitted").in_flight();
        let first = connection.begin().expect("first request is admitted");
        let second = connection.begin().expect("second request is admitted");
        assert_eq!(connection.begin().expect_err("third request is rejected").code, ErrorCode::Overloaded);
        first.add_bytes(60).expect("60 of 100");
        let refused = second.add_bytes(60).expect_err("120 of 100");
        assert_eq!((refused.code, refused.retry_after_ms), (ErrorCode::Overloaded, RETRY_AFTER_MS));
        drop((first, second));
        connection
            .begin()
            .expect("request permits were released")
            .add_bytes(100)
            .expect("all bytes were released");
    }

    #[test]
    fn bytes_of_all_connections_together_are_bounded() {
        let mut doors = connections(LimitsConfig { in_flight_bytes: 100, ..Default::default() });
        doors.bytes = Bytes::new(150);
        let places =
            ["10.0.0.1", "10.0.0.2"].map(|from| doors.admit(address(from)).expect("connection is admitted"));
        let [first, second] =
            places.each_ref().map(|place| place.in_flight().begin().expect("request is admitted"));
        first.add_bytes(100).expect("within the per-connection limit");
        let refused = second.add_bytes(60).expect_err("160 of 150");
        assert_eq!((refused.code, refused.retry_after_ms), (ErrorCode::Overloaded, RETRY_AFTER_MS));
        drop((first, second));
        assert_eq!(doors.bytes.taken.load(Ordering::Relaxed), 0);
    }

    #[test]
    fn of_requests_that_wait_for_each_other_one_goes_on() {
        let mut doors = connections(LimitsConfig { in_flight_bytes: 100, ..Default::default() });
        doors.bytes = Bytes::new(100);
        let places =
            ["10.0.0.1", "10.0.0.2"].map(|from| doors.admit(address(from)).expect("connection is admitted"));
        let [mut first, mut second] =
            places.each_ref().map(|place| place.in_flight().begin().expect("request is admitted"));
        first.grow(50).expect("first half of the total limit");
        second.grow(50).expect("second half of the total limit");
        first.grow(30).expect("one request may exceed the total limit");
        assert!(second.grow(30).is_err(), "only one request at a time may exceed the limit");
        first.grow(20).expect("up to the per-connection limit");
        drop(first);
        second.grow(30).expect("the first request released its bytes");
        drop(second);
        assert_eq!(doors.bytes.taken.load(Ordering::Relaxed), 0);
    }
}
