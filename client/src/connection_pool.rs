//! The broker connection pool. Connections are opened on demand, shared by all calls and reopened after a
//! failure. Each address normally has one connection, and gets more while many calls are in flight.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use hyper_util::rt::TokioIo;
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio::time::error::Elapsed;
use tonic::metadata::MetadataMap;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Endpoint, Uri};
use tonic::{Code, Response, Status};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::pb::admin_client::AdminClient;
use wire::pb::backup_client::BackupClient;
use wire::pb::broker_client::BrokerClient;
use wire::pb::crons_client::CronsClient;
use wire::pb::groups_client::GroupsClient;
use wire::pb::key_batches_client::KeyBatchesClient;
use wire::pb::key_listing_client::KeyListingClient;
use wire::pb::mirror_replication_client::MirrorReplicationClient;
use wire::pb::mirrors_client::MirrorsClient;
use wire::pb::provisioning_client::ProvisioningClient;
use wire::pb::queues_client::QueuesClient;
use wire::pb::schemas_client::SchemasClient;
use wire::pb::scrubs_client::ScrubsClient;
use wire::pb::security_client::SecurityClient;
use wire::pb::transactions_client::TransactionsClient;

use crate::auth::{AuthInterceptor, AuthSession, SessionCache};
use crate::config::ClientConfig;
use crate::error::CallFailure;
use crate::metrics::{ConnectionMetrics, SharedMetrics};
use crate::non_poisoning_locks::Mutex;
use crate::time::ms;

/// A gRPC channel that attaches the client's credentials to every call.
pub(crate) type AuthenticatedChannel = InterceptedService<Channel, AuthInterceptor>;

type ConnectFuture = Shared<BoxFuture<'static, Result<(Channel, AuthSession), ApiError>>>;

/// Maximum number of in-flight calls per connection before another connection is opened. Brokers reject the
/// 101st concurrent call, and from the 51st they stop long-polling heartbeats (`limits.in_flight_requests`).
const MAX_CALLS_PER_CONNECTION: usize = 50;

#[derive(Debug)]
struct PooledConnection {
    generation: u64,
    connect_future: ConnectFuture,
    /// Cloned for each in-flight call, and for each operation of a batch, so its reference count tracks them.
    in_flight: Arc<()>,
}

impl PooledConnection {
    fn has_capacity(&self, requests: usize) -> bool {
        // One reference is the pool's own.
        Arc::strong_count(&self.in_flight) - 1 + requests <= MAX_CALLS_PER_CONNECTION
    }

    fn acquire(&self, requests: usize) -> (u64, ConnectFuture, Vec<Arc<()>>) {
        (self.generation, self.connect_future.clone(), vec![Arc::clone(&self.in_flight); requests])
    }
}

/// The connection pool. Its size is bounded by the number of concurrent calls and the number of brokers,
/// because addresses come only from metadata, the bootstrap list and callers that target a specific broker.
#[derive(Debug)]
pub(crate) struct ConnectionPool {
    pub(crate) config: ClientConfig,
    pool: Mutex<BTreeMap<String, Vec<PooledConnection>>>,
    sessions: SessionCache,
    opened: AtomicU64,
    meter: SharedMetrics<ConnectionMetrics>,
    /// Addresses that recently failed or were slow, with the time of the last failure.
    unhealthy: Mutex<BTreeMap<String, Instant>>,
    /// Addresses whose latest response said that the broker is impaired, with the time at which that was recorded.
    impaired: Mutex<BTreeMap<String, Instant>>,
    /// Notified while an impaired broker is in use, because its leaderships are moving.
    pub(crate) impaired_broker_used: Notify,
}

/// How long a failed address is tried last, unless it responds successfully before then.
const UNHEALTHY_PERIOD: Duration = Duration::from_secs(60);
/// Minimum interval between the metadata refreshes that one impaired broker causes.
const IMPAIRED_REFRESH_INTERVAL: Duration = Duration::from_secs(1);

/// An open connection, checked out of the pool for one call.
#[derive(Debug)]
pub(crate) struct CheckedOutConnection {
    address: String,
    pub(crate) generation: u64,
    channel: Channel,
    interceptor: AuthInterceptor,
    message_bytes_max: usize,
    _permits: Vec<Arc<()>>,
}

