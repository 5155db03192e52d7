//! Parses one version of the TLS files, and builds the rustls configurations from it.

use std::fmt;
use std::sync::Arc;

use tokio_rustls::rustls::client::verify_server_name;
use tokio_rustls::rustls::crypto::aws_lc_rs::default_provider;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::{ClientCertVerifierBuilder, ParsedCertificate, WebPkiClientVerifier};
use tokio_rustls::rustls::{ClientConfig, Error, RootCertStore, ServerConfig};

use super::peer_trust::PeerCertificates;
use super::verifiers::{
    BrokerCertVerifier, CapturingVerifier, parse_x509, root_store, start_of_validity, verify_server_chain,
};
use super::wide_trust::WideTrust;

/// The ALPN protocol name for inter-broker connections.
pub(super) const PEER_ALPN: &str = "altair-peer";

/// The contents of the PEM files with certificates and private keys.
#[derive(Clone, PartialEq, Eq)]
pub struct TlsPemContents {
    /// The broker's certificate, followed by any intermediate certificates.
    pub certificate: Vec<u8>,
    /// The private key for `certificate`.
    pub key: Vec<u8>,
    /// The CA certificates that are trusted for brokers and clients.
    pub authorities: Vec<u8>,
    /// The CA certificates that are trusted only for clients, if configured.
    pub client_authorities: Option<Vec<u8>>,
    /// A separate certificate and private key to present to clients, if configured.
    pub for_clients: Option<(Vec<u8>, Vec<u8>)>,
}

impl fmt::Debug for TlsPemContents {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TlsFiles")
    }
}

/// An error loading the TLS certificates.
#[derive(Debug, thiserror::Error)]
pub enum TlsCertLoadError {
    /// A file cannot be read.
    #[error("{0}")]
    Unreadable(String),
    /// A file is not valid PEM, or does not have the expected content.
    #[error("{0}")]
    File(&'static str),
    /// The certificates or keys were rejected, for example because a key does not match its certificate.
    #[error("invalid TLS certificate or key: {0}")]
    Invalid(#[from] Error),
}

fn parse_certificates(
    pem: &[u8],
    error_message: &'static str,
) -> Result<Vec<CertificateDer<'static>>, TlsCertLoadError> {
    let parsed = CertificateDer::pem_slice_iter(pem).collect::<Result<Vec<_>, _>>();
    parsed.ok().filter(|parsed| !parsed.is_empty()).ok_or(TlsCertLoadError::File(error_message))
}

/// A certificate chain and its private key.
type ChainAndKey = (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>);

/// Returns true if the first certificate in `pem` is valid for client authentication, or cannot be parsed.
#[must_use]
pub fn pem_allows_client_auth(pem: &[u8]) -> bool {
    parse_certificates(pem, "")
        .ok()
        .and_then(|chain| chain.into_iter().next())
        .is_none_or(|end_entity| allows_client_auth(&end_entity))
}

fn allows_client_auth(certificate: &CertificateDer<'_>) -> bool {
    let Some(certificate) = parse_x509(certificate) else { return true };
    let usage = certificate.extended_key_usage().ok().flatten();
    usage.is_none_or(|usage| usage.value.any || usage.value.client_auth)
}

impl TlsPemContents {
    /// Returns the certificate chain and key that this broker presents to other brokers.
    fn broker_identity(&self) -> Result<ChainAndKey, TlsCertLoadError> {
        let chain = parse_certificates(&self.certificate, "tls.cert does not contain a PEM certificate")?;
        let key = PrivateKeyDer::from_pem_slice(&self.key);
        Ok((chain, key.map_err(|_| TlsCertLoadError::File("tls.key does not contain a PEM private key"))?))
    }

    /// Returns the certificate chain and key that this broker presents to clients.
    fn client_facing_identity(&self) -> Result<ChainAndKey, TlsCertLoadError> {
        let Some((certificate, key)) = &self.for_clients else { return self.broker_identity() };
        let chain = parse_certificates(certificate, "tls.clients_cert does not contain a PEM certificate")?;
        let key = PrivateKeyDer::from_pem_slice(key);
        Ok((
            chain,
            key.map_err(|_| TlsCertLoadError::File("tls.clients_key does not contain a PEM private key"))?,
        ))
    }
}

/// The first expiry among the broker's certificates, their intermediates and the CAs that issued them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CertificateExpiry {
    /// Unix time in milliseconds.
    pub time_ms: i64,
    /// The setting that names the certificate's file.
    pub setting: &'static str,
}

/// The validity period of a certificate, as Unix times in seconds.
#[derive(Clone, Copy)]
struct Validity {
    setting: &'static str,
    start: i64,
    end: i64,
}

impl Validity {
    fn new(setting: &'static str, certificate: &[u8]) -> Option<Self> {
        let validity = parse_x509(certificate)?.validity().clone();
        Some(Self { setting, start: validity.not_before.timestamp(), end: validity.not_after.timestamp() })
    }
}

/// Returns the CA that issued a chain, even an expired chain. Of a renewed CA, returns the version that lasts longest.
fn find_issuer<'a>(
    chain: &[CertificateDer<'_>],
    authorities: &'a [CertificateDer<'static>],
) -> Option<&'a CertificateDer<'static>> {
    let start = start_of_validity(chain)?;
    authorities
        .iter()
        .filter(|ca| root_store([*ca]).and_then(|roots| verify_server_chain(chain, &roots, start)).is_ok())
        .max_by_key(|ca| parse_x509(ca).map(|ca| ca.validity().not_after.timestamp()))
}

