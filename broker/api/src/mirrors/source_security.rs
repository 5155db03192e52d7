//! The credentials and TLS settings of a mirror's source, as the protocol frontends receive them.

use engine::metadata::mirror::{ClientCertificate, MirrorSource, SaslMechanism, SourceCredentials};
use engine::metadata::secret_text::SecretText;
use wire::api_error::ApiError;

use super::admin::UpdateMirrorRequest;
use super::validate::parse_source_addresses;
use crate::invalid;

/// Unvalidated security settings for connections to a source. It has no `Debug`, because it holds secrets.
#[derive(Default)]
pub struct SourceSecurity {
    /// The user name; empty if there is none.
    pub user: String,
    /// The user's password.
    pub password: String,
    /// An API token; empty if there is none.
    pub token: String,
    /// The name of the SASL mechanism; empty for the default.
    pub mechanism: String,
    /// Whether connections use TLS.
    pub tls: Option<bool>,
    /// The CA certificates, in PEM format.
    pub ca: Option<String>,
    /// The client certificate, in PEM format.
    pub cert: Option<String>,
    /// The private key of `cert`, in PEM format.
    pub key: Option<String>,
}

impl SourceSecurity {
    /// Builds the source of a new mirror from these settings and the addresses in `from`.
    ///
    /// # Errors
    /// `InvalidRequest`.
    pub fn into_source(self, from: &[String]) -> Result<MirrorSource, ApiError> {
        let (kind, addresses) = parse_source_addresses(from)?;
        let credentials = self.credentials()?.unwrap_or_default().with_certificate(self.certificate()?);
        let tls = self.tls.unwrap_or(self.cert.is_some());
        Ok(MirrorSource { kind, addresses, credentials, tls, ca_pem: self.ca })
    }

    /// Builds an update that applies the settings that are present. `None` leaves a list unchanged.
    ///
    /// # Errors
    /// `InvalidRequest`.
    pub fn into_update(
        self,
        name: String,
        from: Option<Vec<String>>,
        topics: Option<Vec<String>>,
    ) -> Result<UpdateMirrorRequest, ApiError> {
        let addresses = from.map(|from| parse_source_addresses(&from)).transpose()?.map(|(_, list)| list);
        let credentials = self.credentials()?;
        Ok(UpdateMirrorRequest {
            name,
            topics,
            addresses,
            credentials,
            certificate: self.certificate()?,
            tls: self.tls,
            ca_pem: self.ca,
            ..Default::default()
        })
    }

    fn certificate(&self) -> Result<Option<ClientCertificate>, ApiError> {
        match [&self.cert, &self.key].map(|pem| pem.clone().map(SecretText)) {
            [Some(chain), Some(key)] => Ok(Some(ClientCertificate { chain, key })),
            [None, None] => Ok(None),
            _ => Err(invalid("the client certificate or its key is missing", "specify both")),
        }
    }

    fn credentials(&self) -> Result<Option<SourceCredentials>, ApiError> {
        if self.tls == Some(false) && self.ca.as_ref().is_some_and(|pem| !pem.is_empty()) {
            return Err(invalid("a CA certificate requires TLS", "omit the certificate, or leave TLS on"));
        }
        let has_password = [&self.user, &self.password, &self.mechanism].iter().any(|text| !text.is_empty());
        match (has_password, self.token.as_str()) {
            (false, "") => Ok(None),
            (false, token) => Ok(Some(SourceCredentials::Token(SecretText(token.to_owned())))),
            (true, "") => {
                let mechanism = match self.mechanism.as_str() {
                    "" => SaslMechanism::default(),
                    name => SaslMechanism::from_name(name).ok_or_else(|| {
                        invalid("unknown SASL mechanism", "use SCRAM-SHA-256, SCRAM-SHA-512 or PLAIN")
                    })?,
                };
                let (user, password) = (self.user.clone(), SecretText(self.password.clone()));
                Ok(Some(SourceCredentials::Password { user, password, mechanism }))
            }
            (true, _) => Err(invalid(
                "a token cannot be combined with a user",
                "specify a user and a password, or a token",
            )),
        }
    }
}