macro_rules! clients {
    ($($service:ident: $client:ident;)+) => {
        impl CheckedOutConnection {
            $(pub(crate) fn $service(&self) -> $client<AuthenticatedChannel> {
                $client::with_interceptor(self.channel.clone(), self.interceptor.clone())
                    .max_decoding_message_size(self.message_bytes_max)
                    .max_encoding_message_size(self.message_bytes_max)
            })+
        }
    };
}

clients! {
    broker: BrokerClient;
    groups: GroupsClient;
    key_batches: KeyBatchesClient;
    key_listing: KeyListingClient;
    mirrors: MirrorsClient;
    mirror_replication: MirrorReplicationClient;
    provisioning: ProvisioningClient;
    scrubs: ScrubsClient;
    crons: CronsClient;
    queues: QueuesClient;
    schemas: SchemasClient;
    backup: BackupClient;
    transactions: TransactionsClient;
    security: SecurityClient;
    admin: AdminClient;
}

impl ConnectionPool {
    pub(crate) fn new(config: ClientConfig) -> Self {
        let (pool, opened, meter) = (Mutex::default(), AtomicU64::new(0), SharedMetrics::default());
        let sessions = SessionCache::default();
        Self {
            config,
            pool,
            sessions,
            opened,
            meter,
            unhealthy: Mutex::default(),
            impaired: Mutex::default(),
            impaired_broker_used: Notify::new(),
        }
    }

    /// Returns the cumulative metrics of all connections.
    pub(crate) fn metrics(&self) -> ConnectionMetrics {
        let connections = self.pool.lock().values().map(Vec::len).sum::<usize>() as u64;
        let connects = self.opened.load(Ordering::Relaxed);
        ConnectionMetrics { connections, connects, ..self.meter.snapshot() }
    }

    /// Returns a connection to `address`, opening a new one if none has spare capacity. Concurrent callers
    /// share one connection attempt.
    ///
    /// # Cancel safety
    /// Cancel safe: the next caller completes an abandoned connection attempt.
    pub(crate) async fn get(&self, address: &str) -> Result<CheckedOutConnection, CallFailure> {
        self.get_for_batch(address, 1).await
    }

    /// Like [`ConnectionPool::get`], for a call that the broker counts as several requests.
    pub(crate) async fn get_for_batch(
        &self,
        address: &str,
        requests: usize,
    ) -> Result<CheckedOutConnection, CallFailure> {
        let (generation, connect_future, permits) = self.acquire(address, requests);
        match connect_future.await {
            // The session is about to expire. Retry on a new connection, which authenticates again.
            Ok((_, session)) if !session.is_fresh() => {
                self.remove(address, generation);
                Box::pin(self.get_for_batch(address, requests)).await
            }
            Ok((channel, session)) => Ok(CheckedOutConnection {
                address: address.to_owned(),
                generation,
                channel,
                interceptor: session.interceptor,
                message_bytes_max: self.config.message_bytes_max as usize,
                _permits: permits,
            }),
            Err(error) => {
                // If several callers shared the attempt, only the one that removes it counts the error.
                if self.remove(address, generation) {
                    self.meter.update(|metrics| metrics.connect_errors += 1);
                }
                self.mark_unhealthy(address);
                // Nothing was sent, so the call had no effect.
                Err(CallFailure::definite(error))
            }
        }
    }

    /// Reserves capacity for `requests` on the first connection that has enough, or starts opening a new
    /// connection.
    fn acquire(&self, address: &str, requests: usize) -> (u64, ConnectFuture, Vec<Arc<()>>) {
        let mut connections = self.pool.lock();
        let connections = connections.entry(address.to_owned()).or_default();
        let existing = connections
            .iter()
            .find(|pooled| pooled.has_capacity(requests))
            .map(|pooled| pooled.acquire(requests));
        existing.unwrap_or_else(|| {
            let pooled = PooledConnection {
                generation: self.opened.fetch_add(1, Ordering::Relaxed),
                connect_future: open(&self.config, &self.sessions, address),
                in_flight: Arc::default(),
            };
            let acquired = pooled.acquire(requests);
            connections.push(pooled);
            acquired
        })
    }

