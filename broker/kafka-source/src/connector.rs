//! Opens connections to Kafka brokers: TCP, TLS, version negotiation and authentication.

use std::sync::Arc;
use std::time::Duration;

use engine::metadata::mirror::ClientCertificate;
use engine::runtime::{BoxStream, Env};
use mirror::{SourceConfig, explain_tls_alert};
use outbound_http::TrustStore;
use tokio::sync::OnceCell;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName};
use tokio_rustls::rustls::sign::SingleCertAndKey;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use super::connection::KafkaConnection;
use super::sasl::SaslLogin;

/// Timeout of the TCP handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout of all steps together.
const SETUP_TIMEOUT: Duration = Duration::from_secs(15);

/// Opens connections with the security settings of one source.
pub(super) struct KafkaConnector {
    env: Env,
    /// `None` without TLS. The cell is empty until the system's root certificates have been loaded.
    tls: Option<OnceCell<TlsConnector>>,
    certificate: Option<ClientCertificate>,
    login: Option<SaslLogin>,
}

impl KafkaConnector {
    /// Fails if the CA certificates or the SASL mechanism are invalid.
    pub(super) fn new(config: &SourceConfig, env: &Env) -> Result<Self, ApiError> {
        let tls = match &config.ca_pem {
            Some(pem) => {
                let roots = TrustStore::new(CertificateDer::pem_slice_iter(pem.as_bytes()).flatten());
                Some(OnceCell::from(build_tls_connector(
                    roots,
                    "the source CA file",
                    config.certificate.as_ref(),
                )?))
            }
            None => config.tls.then(OnceCell::new),
        };
        Ok(Self {
            env: env.clone(),
            tls,
            certificate: config.certificate.clone(),
            login: config.credentials.as_ref().map(SaslLogin::new).transpose()?,
        })
    }

    pub(super) fn has_credentials(&self) -> bool {
        self.login.is_some()
    }

    /// Returns an authenticated connection to `address`.
    pub(super) async fn connect(&self, address: &str) -> Result<KafkaConnection, ApiError> {
        let setup = async {
            let stream = self.env.net.connect(address, CONNECT_TIMEOUT).await;
            let stream = stream.map_err(|error| connect_error(address, &error))?;
            let mut connection =
                KafkaConnection::negotiate(self.secure(address, stream).await?, address).await?;
            if let Some(login) = &self.login {
                login.authenticate(&mut connection, &self.env).await?;
            }
            Ok(connection)
        };
        let result = timeout(SETUP_TIMEOUT, Box::pin(setup)).await;
        result
            .unwrap_or_else(|_| Err(connect_error(address, &"the handshake timed out")))
            .map_err(|error| explain_tls_alert(error, self.certificate.is_some()))
    }

    async fn secure(&self, address: &str, stream: BoxStream) -> Result<BoxStream, ApiError> {
        let Some(tls) = &self.tls else { return Ok(stream) };
        let load_system_roots = || async {
            let roots = self.env.io.run(TrustStore::from_system).await;
            build_tls_connector(roots, "the broker's system trust store", self.certificate.as_ref())
        };
        let connector = tls.get_or_try_init(load_system_roots).await?;
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
        let name = ServerName::try_from(host.to_owned()).map_err(|error| connect_error(address, &error))?;
        match connector.connect(name, stream).await {
            Ok(stream) => Ok(Box::new(stream)),
            Err(error) => Err(connect_error(address, &format!("the TLS handshake failed: {error}")).reason(
                "check that the listener uses TLS, and that the listener's certificate was issued \
                 by the source CA for this host",
            )),
        }
    }
}

fn build_tls_connector(
    roots: TrustStore,
    origin: &str,
    certificate: Option<&ClientCertificate>,
) -> Result<TlsConnector, ApiError> {
    if roots.is_empty() {
        return Err(ApiError::new(
            ErrorCode::InvalidRequest,
            format!("{origin} contains no valid certificate"),
        )
        .reason("provide the certificate of the source's CA in PEM format"));
    }
    let mut config = roots
        .into_tls_config()
        .map_err(|error| ApiError::new(ErrorCode::Internal, format!("failed to configure TLS: {error}")))?;
    if let Some(certificate) = certificate {
        config.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(certificate.to_certified_key()?));
    }
    Ok(TlsConnector::from(Arc::new(config)))
}

fn connect_error(address: &str, cause: &dyn std::fmt::Display) -> ApiError {
    ApiError::new(
        ErrorCode::ConnectionFailed,
        format!("cannot connect to the Kafka broker at {address}: {cause}"),
    )
    .reason("check that every broker of this cluster can reach Kafka's advertised listeners")
}