/// One version of the TLS files, ready for use.
pub(super) struct TlsCredentials {
    pub(super) files: TlsPemContents,
    pub(super) client_listener: ServerConfig,
    pub(super) peer_listener: ServerConfig,
    pub(super) peer_connector: Arc<ClientConfig>,
    /// The CAs in `tls.ca`.
    pub(super) broker_roots: Arc<RootCertStore>,
    /// Only the CA that issued `tls.cert`.
    pub(super) issuer: Arc<RootCertStore>,
    pub(super) certificates: PeerCertificates,
    pub(super) expiry: CertificateExpiry,
    pub(super) wide_trust: Option<WideTrust>,
    /// The certificate that clients see.
    client_facing: CertificateDer<'static>,
    /// Omits intermediates, because a chain can carry an expired one that no verifier needs.
    validities: Vec<Validity>,
}

impl TlsCredentials {
    pub(super) fn new(files: TlsPemContents) -> Result<Self, TlsCertLoadError> {
        let provider = Arc::new(default_provider());
        let (chain, key) = files.broker_identity()?;
        let client_facing = files.client_facing_identity()?;
        let authorities =
            parse_certificates(&files.authorities, "tls.ca does not contain a PEM certificate")?;
        let client_authorities = match &files.client_authorities {
            Some(pem) => parse_certificates(pem, "tls.clients_ca does not contain a PEM certificate")?,
            None => Vec::new(),
        };
        let broker_roots = root_store(&authorities)?;
        let client_roots = root_store(authorities.iter().chain(&client_authorities))?;

        // The CA comes first, so that it is reported if it expires together with a certificate.
        let (mut validities, mut intermediates) = (Vec::new(), Vec::new());
        for (setting, chain) in [("tls.cert", &chain), ("tls.clients_cert", &client_facing.0)] {
            validities.extend(find_issuer(chain, &authorities).and_then(|ca| Validity::new("tls.ca", ca)));
            let mut periods = chain.iter().filter_map(|certificate| Validity::new(setting, certificate));
            validities.extend(periods.next());
            intermediates.extend(periods);
        }
        let first = validities.iter().chain(&intermediates).min_by_key(|validity| validity.end);
        let (setting, end) = first.map_or(("tls.cert", i64::MAX), |first| (first.setting, first.end));

        let verifier = |roots| WebPkiClientVerifier::builder_with_provider(roots, provider.clone());
        let server = |verifier: ClientCertVerifierBuilder, (chain, key): ChainAndKey| {
            let invalid_ca = |_| TlsCertLoadError::File("tls.ca cannot be used to verify certificates");
            let config = ServerConfig::builder_with_provider(provider.clone())
                .with_safe_default_protocol_versions()?
                .with_client_cert_verifier(Arc::new(CapturingVerifier(verifier.build().map_err(invalid_ca)?)))
                .with_single_cert(chain, key)?;
            Ok::<_, TlsCertLoadError>(config)
        };
        let mut peer_connector = ClientConfig::builder_with_provider(provider.clone())
            .with_safe_default_protocol_versions()?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(BrokerCertVerifier::IssuedBy(broker_roots.clone())))
            .with_client_auth_cert(chain.clone(), key.clone_key())?;
        peer_connector.alpn_protocols = vec![PEER_ALPN.into()];
        let to_bytes = |list: &[CertificateDer<'_>]| list.iter().map(|der| der.to_vec()).collect();
        Ok(Self {
            files,
            wide_trust: WideTrust::find(&chain, &authorities),
            issuer: root_store(find_issuer(&chain, &authorities))?,
            certificates: PeerCertificates { chain: to_bytes(&chain), authorities: to_bytes(&authorities) },
            client_facing: client_facing.0[0].clone(),
            client_listener: server(verifier(client_roots).allow_unauthenticated(), client_facing)?,
            peer_listener: server(verifier(broker_roots.clone()), (chain, key))?,
            peer_connector: Arc::new(peer_connector),
            broker_roots,
            expiry: CertificateExpiry { time_ms: end.saturating_mul(1_000), setting },
            validities,
        })
    }

    /// Returns each setting whose certificate is outside its validity period, with a description.
    pub(super) fn date_problems(&self) -> impl Iterator<Item = (&'static str, String)> {
        let now = i64::try_from(UnixTime::now().as_secs()).unwrap_or(i64::MAX);
        let invalid =
            self.validities.iter().filter(move |period| !(period.start..=period.end).contains(&now));
        invalid.map(move |period| {
            let state = if now < period.start { "is not valid yet" } else { "has expired" };
            (period.setting, format!("the certificate in {} {state}", period.setting))
        })
    }

    /// Describes the mismatch if clients would reject this broker's certificate for each of `hosts`.
    pub(super) fn host_problem(&self, hosts: &[String]) -> Option<String> {
        let certificate = ParsedCertificate::try_from(&self.client_facing).ok()?;
        let is_missing = |host: &String| {
            ServerName::try_from(host.as_str())
                .is_ok_and(|name| verify_server_name(&certificate, &name).is_err())
        };
        let setting = if self.files.for_clients.is_some() { "tls.clients_cert" } else { "tls.cert" };
        (!hosts.is_empty() && hosts.iter().all(is_missing))
            .then(|| format!("{setting} is not valid for {}", hosts.join(" or ")))
    }

    /// Says why brokers with the same `tls.ca` would reject this broker.
    pub(super) fn trust_problem(&self) -> Option<String> {
        let reason = self.certificates.verify(&self.certificates).err()?;
        Some(format!("brokers with this tls.ca reject tls.cert: {reason}"))
    }
}
