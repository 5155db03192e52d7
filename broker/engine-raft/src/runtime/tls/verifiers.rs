//! Certificate verifiers, and the descriptions of their errors.

use std::cell::Cell;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use tokio_rustls::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::client::verify_server_cert_signed_by_trust_anchor;
use tokio_rustls::rustls::crypto::aws_lc_rs::default_provider;
use tokio_rustls::rustls::crypto::{
    WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature,
};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::ParsedCertificate;
use tokio_rustls::rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use tokio_rustls::rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore, SignatureScheme,
};
use x509_parser::prelude::{FromDer as _, X509Certificate, X509Version};

/// The last second of the year 9999, after which a time cannot be formatted.
const MAX_UNIX_SECONDS: u64 = 253_402_300_799;

pub(super) fn parse_x509(certificate: &[u8]) -> Option<X509Certificate<'_>> {
    Some(X509Certificate::from_der(certificate).ok()?.1)
}

fn algorithms() -> WebPkiSupportedAlgorithms {
    default_provider().signature_verification_algorithms
}

pub(super) fn root_store<'a>(
    authorities: impl IntoIterator<Item = &'a CertificateDer<'static>>,
) -> Result<Arc<RootCertStore>, Error> {
    let mut roots = RootCertStore::empty();
    authorities.into_iter().try_for_each(|authority| roots.add(authority.clone()))?;
    Ok(Arc::new(roots))
}

/// Returns the time at which the last certificate of a chain becomes valid.
pub(super) fn start_of_validity(chain: &[CertificateDer<'_>]) -> Option<UnixTime> {
    let starts = chain.iter().filter_map(|der| Some(parse_x509(der)?.validity().not_before.timestamp()));
    Some(UnixTime::since_unix_epoch(Duration::from_secs(starts.max()?.try_into().ok()?)))
}

/// Verifies a chain for server authentication, ignoring host names.
pub(super) fn verify_server_chain(
    chain: &[CertificateDer<'_>],
    roots: &RootCertStore,
    now: UnixTime,
) -> Result<(), Error> {
    let (end_entity, intermediates) = chain.split_first().ok_or(Error::NoCertificatesPresented)?;
    let end_entity = ParsedCertificate::try_from(end_entity)?;
    verify_server_cert_signed_by_trust_anchor(&end_entity, roots, intermediates, now, algorithms().all)
}

/// Says why a certificate was rejected. The result contains no text from the certificate.
pub(super) fn describe_rejection(certificate: &[u8], error: &Error) -> String {
    let format_time = |time: &UnixTime| {
        humantime::format_rfc3339_seconds(
            UNIX_EPOCH + Duration::from_secs(time.as_secs().min(MAX_UNIX_SECONDS)),
        )
    };
    let Some(parsed) = parse_x509(certificate) else { return "it is malformed".to_owned() };
    if parsed.version() != X509Version::V3 {
        return "it is not an X.509 version 3 certificate; reissue it with an extension".to_owned();
    }
    let Error::InvalidCertificate(error) = error else { return "its key is not supported".to_owned() };
    match error {
        CertificateError::ExpiredContext { not_after, .. } => {
            format!("it expired at {}", format_time(not_after))
        }
        CertificateError::NotValidYetContext { not_before, .. } => {
            format!("it is not valid before {}", format_time(not_before))
        }
        CertificateError::UnknownIssuer => "it was not issued by a trusted CA".to_owned(),
        CertificateError::BadSignature => {
            "it was not issued by a trusted CA, or a key is wrong or too short".to_owned()
        }
        CertificateError::InvalidPurposeContext { required, .. } => {
            format!("its extended key usage does not allow {required}")
        }
        _ if parsed.is_ca() => "it is the certificate of a CA".to_owned(),
        CertificateError::Other(other) => format!("it is invalid ({other})"),
        _ => "its dates, extensions or signature algorithm are not supported".to_owned(),
    }
}

/// Verifies the server side of a connection to a broker.
#[derive(Debug)]
pub(super) enum BrokerCertVerifier {
    /// Accepts the server certificates of these CAs, ignoring host names.
    IssuedBy(Arc<RootCertStore>),
    /// Accepts any certificate. Only for health probes, which send no credentials.
    Unauthenticated,
}

impl ServerCertVerifier for BrokerCertVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if let Self::IssuedBy(roots) = self {
            verify_server_chain(&[std::slice::from_ref(end_entity), intermediates].concat(), roots, now)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        end_entity: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, end_entity, signature, &algorithms())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        end_entity: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, end_entity, signature, &algorithms())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        algorithms().supported_schemes()
    }
}

tokio::task_local! {
    static PRESENTED: Cell<Option<Vec<u8>>>;
}

/// Runs a server handshake, and also returns the client's certificate, which rustls discards after a failure.
pub(super) async fn capture_certificate<T>(handshake: impl Future<Output = T>) -> (T, Option<Vec<u8>>) {
    PRESENTED.scope(Cell::new(None), async { (handshake.await, PRESENTED.with(Cell::take)) }).await
}

/// Passes each certificate that the inner verifier sees to [`capture_certificate`].
#[derive(Debug)]
pub(super) struct CapturingVerifier(pub(super) Arc<dyn ClientCertVerifier>);

impl ClientCertVerifier for CapturingVerifier {
    fn client_auth_mandatory(&self) -> bool {
        self.0.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.0.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let _ = PRESENTED.try_with(|presented| presented.set(Some(end_entity.to_vec())));
        self.0.verify_client_cert(end_entity, intermediates, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        end_entity: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls12_signature(message, end_entity, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        end_entity: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls13_signature(message, end_entity, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}
