//! Follows the frames that a WebSocket client sends, to find the moments at which no message is partially received.

use std::io::Cursor;

use tokio_tungstenite::tungstenite::protocol::frame::FrameHeader;
use tokio_tungstenite::tungstenite::protocol::frame::coding::OpCode;

/// The position in a client's stream of frames.
#[derive(Debug, Default)]
pub(super) struct FrameTracker {
    /// The received part of the next header.
    header: Vec<u8>,
    /// The missing bytes of the current frame's payload.
    missing_bytes: u64,
    is_in_fragmented_message: bool,
    pub(super) largest_frame_bytes: u64,
}

impl FrameTracker {
    pub(super) fn advance(&mut self, mut received: &[u8]) {
        while let Some((first, rest)) = received.split_first() {
            if self.missing_bytes > 0 {
                let count = usize::try_from(self.missing_bytes).unwrap_or(usize::MAX).min(received.len());
                (received, self.missing_bytes) = (&received[count..], self.missing_bytes - count as u64);
                continue;
            }
            self.header.push(*first);
            received = rest;
            match FrameHeader::parse(&mut Cursor::new(&self.header)) {
                Ok(None) => continue,
                Ok(Some((header, length))) => {
                    if let OpCode::Data(_) = header.opcode {
                        self.is_in_fragmented_message = !header.is_final;
                    }
                    (self.missing_bytes, self.largest_frame_bytes) =
                        (length, self.largest_frame_bytes.max(length));
                }
                // The library closes the socket.
                Err(_) => self.missing_bytes = u64::MAX,
            }
            self.header.clear();
        }
    }

    pub(super) fn is_between_messages(&self) -> bool {
        self.header.is_empty() && self.missing_bytes == 0 && !self.is_in_fragmented_message
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_ends_of_messages_are_boundaries_however_the_bytes_arrive() {
        let frame = |first: u8, length: u8| {
            [vec![first, 0x80 | length, 1, 2, 3, 4], vec![0x81; length.into()]].concat()
        };
        let long = [vec![0x82, 0xFE, 1, 0, 1, 2, 3, 4], vec![0x81; 256]].concat();
        let fragmented_with_ping = [frame(0x01, 3), frame(0x89, 0), frame(0x80, 2)].concat();
        let messages = [frame(0x81, 5), long, fragmented_with_ping, frame(0x81, 0)];
        let ends: Vec<usize> = (1..=messages.len()).map(|count| messages[..count].concat().len()).collect();
        for chunk_bytes in 1..20 {
            let (mut tracker, mut position) = (FrameTracker::default(), 0);
            for chunk in messages.concat().chunks(chunk_bytes) {
                tracker.advance(chunk);
                position += chunk.len();
                assert_eq!(tracker.is_between_messages(), ends.contains(&position));
            }
            assert_eq!(tracker.largest_frame_bytes, 256);
        }
    }
}
