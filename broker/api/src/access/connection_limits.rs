//! Limits on client connections, in total and per address.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use engine::config::{LimitsConfig, SecurityConfig};
use engine::partition::PartitionManager;
use engine::runtime::MemoryBudget;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use crate::access::connection_auth::{ConnectionAuth, OpenConnectionRegistry};
use crate::access::in_flight_limits::{BrokerRequestLimits, InFlightLimiter, RETRY_AFTER_MS};
use crate::access::response_memory::{ResponseLimiter, ResponseMemory};
use crate::metrics::{ALL_CONNECTIONS, ApiMetrics, CONNECTIONS_BEFORE_LOGIN, CONNECTIONS_PER_ADDRESS};

/// The client that has caused a limit must not also use up the connections that are served above it.
const MAX_ABOVE_LIMIT_PER_ADDRESS: usize = 8;

/// Enforces the connection limits. Shared by all frontends and cheap to clone.
#[derive(Clone)]
pub struct ConnectionLimiter {
    permits: Arc<Semaphore>,
    /// `limits.connections`. The budget of file descriptors can be lower.
    max_connections: usize,
    /// `limits.connections_per_address`.
    max_per_address: Option<usize>,
    partitions: Option<PartitionManager>,
    addresses: Arc<PerAddressConnectionLimiter>,
    addresses_above_limit: Arc<PerAddressConnectionLimiter>,
    metrics: ApiMetrics,
    requests: BrokerRequestLimits,
    pub(crate) responses: Arc<ResponseLimiter>,
    registry: Arc<OpenConnectionRegistry>,
    /// Maximum number of unauthenticated connections per address, or `None` if security is disabled.
    max_unauthenticated: Option<u32>,
}

impl ConnectionLimiter {
    /// Creates a limiter from the `limits` section. If security is enabled, unauthenticated connections have
    /// an additional limit.
    pub fn new(
        limits: &LimitsConfig,
        security: &SecurityConfig,
        metrics: ApiMetrics,
        budget: &MemoryBudget,
    ) -> Self {
        let count = |number: u32| usize::try_from(number).unwrap_or(usize::MAX).min(Semaphore::MAX_PERMITS);
        let max_connections = count(limits.connections);
        Self {
            permits: Arc::new(Semaphore::new(max_connections)),
            max_connections,
            max_per_address: limits.connections_per_address.map(count),
            partitions: None,
            addresses: Arc::default(),
            addresses_above_limit: Arc::default(),
            requests: BrokerRequestLimits::new(limits, budget.clone()),
            responses: ResponseLimiter::new(budget.clone(), metrics.slow_readers_closed.clone()),
            metrics,
            registry: Arc::new(OpenConnectionRegistry::new(&security.trusted_proxies)),
            max_unauthenticated: security.enabled.then_some(limits.connections_before_login),
        }
    }

    /// The registry of open connections and their users.
    pub(crate) fn registry(&self) -> &OpenConnectionRegistry {
        &self.registry
    }

