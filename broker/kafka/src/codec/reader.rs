//! Decoder for the primitive types of the Kafka wire format.

use bytes::{Buf as _, Bytes};
use wire::limits::TOPIC_NAME_LEN_MAX;

use super::MessageVersion;

/// Maximum total number of array elements in one request. A decoded element takes several times more memory
/// than its encoding.
pub(crate) const ELEMENTS_MAX: usize = 100_000;

/// The reason a message cannot be decoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// A field extends past the end of the input.
    #[error("the request ends in the middle of a field")]
    Truncated,
    /// A length is negative or a varint is out of range.
    #[error("the request contains an invalid length or varint")]
    InvalidNumber,
    /// A non-nullable field is null.
    #[error("a non-nullable field is null")]
    UnexpectedNull,
    /// A string is not valid UTF-8.
    #[error("a string in the request is not valid UTF-8")]
    InvalidUtf8,
    /// The arrays of a request exceed `ELEMENTS_MAX`.
    #[error("the request contains more than {ELEMENTS_MAX} array elements")]
    TooManyElements,
}

/// A cursor over the unread bytes of a request.
#[derive(Debug)]
pub struct Reader {
    bytes: Bytes,
    version: MessageVersion,
    /// Number of array elements that the request may still contain.
    element_budget: usize,
    /// Length of the last string in the current array element, which is usually a topic name.
    pub(super) name_len: usize,
}

impl Reader {
    pub fn new(bytes: Bytes, version: MessageVersion) -> Self {
        Self { bytes, version, element_budget: ELEMENTS_MAX, name_len: 0 }
    }

    /// Replaces the limit of [`ELEMENTS_MAX`] array elements.
    pub fn with_element_budget(self, element_budget: usize) -> Self {
        Self { element_budget, ..self }
    }

    pub(crate) fn version(&self) -> i16 {
        self.version.number
    }

    pub(crate) fn message_version(&self) -> MessageVersion {
        self.version
    }

    /// Returns the number of unread bytes.
    pub(crate) fn remaining(&self) -> usize {
        self.bytes.len()
    }

    /// Continues reading the remaining bytes as a different version.
    pub(crate) fn with_version(self, version: MessageVersion) -> Self {
        Self { version, ..self }
    }

    /// Consumes the next `count` bytes without copying them.
    pub(crate) fn take(&mut self, count: usize) -> Result<Bytes, DecodeError> {
        if count > self.bytes.len() {
            return Err(DecodeError::Truncated);
        }
        Ok(self.bytes.split_to(count))
    }

    pub(crate) fn read_array<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        let (array, _) = self.bytes.split_first_chunk::<N>().ok_or(DecodeError::Truncated)?;
        let array = *array;
        self.bytes.advance(N);
        Ok(array)
    }

    /// Reads an unsigned varint, which flexible versions use for lengths.
    pub(crate) fn read_varint(&mut self) -> Result<u32, DecodeError> {
        let mut value = 0;
        for shift in (0..35).step_by(7) {
            let [byte] = self.read_array()?;
            value |= u64::from(byte & 0x7f) << shift;
            if byte & 0x80 == 0 {
                return u32::try_from(value).map_err(|_| DecodeError::InvalidNumber);
            }
        }
        Err(DecodeError::InvalidNumber)
    }

    /// Reads the length of the next field, or `None` if the field is null. In non-flexible versions, the
    /// length takes `width` bytes (2 or 4).
    pub(crate) fn read_length(&mut self, width: usize) -> Result<Option<usize>, DecodeError> {
        let length = match width {
            _ if self.version.is_flexible => i64::from(self.read_varint()?) - 1,
            2 => i16::from_be_bytes(self.read_array()?).into(),
            _ => i32::from_be_bytes(self.read_array()?).into(),
        };
        match length {
            -1 => Ok(None),
            length => usize::try_from(length).map(Some).map_err(|_| DecodeError::InvalidNumber),
        }
    }

    /// Checks an array's element count against the remaining bytes (each element takes at least one byte) and
    /// charges it to the element budget. Handlers copy and compare a topic's name for each of its partitions, so
    /// the elements after an overlong name count several times.
    pub(crate) fn reserve_elements(&mut self, count: usize) -> Result<(), DecodeError> {
        if count > self.bytes.len() {
            return Err(DecodeError::Truncated);
        }
        let cost =
            count.saturating_mul(std::mem::take(&mut self.name_len).div_ceil(TOPIC_NAME_LEN_MAX).max(1));
        self.element_budget = self.element_budget.checked_sub(cost).ok_or(DecodeError::TooManyElements)?;
        Ok(())
    }

    /// Reads the number of tagged fields that follow. Returns 0 in non-flexible versions.
    pub fn read_tag_count(&mut self) -> Result<u32, DecodeError> {
        if self.version.is_flexible { self.read_varint() } else { Ok(0) }
    }

    /// Reads the next tagged field. Returns its tag and a reader limited to its value.
    pub fn read_tagged_field(&mut self) -> Result<(u32, Self), DecodeError> {
        let tag = self.read_varint()?;
        let length = usize::try_from(self.read_varint()?).map_err(|_| DecodeError::InvalidNumber)?;
        let bytes = self.take(length)?;
        Ok((tag, Self { bytes, ..*self }))
    }
}
