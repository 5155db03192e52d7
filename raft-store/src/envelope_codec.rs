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
//!
//! **Invariant:** every value that can be encoded can be decoded.

use std::borrow::Cow;

use bincode::config::standard;
use bincode::de::read::{Reader, SliceReader};
use bincode::de::{BorrowDecode, Decoder, DecoderImpl};
use bincode::enc::write::SizeWriter;
use bincode::error::DecodeError;
use bincode::serde::BorrowCompat;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Maximum payload size in bytes, enforced when encoding and when decoding.
pub const PAYLOAD_MAX: usize = 16 << 20;

/// The [`fixed_width_size`] at which a part of a snapshot is closed.
pub const PART_BYTES: usize = 4 << 20;

/// The kind of an envelope whose payload continues in the next envelope.
const KIND_FRAGMENT: u8 = u8::MAX;
/// The highest ratio of a value's [`fixed_width_size`] to its stored size: a `u128` can be stored in one byte.
const EXPANSION_MAX: usize = size_of::<u128>();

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
    Decode(#[source] DecodeError),
}

/// Returns the size of a value with every integer and length at its full width. Builds below feature level 14
/// cannot decode a value for which this size exceeds [`PAYLOAD_MAX`].
pub fn fixed_width_size<T: Serialize>(value: &T) -> usize {
    let mut size = SizeWriter::default();
    // A value that cannot be serialized causes the same error when it is encoded.
    let _ = bincode::serde::encode_into_writer(value, &mut size, standard().with_fixed_int_encoding());
    size.bytes_written
}

/// Groups items into parts of at most [`PART_BYTES`]. A larger item gets its own part.
pub fn split_by_size<T: Serialize>(items: impl IntoIterator<Item = T>) -> impl Iterator<Item = Vec<T>> {
    let mut items = items.into_iter().map(|item| (fixed_width_size(&item), item)).peekable();
    std::iter::from_fn(move || {
        let (mut part_bytes, first) = items.next()?;
        let mut part = vec![first];
        while let Some((bytes, item)) = items.next_if(|(bytes, _)| part_bytes + bytes <= PART_BYTES) {
            part_bytes += bytes;
            part.push(item);
        }
        Some(part)
    })
}

/// Encodes a value and wraps it in an envelope.
///
/// # Errors
/// [`CodecError::TooLong`], or [`CodecError::Encode`] if serde cannot serialize the value (for example, a
/// sequence of unknown length).
pub fn encode<T: Serialize>(kind: u8, version: u8, value: &T) -> Result<Vec<u8>, CodecError> {
    let payload = bincode::serde::encode_to_vec(value, standard()).map_err(CodecError::Encode)?;
    let mut out = Vec::new();
    append_envelope(kind, version, &payload, &mut out)?;
    Ok(out)
}

/// Appends a value of any size to a sequence of envelopes, from which [`take_part`] reads it.
///
/// A value that fits one envelope has the same bytes as with [`encode`]. A larger one is split into fragments,
/// of which only the last has `kind`. Fragments need no feature level, because the builds that cannot read them
/// cannot store such a value either.
///
/// # Errors
/// [`CodecError::Encode`].
pub fn append_part<T: Serialize>(
    kind: u8,
    version: u8,
    value: &T,
    out: &mut Vec<u8>,
) -> Result<(), CodecError> {
    let payload = bincode::serde::encode_to_vec(value, standard()).map_err(CodecError::Encode)?;
    let mut fragments = payload.chunks(PAYLOAD_MAX);
    let last = fragments.next_back().unwrap_or_default();
    fragments.try_for_each(|fragment| append_envelope(KIND_FRAGMENT, version, fragment, out))?;
    append_envelope(kind, version, last, out)
}

fn append_envelope(kind: u8, version: u8, payload: &[u8], out: &mut Vec<u8>) -> Result<(), CodecError> {
    if payload.len() > PAYLOAD_MAX {
        return Err(CodecError::TooLong);
    }
    let length = u32::try_from(payload.len()).map_err(|_| CodecError::TooLong)?;
    let start = out.len();
    out.reserve(HEADER_LEN + payload.len());
    for field in [&MAGIC[..], &[version, kind], &length.to_le_bytes(), &[0; 4], payload] {
        out.extend_from_slice(field);
    }
    let envelope = &mut out[start..];
    let crc = checksum(envelope);
    envelope[8..12].copy_from_slice(&crc.to_le_bytes());
    debug_assert!(open(envelope, kind).is_ok(), "a newly encoded envelope must pass validation");
    Ok(())
}

/// Removes the first value from a sequence of envelopes, and joins its fragments.
///
/// # Errors
/// [`CodecError`] if an envelope is invalid or the last fragment is missing.
pub fn take_part<'a>(bytes: &mut &'a [u8]) -> Result<Envelope<'a>, CodecError> {
    let mut take_envelope = || {
        let (first, rest) = split_first(bytes)?;
        *bytes = rest;
        validate(first)
    };
    let mut part = take_envelope()?;
    while part.kind == KIND_FRAGMENT {
        let next = take_envelope()?.require_version(part.version)?;
        part.kind = next.kind;
        part.payload.to_mut().extend_from_slice(&next.payload);
    }
    Ok(part)
}

/// Decodes an envelope of the given `kind` and returns its version and value.
///
/// # Errors
/// [`CodecError`] if the input is invalid.
pub fn decode<T: DeserializeOwned>(bytes: &[u8], kind: u8) -> Result<(u8, T), CodecError> {
    let envelope = open(bytes, kind)?;
    let value = envelope.decode()?;
    Ok((envelope.version, value))
}

