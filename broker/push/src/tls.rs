//! Connections over https. An endpoint has to prove its name by a certificate that this machine trusts.
//!
//! Trusted are the system's root certificates, so that an owner adds that of a company as for every other program, or names a file in
//! `SSL_CERT_FILE`. They are read for the first connection: a broker without https endpoints needs none.

use std::io;
use std::sync::Arc;

use engine::runtime::{BoxStream, Seams};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use tokio::sync::OnceCell;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::crypto::aws_lc_rs::default_provider;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName};
use tokio_rustls::rustls::{ClientConfig, Error, RootCertStore};

use super::url::Host;

type Roots = BoxFuture<'static, Vec<CertificateDer<'static>>>;

/// Makes connections safe.
pub(crate) struct Tls {
    connector: OnceCell<TlsConnector>,
    read_roots: Box<dyn Fn() -> Roots + Send + Sync>,
}

/// Nobody can prove anything here then.
const NO_ROOTS: &str =
    "no root certificates found on this machine: install them (ca-certificates) or set SSL_CERT_FILE";

impl Tls {
    /// Trusts the root certificates that `read_roots` finds, which is asked until it finds some.
    pub(crate) fn new(read_roots: impl Fn() -> Roots + Send + Sync + 'static) -> Self {
        Self { connector: OnceCell::new(), read_roots: Box::new(read_roots) }
    }

    /// Trusts what the system trusts.
    pub(crate) fn of_system(seams: Seams) -> Self {
        Self::new(move || system_roots(seams.clone()).boxed())
    }

    /// Turns a connection to a host into a safe one.
    ///
    /// # Errors
    /// The endpoint has not proved its name, or does not speak TLS, or this machine trusts nobody.
    pub(crate) async fn secure(&self, host: &Host, stream: BoxStream) -> io::Result<BoxStream> {
        let name = match host {
            Host::Name(name) => ServerName::try_from(name.clone()).map_err(io::Error::other)?,
            Host::Address(address) => ServerName::from(*address),
        };
        let connector = self.connector.get_or_try_init(|| async {
            let mut roots = RootCertStore::empty();
            // Systems keep some that are too old to be understood.
            let (trusted, _) = roots.add_parsable_certificates((self.read_roots)().await);
            if trusted == 0 {
                return Err(io::Error::other(NO_ROOTS));
            }
            connector(roots).map_err(io::Error::other)
        });
        Ok(Box::new(connector.await?.connect(name, stream).await?))
    }
}

async fn system_roots(seams: Seams) -> Vec<CertificateDer<'static>> {
    let found = seams.io.run(rustls_native_certs::load_native_certs).await;
    for error in &found.errors {
        tracing::warn!(%error, "failed to load a system root certificate");
    }
    found.certs
}

fn connector(roots: RootCertStore) -> Result<TlsConnector, Error> {
    let mut config = ClientConfig::builder_with_provider(Arc::new(default_provider()))
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_no_client_auth();
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(TlsConnector::from(Arc::new(config)))
}
