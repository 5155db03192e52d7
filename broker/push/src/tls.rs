//! TLS for HTTPS endpoints. An endpoint must present a trusted certificate for its host name.
//!
//! The system's root certificates are trusted, so an operator can add a company CA in the usual way or point
//! `SSL_CERT_FILE` at a file. They are loaded on the first connection, so a broker without HTTPS endpoints
//! does not need any.

use std::io;
use std::sync::Arc;

use engine::runtime::{BoxStream, Env};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use outbound_http::TrustStore;
use tokio::sync::OnceCell;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::ServerName;

use super::url::Host;

type RootCertificatesFuture = BoxFuture<'static, TrustStore>;

/// A TLS client that loads its root certificates on first use.
pub(crate) struct TlsClient {
    connector: OnceCell<TlsConnector>,
    read_roots: Box<dyn Fn() -> RootCertificatesFuture + Send + Sync>,
}

/// Error message for a machine without root certificates, on which no endpoint can be verified.
const NO_ROOTS: &str =
    "no root certificates found on this machine: install them (ca-certificates) or set SSL_CERT_FILE";

impl TlsClient {
    /// Creates a client that trusts the root certificates from `read_roots`, which is called again for each
    /// connection until it returns some.
    pub(crate) fn new(read_roots: impl Fn() -> RootCertificatesFuture + Send + Sync + 'static) -> Self {
        Self { connector: OnceCell::new(), read_roots: Box::new(read_roots) }
    }

    /// Creates a client that trusts the system's root certificates.
    pub(crate) fn with_system_roots(env: Env) -> Self {
        Self::new(move || {
            let env = env.clone();
            async move { env.io.run(TrustStore::from_system).await }.boxed()
        })
    }

    /// Performs the TLS handshake with `host` over `stream`.
    ///
    /// # Errors
    /// Fails if the certificate is invalid, the endpoint does not support TLS, or there are no root
    /// certificates.
    pub(crate) async fn handshake(&self, host: &Host, stream: BoxStream) -> io::Result<BoxStream> {
        let name = match host {
            Host::Name(name) => ServerName::try_from(name.clone()).map_err(io::Error::other)?,
            Host::Address(address) => ServerName::from(*address),
        };
        let connector = self.connector.get_or_try_init(|| async {
            let roots = (self.read_roots)().await;
            if roots.is_empty() {
                return Err(io::Error::other(NO_ROOTS));
            }
            let mut config = roots.into_tls_config().map_err(io::Error::other)?;
            config.alpn_protocols = vec![b"http/1.1".to_vec()];
            Ok(TlsConnector::from(Arc::new(config)))
        });
        Ok(Box::new(connector.await?.connect(name, stream).await?))
    }
}
