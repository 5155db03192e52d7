//! Transfers an encoded snapshot of any size in ranges. The sender offers a descriptor, and the receiver pulls.
//!
//! | bytes, little endian | descriptor | range request |
//! |---|---|---|
//! | 0..8 | buffer ID | buffer ID |
//! | 8..16 | length | position |
//! | 16..20 | CRC-32C | length, at most [`MAX_RANGE_BYTES`] |

use std::io;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use bytes::{Buf, Bytes};
use disk::locked;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;

use super::snapshot_transfer::{MAX_RANGE_BYTES, SnapshotRangeFetcher};

/// The length of a descriptor, and of a range request.
pub const BUFFER_MESSAGE_LEN: usize = 20;

/// Identifies an offered buffer, and lets the receiver verify it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BufferDescriptor {
    /// Distinguishes the buffers of one sender.
    pub id: u64,
    /// The length in bytes.
    pub len: usize,
    crc: u32,
}

impl BufferDescriptor {
    /// Encodes the descriptor in [`BUFFER_MESSAGE_LEN`] bytes.
    pub fn encode(self) -> Vec<u8> {
        encode_message(self.id, self.len, self.crc)
    }

    /// Decodes the result of [`BufferDescriptor::encode`].
    pub fn decode(bytes: &[u8]) -> io::Result<Self> {
        decode_message(bytes).map(|(id, len, crc)| Self { id, len, crc })
    }

    /// Pulls and verifies the buffer. Each range request starts with `prefix`.
    pub async fn pull(self, fetcher: &SnapshotRangeFetcher, prefix: &[u8]) -> io::Result<Bytes> {
        let (mut bytes, mut crc) = (Vec::new(), 0);
        bytes.try_reserve_exact(self.len)?;
        while bytes.len() < self.len {
            let len = (self.len - bytes.len()).min(MAX_RANGE_BYTES);
            let request = encode_message(self.id, bytes.len(), u32::try_from(len).unwrap_or(u32::MAX));
            let range = fetcher.pull([prefix, &request].concat().into()).await?;
            if range.len() != len {
                return Err(invalid("the snapshot range has the wrong length"));
            }
            crc = crc32c::crc32c_append(crc, &range);
            bytes.extend_from_slice(&range);
        }
        if crc == self.crc { Ok(bytes.into()) } else { Err(invalid("the snapshot has an invalid checksum")) }
    }
}

/// A buffer that can be pulled for as long as this value exists, even if there is a newer snapshot.
#[derive(Debug)]
pub struct OfferedBuffer {
    /// The descriptor to send to the receiver.
    pub descriptor: BufferDescriptor,
    last_read: Mutex<Instant>,
    content: Mutex<(Bytes, Option<OwnedSemaphorePermit>)>,
}

/// The buffers that peers can currently pull.
#[derive(Debug, Default)]
pub struct OfferedBuffers(Mutex<Vec<Weak<OfferedBuffer>>>);

impl OfferedBuffers {
    /// Offers a buffer. One with a memory `permit` needs a unique ID, and is freed once its last range is read.
    pub fn offer(&self, id: u64, bytes: Bytes, permit: Option<OwnedSemaphorePermit>) -> Arc<OfferedBuffer> {
        let descriptor = BufferDescriptor { id, len: bytes.len(), crc: crc32c::crc32c(&bytes) };
        let buffer = Arc::new(OfferedBuffer {
            descriptor,
            last_read: Mutex::new(Instant::now()),
            content: Mutex::new((bytes, permit)),
        });
        let mut offered = locked(&self.0);
        offered.retain(|other| other.strong_count() > 0);
        offered.push(Arc::downgrade(&buffer));
        buffer
    }

    /// Frees the buffers that hold a permit although their receiver has read nothing for `timeout`.
    pub fn free_stalled(&self, timeout: Duration) {
        for buffer in locked(&self.0).iter().filter_map(Weak::upgrade) {
            let (bytes, permit) = &mut *locked(&buffer.content);
            if locked(&buffer.last_read).elapsed() >= timeout && permit.take().is_some() {
                *bytes = Bytes::new();
            }
        }
    }

