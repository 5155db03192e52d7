//! Detects a `tls.ca` that trusts more issuers than the one of the broker's certificate.

use std::fmt;

use tokio_rustls::rustls::pki_types::{CertificateDer, UnixTime};

use super::verifiers::{parse_x509, root_store, start_of_validity, verify_server_chain};
use crate::runtime::distinguished_name::format_distinguished_name;

/// A CA in `tls.ca` that `tls.cert` reaches only through an intermediate. The other intermediates below that CA are
/// trusted too.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WideTrust {
    /// The subject of the CA in `tls.ca`.
    authority: String,
    /// The subject of the intermediate that issued `tls.cert`.
    issuer: String,
}

impl WideTrust {
    /// The remedy. A public CA uses the same intermediates for all of its customers.
    pub const ADVICE: &str = "put that intermediate into tls.ca, in place of the CAs above it; a certificate from a \
         public CA belongs in tls.clients_cert instead";

    /// Checks each CA separately, because adding the intermediate to `tls.ca` does not end the trust in its root.
    pub(super) fn find(
        chain: &[CertificateDer<'static>],
        authorities: &[CertificateDer<'static>],
    ) -> Option<Self> {
        let (end_entity, now) = (chain.first()?, UnixTime::now().max(start_of_validity(chain)?));
        let with_intermediates = [chain, authorities].concat();
        let authority = authorities.iter().find(|ca| {
            root_store([*ca]).is_ok_and(|roots| {
                verify_server_chain(&with_intermediates, &roots, now).is_ok()
                    && verify_server_chain(std::slice::from_ref(end_entity), &roots, now).is_err()
            })
        })?;
        Some(Self {
            authority: format_distinguished_name(parse_x509(authority)?.subject()),
            issuer: format_distinguished_name(parse_x509(end_entity)?.issuer()),
        })
    }
}

impl fmt::Display for WideTrust {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "tls.ca accepts users and brokers from every issuer below {:?}, not only from the intermediate {:?} \
             that issued tls.cert",
            self.authority, self.issuer
        )
    }
}
