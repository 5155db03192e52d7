//! The only place that opens connections to endpoints. It resolves host names, validates the addresses, and
//! connects only to validated addresses.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use engine::runtime::{BoxStream, FileDescriptorBudget, Net};
use outbound_http::HttpProxy;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout};

use super::allow_list::{AllowList, ForbiddenAddress};
use super::fault_code::{connect_fault_code, tls_fault_code};
use super::tls::TlsClient;
use super::url::{EndpointUrl, Host};

/// Maximum number of concurrent DNS lookups. Each uses a thread, and takes many seconds if the name servers
/// do not respond.
const LOOKUPS_MAX: usize = 512;
/// Timeout of a DNS lookup, including the wait for a permit.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for connecting to the proxy.
const PROXY_CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum number of a host's addresses that are tried.
const ADDRESSES_MAX: usize = 4;

/// Opens outbound connections to endpoints and enforces the allow list.
pub(crate) struct EgressConnector {
    allow: AllowList,
    net: Arc<dyn Net>,
    lookups: Semaphore,
    /// Limits the connections that stay open after a request, across all endpoints.
    keep_alive_permits: Arc<Semaphore>,
    tls: TlsClient,
    proxy: Option<HttpProxy>,
}

/// The reason why a connection could not be established.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConnectError {
    /// The allow list does not permit the address.
    #[error(transparent)]
    Forbidden(#[from] ForbiddenAddress),
    /// The attempt failed. Holds the error code and a human-readable message.
    #[error("{1}")]
    Failed(&'static str, String),
}

impl EgressConnector {
    /// Creates an `EgressConnector` that permits public addresses and those matched by `allow`.
    pub(crate) fn new(allow: AllowList, net: Arc<dyn Net>, tls: TlsClient) -> Self {
        let keep_alive_permits =
            Arc::new(Semaphore::new(FileDescriptorBudget::current().webhook_connections()));
        Self { allow, net, lookups: Semaphore::new(LOOKUPS_MAX), keep_alive_permits, tls, proxy: None }
    }

    /// Returns the permit to keep a connection open, unless the broker already keeps its maximum.
    pub(crate) fn try_keep_alive(&self) -> Option<OwnedSemaphorePermit> {
        self.keep_alive_permits.clone().try_acquire_owned().ok()
    }

    /// Sets the proxy for endpoints on the public internet.
    pub(crate) fn with_proxy(self, proxy: Option<HttpProxy>) -> Self {
        Self { proxy, ..self }
    }

    /// Returns the proxy to use for an endpoint, if any. Hosts on the allow list are on the broker's own
    /// network and are reached directly.
    fn proxy_for(&self, url: &EndpointUrl, addresses: &[SocketAddr]) -> Option<&HttpProxy> {
        let is_internal = self.allow.matches(&url.host, addresses);
        let proxy = self.proxy.as_ref().filter(|_| url.is_https && !is_internal);
        proxy.filter(|proxy| !proxy.is_bypassed(&url.host.to_string(), addresses.iter().map(SocketAddr::ip)))
    }

    /// Resolves the endpoint's host and checks each address against the allow list.
    ///
    /// # Errors
    /// Returns a [`ConnectError`] if the lookup fails or an address is forbidden.
    pub(crate) async fn resolve(&self, url: &EndpointUrl) -> Result<Arc<[SocketAddr]>, ConnectError> {
        let resolved = match &url.host {
            Host::Address(address) => Arc::from([SocketAddr::new(*address, url.port)]),
            Host::Name(name) => {
                let resolved = self.lookup(&format!("{name}:{}", url.port)).await;
                // Behind a proxy, public host names may not resolve locally.
                let resolved =
                    resolved.or_else(|error| self.proxy_for(url, &[]).map(|_| Arc::default()).ok_or(error));
                resolved.map_err(|error| {
                    ConnectError::Failed("dns", format!("failed to resolve {name}: {error}"))
                })?
            }
        };
        self.allow.check(&url.host, &resolved)?;
        Ok(resolved)
    }

    async fn lookup(&self, name: &str) -> io::Result<Arc<[SocketAddr]>> {
        let lookup = async {
            let _permit = self.lookups.acquire().await.map_err(io::Error::other)?;
            self.net.lookup(name).await
        };
        match timeout(LOOKUP_TIMEOUT, lookup).await {
            Err(_) => Err(io::Error::new(io::ErrorKind::TimedOut, "the DNS lookup timed out")),
            Ok(Ok(resolved)) if resolved.is_empty() => {
                Err(io::Error::new(io::ErrorKind::NotFound, "the host has no addresses"))
            }
            Ok(resolved) => resolved,
        }
    }

    /// Connects to one of the addresses returned by [`EgressConnector::resolve`], without another lookup. The
    /// addresses are tried in turn until `deadline`.
    ///
    /// # Errors
    /// Returns `Failed` if the connection, the proxy tunnel or the TLS handshake fails.
    pub(crate) async fn connect(
        &self,
        url: &EndpointUrl,
        addresses: &[SocketAddr],
        deadline: Instant,
    ) -> Result<BoxStream, ConnectError> {
        let host = &url.host;
        let stream = match self.proxy_for(url, addresses) {
            Some(proxy) => {
                let proxied = async {
                    let stream = self.net.connect(&proxy.address, PROXY_CONNECT_TIMEOUT).await?;
                    proxy.open_tunnel(stream, &host.to_string(), url.port).await
                };
                proxied.await.map_err(|error| {
                    ConnectError::Failed(
                        "proxy",
                        format!("failed to connect to {host} through the proxy: {error}"),
                    )
                })?
            }
            None => self.connect_to_first(addresses, deadline).await?,
        };
        if !url.is_https {
            return Ok(stream);
        }
        let handshake = self.tls.handshake(host, stream).await;
        handshake.map_err(|error| {
            ConnectError::Failed(tls_fault_code(&error), format!("TLS handshake with {host} failed: {error}"))
        })
    }

    async fn connect_to_first(
        &self,
        addresses: &[SocketAddr],
        deadline: Instant,
    ) -> Result<BoxStream, ConnectError> {
        let mut last_error = ConnectError::Failed("dns", "the host has no addresses".to_owned());
        let addresses = addresses.get(..ADDRESSES_MAX).unwrap_or(addresses);
        for (address, remaining) in addresses.iter().zip((1..=addresses.len()).rev()) {
            // Split the remaining time, so that an unresponsive address leaves time for the others.
            let attempt_timeout = deadline.saturating_duration_since(Instant::now());
            let attempt_timeout = attempt_timeout / u32::try_from(remaining).unwrap_or(u32::MAX);
            match self.net.connect(&address.to_string(), attempt_timeout).await {
                Ok(stream) => return Ok(stream),
                Err(error) => {
                    last_error = ConnectError::Failed(
                        connect_fault_code(&error),
                        format!("failed to connect to {address}: {error}"),
                    );
                }
            }
        }
        Err(last_error)
    }
}