    /// Responds to a range request of [`BufferDescriptor::pull`].
    pub fn read_range(&self, request: &[u8]) -> io::Result<Bytes> {
        let (id, start, len) = decode_message(request)?;
        let buffer =
            locked(&self.0).iter().filter_map(Weak::upgrade).find(|buffer| buffer.descriptor.id == id);
        let buffer = buffer.ok_or_else(|| invalid("the snapshot is no longer offered"))?;
        *locked(&buffer.last_read) = Instant::now();
        let (bytes, permit) = &mut *locked(&buffer.content);
        let end = start.checked_add(len as usize).filter(|end| *end <= bytes.len());
        let end = end.ok_or_else(|| invalid("the range is outside the snapshot"))?;
        let range = bytes.slice(start..end);
        if end == bytes.len() && permit.take().is_some() {
            *bytes = Bytes::new();
        }
        Ok(range)
    }
}

fn encode_message(id: u64, second: usize, third: u32) -> Vec<u8> {
    [&id.to_le_bytes()[..], &(second as u64).to_le_bytes(), &third.to_le_bytes()].concat()
}

fn decode_message(mut bytes: &[u8]) -> io::Result<(u64, usize, u32)> {
    if bytes.len() != BUFFER_MESSAGE_LEN {
        return Err(invalid("the snapshot message has the wrong length"));
    }
    Ok((
        bytes.get_u64_le(),
        usize::try_from(bytes.get_u64_le()).map_err(io::Error::other)?,
        bytes.get_u32_le(),
    ))
}

fn invalid(reason: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use tokio::sync::Semaphore;

    use super::*;

    #[test]
    fn buffer_outlives_a_newer_one_and_frees_its_permit_with_the_last_range() {
        let (buffers, permits) = (OfferedBuffers::default(), Arc::new(Semaphore::new(1)));
        let read = |id, start, len| buffers.read_range(&encode_message(id, start, len)).ok();
        let older = buffers.offer(1, "123456789".into(), None);
        let _newer = buffers.offer(2, "abcd".into(), permits.clone().try_acquire_owned().ok());
        assert_eq!(older.descriptor.encode(), b"\x01\0\0\0\0\0\0\0\x09\0\0\0\0\0\0\0\x83\x92\x06\xe3");
        assert_eq!((read(1, 7, 2), read(1, 0, 1)), (Some("89".into()), Some("1".into())));
        assert_eq!((read(2, 0, 3), permits.available_permits()), (Some("abc".into()), 0));
        assert_eq!((read(2, 3, 1), permits.available_permits()), (Some("d".into()), 1));
        let _stalled = buffers.offer(3, "abcd".into(), permits.clone().try_acquire_owned().ok());
        for (timeout, available) in [(Duration::MAX, 0), (Duration::ZERO, 1)] {
            buffers.free_stalled(timeout);
            assert_eq!((read(1, 0, 1), permits.available_permits()), (Some("1".into()), available));
        }
        drop(older);
        assert_eq!((read(1, 0, 1), read(2, 0, 1)), (None, None));
    }

    proptest! {
        #[test]
        fn only_whole_requests_within_the_buffer_are_served(start in -3..12_isize, len in 0..12_u32, cut in 18..=20_usize) {
            let buffers = OfferedBuffers::default();
            let _offered = buffers.offer(1, "123456789".into(), None);
            let range = buffers.read_range(&encode_message(1, start.cast_unsigned(), len)[..cut]).ok();
            let expected = b"123456789".get(start.cast_unsigned()..).and_then(|rest| rest.get(..len as usize));
            prop_assert_eq!(range.as_deref(), expected.filter(|_| cut == BUFFER_MESSAGE_LEN));
        }
    }
}
