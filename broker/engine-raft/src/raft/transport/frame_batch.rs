//! Outgoing frames as a list of buffers for one vectored write, so that the contents of entries need not be
//! copied.

use std::collections::VecDeque;
use std::io::IoSlice;

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::frame::Frame;

/// Buffers shorter than this are copied into a shared buffer, which is cheaper than a separate slice in the
/// vectored write.
const COPY_THRESHOLD: usize = 4 << 10;

/// A batch of frames to be written in order.
#[derive(Debug, Default)]
pub(crate) struct OutgoingFrameBatch {
    buffers: VecDeque<Bytes>,
    /// Copied bytes that have not been moved to `buffers` yet.
    tail: BytesMut,
    len: usize,
}

impl OutgoingFrameBatch {
    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Size of all frames, in bytes.
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn push(&mut self, frame: Frame) {
        self.len += frame.len();
        self.tail.reserve(frame.len().min(COPY_THRESHOLD));
        self.tail.put_slice(&frame.header());
        for buffer in frame.body {
            if buffer.len() < COPY_THRESHOLD {
                self.tail.put_slice(&buffer);
            } else {
                self.flush_tail();
                self.buffers.push_back(buffer);
            }
        }
    }

    /// Returns all frames as one `Buf`, ready to be written.
    pub(crate) fn finish(mut self) -> impl Buf + Send {
        self.flush_tail();
        BufferList { buffers: self.buffers, len: self.len }
    }

    fn flush_tail(&mut self) {
        if !self.tail.is_empty() {
            self.buffers.push_back(self.tail.split().freeze());
        }
    }
}

/// Non-empty buffers that together form one byte sequence.
struct BufferList {
    buffers: VecDeque<Bytes>,
    len: usize,
}

impl Buf for BufferList {
    fn remaining(&self) -> usize {
        self.len
    }

    fn chunk(&self) -> &[u8] {
        self.buffers.front().map_or(&[], |buffer| buffer)
    }

    fn chunks_vectored<'a>(&'a self, dst: &mut [IoSlice<'a>]) -> usize {
        let slices = dst.iter_mut().zip(&self.buffers);
        slices.map(|(slice, buffer)| *slice = IoSlice::new(buffer)).count()
    }

    fn advance(&mut self, mut count: usize) {
        assert!(count <= self.len, "cannot advance by {count} bytes: only {} remain", self.len);
        self.len -= count;
        while count > 0 {
            let Some(first) = self.buffers.front_mut() else { return };
            let step = count.min(first.len());
            first.advance(step);
            count -= step;
            if first.is_empty() {
                self.buffers.pop_front();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::frame::FrameKind;
    use super::*;

    proptest! {
        /// However the socket splits the writes, the output equals the concatenated frames.
        #[test]
        fn frames_are_written_completely_and_in_order(
            bodies in proptest::collection::vec(proptest::collection::vec(0_usize..9_000, 0..4), 0..6),
            steps in proptest::collection::vec(1_usize..7_000, 1..20),
        ) {
            let (mut chunk, mut expected) = (OutgoingFrameBatch::default(), Vec::new());
            for (group, lens) in (0..).zip(&bodies) {
                let body: Vec<Bytes> = lens.iter().map(|len| Bytes::from(vec![7; *len])).collect();
                let frame = Frame::new(FrameKind::Append, group, body);
                expected.extend_from_slice(&frame.header());
                frame.body.iter().for_each(|buffer| expected.extend_from_slice(buffer));
                chunk.push(frame);
            }
            prop_assert_eq!(chunk.len(), expected.len());
            prop_assert_eq!(chunk.is_empty(), bodies.is_empty());
            let (mut bytes, mut written, mut steps) = (chunk.finish(), Vec::new(), steps.iter().cycle());
            while bytes.has_remaining() {
                let mut slices = [IoSlice::new(&[]); 3];
                let count = bytes.chunks_vectored(&mut slices);
                let offered: Vec<u8> = slices.iter().take(count).flat_map(|slice| slice.iter().copied()).collect();
                prop_assert!(offered.starts_with(bytes.chunk()) && !offered.is_empty());
                let step = offered.len().min(*steps.next().unwrap());
                written.extend_from_slice(&offered[..step]);
                drop(offered);
                bytes.advance(step);
            }
            prop_assert_eq!(written, expected);
        }
    }
}
