//! Takes a request apart.

use bytes::{Buf as _, Bytes};

use super::Version;

/// Elements of all lists of one request. An element takes a few times more memory than its bytes.
pub(crate) const ELEMENTS_MAX: usize = 100_000;

/// Why bytes are no message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Malformed {
    /// A field goes on behind the last byte.
    #[error("the request ends in the middle of a field")]
    Short,
    /// A length that no field can have.
    #[error("the request contains an invalid length or varint")]
    Number,
    /// Null where there has to be something.
    #[error("a non-nullable field is null")]
    Null,
    /// Text that is none.
    #[error("a string in the request is not valid UTF-8")]
    Text,
    /// See [`ELEMENTS_MAX`].
    #[error("the request contains more than {ELEMENTS_MAX} array elements")]
    Elements,
}

/// The bytes of a request that are not read yet.
#[derive(Debug)]
pub(crate) struct Reader {
    bytes: Bytes,
    version: Version,
    /// Elements that may still come.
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

    /// Bytes that are not read yet.
    pub(crate) fn left(&self) -> usize {
        self.bytes.len()
    }

    /// What is left, to be read as another version.
    pub(crate) fn read_on_as(self, version: Version) -> Self {
        Self { version, ..self }
    }

    /// The next bytes, without a copy.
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

    /// An unsigned varint, as lengths in flexible versions are.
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

    /// The length of what comes next; `None` if it is null. It has `width` bytes in versions that are not flexible: 2 or 4.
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

    /// Counts the elements of a list that is about to be read. Each has at least one byte.
    pub(crate) fn expect_elements(&mut self, count: usize) -> Result<(), Malformed> {
        if count > self.bytes.len() {
            return Err(Malformed::Short);
        }
        self.elements = self.elements.checked_sub(count).ok_or(Malformed::Elements)?;
        Ok(())
    }

    /// How many tagged fields follow.
    pub(crate) fn tags(&mut self) -> Result<u32, Malformed> {
        if self.version.is_flexible { self.varint() } else { Ok(0) }
    }

    /// The next tagged field: its tag, and a reader of nothing else.
    pub(crate) fn tagged(&mut self) -> Result<(u32, Self), Malformed> {
        let tag = self.varint()?;
        let length = usize::try_from(self.varint()?).map_err(|_| Malformed::Number)?;
        let bytes = self.take(length)?;
        Ok((tag, Self { bytes, version: self.version, elements: self.elements }))
    }
}