    /// Removes a failed connection from the pool, so that the next call opens a new one.
    pub(crate) fn evict(&self, connection: &CheckedOutConnection) {
        self.evict_up_to(&connection.address, connection.generation);
    }

    /// Removes the given connection and all older ones to the same address, because the same cause has
    /// probably broken them too.
    fn evict_up_to(&self, address: &str, generation: u64) {
        if let Some(connections) = self.pool.lock().get_mut(address) {
            connections.retain(|pooled| pooled.generation > generation);
        }
    }

    /// Makes one call. On failure, determines whether the call definitely had no effect.
    pub(crate) async fn call<T, F, Fut>(
        &self,
        address: &str,
        timeout: Duration,
        call: F,
    ) -> Result<T, CallFailure>
    where
        F: FnOnce(CheckedOutConnection) -> Fut,
        Fut: Future<Output = Result<Response<T>, Status>>,
    {
        let connection = self.get(address).await?;
        let generation = connection.generation;
        let result = tokio::time::timeout(timeout, call(connection)).await;
        self.record_result(address, generation, timeout, result)
    }

    /// Updates the metrics and the broker's health with the result of a call that had this `timeout`.
    pub(crate) fn record_result<T>(
        &self,
        address: &str,
        generation: u64,
        timeout: Duration,
        result: Result<Result<Response<T>, Status>, Elapsed>,
    ) -> Result<T, CallFailure> {
        match result {
            Ok(Ok(response)) => {
                self.meter.update(|metrics| metrics.calls += 1);
                self.mark_healthy(address);
                self.record_impairment(address, response.metadata());
                Ok(response.into_inner())
            }
            Ok(Err(status)) => Err(self.record_error_status(address, generation, &status)),
            Err(_elapsed) => Err(self.record_timeout(address, generation, timeout)),
        }
    }

    fn record_error_status(&self, address: &str, generation: u64, status: &Status) -> CallFailure {
        self.count_failed_call();
        self.record_impairment(address, status.metadata());
        let failure = failure_from_status(status, address);
        if failure.error.code == ErrorCode::LoginExpired {
            self.sessions.invalidate();
            self.evict_up_to(address, generation);
        }
        if status.details().is_empty() {
            self.mark_unhealthy(address);
            if is_transport_error(status.code()) {
                self.evict_up_to(address, generation);
            }
        }
        failure
    }

    fn record_timeout(&self, address: &str, generation: u64, timeout: Duration) -> CallFailure {
        self.count_failed_call();
        // A broker that does not respond may be stalled or unreachable, so the next attempt uses a new
        // connection.
        self.evict_up_to(address, generation);
        self.mark_unhealthy(address);
        let message = format!("broker {address} did not respond within {} ms", timeout.as_millis());
        CallFailure::unknown(ApiError::new(ErrorCode::OutcomeUnknown, message))
    }

    fn count_failed_call(&self) {
        self.meter.update(|metrics| {
            metrics.calls += 1;
            metrics.call_errors += 1;
        });
    }

    /// Records that a broker failed or was slow.
    pub(crate) fn mark_unhealthy(&self, address: &str) {
        let now = Instant::now();
        let mut unhealthy = self.unhealthy.lock();
        unhealthy.retain(|_, failed_at| now.saturating_duration_since(*failed_at) < UNHEALTHY_PERIOD);
        unhealthy.insert(address.to_owned(), now);
    }

    fn mark_healthy(&self, address: &str) {
        let mut unhealthy = self.unhealthy.lock();
        unhealthy.remove(address);
    }

    fn record_impairment(&self, address: &str, headers: &MetadataMap) {
        let mut impaired = self.impaired.lock();
        if !headers.contains_key(wire::headers::IMPAIRED_BROKER) {
            impaired.remove(address);
        } else if impaired.get(address).is_none_or(|at| at.elapsed() >= IMPAIRED_REFRESH_INTERVAL) {
            impaired.retain(|_, at| at.elapsed() < UNHEALTHY_PERIOD);
            impaired.insert(address.to_owned(), Instant::now());
            self.impaired_broker_used.notify_one();
        }
    }

