//! Encoder for the primitive types of the Kafka wire format.

use bytes::{BufMut as _, Bytes, BytesMut};

use super::Version;

/// Buffers smaller than this are copied, which is cheaper than a separate entry in a vectored write.
const SHARED_FROM: usize = 4 << 10;

/// Builds a response as a list of chunks. Large buffers, such as stored record batches, are referenced
/// instead of copied.
#[derive(Debug)]
pub(crate) struct Writer {
    pieces: Vec<Bytes>,
    open: BytesMut,
    version: Version,
}

impl Writer {
    pub(crate) fn new(version: Version) -> Self {
        Self { pieces: Vec::new(), open: BytesMut::with_capacity(256), version }
    }

    pub(crate) fn version(&self) -> i16 {
        self.version.number
    }

    pub(crate) fn is_flexible(&self) -> bool {
        self.version.is_flexible
    }

    pub(crate) fn put(&mut self, bytes: &[u8]) {
        self.open.put_slice(bytes);
    }

    /// Appends bytes, without copying them if there are at least [`MIN_ZERO_COPY_BYTES`].
    pub(crate) fn share(&mut self, bytes: &Bytes) {
        if bytes.len() < SHARED_FROM {
            return self.put(bytes);
        }
        if !self.open.is_empty() {
            self.pieces.push(self.open.split().freeze());
        }
        self.pieces.push(bytes.clone());
    }

    pub(crate) fn varint(&mut self, mut value: u32) {
        while value >= 0x80 {
            let [low, ..] = value.to_le_bytes();
            self.open.put_u8(low | 0x80);
            value >>= 7;
        }
        let [last, ..] = value.to_le_bytes();
        self.open.put_u8(last);
    }

    /// Writes the length prefix of the next field. `None` encodes null. In non-flexible versions, the prefix
    /// takes `width` bytes (2 or 4).
    pub(crate) fn length(&mut self, length: Option<usize>, width: usize) {
        // Saturating is safe: a longer field could not fit in a response anyway.
        let length = length.map(|length| i32::try_from(length).unwrap_or(i32::MAX - 1));
        match width {
            _ if self.version.is_flexible => {
                self.varint(length.map_or(0, |length| length.unsigned_abs() + 1));
            }
            2 => self.open.put_i16(length.map_or(-1, |length| i16::try_from(length).unwrap_or(i16::MAX))),
            _ => self.open.put_i32(length.unwrap_or(-1)),
        }
    }

    /// Ends a structure by writing its tagged fields, which must be sorted by tag.
    pub(crate) fn tags(&mut self, tagged: Vec<(u32, Self)>) {
        if !self.version.is_flexible {
            return;
        }
        self.varint(u32::try_from(tagged.len()).unwrap_or(u32::MAX));
        for (tag, field) in tagged {
            let pieces = field.done();
            self.varint(tag);
            self.varint(u32::try_from(length_of(&pieces)).unwrap_or(u32::MAX));
            pieces.iter().for_each(|piece| self.share(piece));
        }
    }

    /// Creates a writer for the value of one tagged field.
    pub(crate) fn field(&self) -> Self {
        Self { pieces: Vec::new(), open: BytesMut::new(), version: self.version }
    }

    /// Finishes encoding and returns the chunks.
    pub(crate) fn done(mut self) -> Vec<Bytes> {
        if !self.open.is_empty() {
            self.pieces.push(self.open.freeze());
        }
        self.pieces
    }
}

/// Returns the total size of the chunks in bytes.
pub(crate) fn length_of(pieces: &[Bytes]) -> usize {
    pieces.iter().map(Bytes::len).sum()
}