/// A validated envelope whose payload has not been decoded yet. Used for kinds whose payload type depends on
/// the version.
#[derive(Debug, Clone)]
pub struct Envelope<'a> {
    /// The kind of the payload.
    pub kind: u8,
    /// The version of the payload's type.
    pub version: u8,
    payload: Cow<'a, [u8]>,
}

impl Envelope<'_> {
    /// Returns the envelope unchanged if it has the expected kind.
    ///
    /// # Errors
    /// [`CodecError::Kind`].
    pub fn require_kind(self, expected: u8) -> Result<Self, CodecError> {
        if self.kind == expected { Ok(self) } else { Err(CodecError::Kind { found: self.kind, expected }) }
    }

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

    /// Decodes the payload as a `T`. A declared length that is out of proportion to the payload is rejected
    /// without allocating that much memory.
    ///
    /// # Errors
    /// [`CodecError::Decode`], including when bytes are left over.
    pub fn decode<T: DeserializeOwned>(&self) -> Result<T, CodecError> {
        // bincode counts the fixed-width size against its limit, which must be a constant. Claiming the excess in
        // advance leaves a budget that every valid payload of this length stays within.
        const LIMIT: usize = usize::MAX / 2;
        let budget = self.payload.len().saturating_mul(EXPANSION_MAX);
        let mut decoder =
            DecoderImpl::new(SliceReader::new(&self.payload), standard().with_limit::<LIMIT>(), ());
        decoder.claim_bytes_read(LIMIT.saturating_sub(budget)).map_err(CodecError::Decode)?;
        let BorrowCompat(value) =
            BorrowCompat::<T>::borrow_decode(&mut decoder).map_err(CodecError::Decode)?;
        if decoder.reader().peek_read(1).is_some() {
            return Err(CodecError::Decode(DecodeError::Other("the payload has trailing bytes")));
        }
        Ok(value)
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
    validate(bytes)?.require_kind(kind)
}

fn validate(bytes: &[u8]) -> Result<Envelope<'_>, CodecError> {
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
    Ok(Envelope { kind: header[3], version: header[2], payload: Cow::Borrowed(payload) })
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
    fn string_length_is_limited_by_the_size_of_the_payload() {
        for length in [1_000, 1 << 23, 1 << 40, u64::MAX] {
            let decoded = decode::<String>(&encode(7, 1, &length).unwrap(), 7);
            assert!(matches!(decoded, Err(CodecError::Decode(DecodeError::LimitExceeded))), "{decoded:?}");
        }
    }

    #[test]
    fn trailing_bytes_are_rejected() {
        assert!(decode::<u8>(&encode(7, 1, &(1_u8, 2_u8)).unwrap(), 7).is_err());
    }

    #[test]
    fn small_integers_decode_although_their_full_width_exceeds_the_payload_limit() {
        let numbers = vec![1_u128; PAYLOAD_MAX / 16 + 1];
        assert!(decode::<Vec<u128>>(&encode(7, 1, &numbers).unwrap(), 7).unwrap().1 == numbers);
    }

    #[test]
    fn fixed_width_size_is_what_a_constant_decoding_limit_counts() {
        fn decodes<const LIMIT: usize>() -> bool {
            let (bytes, config) = (encode(7, 1, &sample()).unwrap(), standard().with_limit::<LIMIT>());
            bincode::serde::decode_from_slice::<SampleTestPayload, _>(&bytes[HEADER_LEN..], config).is_ok()
        }
        assert_eq!((fixed_width_size(&sample()), decodes::<42>(), decodes::<41>()), (42, true, false));
    }

    #[test]
    fn only_values_that_exceed_an_envelope_are_fragmented() {
        for (payload_len, envelopes) in [(PAYLOAD_MAX, 1), (PAYLOAD_MAX + 1, 2), (2 * PAYLOAD_MAX + 1, 3)] {
            // The length of the string takes five bytes.
            let (text, mut bytes) = ("x".repeat(payload_len - 5), Vec::new());
            append_part(7, 1, &text, &mut bytes).unwrap();
            assert_eq!(bytes.len(), payload_len + envelopes * HEADER_LEN);
            assert!(encode(7, 1, &text).ok().as_ref() == (envelopes == 1).then_some(&bytes));
            let mut first = split_first(&bytes).unwrap().0;
            assert_eq!(first[3], if envelopes == 1 { 7 } else { 255 });
            assert_eq!(take_part(&mut first).is_ok(), envelopes == 1, "a part needs its last fragment");

            append_part(8, 1, &sample(), &mut bytes).unwrap();
            let mut rest = bytes.as_slice();
            let part = take_part(&mut rest).unwrap();
            assert!(part.kind == 7 && part.decode::<String>().unwrap() == text);
            assert_eq!(decode(rest, 8).ok(), Some((1, sample())));
        }
    }

    #[test]
    fn parts_are_closed_by_size() {
        let sizes = [PART_BYTES / 2, PART_BYTES / 2, 8, PART_BYTES + 1, 8, 8];
        let parts = split_by_size(sizes.map(|size| "x".repeat(size - 8)));
        assert_eq!(parts.map(|part| part.len()).collect::<Vec<_>>(), [2, 1, 1, 2]);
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
            let _ = take_part(&mut bytes.as_slice());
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
