//! The certificate with which a mirror authenticates to its source.

use std::time::{Duration, SystemTime};

use serde::{Deserialize, Serialize};
use tokio_rustls::rustls::crypto::aws_lc_rs::sign::any_supported_type;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::sign::CertifiedKey;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use x509_parser::prelude::{ASN1Time, FromDer as _, X509Certificate};

use crate::metadata::secret_text::SecretText;

const PEM_BYTES_MAX: usize = 64 << 10;
/// The clock of a CA that has just issued a certificate may be ahead by this much.
const CLOCK_TOLERANCE_MS: i64 = 300_000;
const PEM_HINT: &str = "provide PEM files; convert a Java keystore or a PKCS #12 file first";

/// A client certificate and its private key. Errors omit those of the parsers, which can quote their input.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientCertificate {
    /// The certificate and then its intermediate CAs, in PEM format. The same text may also contain the key.
    pub chain: SecretText,
    /// The private key, in PEM format.
    pub key: SecretText,
}

impl ClientCertificate {
    /// Checks everything except whether the source trusts the certificate.
    ///
    /// # Errors
    /// `InvalidRequest`.
    pub fn validate(&self, now_ms: i64) -> Result<(), ApiError> {
        if self.chain.0.len().max(self.key.0.len()) > PEM_BYTES_MAX {
            let hint = "provide only the certificate, its intermediate CAs and its key";
            return Err(invalid("the client certificate or its key is larger than 64 KiB", hint));
        }
        for (index, der) in self.to_certified_key()?.cert.iter().enumerate() {
            let certificate = parse(der)?;
            let (validity, usage) = (certificate.validity(), certificate.extended_key_usage().ok().flatten());
            let problem = if unix_ms(validity.not_after) <= now_ms {
                format!("expired at {}", format_time(validity.not_after))
            } else if unix_ms(validity.not_before) > now_ms.saturating_add(CLOCK_TOLERANCE_MS) {
                format!("is not valid until {}", format_time(validity.not_before))
            } else if index == 0 && usage.is_some_and(|usage| !usage.value.any && !usage.value.client_auth) {
                "lacks the extended key usage clientAuth".to_owned()
            } else {
                continue;
            };
            let subject = if index == 0 { "the" } else { "a CA in the chain of the" };
            let hint = "request a new client certificate from a CA that the source trusts";
            return Err(invalid(&format!("{subject} client certificate {problem}"), hint));
        }
        Ok(())
    }

    /// The earliest expiry in the chain, in Unix milliseconds. `None` if the chain is invalid.
    #[must_use]
    pub fn expires_ms(&self) -> Option<i64> {
        let chain = self.decode_chain().ok()?;
        chain.iter().filter_map(|der| Some(unix_ms(parse(der).ok()?.validity().not_after))).min()
    }

    /// Decodes the certificate and its key for a TLS client.
    ///
    /// # Errors
    /// `InvalidRequest` if either is unusable, or if they do not belong together.
    pub fn to_certified_key(&self) -> Result<CertifiedKey, ApiError> {
        let chain = self.decode_chain()?;
        let public_key = parse(chain.first().ok_or_else(malformed_chain)?)?.public_key().raw.to_vec();
        if ["ENCRYPTED PRIVATE KEY", "4,ENCRYPTED"].iter().any(|marker| self.key.0.contains(marker)) {
            return Err(invalid(
                "the client key is encrypted",
                "decrypt it, for example with `openssl pkey`",
            ));
        }
        let key = PrivateKeyDer::from_pem_slice(self.key.0.as_bytes())
            .map_err(|_| invalid("the client key is not a private key in PEM format", PEM_HINT))?;
        let key = any_supported_type(&key).map_err(|_| {
            let hint = "use an ECDSA or Ed25519 key, or an RSA key of at least 2048 bits";
            invalid("the client key is damaged or has an unsupported type", hint)
        })?;
        // The comparison in rustls would reject X.509 version 1, which Kafka accepts.
        if key.public_key().is_some_and(|derived| *derived != *public_key) {
            let hint = "provide the key of the first certificate in the chain";
            return Err(invalid("the client key does not match the client certificate", hint));
        }
        Ok(CertifiedKey::new(chain, key))
    }

    fn decode_chain(&self) -> Result<Vec<CertificateDer<'static>>, ApiError> {
        let chain: Result<_, _> = CertificateDer::pem_slice_iter(self.chain.0.as_bytes()).collect();
        chain.map_err(|_| malformed_chain())
    }
}

fn parse(der: &[u8]) -> Result<X509Certificate<'_>, ApiError> {
    X509Certificate::from_der(der).map(|(_, certificate)| certificate).map_err(|_| malformed_chain())
}

fn unix_ms(time: ASN1Time) -> i64 {
    time.timestamp().saturating_mul(1_000)
}

fn format_time(time: ASN1Time) -> String {
    // RFC 3339 ends with the year 9999.
    let seconds = time.timestamp().clamp(0, 253_402_300_799).unsigned_abs();
    humantime::format_rfc3339_seconds(SystemTime::UNIX_EPOCH + Duration::from_secs(seconds)).to_string()
}

fn malformed_chain() -> ApiError {
    invalid("the client certificate is not a certificate in PEM format", PEM_HINT)
}

fn invalid(message: &str, hint: &str) -> ApiError {
    ApiError::new(ErrorCode::InvalidRequest, message).hint(hint)
}
