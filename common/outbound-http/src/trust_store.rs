//! The root certificates against which servers are verified.

use tokio_rustls::rustls::crypto::aws_lc_rs::default_provider;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::{ClientConfig, Error, RootCertStore};

/// A set of trusted root certificates.
pub struct TrustStore(RootCertStore);

impl TrustStore {
    /// Trusts `certificates`. Those that cannot be parsed, such as old ones in a system's store, are skipped.
    pub fn new(certificates: impl IntoIterator<Item = CertificateDer<'static>>) -> Self {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(certificates);
        Self(roots)
    }

    /// Loads the system's root certificates, or those in `SSL_CERT_FILE`. Blocks while it reads the files.
    pub fn from_system() -> Self {
        let loaded = rustls_native_certs::load_native_certs();
        for error in &loaded.errors {
            tracing::warn!(%error, "failed to load a system root certificate");
        }
        Self::new(loaded.certs)
    }

    /// Also trusts the certificates in a PEM file. Blocks while it reads the file.
    ///
    /// # Errors
    /// Fails if the file cannot be read or contains no valid certificate.
    pub fn add_pem_file(&mut self, path: &str) -> Result<(), String> {
        let certificates: Vec<_> = CertificateDer::pem_file_iter(path)
            .and_then(Iterator::collect)
            .map_err(|error| error.to_string())?;
        match self.0.add_parsable_certificates(certificates) {
            (0, _) => Err("the file contains no valid certificate".to_owned()),
            _ => Ok(()),
        }
    }

    /// Returns `true` if no server can be verified.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the configuration of a TLS client without a client certificate.
    ///
    /// # Errors
    /// Fails if the cryptography provider does not support the default TLS versions.
    pub fn into_tls_config(self) -> Result<ClientConfig, Error> {
        let builder = ClientConfig::builder_with_provider(default_provider().into());
        Ok(builder
            .with_safe_default_protocol_versions()?
            .with_root_certificates(self.0)
            .with_no_client_auth())
    }
}
