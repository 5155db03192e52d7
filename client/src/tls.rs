//! TLS and mutual TLS (mTLS) for broker connections.

use std::fmt;
use std::io;
use std::sync::{Arc, OnceLock};

use futures::FutureExt;
use futures::future::BoxFuture;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::crypto::aws_lc_rs::default_provider;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

use crate::auth::Login;
use crate::transport::{ByteStream, Connect};

/// TLS configuration: the certificate authorities (CAs) to trust, and an optional client certificate for
/// mTLS.
#[derive(Clone, Default)]
pub struct Tls {
    roots: Option<Vec<u8>>,
    client_cert: Option<(Vec<u8>, Vec<u8>)>,
}

impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "Tls(custom CA: {}, client certificate: {})",
            self.roots.is_some(),
            self.client_cert.is_some()
        )
    }
}

impl Tls {
    /// Creates a configuration that trusts the operating system's root certificates.
    #[must_use]
    pub fn from_system_roots() -> Self {
        Self::default()
    }

    /// Deprecated alias of [`from_system_roots`](Self::from_system_roots).
    #[deprecated(note = "use `from_system_roots`")]
    #[must_use]
    pub fn of_system() -> Self {
        Self::from_system_roots()
    }

    /// Creates a configuration that trusts only the given PEM-encoded CA certificates.
    #[must_use]
    pub fn from_ca_pem(roots: impl Into<Vec<u8>>) -> Self {
        Self { roots: Some(roots.into()), client_cert: None }
    }

    /// Deprecated alias of [`from_ca_pem`](Self::from_ca_pem).
    #[deprecated(note = "use `from_ca_pem`")]
    #[must_use]
    pub fn trusting(roots: impl Into<Vec<u8>>) -> Self {
        Self::from_ca_pem(roots)
    }

    /// Sets the client certificate and its private key for mTLS. Both must be PEM-encoded.
    #[must_use]
    pub fn with_client_cert(self, certificate: impl Into<Vec<u8>>, key: impl Into<Vec<u8>>) -> Self {
        Self { client_cert: Some((certificate.into(), key.into())), ..self }
    }

    /// Deprecated alias of [`with_client_cert`](Self::with_client_cert).
    #[deprecated(note = "use `with_client_cert`")]
    #[must_use]
    pub fn showing(self, certificate: impl Into<Vec<u8>>, key: impl Into<Vec<u8>>) -> Self {
        self.with_client_cert(certificate, key)
    }

    fn connector(&self) -> io::Result<TlsConnector> {
        let invalid_input = |message: &str| io::Error::new(io::ErrorKind::InvalidInput, message.to_owned());
        let certificates = |pem: &[u8]| CertificateDer::pem_slice_iter(pem).collect::<Result<Vec<_>, _>>();
        let trusted = match &self.roots {
            Some(pem) => {
                certificates(pem).map_err(|_| invalid_input("the CA certificates are not valid PEM"))?
            }
            None => rustls_native_certs::load_native_certs().certs,
        };
        let mut roots = RootCertStore::empty();
        if roots.add_parsable_certificates(trusted).0 == 0 {
            return Err(invalid_input(
                "no trusted certificate authority: provide the cluster's CA certificate",
            ));
        }
        let config = ClientConfig::builder_with_provider(Arc::new(default_provider()))
            .with_safe_default_protocol_versions()
            .map_err(io::Error::other)?
            .with_root_certificates(roots);
        let mut config = match &self.client_cert {
            None => config.with_no_client_auth(),
            Some((certificate, key)) => {
                let chain = certificates(certificate)
                    .map_err(|_| invalid_input("the client certificate is not valid PEM"))?;
                let key = PrivateKeyDer::from_pem_slice(key)
                    .map_err(|_| invalid_input("the client key is not valid PEM"))?;
                config.with_client_auth_cert(chain, key).map_err(io::Error::other)?
            }
        };
        config.alpn_protocols = vec![b"h2".to_vec()];
        Ok(TlsConnector::from(Arc::new(config)))
    }
}

/// Wraps a transport in TLS.
pub(crate) struct TlsConnect {
    connect: Arc<dyn Connect>,
    tls: Tls,
    /// Built lazily on the first connection, because loading the system root certificates is slow.
    connector: OnceLock<TlsConnector>,
}

impl TlsConnect {
    pub(crate) fn new(connect: Arc<dyn Connect>, tls: Tls) -> Self {
        Self { connect, tls, connector: OnceLock::new() }
    }

    fn connector(&self) -> io::Result<TlsConnector> {
        if let Some(cached) = self.connector.get() {
            return Ok(cached.clone());
        }
        let connector = self.tls.connector()?;
        Ok(self.connector.get_or_init(|| connector).clone())
    }
}

impl fmt::Debug for TlsConnect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} over {:?}", self.tls, self.connect)
    }
}

impl Connect for TlsConnect {
    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn ByteStream>>> {
        let (connecting, connector) = (self.connect.connect(address), self.connector());
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
        async move {
            let name = ServerName::try_from(host).map_err(io::Error::other)?;
            let stream = connector?.connect(name, connecting.await?).await?;
            Ok(Box::new(stream) as Box<dyn ByteStream>)
        }
        .boxed()
    }

    fn login(&self) -> Option<&Login> {
        self.connect.login()
    }
}