    /// Returns true if a broker has recently asked its clients to prefer another one.
    pub(crate) fn is_impaired(&self, address: &str) -> bool {
        self.impaired.lock().get(address).is_some_and(|at| at.elapsed() < UNHEALTHY_PERIOD)
    }

    /// Moves impaired and then recently failed addresses to the end, with the most recent failure last. The sort is
    /// stable.
    pub(crate) fn sort_healthy_first(&self, addresses: &mut [String]) {
        addresses.sort_by_cached_key(|address| self.is_impaired(address));
        let now = Instant::now();
        let unhealthy = self.unhealthy.lock();
        addresses.sort_by_key(|address| {
            unhealthy
                .get(address)
                .filter(|failed_at| now.saturating_duration_since(**failed_at) < UNHEALTHY_PERIOD)
        });
    }

    /// Removes one connection from the pool. Returns false if it was already removed.
    fn remove(&self, address: &str, generation: u64) -> bool {
        let mut pool = self.pool.lock();
        let Some(connections) = pool.get_mut(address) else { return false };
        let before = connections.len();
        connections.retain(|pooled| pooled.generation != generation);
        connections.len() < before
    }
}

/// Converts a gRPC status into a `CallFailure`, determining whether the call may have taken effect.
pub(crate) fn failure_from_status(status: &Status, address: &str) -> CallFailure {
    let mut error = ApiError::from_status(status);
    if status.details().is_empty() {
        if is_transport_error(status.code()) {
            error =
                ApiError::new(ErrorCode::ConnectionLost, format!("lost the connection to broker {address}"))
                    .reason(status.message());
        } else {
            error = error.reason(format!("returned by broker {address}"));
        }
    }
    // If the response was too large to decode, the call has already taken effect.
    let may_have_succeeded = status.details().is_empty() && status.code() == Code::OutOfRange;
    CallFailure { definite: error.definite() && !may_have_succeeded, error }
}

/// Returns whether `code` can result from a broken connection or from an intermediary aborting the call.
/// Errors generated by a broker are distinguished by their status details.
fn is_transport_error(code: Code) -> bool {
    matches!(
        code,
        Code::Unavailable
            | Code::Unknown
            | Code::Cancelled
            | Code::Aborted
            | Code::Internal
            | Code::ResourceExhausted
    )
}

fn open(config: &ClientConfig, sessions: &SessionCache, address: &str) -> ConnectFuture {
    let sessions = sessions.clone();
    let endpoint = endpoint(config, address);
    let (connect, credentials_source) = (Arc::clone(&config.connect), Arc::clone(&config.connect));
    let timeout = ms(config.connect_timeout_ms);
    let login_timeout = ms(config.request_timeout_ms).max(timeout);
    let address = address.to_owned();
    async move {
        let endpoint = endpoint.map_err(|reason| {
            ApiError::new(ErrorCode::ConnectionFailed, format!("invalid broker address `{address}`"))
                .reason(reason)
        })?;
        let target = address.clone();
        let connector = tower::service_fn(move |_: Uri| {
            let opened = connect.connect(&target);
            async move { opened.await.map(TokioIo::new) }
        });
        let connect_error = |reason: String| {
            ApiError::new(ErrorCode::ConnectionFailed, format!("cannot connect to broker {address}"))
                .reason(reason)
        };
        let channel = match tokio::time::timeout(timeout, endpoint.connect_with_connector(connector)).await {
            Ok(Ok(channel)) => channel,
            Ok(Err(error)) => return Err(connect_error(root_cause(&error))),
            Err(_elapsed) => {
                return Err(connect_error(format!("no response within {} ms", timeout.as_millis())));
            }
        };
        // Use a longer timeout, because brokers delay logins after earlier failed attempts.
        match tokio::time::timeout(login_timeout, sessions.get(&channel, credentials_source.login())).await {
            Ok(session) => Ok((channel, session?)),
            Err(_elapsed) => Err(connect_error(format!(
                "no response to the login request within {} ms",
                login_timeout.as_millis()
            ))),
        }
    }
    .boxed()
    .shared()
}

