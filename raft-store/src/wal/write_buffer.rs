//! The buffer that holds the encoded frames of one WAL write.

use bytes::Bytes;
use disk::AlignedBuf;

use super::file_format::{BLOCK_SIZE, FRAME_HEADER_LEN, FrameHeader};

/// Bodies of at least this size are usually record batches. Consumers usually read them from the leader's WAL
/// file, so the leader writes them through the page cache, which accepts unaligned memory and needs no copy
/// into this buffer. On a follower, copying them for direct I/O is cheaper than filling the page cache.
pub(super) const LARGE_BODY_BYTES: usize = 16 << 10;
/// Minimum number of bytes before the first page-cached body that justifies a separate direct I/O request.
const MIN_DIRECT_IO_BYTES: usize = 64 << 10;

/// The frames of one write, in file order. Large bodies that go through the page cache share the entry's
/// buffer, and everything else is copied.
#[derive(Debug)]
pub(super) struct WriteBuffer {
    copied: AlignedBuf,
    /// The start offset of each frame in `copied`.
    frame_offsets: Vec<usize>,
    /// The large bodies that are not copied, each with the number of copied bytes that precede it.
    large_bodies: Vec<(usize, Bytes)>,
    len: usize,
}

impl WriteBuffer {
    pub(super) fn with_capacity(capacity: usize) -> Self {
        Self {
            copied: AlignedBuf::with_capacity(capacity),
            frame_offsets: Vec::new(),
            large_bodies: Vec::new(),
            len: 0,
        }
    }

    /// Returns the number of bytes that the frames occupy in the file.
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Returns the size of the allocation for copied bytes.
    pub(super) fn capacity(&self) -> usize {
        self.copied.capacity()
    }

    /// Drops the references to entry bodies and keeps the allocation for the next write.
    pub(super) fn clear(&mut self) {
        self.copied.clear();
        self.frame_offsets.clear();
        self.large_bodies.clear();
        self.len = 0;
    }

    /// Appends a frame, padded to a multiple of 8 bytes. If `use_page_cache` is set, a large body is written
    /// through the page cache.
    pub(super) fn put(&mut self, header: &[u8; FRAME_HEADER_LEN], body: Bytes, use_page_cache: bool) {
        assert!(
            self.len.is_multiple_of(8),
            "frames must be 8-byte aligned, because recovery scans in 8-byte steps"
        );
        self.frame_offsets.push(self.copied.len());
        self.copied.extend_from_slice(header);
        let len = self.len + FRAME_HEADER_LEN + body.len();
        if body.len() < LARGE_BODY_BYTES || !use_page_cache {
            self.copied.extend_from_slice(&body);
        } else {
            self.large_bodies.push((self.copied.len(), body));
        }
        self.len = len.next_multiple_of(8);
        self.copied.extend_zeros(self.len - len);
    }

    /// Recomputes the header checksums when the frames are written to a different file, which has a different
    /// salt.
    pub(super) fn update_salt(&mut self, old_salt: u64, salt: u64) {
        let copied = self.copied.as_mut_slice();
        for frame in &self.frame_offsets {
            let Some(bytes) = copied[*frame..].first_chunk_mut::<FRAME_HEADER_LEN>() else { continue };
            let header = FrameHeader::decode(bytes, old_salt);
            assert!(header.is_some(), "each buffered frame must have a valid header");
            if let Some(header) = header {
                *bytes = header.encode(salt);
            }
        }
    }

    /// Splits the buffer into a prefix for direct I/O, which consists of whole blocks in aligned memory, and
    /// the remaining chunks, which go through the page cache.
    pub(super) fn split_for_write(&self) -> (&[u8], Vec<&[u8]>) {
        let copied = self.copied.as_slice();
        let Some((first, _)) = self.large_bodies.first() else { return (copied, Vec::new()) };
        let direct = if *first < MIN_DIRECT_IO_BYTES { 0 } else { first - first % BLOCK_SIZE };
        let mut chunks = Vec::with_capacity(2 * self.large_bodies.len() + 1);
        let mut from = direct;
        for (upto, body) in &self.large_bodies {
            chunks.extend([&copied[from..*upto], body]);
            from = *upto;
        }
        chunks.push(&copied[from..]);
        let length: usize = chunks.iter().map(|chunk| chunk.len()).sum();
        assert_eq!(
            direct + length,
            self.len,
            "the chunks must add up to the buffer length, or entry locations would be wrong"
        );
        (&copied[..direct], chunks)
    }
}

#[cfg(test)]
mod tests {
    use super::super::file_format::FrameKind;
    use super::*;

    fn header(body: &[u8], salt: u64) -> [u8; FRAME_HEADER_LEN] {
        let (body_len, body_crc) =
            (u32::try_from(body.len()).expect("body length fits in u32"), crc32c::crc32c(body));
        let (kind, value) = (FrameKind::Entry, 7);
        let header = FrameHeader {
            body_len,
            kind,
            flags: 0,
            lsn: 1,
            group: value,
            index: value,
            term: value,
            body_crc,
        };
        header.encode(salt)
    }

    #[test]
    fn large_bodies_are_not_copied_and_keep_their_offsets() {
        let bodies = [
            vec![1; 3],
            vec![2; LARGE_BODY_BYTES + 5],
            vec![3; LARGE_BODY_BYTES],
            vec![],
            vec![4; LARGE_BODY_BYTES - 1],
        ];
        let mut buffer = WriteBuffer::with_capacity(10);
        let mut expected = Vec::new();
        for body in &bodies {
            buffer.put(&header(body, 5), Bytes::from(body.clone()), true);
            expected.extend_from_slice(&header(body, 6));
            expected.extend_from_slice(body);
            expected.resize(expected.len().next_multiple_of(8), 0);
        }
        buffer.update_salt(5, 6);
        assert_eq!((buffer.split_for_write().1.concat(), buffer.len()), (expected.clone(), expected.len()));
        assert_eq!(buffer.split_for_write().0, [0_u8; 0]);
        assert!(buffer.copied.len() < expected.len() - 2 * LARGE_BODY_BYTES);
        buffer.clear();
        assert_eq!((buffer.split_for_write(), buffer.len()), ((&[][..], Vec::new()), 0));
    }

    #[test]
    fn blocks_before_first_page_cached_body_use_direct_io() {
        let (mut buffer, mut expected) = (WriteBuffer::with_capacity(10), Vec::new());
        for (body, use_page_cache) in [
            (vec![1; MIN_DIRECT_IO_BYTES + 8], false),
            (vec![2; LARGE_BODY_BYTES], true),
            (vec![3; LARGE_BODY_BYTES], false),
        ] {
            assert_eq!(buffer.split_for_write().1.is_empty(), body[0] < 3);
            expected.extend([&header(&body, 5)[..], &body].concat());
            buffer.put(&header(&body, 5), Bytes::from(body), use_page_cache);
        }
        let (direct, cached) = buffer.split_for_write();
        assert_eq!((direct.len(), direct.as_ptr().align_offset(BLOCK_SIZE)), (MIN_DIRECT_IO_BYTES, 0));
        assert_eq!([direct, &cached.concat()].concat(), expected);
    }
}
