//! Decodes text files as editors save them: with or without a byte-order mark, in UTF-8, UTF-16 or a legacy
//! encoding, and with any line endings.
//!
//! A byte-order mark determines the encoding. Invalid input is rejected with its position, and is never
//! replaced or skipped.

mod decoder;
mod place;

pub use decoder::{Decoder, NotText};
pub use place::Place;

/// An error from decoding a file, with the position of the invalid input.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{reason}")]
pub struct Misread {
    /// The position at which the valid text ends.
    pub place: Place,
    /// Why the input at that position is invalid.
    pub reason: NotText,
}

/// Decodes a whole text file. The result has `\n` line endings and no byte-order mark.
///
/// # Errors
/// Returns the position of the first invalid byte. A NUL character counts as invalid.
pub fn read(bytes: &[u8]) -> Result<String, Misread> {
    let mut decoder = Decoder::new();
    let mut text = String::new();
    let decoded = decoder.push(bytes, &mut text).and_then(|()| decoder.finish(&mut text));
    let (sound, reason) = match (text.find('\0'), decoded) {
        (Some(at), _) => (text.get(..at).unwrap_or_default(), NotText::Nul),
        (None, Err(reason)) => (text.as_str(), reason),
        (None, Ok(())) if !text.contains('\r') => return Ok(text),
        (None, Ok(())) => return Ok(text.replace("\r\n", "\n").replace('\r', "\n")),
    };
    let mut place = Place::default();
    sound.chars().for_each(|c| place.pass(c));
    Err(Misread { place, reason })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Returns `text` in each encoding and line-ending style that editors produce.
    fn forms(text: &str) -> Vec<(&'static str, Vec<u8>)> {
        let wide =
            |text: &str, order: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(order).collect::<Vec<u8>>();
        let marked = format!("\u{feff}{text}");
        vec![
            ("plain", text.into()),
            ("UTF-8 with BOM", marked.clone().into()),
            ("Windows", text.replace('\n', "\r\n").into()),
            ("old Mac", text.replace('\n', "\r").into()),
            ("Notepad", marked.replace('\n', "\r\n").into()),
            ("UTF-16 LE", wide(&marked, u16::to_le_bytes)),
            ("UTF-16 BE", wide(&marked, u16::to_be_bytes)),
            ("UTF-16 LE without BOM", wide(text, u16::to_le_bytes)),
            ("UTF-16 BE without BOM", wide(text, u16::to_be_bytes)),
            ("UTF-16 LE, old Mac", wide(&marked.replace('\n', "\r"), u16::to_le_bytes)),
        ]
    }

    #[test]
    fn every_form_gives_the_same_text() {
        for text in ["a: 1\nb: \"grün 🦀\"\n", "a", "a\n", "ab", ""] {
            for (form, bytes) in forms(text) {
                assert_eq!(read(&bytes).as_deref(), Ok(text), "{form}: {text:?}");
            }
        }
    }

    #[test]
    fn what_is_no_text_is_refused_with_its_place() {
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
        for (bytes, line, column, said) in cases {
            let misread = read(bytes).expect_err("the input is invalid");
            assert_eq!(
                (misread.place.line(), misread.place.column()),
                (line, column),
                "{bytes:?}: {misread}"
            );
            assert!(misread.to_string().contains(said), "{bytes:?}: {misread}");
        }
    }

    #[test]
    fn an_encoding_may_be_named_and_a_mark_knows_better() {
        let decoded = |name: &str, bytes: &[u8]| {
            let mut text = String::new();
            let mut decoder = Decoder::named(name).expect("the encoding label is known");
            decoder.push(bytes, &mut text).and_then(|()| decoder.finish(&mut text)).map(|()| text)
        };
        assert_eq!(decoded("windows-1252", b"gr\xfcn \x80").as_deref(), Ok("grün €"));
        assert_eq!(decoded("Latin1", b"\xe4").as_deref(), Ok("ä"));
        assert_eq!(decoded("latin1", b"\xef\xbb\xbf\xc3\xa4").as_deref(), Ok("ä"));
        assert!(Decoder::named("morse").is_none());
    }

    proptest! {
        #[test]
        fn text_is_the_same_however_its_bytes_arrive(text in "[a-zäß🦀\n]{0,40}", step in 1_usize..9) {
            for (form, bytes) in forms(&format!("ab{text}")) {
                let mut decoder = Decoder::new();
                let (mut whole, mut parts) = (String::new(), String::new());
                for part in bytes.chunks(step) {
                    decoder.push(part, &mut parts).unwrap();
                }
                decoder.finish(&mut parts).unwrap();
                let mut again = Decoder::new();
                again.push(&bytes, &mut whole).unwrap();
                again.finish(&mut whole).unwrap();
                prop_assert_eq!(&parts, &whole, "{}", form);
            }
        }

        #[test]
        fn any_bytes_are_read_or_refused(bytes in prop::collection::vec(any::<u8>(), 0..60)) {
            if let Ok(text) = read(&bytes) {
                prop_assert!(!text.contains(['\0', '\r']));
            }
        }
    }
}
