//! What stands before every request, and what is known of each API.

use bytes::Bytes;

use crate::codec::{Field, Malformed, Reader, Version};

/// The API by which clients ask for all others: it has to be understood in any version.
pub(crate) const API_VERSIONS: i16 = 18;
/// A login's message, whose header may be missing.
pub(crate) const SASL_AUTHENTICATE: i16 = 36;

/// An API and its versions, as clients are told of it.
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

/// What stands before every request.
#[derive(Debug, Clone)]
pub(crate) struct Header {
    pub(crate) key: i16,
    pub(crate) version: i16,
    pub(crate) correlation: i32,
    pub(crate) client_id: Option<String>,
    /// Where the request itself begins.
    pub(crate) length: usize,
}

impl Header {
    /// What stands for the header of a login's message that has none.
    pub(crate) fn of_token() -> Self {
        Self { key: SASL_AUTHENTICATE, version: 0, correlation: 0, client_id: None, length: 0 }
    }

    /// See [`Header::of_token`].
    pub(crate) fn is_token(&self) -> bool {
        self.length == 0
    }

    /// Reads the header of a request. `find` says what is known of an API, and the first version whose lengths are varints.
    ///
    /// # Errors
    /// [`Refused`] if it is no request, or one that nobody knows.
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
            // The client is told which versions there are, whatever else it said.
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

/// Why a request is none; the connection is closed, since its client could not read an answer.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Refused {
    /// No API has this key, or it works nowhere near here.
    #[error("unsupported API key {0}")]
    Unknown(i16),
    /// The client did not look at what versions there are.
    #[error("unsupported version {version} of {name}")]
    Version {
        /// The API.
        name: &'static str,
        /// What was asked for.
        version: i16,
    },
    /// It cannot be read.
    #[error("malformed request")]
    Malformed(#[from] Malformed),
}
