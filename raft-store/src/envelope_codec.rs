//! A versioned, checksummed envelope around bincode, used for state machine commands and snapshots. It is
//! never used for records or for data that clients see. This is the only module that uses bincode directly.
//!
//! | offset | size | field |
//! |---|---|---|
//! | 0 | 2 | magic `AC` |
//! | 2 | 1 | version of the payload's type |
//! | 3 | 1 | kind of the payload |
//! | 4 | 4 | length of the payload, little endian, at most 16 MiB |
//! | 8 | 4 | CRC-32C of bytes 0..8 and the payload, little endian |
//! | 12 | length | payload: bincode 2, standard configuration (little endian, variable-length integers) |

use serde::Serialize;
use serde::de::DeserializeOwned;

/// Maximum payload size in bytes, enforced when encoding and when decoding.
pub const PAYLOAD_MAX: usize = 16 << 20;

const MAGIC: [u8; 2] = *b"AC";
const HEADER_LEN: usize = 12;

/// An error while encoding or decoding an envelope.
#[derive(Debug, thiserror::Error)]
pub enum CodecError {
    /// The input is shorter or longer than the length that the envelope declares.
    #[error("envelope length mismatch: declared {declared} bytes, got {actual}")]
    Length {
        /// The length declared by the envelope in bytes, including its header.
        declared: usize,
        /// The actual length of the input in bytes.
        actual: usize,
    },
    /// The input does not start with the envelope's magic bytes.
    #[error("invalid envelope magic bytes")]
    Magic,
    /// The stored checksum does not match the contents.
    #[error("envelope checksum mismatch")]
    Checksum,
    /// The envelope contains a different kind of payload than expected.
    #[error("unexpected envelope kind {found}, expected {expected}")]
    Kind {
        /// The kind stored in the envelope.
        found: u8,
        /// The kind that the caller expected.
        expected: u8,
    },
    /// The payload version is not supported by this build.
    #[error("unsupported envelope payload version {found}, expected {supported}")]
    Version {
        /// The version stored in the envelope.
        found: u8,
        /// The version that this build supports.
        supported: u8,
    },
    /// The payload is longer than [`PAYLOAD_MAX`].
    #[error("payload exceeds the maximum size of 16 MiB")]
    TooLong,
    /// The value cannot be encoded.
    #[error("failed to encode the value")]
    Encode(#[source] bincode::error::EncodeError),
    /// The payload is not a valid value of the expected type.
    #[error("failed to decode the payload")]
    Decode(#[source] bincode::error::DecodeError),
}

fn bincode_config() -> impl bincode::config::Config {
    bincode::config::standard().with_limit::<PAYLOAD_MAX>()
}

/// Encodes a value and wraps it in an envelope.
///
/// # Errors
/// [`CodecError::TooLong`], or [`CodecError::Encode`] if serde cannot serialize the value (for example, a
/// sequence of unknown length).
pub fn encode<T: Serialize>(kind: u8, version: u8, value: &T) -> Result<Vec<u8>, CodecError> {
    let mut out = vec![0; HEADER_LEN];
    bincode::serde::encode_into_std_write(value, &mut out, bincode_config()).map_err(CodecError::Encode)?;
    let length = out.len() - HEADER_LEN;
    if length > PAYLOAD_MAX {
        return Err(CodecError::TooLong);
    }
    let length = u32::try_from(length).map_err(|_| CodecError::TooLong)?;
    out[..2].copy_from_slice(&MAGIC);
    out[2] = version;
    out[3] = kind;
    out[4..8].copy_from_slice(&length.to_le_bytes());
    let crc = checksum(&out);
    out[8..12].copy_from_slice(&crc.to_le_bytes());
    debug_assert!(open(&out, kind).is_ok(), "a newly encoded envelope must pass validation");
    Ok(out)
}

/// Decodes an envelope of the given `kind` and returns its version and value.
///
/// # Errors
/// [`CodecError`] if the input is invalid. No memory is allocated for declared lengths that exceed the input.
pub fn decode<T: DeserializeOwned>(bytes: &[u8], kind: u8) -> Result<(u8, T), CodecError> {
    let envelope = open(bytes, kind)?;
    let value = envelope.decode()?;
    Ok((envelope.version, value))
}

/// A validated envelope whose payload has not been decoded yet. Used for kinds whose payload type depends on
/// the version.
#[derive(Debug, Clone, Copy)]
pub struct Envelope<'a> {
    /// The version of the payload's type.
    pub version: u8,
    payload: &'a [u8],
}

impl Envelope<'_> {
    /// Returns the envelope unchanged if its payload has the supported version.
    ///
    /// # Errors
    /// [`CodecError::Version`].
    pub fn require_version(self, supported: u8) -> Result<Self, CodecError> {
        if self.version == supported {
            Ok(self)
        } else {
            Err(CodecError::Version { found: self.version, supported })
        }
    }

    /// Decodes the payload as a `T`.
    ///
    /// # Errors
    /// [`CodecError::Decode`], including when bytes are left over.
    pub fn decode<T: DeserializeOwned>(&self) -> Result<T, CodecError> {
        let (value, consumed) =
            bincode::serde::decode_from_slice(self.payload, bincode_config()).map_err(CodecError::Decode)?;
        if consumed == self.payload.len() {
            Ok(value)
        } else {
            Err(CodecError::Length {
                declared: HEADER_LEN + consumed,
                actual: HEADER_LEN + self.payload.len(),
            })
        }
    }
}