fn endpoint(config: &ClientConfig, address: &str) -> Result<Endpoint, String> {
    let keep_alive = ms(config.keep_alive_ms);
    let endpoint = Endpoint::from_shared(format!("http://{address}")).map_err(|error| error.to_string())?;
    Ok(endpoint
        .user_agent(config.client_id.clone())
        .map_err(|error| error.to_string())?
        .http2_keep_alive_interval(keep_alive)
        .keep_alive_timeout(keep_alive)
        // gRPC allows servers and proxies to disconnect clients that ping without a call in progress.
        .keep_alive_while_idle(false)
        // Size the flow-control windows to hold several fetch responses. With smaller windows, a consumer
        // stalls once per round trip.
        .initial_stream_window_size(8 << 20)
        .initial_connection_window_size(16 << 20)
        // Receive responses in large frames. With the default of 16 KiB a response needs many frames, and
        // each costs two socket reads.
        .max_frame_size(MAX_FRAME_BYTES)
        .tcp_nodelay(true))
}

/// Maximum size of an HTTP/2 frame accepted from a broker. Only a complete frame counts as a sign of life, so on a slow
/// link it must arrive within the keepalive interval.
const MAX_FRAME_BYTES: u32 = 128 << 10;

/// Returns the message of the innermost error, which has the actual reason (such as "connection refused").
/// The outer errors are generic.
fn root_cause(error: &dyn std::error::Error) -> String {
    let mut cause = error;
    while let Some(inner) = cause.source() {
        cause = inner;
    }
    cause.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_address_is_tried_last_until_it_responds() {
        let connections = ConnectionPool::new(ClientConfig::default());
        let order = || {
            let mut addresses = ["a", "b", "c"].map(str::to_owned);
            connections.sort_healthy_first(&mut addresses);
            addresses.concat()
        };
        connections.mark_unhealthy("a");
        assert_eq!(order(), "bca");
        connections.mark_unhealthy("b");
        assert_eq!(order(), "cab", "the most recently failed address is tried last");
        connections.mark_healthy("a");
        assert_eq!(order(), "acb");
    }

    #[test]
    fn impaired_address_is_tried_after_healthy_and_before_failed_ones() {
        let connections = ConnectionPool::new(ClientConfig::default());
        let order_after = |response| {
            connections.record_result("b", 0, Duration::ZERO, Ok(Ok(response))).unwrap();
            let mut addresses = ["a", "b", "c"].map(str::to_owned);
            connections.sort_healthy_first(&mut addresses);
            addresses.concat()
        };
        connections.mark_unhealthy("a");
        let mut impaired = Response::new(());
        impaired.metadata_mut().insert(wire::headers::IMPAIRED_BROKER, "true".parse().unwrap());
        assert_eq!(order_after(impaired), "cba");
        assert_eq!(order_after(Response::new(())), "bca");
    }

    #[test]
    fn batch_uses_a_connection_only_if_all_of_its_requests_fit() {
        let connections = ConnectionPool::new(ClientConfig::default());
        // The connect futures are never polled.
        let acquired = [48, 48, 3, 2, 1].map(|requests| connections.acquire("127.0.0.1:1", requests));
        assert_eq!(acquired.map(|(generation, ..)| generation), [0, 1, 2, 0, 1]);
        assert_eq!(connections.acquire("127.0.0.1:1", 48).0, 0, "completed batches release their capacity");
    }

    #[test]
    fn failure_is_definite_only_if_status_proves_no_effect() {
        let failure = |status: Status| failure_from_status(&status, "a:1");
        for code in [Code::ResourceExhausted, Code::OutOfRange, Code::Internal, Code::Unavailable] {
            assert!(!failure(Status::new(code, "x")).definite, "{code:?}");
        }
        assert!(failure(Status::new(Code::Unimplemented, "x")).definite);
        // The same gRPC code, but returned by a broker, whose error details state whether the call took
        // effect.
        let rejected = failure(ApiError::new(ErrorCode::Overloaded, "busy").into());
        assert!(rejected.definite && rejected.error.code == ErrorCode::Overloaded);
    }
}
