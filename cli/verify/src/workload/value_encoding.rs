//! Encodes record values as a unique number in hex, followed by padding.

use bytes::{BufMut, Bytes, BytesMut};

use crate::history::FOREIGN;

/// Number of hex digits in an encoded value, at one byte each.
pub(super) const DIGITS: u32 = 16;
const PADDING: u8 = b'.';

/// Encodes `value` and pads it to `size` bytes. The result is never shorter than the digits.
pub fn encode(value: u64, size: u32) -> Bytes {
    let size = size.max(DIGITS) as usize;
    let mut bytes = BytesMut::with_capacity(size);
    bytes.put_slice(format!("{value:016x}").as_bytes());
    bytes.resize(size, PADDING);
    bytes.freeze()
}

/// Decodes a record's value. Returns [`FOREIGN`] for any payload that [`encode`] cannot produce, so a
/// corrupted padding byte is detected just like a corrupted digit.
pub fn decode(bytes: Option<&[u8]>) -> u64 {
    let Some((digits, padding)) = bytes.and_then(|bytes| bytes.split_at_checked(DIGITS as usize)) else {
        return FOREIGN;
    };
    let is_lowercase_hex = digits.iter().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
    let number = std::str::from_utf8(digits).ok().and_then(|text| u64::from_str_radix(text, 16).ok());
    match number {
        Some(number) if is_lowercase_hex && padding.iter().all(|byte| *byte == PADDING) => number,
        _ => FOREIGN,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn value_round_trips_with_any_padding() {
        for value in [0, 1, 7 << 40 | 3, FOREIGN - 1] {
            for size in [0, 16, 17, 4_096] {
                assert_eq!(decode(Some(&encode(value, size))), value);
            }
        }
    }

    #[test]
    fn corrupted_value_decodes_as_foreign() {
        let good = encode(0xabc, 20);
        for (index, wrong) in [(3, b'G'), (13, b'A'), (0, b'+'), (19, b'x')] {
            let mut bytes = good.to_vec();
            bytes[index] = wrong;
            assert_eq!(decode(Some(&bytes)), FOREIGN);
        }
        assert_eq!(decode(Some(&good[..15])), FOREIGN);
        assert_eq!(decode(None), FOREIGN);
    }
}