/// Splits the first envelope off a sequence of concatenated envelopes, using the length in its header.
/// Nothing else is validated.
///
/// # Errors
/// [`CodecError::Length`] or [`CodecError::TooLong`].
pub fn split_first(bytes: &[u8]) -> Result<(&[u8], &[u8]), CodecError> {
    let Some((header, payload)) = bytes.split_first_chunk::<HEADER_LEN>() else {
        return Err(CodecError::Length { declared: HEADER_LEN, actual: bytes.len() });
    };
    let length = declared_len(header)?;
    let (declared, actual) = (HEADER_LEN + length, bytes.len());
    if length > payload.len() {
        return Err(CodecError::Length { declared, actual });
    }
    Ok(bytes.split_at(declared))
}

/// Returns the payload length that a header declares.
fn declared_len(header: &[u8; HEADER_LEN]) -> Result<usize, CodecError> {
    let length = u32::from_le_bytes([header[4], header[5], header[6], header[7]]);
    usize::try_from(length).ok().filter(|length| *length <= PAYLOAD_MAX).ok_or(CodecError::TooLong)
}

/// Validates an envelope of the given `kind` without decoding its payload.
///
/// # Errors
/// Any [`CodecError`] except `Encode` and `Decode`.
pub fn open(bytes: &[u8], kind: u8) -> Result<Envelope<'_>, CodecError> {
    let Some((header, payload)) = bytes.split_first_chunk::<HEADER_LEN>() else {
        return Err(CodecError::Length { declared: HEADER_LEN, actual: bytes.len() });
    };
    if header[..2] != MAGIC {
        return Err(CodecError::Magic);
    }
    let length = declared_len(header)?;
    if length != payload.len() {
        return Err(CodecError::Length { declared: HEADER_LEN + length, actual: bytes.len() });
    }
    if u32::from_le_bytes([header[8], header[9], header[10], header[11]]) != checksum(bytes) {
        return Err(CodecError::Checksum);
    }
    if header[3] != kind {
        return Err(CodecError::Kind { found: header[3], expected: kind });
    }
    Ok(Envelope { version: header[2], payload })
}

/// Computes the checksum over all bytes of an envelope except the checksum field. The envelope must be at
/// least [`HEADER_LEN`] bytes long.
fn checksum(envelope: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&envelope[..8]), &envelope[HEADER_LEN..])
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use serde::Deserialize;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum SampleTestPayload {
        Unit,
        Named { name: String, numbers: Vec<u64> },
    }

    fn sample() -> SampleTestPayload {
        SampleTestPayload::Named { name: "orders".into(), numbers: vec![1, 300] }
    }

    #[test]
    fn envelope_encoding_matches_golden_bytes() {
        let bytes = encode(7, 2, &sample()).unwrap();
        assert_eq!(&bytes[..8], &[b'A', b'C', 2, 7, 13, 0, 0, 0]);
        assert_eq!(&bytes[12..], &[1, 6, b'o', b'r', b'd', b'e', b'r', b's', 2, 1, 251, 44, 1]);
        assert_eq!(decode::<SampleTestPayload>(&bytes, 7).unwrap(), (2, sample()));
    }

    #[test]
    fn huge_declared_length_is_rejected_without_allocating() {
        // The payload is only a few bytes long but declares a vector of 2^62 numbers.
        let mut payload = vec![1, 0, 253];
        payload.extend_from_slice(&(1_u64 << 62).to_le_bytes());
        let mut bytes = vec![b'A', b'C', 1, 7, 11, 0, 0, 0, 0, 0, 0, 0];
        bytes.extend_from_slice(&payload);
        let crc = checksum(&bytes);
        bytes[8..12].copy_from_slice(&crc.to_le_bytes());
        assert!(matches!(decode::<SampleTestPayload>(&bytes, 7), Err(CodecError::Decode(_))));
    }

    #[test]
    fn any_single_bit_flip_is_detected() {
        let good = encode(7, 2, &sample()).unwrap();
        for bit in 0..good.len() * 8 {
            let mut bad = good.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert!(decode::<SampleTestPayload>(&bad, 7).is_err(), "bit {bit}");
        }
    }

    #[test]
    fn unexpected_kind_is_rejected() {
        let bytes = encode(7, 2, &sample()).unwrap();
        assert!(matches!(
            decode::<SampleTestPayload>(&bytes, 8),
            Err(CodecError::Kind { found: 7, expected: 8 })
        ));
    }

    #[test]
    fn concatenated_envelopes_are_split() {
        let (envelope_a, envelope_b) =
            (encode(7, 1, &sample()).unwrap(), encode(8, 1, &SampleTestPayload::Unit).unwrap());
        let concatenated = [envelope_a.clone(), envelope_b.clone()].concat();
        let (first, rest) = split_first(&concatenated).unwrap();
        assert_eq!((first, rest), (envelope_a.as_slice(), envelope_b.as_slice()));
        assert_eq!(split_first(rest).unwrap(), (envelope_b.as_slice(), &[][..]));
        assert!(split_first(&envelope_a[..envelope_a.len() - 1]).is_err());
        assert!(split_first(&[]).is_err());
    }

    proptest! {
        #[test]
        fn decoding_arbitrary_bytes_never_panics(bytes: Vec<u8>) {
            let _ = decode::<SampleTestPayload>(&bytes, 7);
            let _ = split_first(&bytes);
        }

        #[test]
        fn decoding_arbitrary_payloads_never_panics(payload: Vec<u8>) {
            let mut bytes = vec![b'A', b'C', 1, 7];
            bytes.extend_from_slice(&u32::try_from(payload.len()).unwrap().to_le_bytes());
            bytes.extend_from_slice(&[0; 4]);
            bytes.extend_from_slice(&payload);
            let crc = checksum(&bytes);
            bytes[8..12].copy_from_slice(&crc.to_le_bytes());
            let _ = decode::<SampleTestPayload>(&bytes, 7);
        }
    }
}
