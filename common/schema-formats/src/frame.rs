//! Confluent's record framing, and the variable-length integers that it shares with Avro and Protobuf.

use prost::encoding::{decode_varint, encode_varint};

use crate::error::PayloadError;
use crate::limits::MAX_DEPTH;

/// The record header that carries the schema id of the key.
pub const KEY_SCHEMA_HEADER: &str = "__key_schema_id";
/// The record header that carries the schema id of the value.
pub const VALUE_SCHEMA_HEADER: &str = "__value_schema_id";

/// Identifies the schema that a key or value was written with.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum SchemaId {
    /// The id that the registry assigned.
    Id(u32),
    /// The hash of the schema, which is the same in every registry.
    Guid([u8; 16]),
}

/// A key or value, split into its schema id and its payload.
///
/// The id precedes the payload, or is the value of a record header:
///
/// | Bytes | Content |
/// |---|---|
/// | 1 | 0 for an id, 1 for a GUID |
/// | 4 or 16 | The big-endian id, or the GUID |
/// | any | Protobuf only: the number of message indexes, then the indexes, as zigzag varints. 0 means `[0]`. |
#[derive(Clone, Copy, Debug)]
pub struct Frame<'a> {
    /// The writer's schema.
    pub id: SchemaId,
    /// The bytes of the header after the id, if the id is in a header.
    header_rest: Option<&'a [u8]>,
    /// The key or value without the id.
    pub(crate) body: &'a [u8],
}

impl<'a> Frame<'a> {
    /// Splits a key or value. `header` is the value of the record's last [`KEY_SCHEMA_HEADER`] or
    /// [`VALUE_SCHEMA_HEADER`], which takes precedence over a prefix.
    ///
    /// # Errors
    ///
    /// Fails if there is no schema id.
    pub fn parse(data: &'a [u8], header: Option<&'a [u8]>) -> Result<Self, PayloadError> {
        let split = match header.unwrap_or(data) {
            [0, rest @ ..] => {
                rest.split_first_chunk().map(|(id, rest)| (SchemaId::Id(u32::from_be_bytes(*id)), rest))
            }
            [1, rest @ ..] => rest.split_first_chunk().map(|(guid, rest)| (SchemaId::Guid(*guid), rest)),
            _ => None,
        };
        match (split, header) {
            (Some((id, body)), None) => Ok(Self { id, header_rest: None, body }),
            (Some((id, rest)), Some(_)) => Ok(Self { id, header_rest: Some(rest), body: data }),
            (None, None) => {
                Err(PayloadError::new("it does not start with a zero byte and a 4-byte schema id"))
            }
            (None, Some(_)) => {
                Err(PayloadError::new("its schema id header contains neither an id nor a GUID"))
            }
        }
    }

    /// Returns the message indexes and the payload of a Protobuf record.
    pub(crate) fn split_message_indexes(&self) -> Result<(Vec<usize>, &'a [u8]), PayloadError> {
        let mut rest = self.header_rest.unwrap_or(self.body);
        let mut next = || usize::try_from(read_zigzag(&mut rest).ok()?).ok();
        let indexes = match next() {
            Some(0) => Some(vec![0]),
            Some(count @ ..=MAX_DEPTH) => (0..count).map(|_| next()).collect(),
            _ => None,
        };
        let indexes = indexes
            .ok_or_else(|| PayloadError::new("the message indexes after the schema id are invalid"))?;
        Ok((indexes, if self.header_rest.is_some() { self.body } else { rest }))
    }
}

/// Returns the bytes that precede the message indexes and the payload.
pub(crate) fn id_prefix(id: u32) -> Vec<u8> {
    [&[0][..], &id.to_be_bytes()].concat()
}

pub(crate) fn write_message_indexes(indexes: &[i64], out: &mut Vec<u8>) {
    if indexes == [0] {
        return out.push(0);
    }
    write_length(indexes.len(), out);
    indexes.iter().for_each(|&index| write_zigzag(index, out));
}

pub(crate) fn read_varint(input: &mut &[u8]) -> Result<u64, PayloadError> {
    if input.is_empty() {
        return Err(PayloadError::new("the payload ends before this value"));
    }
    decode_varint(input).map_err(|_| PayloadError::new("a variable-length integer is truncated or too long"))
}

pub(crate) fn read_zigzag(input: &mut &[u8]) -> Result<i64, PayloadError> {
    read_varint(input).map(|n| (n >> 1).cast_signed() ^ -(n & 1).cast_signed())
}

pub(crate) fn write_zigzag(n: i64, out: &mut Vec<u8>) {
    encode_varint(((n << 1) ^ (n >> 63)).cast_unsigned(), out);
}

pub(crate) fn write_length(length: usize, out: &mut Vec<u8>) {
    encode_varint((length as u64) << 1, out);
}

/// Splits off `length` bytes. The length is untrusted, so nothing is allocated for it.
pub(crate) fn read_bytes<'a>(input: &mut &'a [u8], length: u64) -> Result<&'a [u8], PayloadError> {
    let left = input.len();
    let bytes = usize::try_from(length).ok().and_then(|length| input.split_off(..length));
    bytes.ok_or_else(|| {
        PayloadError::new(format_args!("the value needs {length} bytes, but only {left} remain"))
    })
}

pub(crate) fn as_utf8(bytes: &[u8]) -> Result<&str, PayloadError> {
    str::from_utf8(bytes).map_err(|_| PayloadError::new("the string is not valid UTF-8"))
}
