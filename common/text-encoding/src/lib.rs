//! Decodes text files as editors save them: with or without a byte-order mark, in UTF-8, UTF-16 or a legacy
//! encoding, and with any line endings.
//!
//! A byte-order mark determines the encoding. Invalid input is rejected with its position, and is never
//! replaced or skipped.

mod decoder;
mod position;

pub use decoder::{CharsetDecodeError, CharsetDecoder};
pub use position::TextPosition;

/// An error from decoding a file, with the position of the invalid input.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{reason}")]
pub struct TextFileDecodeError {
    /// The position at which the valid text ends.
    pub position: TextPosition,
    /// Why the input at that position is invalid.
    pub reason: CharsetDecodeError,
}

/// Decodes a whole text file. The result has `\n` line endings and no byte-order mark.
///
/// # Errors
/// Returns the position of the first invalid byte. A NUL character counts as invalid.
pub fn decode(bytes: &[u8]) -> Result<String, TextFileDecodeError> {
    let mut decoder = CharsetDecoder::new();
    let mut text = String::new();
    let decoded = decoder.push(bytes, &mut text).and_then(|()| decoder.finish(&mut text));
    let (valid_prefix, reason) = match (text.find('\0'), decoded) {
        (Some(index), _) => (text.get(..index).unwrap_or_default(), CharsetDecodeError::Nul),
        (None, Err(reason)) => (text.as_str(), reason),
        (None, Ok(())) if !text.contains('\r') => return Ok(text),
        (None, Ok(())) => return Ok(text.replace("\r\n", "\n").replace('\r', "\n")),
    };
    let mut position = TextPosition::default();
    valid_prefix.chars().for_each(|c| position.advance(c));
    Err(TextFileDecodeError { position, reason })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Returns `text` in each encoding and line-ending style that editors produce.
    fn encoded_variants(text: &str) -> Vec<(&'static str, Vec<u8>)> {
        let utf16 =
            |text: &str, order: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(order).collect::<Vec<u8>>();
        let with_bom = format!("\u{feff}{text}");
        vec![
            ("plain", text.into()),
            ("UTF-8 with BOM", with_bom.clone().into()),
            ("Windows", text.replace('\n', "\r\n").into()),
            ("old Mac", text.replace('\n', "\r").into()),
            ("Notepad", with_bom.replace('\n', "\r\n").into()),
            ("UTF-16 LE", utf16(&with_bom, u16::to_le_bytes)),
            ("UTF-16 BE", utf16(&with_bom, u16::to_be_bytes)),
            ("UTF-16 LE without BOM", utf16(text, u16::to_le_bytes)),
            ("UTF-16 BE without BOM", utf16(text, u16::to_be_bytes)),
            ("UTF-16 LE, old Mac", utf16(&with_bom.replace('\n', "\r"), u16::to_le_bytes)),
        ]
    }

    #[test]
    fn all_encodings_decode_to_the_same_text() {
        for text in ["a: 1\nb: \"grün 🦀\"\n", "a", "a\n", "ab", ""] {
            for (variant, bytes) in encoded_variants(text) {
                assert_eq!(decode(&bytes).as_deref(), Ok(text), "{variant}: {text:?}");
            }
        }
    }

    #[test]
    fn invalid_input_is_rejected_with_its_position() {
        let cases: [(&[u8], u64, u64, &str); 8] = [
            (b"a\r\nb\rc\n\xc3\xa4\xe4x", 4, 2, "byte 0xE4 is not valid UTF-8"),
            (b"ab\xc3", 1, 3, "input ends in the middle of a character"),
            (b"\xff\xfea\0\n\0b", 2, 1, "input ends in the middle of a character"),
            (b"\xff\xfea\0\x00\xd8b\0", 1, 2, "not valid UTF-16LE"),
            (b"a\nb\0", 2, 2, "NUL"),
            (b"\xff\xfe\0\0a\0\0\0", 1, 1, "UTF-32"),
            (b"\0\0\0a", 1, 1, "UTF-32"),
            (b"\x1f\x8b\x08\0", 1, 2, "byte 0x8B"),
        ];
        for (bytes, line, column, expected_message) in cases {
            let error = decode(bytes).expect_err("the input is invalid");
            assert_eq!(
                (error.position.line(), error.position.column()),
                (line, column),
                "{bytes:?}: {error}"
            );
            assert!(error.to_string().contains(expected_message), "{bytes:?}: {error}");
        }
    }

    #[test]
    fn named_encoding_is_used_unless_a_bom_overrides_it() {
        let decoded = |name: &str, bytes: &[u8]| {
            let mut text = String::new();
            let mut decoder = CharsetDecoder::for_label(name).expect("the encoding label is known");
            decoder.push(bytes, &mut text).and_then(|()| decoder.finish(&mut text)).map(|()| text)
        };
        assert_eq!(decoded("windows-1252", b"gr\xfcn \x80").as_deref(), Ok("grün €"));
        assert_eq!(decoded("Latin1", b"\xe4").as_deref(), Ok("ä"));
        assert_eq!(decoded("latin1", b"\xef\xbb\xbf\xc3\xa4").as_deref(), Ok("ä"));
        assert!(CharsetDecoder::for_label("morse").is_none());
    }

    proptest! {
        #[test]
        fn decoding_is_independent_of_chunk_size(text in "[a-zäß🦀\n]{0,40}", step in 1_usize..9) {
            for (variant, bytes) in encoded_variants(&format!("ab{text}")) {
                let mut decoder = CharsetDecoder::new();
                let (mut whole, mut parts) = (String::new(), String::new());
                for part in bytes.chunks(step) {
                    decoder.push(part, &mut parts).unwrap();
                }
                decoder.finish(&mut parts).unwrap();
                let mut whole_decoder = CharsetDecoder::new();
                whole_decoder.push(&bytes, &mut whole).unwrap();
                whole_decoder.finish(&mut whole).unwrap();
                prop_assert_eq!(&parts, &whole, "{}", variant);
            }
        }

        #[test]
        fn decoded_text_never_contains_nul_or_carriage_return(bytes in prop::collection::vec(any::<u8>(), 0..60)) {
            if let Ok(text) = decode(&bytes) {
                prop_assert!(!text.contains(['\0', '\r']));
            }
        }
    }
}