    /// Admits a new connection from the client at `from`.
    ///
    /// # Errors
    /// `Overloaded` if the total or a per-address limit is reached. The caller must close the connection.
    pub fn admit(&self, from: IpAddr) -> Result<ConnectionPermit, ApiError> {
        self.metrics.connections.inc();
        let max = self.current_max();
        let cap =
            if max < self.max_connections { ", and the open file limit (ulimit -n) lowers it" } else { "" };
        let reject = |limit: &'static str, message: String| {
            self.metrics.connection_errors.inc();
            self.metrics.connections_refused(limit).inc();
            ApiError::new(ErrorCode::Overloaded, message)
                .reason(format!("limits.{limit} limits the number of open connections{cap}"))
                .retry_after_ms(RETRY_AFTER_MS)
        };
        // Trusted proxies are exempt from per-address limits, because each of their connections may belong to
        // a different client.
        let is_proxy = self.registry.is_proxy(from);
        let max_per_address = match self.max_per_address {
            _ if is_proxy => usize::MAX,
            None => (max - max / 10).max(1),
            Some(0) => usize::MAX,
            Some(configured) => configured,
        };
        let Some(address) = self.addresses.clone().try_acquire(from, max_per_address) else {
            return Err(reject(CONNECTIONS_PER_ADDRESS, format!("too many connections from {from}")));
        };
        let Some(permit) = self.permits.clone().try_acquire_owned().ok().filter(|_| self.admitted() <= max)
        else {
            return Err(reject(ALL_CONNECTIONS, "the broker has too many connections".to_owned()));
        };
        let max_unauthenticated = self.max_unauthenticated.filter(|_| !is_proxy);
        let Some(connection) = self.registry.register(address_limit_key(from), max_unauthenticated) else {
            let message = format!("too many unauthenticated connections from {from}");
            return Err(reject(CONNECTIONS_BEFORE_LOGIN, message));
        };
        Ok(self.permit(permit, address, connection))
    }

    /// Admits a connection that [`Self::admit`] has rejected, for monitoring and administration only. `reserve` bounds
    /// the number of these connections.
    pub(crate) fn admit_above_limit(
        &self,
        from: IpAddr,
        reserve: OwnedSemaphorePermit,
        rejection: ApiError,
    ) -> Option<ConnectionPermit> {
        let address = self.addresses_above_limit.clone().try_acquire(from, MAX_ABOVE_LIMIT_PER_ADDRESS)?;
        let mut permit =
            self.permit(reserve, address, self.registry.register(address_limit_key(from), None)?);
        permit.rejection = Some(rejection);
        Some(permit)
    }

    fn permit(
        &self,
        permit: OwnedSemaphorePermit,
        address: PerAddressConnectionPermit,
        connection: Arc<ConnectionAuth>,
    ) -> ConnectionPermit {
        self.metrics.active_connections.inc();
        ConnectionPermit {
            _permit: permit,
            _address: address,
            metrics: self.metrics.clone(),
            in_flight: self.requests.add_connection(),
            responses: self.responses.add_connection(connection.revocation_token()),
            connection,
            rejection: None,
        }
    }

    /// Returns the number of open connections and the limit.
    pub(crate) fn usage(&self) -> (u64, u64) {
        let open = u64::try_from(self.metrics.active_connections.get()).unwrap_or_default();
        (open, self.current_max() as u64)
    }

    /// Makes the limit follow the file descriptors that the replicas of `partitions` leave.
    pub(crate) fn sharing_descriptors_with(self, partitions: PartitionManager) -> Self {
        Self { partitions: Some(partitions), ..self }
    }

    /// Closes the newest connections if replicas that were added since need their file descriptors.
    pub(crate) fn close_excess(&self) {
        let max = self.current_max();
        if self.admitted() > max {
            tracing::warn!(max, "closing client connections, because replicas need their file descriptors");
            self.registry.close_all_but_oldest(max);
        }
    }

    fn admitted(&self) -> usize {
        self.max_connections - self.permits.available_permits()
    }

    fn current_max(&self) -> usize {
        self.partitions
            .as_ref()
            .map_or(usize::MAX, PartitionManager::connection_budget)
            .min(self.max_connections)
    }

    /// The counter that the accept loop increments when an accept fails.
    pub(crate) fn error_counter(&self) -> prometheus_client::metrics::counter::Counter {
        self.metrics.connection_errors.clone()
    }
}

/// Counts open connections per client address.
#[derive(Debug, Default)]
struct PerAddressConnectionLimiter {
    /// Addresses without connections are removed, so the map is bounded by the number of open connections.
    open: Mutex<BTreeMap<IpAddr, usize>>,
}

impl PerAddressConnectionLimiter {
    fn open(&self) -> MutexGuard<'_, BTreeMap<IpAddr, usize>> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn try_acquire(self: Arc<Self>, from: IpAddr, limit: usize) -> Option<PerAddressConnectionPermit> {
        let address = address_limit_key(from);
        let mut counts = self.open();
        let open = counts.get(&address).copied().unwrap_or_default();
        if open >= limit {
            return None;
        }
        counts.insert(address, open + 1);
        drop(counts);
        Some(PerAddressConnectionPermit { addresses: self, address })
    }
}

/// Counts one connection against its address's limit. Released on drop.
#[derive(Debug)]
struct PerAddressConnectionPermit {
    addresses: Arc<PerAddressConnectionLimiter>,
    address: IpAddr,
}

impl Drop for PerAddressConnectionPermit {
    fn drop(&mut self) {
        let mut counts = self.addresses.open();
        match counts.get_mut(&self.address) {
            Some(open) if *open > 1 => *open -= 1,
            _ => {
                counts.remove(&self.address);
            }
        }
    }
}

