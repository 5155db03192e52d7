//! The position of a key listing, which the client keeps between pages.

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};
use engine::partition::KeyScanPosition;
use prost::Message as _;
use uuid::Uuid;
use wire::api_error::ApiError;
use wire::ids::{Offset, TopicId};

use crate::invalid;

/// A partition and a [`KeyScanPosition`] in it. Brokers of different versions read each other's cursors.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(super) struct KeyCursor {
    #[prost(uint32, tag = "1")]
    pub partition: u32,
    #[prost(uint64, tag = "2")]
    next: u64,
    #[prost(uint64, optional, tag = "3")]
    end: Option<u64>,
    #[prost(bool, tag = "4")]
    needs_catch_up: bool,
    #[prost(bool, tag = "5")]
    is_catching_up: bool,
}

impl KeyCursor {
    pub(super) fn new(partition: u32, position: KeyScanPosition) -> Self {
        let KeyScanPosition { next, end, needs_catch_up, is_catching_up } = position;
        Self { partition, next: next.0, end: end.map(|end| end.0), needs_catch_up, is_catching_up }
    }

    pub(super) fn position(self) -> KeyScanPosition {
        let Self { next, end, needs_catch_up, is_catching_up, .. } = self;
        KeyScanPosition { next: Offset(next), end: end.map(Offset), needs_catch_up, is_catching_up }
    }

    /// Encodes the message and a checksum as base64url. The checksum detects a cursor that is truncated or from
    /// another listing, which would silently skip keys.
    pub(super) fn to_text(self, topic: TopicId, prefix: &[u8]) -> String {
        encode_with_checksum(topic, prefix, &self.encode_to_vec())
    }

    pub(super) fn from_text(text: &str, topic: TopicId, prefix: &[u8]) -> Result<Self, ApiError> {
        let bytes = BASE64_URL_SAFE_NO_PAD.decode(text).unwrap_or_default();
        let checked =
            bytes.split_last_chunk::<4>().filter(|(message, sum)| **sum == checksum(topic, prefix, message));
        checked.and_then(|(message, _)| Self::decode(message).ok()).ok_or_else(|| {
            invalid(
                "`after` is not a cursor for this topic and prefix",
                "pass `next` of the previous page with the same prefix; if the topic was recreated, restart the listing",
            )
        })
    }
}

/// Entry point of the fuzz target: parses `input` as a cursor, and as the message of a cursor with a valid checksum.
///
/// # Panics
/// If an accepted cursor changes when it is encoded and parsed again.
pub fn fuzz_key_cursor(input: &[u8]) {
    let topic = TopicId(Uuid::nil());
    for text in [String::from_utf8_lossy(input).into_owned(), encode_with_checksum(topic, b"", input)] {
        if let Ok(cursor) = KeyCursor::from_text(&text, topic, b"") {
            assert_eq!(KeyCursor::from_text(&cursor.to_text(topic, b""), topic, b""), Ok(cursor));
        }
    }
}

fn encode_with_checksum(topic: TopicId, prefix: &[u8], message: &[u8]) -> String {
    BASE64_URL_SAFE_NO_PAD.encode([message, checksum(topic, prefix, message).as_slice()].concat())
}

fn checksum(topic: TopicId, prefix: &[u8], message: &[u8]) -> [u8; 4] {
    [&topic.0.as_bytes()[..], prefix, message].into_iter().fold(0, crc32c::crc32c_append).to_le_bytes()
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::sample::Index;

    use super::*;

    #[test]
    fn cursor_matches_golden_text_and_is_valid_only_for_its_listing() {
        let cursor =
            KeyCursor { partition: 1, next: 2, end: Some(3), needs_catch_up: true, is_catching_up: true };
        let (topic, text) = (TopicId(Uuid::nil()), "CAEQAhgDIAEoAWJKhh8");
        assert_eq!(cursor.to_text(topic, b"p"), text);
        assert_eq!(KeyCursor::from_text(text, topic, b"p"), Ok(cursor));
        assert!(KeyCursor::from_text(text, topic, b"q").is_err());
        assert!(KeyCursor::from_text(text, TopicId(Uuid::from_u128(1)), b"p").is_err());
        assert!((0..text.len()).all(|length| KeyCursor::from_text(&text[..length], topic, b"p").is_err()));
    }

    proptest! {
        #[test]
        fn cursor_round_trips_and_any_changed_character_is_rejected(
            fields in any::<(u32, u64, Option<u64>, bool, bool)>(),
            topic in any::<u128>(),
            prefix in vec(any::<u8>(), 0..8),
            index in any::<Index>(),
            replacement in "[ -~]",
        ) {
            let (partition, next, end, needs_catch_up, is_catching_up) = fields;
            let cursor = KeyCursor { partition, next, end, needs_catch_up, is_catching_up };
            let topic = TopicId(Uuid::from_u128(topic));
            let text = KeyCursor::new(partition, cursor.position()).to_text(topic, &prefix);
            prop_assert_eq!(KeyCursor::from_text(&text, topic, &prefix), Ok(cursor));

            let (mut changed, index) = (text.clone(), index.index(text.len()));
            changed.replace_range(index..=index, &replacement);
            prop_assert_eq!(KeyCursor::from_text(&changed, topic, &prefix).is_ok(), changed == text);
        }

        #[test]
        fn cursor_parser_never_panics(input in vec(prop_oneof![0..48_u8, any::<u8>()], 0..12)) {
            fuzz_key_cursor(&input);
        }
    }
}
