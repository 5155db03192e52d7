//! The request header and the supported version range of each API.

use bytes::Bytes;

use crate::codec::{DecodeError, MessageVersion, Reader, WireField};

/// API key of `ApiVersions`. Clients use it to discover the supported versions, so the broker must respond to
/// any version of it.
pub(crate) const API_VERSIONS: i16 = 18;
/// API key of `SaslAuthenticate`. Also used for raw SASL tokens, which have no header.
pub(crate) const SASL_AUTHENTICATE: i16 = 36;

/// An API and the range of versions that the broker advertises for it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SupportedApi {
    pub(crate) name: &'static str,
    pub(crate) key: i16,
    pub(crate) min_version: i16,
    pub(crate) max_version: i16,
}

impl SupportedApi {
    pub(crate) fn supports(&self, version: i16) -> bool {
        (self.min_version..=self.max_version).contains(&version)
    }
}

/// The header that precedes every request body.
#[derive(Debug, Clone)]
pub(crate) struct RequestHeader {
    pub(crate) key: i16,
    pub(crate) version: i16,
    pub(crate) correlation_id: i32,
    pub(crate) client_id: Option<String>,
    /// Length of the header in bytes, which is the offset of the request body.
    pub(crate) length: usize,
}

impl RequestHeader {
    /// Returns a placeholder header for a raw SASL token, which is sent without a header.
    pub(crate) fn for_raw_sasl_token() -> Self {
        Self { key: SASL_AUTHENTICATE, version: 0, correlation_id: 0, client_id: None, length: 0 }
    }

    /// Returns true for the placeholder created by [`RequestHeader::for_raw_sasl_token`].
    pub(crate) fn is_raw_sasl_token(&self) -> bool {
        self.length == 0
    }

    /// Parses a request header. `find_api` maps an API key to the supported versions and the first flexible
    /// version.
    ///
    /// # Errors
    /// [`RequestDecodeError`] if the header is malformed, or the API or its version is not supported.
    pub(crate) fn read_with(
        bytes: &Bytes,
        find_api: impl Fn(i16) -> Option<(SupportedApi, i16)>,
    ) -> Result<Self, RequestDecodeError> {
        let mut reader = Reader::new(bytes.clone(), MessageVersion { number: 0, is_flexible: false });
        let (key, version) = (i16::read(&mut reader)?, i16::read(&mut reader)?);
        let correlation_id = i32::read(&mut reader)?;
        let (api, first_flexible_version) = find_api(key).ok_or(RequestDecodeError::UnknownApiKey(key))?;
        if !api.supports(version) {
            if key != API_VERSIONS {
                let client_id = Option::<String>::read(&mut reader).unwrap_or_default();
                return Err(RequestDecodeError::UnsupportedVersion { api, version, client_id });
            }
            // Skip the rest of the request. The response reports the supported versions regardless of its
            // content.
            return Ok(Self { key, version, correlation_id, client_id: None, length: bytes.len() });
        }
        let client_id = Option::<String>::read(&mut reader)?;
        if version >= first_flexible_version {
            reader = reader.with_version(MessageVersion { number: version, is_flexible: true });
            for _ in 0..reader.read_tag_count()? {
                reader.read_tagged_field()?;
            }
        }
        Ok(Self { key, version, correlation_id, client_id, length: bytes.len() - reader.remaining() })
    }
}

/// The reason a request cannot be decoded. The connection is closed, because the broker cannot build a
/// response that the client would understand.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RequestDecodeError {
    /// The API key is unknown or not supported.
    #[error("unsupported API key {0}")]
    UnknownApiKey(i16),
    /// The client used a version that the broker does not advertise.
    #[error("unsupported version {version} of {} (supported: {} to {})", .api.name, .api.min_version, .api.max_version)]
    UnsupportedVersion {
        /// The API and its supported versions.
        api: SupportedApi,
        /// The requested version.
        version: i16,
        /// The client id, if the header has a readable one.
        client_id: Option<String>,
    },
    /// The request bytes are malformed.
    #[error("malformed request")]
    Malformed(#[from] DecodeError),
}
