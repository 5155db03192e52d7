//! The only place that opens connections to endpoints. It resolves host names, validates the addresses, and
//! connects only to validated addresses.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use engine::runtime::{BoxStream, Net};
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};

use super::allow::{AllowList, Forbidden};
use super::fault_code::{of_connecting, of_securing};
use super::proxy::Proxy;
use super::tls::Tls;
use super::url::{EndpointUrl, Host};

/// Maximum number of concurrent DNS lookups. Each uses a thread, and takes many seconds if the name servers
/// do not respond.
const LOOKUPS_MAX: usize = 512;
/// Timeout of a DNS lookup, including the wait for a permit.
const LOOKUP_WITHIN: Duration = Duration::from_secs(5);
/// Maximum number of a host's addresses that are tried.
const ADDRESSES_MAX: usize = 4;

/// Opens outbound connections to endpoints and enforces the allow list.
pub(crate) struct Gate {
    allow: AllowList,
    net: Arc<dyn Net>,
    lookups: Semaphore,
    tls: Tls,
    proxy: Option<Proxy>,
}

/// The reason why a connection could not be established.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Closed {
    /// The allow list does not permit the address.
    #[error(transparent)]
    Forbidden(#[from] Forbidden),
    /// The attempt failed. Holds the error code and a human-readable message.
    #[error("{1}")]
    Failed(&'static str, String),
}

impl Gate {
    /// Creates an `Egress` that permits public addresses and those matched by `allow`.
    pub(crate) fn new(allow: AllowList, net: Arc<dyn Net>, tls: Tls) -> Self {
        Self { allow, net, lookups: Semaphore::new(LOOKUPS_MAX), tls, proxy: None }
    }

    /// Sets the proxy for endpoints on the public internet.
    pub(crate) fn through(self, proxy: Option<Proxy>) -> Self {
        Self { proxy, ..self }
    }

    /// Returns the proxy to use for an endpoint, if any. Hosts on the allow list are on the broker's own
    /// network and are reached directly.
    fn proxy_to(&self, url: &EndpointUrl, addresses: &[SocketAddr]) -> Option<&Proxy> {
        let is_near = self.allow.has_any(&url.host, addresses);
        self.proxy.as_ref().filter(|proxy| !is_near && proxy.serves(url, addresses))
    }

    /// Resolves the endpoint's host and checks each address against the allow list.
    ///
    /// # Errors
    /// Returns a [`ConnectError`] if the lookup fails or an address is forbidden.
    pub(crate) async fn addresses(&self, url: &EndpointUrl) -> Result<Arc<[SocketAddr]>, Closed> {
        let found = match &url.host {
            Host::Address(address) => Arc::from([SocketAddr::new(*address, url.port)]),
            Host::Name(name) => {
                let found = self.lookup(&format!("{name}:{}", url.port)).await;
                // Behind a proxy, public host names may not resolve locally.
                let found = found.or_else(|why| self.proxy_to(url, &[]).map(|_| Arc::default()).ok_or(why));
                found.map_err(|why| Closed::Failed("dns", format!("failed to resolve {name}: {why}")))?
            }
        };
        self.allow.check(&url.host, &found)?;
        Ok(found)
    }

    async fn lookup(&self, name: &str) -> io::Result<Arc<[SocketAddr]>> {
        let looking = async {
            let _place = self.lookups.acquire().await.map_err(io::Error::other)?;
            self.net.lookup(name).await
        };
        match timeout(LOOKUP_WITHIN, looking).await {
            Err(_) => Err(io::Error::new(io::ErrorKind::TimedOut, "the DNS lookup timed out")),
            Ok(Ok(found)) if found.is_empty() => {
                Err(io::Error::new(io::ErrorKind::NotFound, "the host has no addresses"))
            }
            Ok(found) => found,
        }
    }

    /// Connects to one of the addresses returned by [`Egress::resolve`], without another lookup. The
    /// addresses are tried in turn until `deadline`.
    ///
    /// # Errors
    /// Returns `Failed` if the connection, the proxy tunnel or the TLS handshake fails.
    pub(crate) async fn connect(
        &self,
        url: &EndpointUrl,
        addresses: &[SocketAddr],
        until: Instant,
    ) -> Result<BoxStream, Closed> {
        let host = &url.host;
        let stream = match self.proxy_to(url, addresses) {
            Some(proxy) => {
                let proxied = proxy.connect(&*self.net, host, url.port).await;
                proxied.map_err(|why| {
                    Closed::Failed("proxy", format!("failed to connect to {host} through the proxy: {why}"))
                })?
            }
            None => self.connect_to_first(addresses, until).await?,
        };
        if !url.is_https {
            return Ok(stream);
        }
        let secured = self.tls.secure(host, stream).await;
        secured.map_err(|why| {
            Closed::Failed(of_securing(&why), format!("TLS handshake with {host} failed: {why}"))
        })
    }

    async fn connect_to_first(&self, addresses: &[SocketAddr], until: Instant) -> Result<BoxStream, Closed> {
        let mut last = Closed::Failed("dns", "the host has no addresses".to_owned());
        let addresses = addresses.get(..ADDRESSES_MAX).unwrap_or(addresses);
        for (address, left) in addresses.iter().zip((1..=addresses.len()).rev()) {
            // Split the remaining time, so that an unresponsive address leaves time for the others.
            let within = until.saturating_duration_since(Instant::now());
            let within = within / u32::try_from(left).unwrap_or(u32::MAX);
            match self.net.connect(&address.to_string(), within).await {
                Ok(stream) => return Ok(stream),
                Err(why) => {
                    last =
                        Closed::Failed(of_connecting(&why), format!("failed to connect to {address}: {why}"));
                }
            }
        }
        Err(last)
    }
}
