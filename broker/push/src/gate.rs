//! The only way out to endpoints: names are looked up and addresses checked here, and connections made to what was checked.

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

/// Lookups at a time. Each has a thread, and one of a name whose servers are silent takes many seconds.
const LOOKUPS_MAX: usize = 512;
/// The longest that anybody waits for a lookup.
const LOOKUP_WITHIN: Duration = Duration::from_secs(5);
/// Addresses of a host that are tried.
const ADDRESSES_MAX: usize = 4;

/// Connects to endpoints, and to nothing else.
pub(crate) struct Gate {
    allow: AllowList,
    net: Arc<dyn Net>,
    lookups: Semaphore,
    tls: Tls,
    proxy: Option<Proxy>,
}

/// Why there is no connection.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Closed {
    /// It must not be.
    #[error(transparent)]
    Forbidden(#[from] Forbidden),
    /// It cannot be: the fault's code, and the reason in words.
    #[error("{1}")]
    Failed(&'static str, String),
}

impl Gate {
    /// Lets requests out to public addresses, and to those that `allow` names.
    pub(crate) fn new(allow: AllowList, net: Arc<dyn Net>, tls: Tls) -> Self {
        Self { allow, net, lookups: Semaphore::new(LOOKUPS_MAX), tls, proxy: None }
    }

    /// Endpoints on the public internet are reached through this proxy.
    pub(crate) fn through(self, proxy: Option<Proxy>) -> Self {
        Self { proxy, ..self }
    }

    /// The proxy to an endpoint. Whoever `allow` names is beside this broker, and reached from here.
    fn proxy_to(&self, url: &EndpointUrl, addresses: &[SocketAddr]) -> Option<&Proxy> {
        let is_near = self.allow.has_any(&url.host, addresses);
        self.proxy.as_ref().filter(|proxy| !is_near && proxy.serves(url, addresses))
    }

    /// Where requests to an endpoint may go now: all addresses of its host, each of them checked.
    ///
    /// # Errors
    /// [`Closed`].
    pub(crate) async fn addresses(&self, url: &EndpointUrl) -> Result<Arc<[SocketAddr]>, Closed> {
        let found = match &url.host {
            Host::Address(address) => Arc::from([SocketAddr::new(*address, url.port)]),
            Host::Name(name) => {
                let found = self.lookup(&format!("{name}:{}", url.port)).await;
                // Behind a proxy there may be no names of the public internet.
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

    /// Connects to one of the addresses that [`Gate::addresses`] gave, without another lookup. All of them are tried until then.
    ///
    /// # Errors
    /// `Failed`.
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
            // One that is silent leaves time for the others.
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
