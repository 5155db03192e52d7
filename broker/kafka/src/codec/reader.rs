//! Decoder for the primitive types of the Kafka wire format.

use bytes::{Buf as _, Bytes};

use super::Version;

/// Maximum total number of array elements in one request. A decoded element takes several times more memory
/// than its encoding.
pub(crate) const ELEMENTS_MAX: usize = 100_000;

/// The reason a message cannot be decoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Malformed {
    /// A field extends past the end of the input.
    #[error("the request ends in the middle of a field")]
    Short,
    /// A length is negative or a varint is out of range.
    #[error("the request contains an invalid length or varint")]
    Number,
    /// A non-nullable field is null.
    #[error("a non-nullable field is null")]
    Null,
    /// A string is not valid UTF-8.
    #[error("a string in the request is not valid UTF-8")]
    Text,
    /// See [`ELEMENTS_MAX`].
    #[error("the request contains more than {ELEMENTS_MAX} array elements")]
    Elements,
}

/// A cursor over the unread bytes of a request.
#[derive(Debug)]
pub(crate) struct Reader {
    bytes: Bytes,
    version: Version,
    /// Number of array elements that the request may still contain.
    elements: usize,
}

impl Reader {
    pub(crate) fn new(bytes: Bytes, version: Version) -> Self {
        Self { bytes, version, elements: ELEMENTS_MAX }
    }

    pub(crate) fn version(&self) -> i16 {
        self.version.number
    }

    pub(crate) fn kind(&self) -> Version {
        self.version
    }

    /// Returns the number of unread bytes.
    pub(crate) fn left(&self) -> usize {
        self.bytes.len()
    }

    /// Continues reading the remaining bytes as a different version.
    pub(crate) fn read_on_as(self, version: Version) -> Self {
        Self { version, ..self }
    }

    /// Consumes the next `count` bytes without copying them.
    pub(crate) fn take(&mut self, count: usize) -> Result<Bytes, Malformed> {
        if count > self.bytes.len() {
            return Err(Malformed::Short);
        }
        Ok(self.bytes.split_to(count))
    }

    pub(crate) fn array<const N: usize>(&mut self) -> Result<[u8; N], Malformed> {
        let (array, _) = self.bytes.split_first_chunk::<N>().ok_or(Malformed::Short)?;
        let array = *array;
        self.bytes.advance(N);
        Ok(array)
    }

    /// Reads an unsigned varint, which flexible versions use for lengths.
    pub(crate) fn varint(&mut self) -> Result<u32, Malformed> {
        let mut value = 0;
        for shift in (0..35).step_by(7) {
            let [byte] = self.array()?;
            value |= u64::from(byte & 0x7f) << shift;
            if byte & 0x80 == 0 {
                return u32::try_from(value).map_err(|_| Malformed::Number);
            }
        }
        Err(Malformed::Number)
    }

    /// Reads the length of the next field, or `None` if the field is null. In non-flexible versions, the
    /// length takes `width` bytes (2 or 4).
    pub(crate) fn length(&mut self, width: usize) -> Result<Option<usize>, Malformed> {
        let length = match width {
            _ if self.version.is_flexible => i64::from(self.varint()?) - 1,
            2 => i16::from_be_bytes(self.array()?).into(),
            _ => i32::from_be_bytes(self.array()?).into(),
        };
        match length {
            -1 => Ok(None),
            length => usize::try_from(length).map(Some).map_err(|_| Malformed::Number),
        }
    }

    /// Checks an array's element count against the remaining bytes (each element takes at least one byte) and
    /// charges it to the element budget.
    pub(crate) fn expect_elements(&mut self, count: usize) -> Result<(), Malformed> {
        if count > self.bytes.len() {
            return Err(Malformed::Short);
        }
        self.elements = self.elements.checked_sub(count).ok_or(Malformed::Elements)?;
        Ok(())
    }

    /// Reads the number of tagged fields that follow. Returns 0 in non-flexible versions.
    pub(crate) fn tags(&mut self) -> Result<u32, Malformed> {
        if self.version.is_flexible { self.varint() } else { Ok(0) }
    }

    /// Reads the next tagged field. Returns its tag and a reader limited to its value.
    pub(crate) fn tagged(&mut self) -> Result<(u32, Self), Malformed> {
        let tag = self.varint()?;
        let length = usize::try_from(self.varint()?).map_err(|_| Malformed::Number)?;
        let bytes = self.take(length)?;
        Ok((tag, Self { bytes, version: self.version, elements: self.elements }))
    }
}
