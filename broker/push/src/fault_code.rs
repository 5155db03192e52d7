//! Machine-readable codes for endpoint failures, used by diagnostic rules and scripts.
//!
//! | Code | Meaning |
//! |---|---|
//! | `not_allowed` | the endpoint's address is not permitted by the allow list |
//! | `dns` | the host name could not be resolved |
//! | `refused`, `unreachable` | the connection was refused, or the host is unreachable |
//! | `proxy` | the proxy did not establish a connection |
//! | `tls_expired`, `tls_name`, `tls_untrusted` | the certificate is expired, for another host, or not trusted |
//! | `tls_failed` | the TLS handshake failed for another reason |
//! | `timeout` | the connection or the response timed out |
//! | `broken` | the connection closed without a response |
//! | `status_503` | the endpoint responded with this HTTP status |

use std::io::{self, ErrorKind};

use http::StatusCode;
use tokio_rustls::rustls::{CertificateError, Error};

/// Prefix of the codes for HTTP error responses.
pub(crate) const STATUS_PREFIX: &str = "status_";

/// Returns the code for an HTTP status, or an empty string for a success.
pub(crate) fn status_fault_code(status: StatusCode) -> String {
    if status.is_success() { String::new() } else { format!("{STATUS_PREFIX}{}", status.as_u16()) }
}

/// Returns the code for a failed TCP connection.
pub(crate) fn connect_fault_code(error: &io::Error) -> &'static str {
    match error.kind() {
        ErrorKind::ConnectionRefused => "refused",
        ErrorKind::TimedOut => "timeout",
        _ => "unreachable",
    }
}

/// Returns the code for a failed TLS handshake.
pub(crate) fn tls_fault_code(error: &io::Error) -> &'static str {
    use CertificateError::{Expired, ExpiredContext, NotValidForName, NotValidForNameContext};
    match error.get_ref().and_then(|inner| inner.downcast_ref::<Error>()) {
        Some(Error::InvalidCertificate(Expired | ExpiredContext { .. })) => "tls_expired",
        Some(Error::InvalidCertificate(NotValidForName | NotValidForNameContext { .. })) => "tls_name",
        Some(Error::InvalidCertificate(_)) => "tls_untrusted",
        _ => "tls_failed",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificate_errors_have_distinct_codes() {
        let code_for = |fault| tls_fault_code(&io::Error::other(Error::InvalidCertificate(fault)));
        assert_eq!(code_for(CertificateError::Expired), "tls_expired");
        assert_eq!(code_for(CertificateError::NotValidForName), "tls_name");
        assert_eq!(code_for(CertificateError::UnknownIssuer), "tls_untrusted");
        assert_eq!(tls_fault_code(&io::Error::other("no TLS")), "tls_failed");
    }
}