/// The address that per-address limits apply to. IPv6 addresses are grouped by /64 network, because a client
/// typically controls a whole /64.
pub(crate) fn address_limit_key(from: IpAddr) -> IpAddr {
    match from.to_canonical() {
        IpAddr::V6(address) => IpAddr::V6(Ipv6Addr::from_bits(address.to_bits() >> 64 << 64)),
        v4 => v4,
    }
}

/// The permit for one open connection. Dropping it frees capacity for another connection.
#[derive(Debug)]
pub struct ConnectionPermit {
    _permit: OwnedSemaphorePermit,
    _address: PerAddressConnectionPermit,
    rejection: Option<ApiError>,
    metrics: ApiMetrics,
    in_flight: InFlightLimiter,
    responses: ResponseMemory,
    connection: Arc<ConnectionAuth>,
}

impl ConnectionPermit {
    /// The error for ordinary requests, if the connection is above a limit and serves only monitoring and administration.
    pub fn rejection(&self) -> Option<&ApiError> {
        self.rejection.as_ref()
    }

    /// The connection's authentication state.
    pub fn connection(&self) -> &Arc<ConnectionAuth> {
        &self.connection
    }

    /// The limiter for this connection's in-flight requests and bytes.
    pub fn in_flight(&self) -> InFlightLimiter {
        self.in_flight.clone()
    }

    /// The memory for the response to a new request on this connection.
    pub fn response_memory(&self) -> ResponseMemory {
        self.responses.for_next_request()
    }

    /// Records that this connection failed or was closed because the client misbehaved.
    pub fn record_error(&self) {
        self.metrics.connection_errors.inc();
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        self.metrics.active_connections.dec();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn new_limiter(limits: LimitsConfig) -> ConnectionLimiter {
        let metrics = ApiMetrics::new(&mut prometheus_client::registry::Registry::default());
        ConnectionLimiter::new(&limits, &SecurityConfig::default(), metrics, &MemoryBudget::default())
    }

    fn address(text: &str) -> IpAddr {
        text.parse().expect("valid IP address")
    }

    #[test]
    fn connection_over_limit_is_rejected_until_another_closes() {
        let limiter = new_limiter(LimitsConfig { connections: 1, ..Default::default() });
        let first = limiter.admit(address("10.0.0.1")).expect("first connection is admitted");
        let error = limiter.admit(address("10.0.0.2")).expect_err("second connection is rejected");
        assert_eq!((error.code, error.retry_after_ms), (ErrorCode::Overloaded, RETRY_AFTER_MS));
        drop(first);
        assert!(limiter.admit(address("10.0.0.2")).is_ok());
        assert_eq!(limiter.metrics.connection_errors.get(), 1);
        assert_eq!(limiter.metrics.connections_refused(ALL_CONNECTIONS).get(), 1);
        assert_eq!(limiter.metrics.active_connections.get(), 0);
    }

    #[test]
    fn per_address_limit_leaves_capacity_for_other_addresses() {
        let limits =
            |limit| LimitsConfig { connections: 20, connections_per_address: limit, ..Default::default() };
        for (setting, expected_max) in [(Some(3), 3), (None, 18), (Some(0), 20)] {
            let limiter = new_limiter(limits(setting));
            let open: Vec<_> = std::iter::from_fn(|| limiter.admit(address("10.0.0.1")).ok()).collect();
            assert_eq!(open.len(), expected_max, "{setting:?}");
            // The same address in IPv4-mapped form, as a dual-stack listener reports it.
            assert!(limiter.admit(address("::ffff:10.0.0.1")).is_err());
            assert_eq!(limiter.admit(address("10.0.0.2")).is_ok(), expected_max < 20);
            drop(open);
            assert!(limiter.addresses.open().is_empty());
            assert!(limiter.admit(address("10.0.0.1")).is_ok());
        }
    }

    #[test]
    fn ipv6_addresses_are_grouped_by_network() {
        assert_eq!(address_limit_key(address("2001:db8:1:2:3:4:5:6")), address("2001:db8:1:2::"));
        assert_eq!(address_limit_key(address("::ffff:10.0.0.1")), address("10.0.0.1"));
    }
}
