//! The request header and the supported version range of each API.

use bytes::Bytes;

use crate::codec::{Field, Malformed, Reader, Version};

/// API key of `ApiVersions`. Clients use it to discover the supported versions, so the broker must respond to
/// any version of it.
pub(crate) const API_VERSIONS: i16 = 18;
/// API key of `SaslAuthenticate`. Also used for raw SASL tokens, which have no header.
pub(crate) const SASL_AUTHENTICATE: i16 = 36;

/// An API and the range of versions that the broker advertises for it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Known {
    pub(crate) name: &'static str,
    pub(crate) key: i16,
    pub(crate) oldest: i16,
    pub(crate) newest: i16,
}

impl Known {
    pub(crate) fn has(&self, version: i16) -> bool {
        (self.oldest..=self.newest).contains(&version)
    }
}

/// The header that precedes every request body.
#[derive(Debug, Clone)]
pub(crate) struct Header {
    pub(crate) key: i16,
    pub(crate) version: i16,
    pub(crate) correlation: i32,
    pub(crate) client_id: Option<String>,
    /// Length of the header in bytes, which is the offset of the request body.
    pub(crate) length: usize,
}

impl Header {
    /// Returns a placeholder header for a raw SASL token, which is sent without a header.
    pub(crate) fn of_token() -> Self {
        Self { key: SASL_AUTHENTICATE, version: 0, correlation: 0, client_id: None, length: 0 }
    }

    /// Returns true for the placeholder created by [`RequestHeader::for_raw_sasl_token`].
    pub(crate) fn is_token(&self) -> bool {
        self.length == 0
    }

    /// Parses a request header. `find_api` maps an API key to the supported versions and the first flexible
    /// version.
    ///
    /// # Errors
    /// [`RequestError`] if the header is malformed, or the API or its version is not supported.
    pub(crate) fn read_of(
        bytes: &Bytes,
        find: impl Fn(i16) -> Option<(Known, i16)>,
    ) -> Result<Self, Refused> {
        let mut reader = Reader::new(bytes.clone(), Version { number: 0, is_flexible: false });
        let (key, version) = (i16::read(&mut reader)?, i16::read(&mut reader)?);
        let correlation = i32::read(&mut reader)?;
        let (api, flexible) = find(key).ok_or(Refused::Unknown(key))?;
        if !api.has(version) {
            if key != API_VERSIONS {
                return Err(Refused::Version { name: api.name, version });
            }
            // Skip the rest of the request. The response reports the supported versions regardless of its
            // content.
            return Ok(Self { key, version, correlation, client_id: None, length: bytes.len() });
        }
        let client_id = Option::<String>::read(&mut reader)?;
        if version >= flexible {
            reader = reader.read_on_as(Version { number: version, is_flexible: true });
            for _ in 0..reader.tags()? {
                reader.tagged()?;
            }
        }
        Ok(Self { key, version, correlation, client_id, length: bytes.len() - reader.left() })
    }
}

/// The reason a request cannot be decoded. The connection is closed, because the broker cannot build a
/// response that the client would understand.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Refused {
    /// The API key is unknown or not supported.
    #[error("unsupported API key {0}")]
    Unknown(i16),
    /// The client used a version that the broker does not advertise.
    #[error("unsupported version {version} of {name}")]
    Version {
        /// The name of the API.
        name: &'static str,
        /// The requested version.
        version: i16,
    },
    /// The request bytes are malformed.
    #[error("malformed request")]
    Malformed(#[from] Malformed),
}
