//! An HTTP/1.1 client on the operating system's network, with TLS and proxy support.

use std::error::Error;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use http::Uri;
use http_body_util::Full;
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::dns::Name;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use tokio::net::TcpStream;
use tower::{BoxError, Service, ServiceExt as _};

use crate::{BlockingLimiter, HttpProxy, TrustStore};

const MAX_CONCURRENT_LOOKUPS: usize = 2;
const MAX_CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// An HTTP and HTTPS client. Its clones share one connection pool.
pub type PooledClient = Client<HttpsConnector<ProxyConnector>, Full<Bytes>>;

/// Opens connections either directly or through a proxy tunnel.
#[derive(Clone)]
pub struct ProxyConnector {
    proxy: Option<HttpProxy>,
    tcp: HttpConnector<DnsResolver>,
}

/// Builds a client. With an empty trust store, it can reach only plain HTTP servers. `timeout` limits the wait
/// for a connection, and for the server to accept more data.
///
/// # Errors
/// See [`TrustStore::into_tls_config`].
pub fn build_client(
    proxy: Option<HttpProxy>,
    roots: TrustStore,
    timeout: Option<Duration>,
) -> Result<PooledClient, tokio_rustls::rustls::Error> {
    let mut tcp = HttpConnector::new_with_resolver(DnsResolver(BlockingLimiter::new(MAX_CONCURRENT_LOOKUPS)));
    tcp.set_nodelay(true);
    tcp.enforce_http(false);
    tcp.set_connect_timeout(timeout.map(|timeout| timeout.min(MAX_CONNECT_TIMEOUT)));
    // A connection keeps sending the body of a dropped request, and would hold it as long as the server hangs.
    #[cfg(target_os = "linux")]
    tcp.set_tcp_user_timeout(timeout);
    let tls = HttpsConnectorBuilder::new().with_tls_config(roots.into_tls_config()?);
    let connector = tls.https_or_http().enable_http1().wrap_connector(ProxyConnector { proxy, tcp });
    // The timer closes idle connections.
    Ok(Client::builder(TokioExecutor::new()).pool_timer(TokioTimer::new()).build(connector))
}

/// Formats an error with all its sources. The top-level error of the HTTP client says only that it could not
/// connect.
pub fn format_error_chain(error: &(dyn Error + 'static)) -> String {
    let causes = std::iter::successors(Some(error), |&error| error.source());
    causes.map(ToString::to_string).collect::<Vec<_>>().join(": ")
}

impl Service<Uri> for ProxyConnector {
    type Response = TokioIo<TcpStream>;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<Self::Response, BoxError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let Self { proxy, tcp } = self.clone();
        Box::pin(async move {
            let Some(proxy) = proxy.filter(|proxy| proxy.applies_to(&uri)) else {
                return tcp.oneshot(uri).await.map_err(BoxError::from);
            };
            connect_through(&proxy, tcp, &uri).await.map(TokioIo::new).map_err(|error| {
                format!("failed to connect through the proxy: {}", format_error_chain(&*error)).into()
            })
        })
    }
}

async fn connect_through(
    proxy: &HttpProxy,
    tcp: HttpConnector<DnsResolver>,
    uri: &Uri,
) -> Result<TcpStream, BoxError> {
    let proxy_uri: Uri = format!("http://{}", proxy.address).parse()?;
    let stream = tcp.oneshot(proxy_uri).await?.into_inner();
    Ok(proxy.open_tunnel(stream, uri.host().unwrap_or_default(), uri.port_u16().unwrap_or(443)).await?)
}

/// The system's resolver. Unlike the default one, it cannot occupy every blocking thread during a DNS outage.
#[derive(Clone)]
struct DnsResolver(BlockingLimiter);

impl Service<Name> for DnsResolver {
    type Response = std::vec::IntoIter<SocketAddr>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Self::Response>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, name: Name) -> Self::Future {
        let limiter = self.0.clone();
        Box::pin(async move { limiter.run(move || (name.as_str(), 0_u16).to_socket_addrs()).await })
    }
}
