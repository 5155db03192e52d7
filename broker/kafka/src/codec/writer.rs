//! Encoder for the primitive types of the Kafka wire format.

use bytes::{BufMut as _, Bytes, BytesMut};

use super::MessageVersion;

/// Buffers smaller than this are copied, which is cheaper than a separate entry in a vectored write.
const MIN_ZERO_COPY_BYTES: usize = 4 << 10;
/// A chunk of copied buffers does not grow beyond this size. Growing would copy a response of small batches again.
const MAX_COPIED_CHUNK_BYTES: usize = 64 << 10;

/// Builds a response as a list of chunks. Large buffers, such as stored record batches, are referenced
/// instead of copied.
#[derive(Debug)]
pub struct Writer {
    chunks: Vec<Bytes>,
    current: BytesMut,
    version: MessageVersion,
}

impl Writer {
    pub fn new(version: MessageVersion) -> Self {
        Self { chunks: Vec::new(), current: BytesMut::with_capacity(256), version }
    }

    pub(crate) fn version(&self) -> i16 {
        self.version.number
    }

    pub fn is_flexible(&self) -> bool {
        self.version.is_flexible
    }

    pub(crate) fn put(&mut self, bytes: &[u8]) {
        self.current.put_slice(bytes);
    }

    /// Appends bytes, without copying them if there are at least [`MIN_ZERO_COPY_BYTES`].
    pub(crate) fn put_shared(&mut self, bytes: &Bytes) {
        if bytes.len() < MIN_ZERO_COPY_BYTES {
            if self.current.len() + bytes.len() > MAX_COPIED_CHUNK_BYTES {
                let next = BytesMut::with_capacity(MAX_COPIED_CHUNK_BYTES);
                self.chunks.push(std::mem::replace(&mut self.current, next).freeze());
            }
            return self.put(bytes);
        }
        if !self.current.is_empty() {
            self.chunks.push(self.current.split().freeze());
        }
        self.chunks.push(bytes.clone());
    }

    pub(crate) fn write_varint(&mut self, mut value: u32) {
        while value >= 0x80 {
            let [low, ..] = value.to_le_bytes();
            self.current.put_u8(low | 0x80);
            value >>= 7;
        }
        let [last, ..] = value.to_le_bytes();
        self.current.put_u8(last);
    }

    /// Writes the length prefix of the next field. `None` encodes null. In non-flexible versions, the prefix
    /// takes `width` bytes (2 or 4).
    pub(crate) fn write_length(&mut self, length: Option<usize>, width: usize) {
        // Saturating is safe: a longer field could not fit in a response anyway.
        let length = length.map(|length| i32::try_from(length).unwrap_or(i32::MAX - 1));
        match width {
            _ if self.version.is_flexible => {
                self.write_varint(length.map_or(0, |length| length.unsigned_abs() + 1));
            }
            2 => self.current.put_i16(length.map_or(-1, |length| i16::try_from(length).unwrap_or(i16::MAX))),
            _ => self.current.put_i32(length.unwrap_or(-1)),
        }
    }

    /// Ends a structure by writing its tagged fields, which must be sorted by tag.
    pub fn write_tagged_fields(&mut self, tagged: Vec<(u32, Self)>) {
        if !self.version.is_flexible {
            return;
        }
        self.write_varint(u32::try_from(tagged.len()).unwrap_or(u32::MAX));
        for (tag, field) in tagged {
            let chunks = field.into_chunks();
            self.write_varint(tag);
            self.write_varint(u32::try_from(total_len(&chunks)).unwrap_or(u32::MAX));
            chunks.iter().for_each(|chunk| self.put_shared(chunk));
        }
    }

    /// Creates a writer for the value of one tagged field.
    pub(crate) fn tagged_field_writer(&self) -> Self {
        Self { chunks: Vec::new(), current: BytesMut::new(), version: self.version }
    }

    /// Finishes encoding and returns the chunks.
    pub fn into_chunks(mut self) -> Vec<Bytes> {
        if !self.current.is_empty() {
            self.chunks.push(self.current.freeze());
        }
        self.chunks
    }
}

/// Returns the total size of the chunks in bytes.
pub fn total_len(chunks: &[Bytes]) -> usize {
    chunks.iter().map(Bytes::len).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_buffers_are_copied_in_order_into_chunks_of_limited_size() {
        let mut writer = Writer::new(MessageVersion { number: 0, is_flexible: false });
        let buffers: Vec<_> = (0..=255).map(|byte| Bytes::from(vec![byte; 1000])).collect();
        buffers.iter().for_each(|buffer| writer.put_shared(buffer));
        let chunks = writer.into_chunks();
        assert_eq!(chunks.iter().map(Bytes::len).collect::<Vec<_>>(), [65_000, 65_000, 65_000, 61_000]);
        assert!(chunks.concat() == buffers.concat());
    }
}
