//! From bytes to UTF-8, piece by piece.

use encoding_rs::{DecoderResult, Encoding, UTF_8, UTF_16BE, UTF_16LE};

/// Bytes after which it is known whether a text is UTF-16 or UTF-32 without a mark.
const HEAD: usize = 4;

/// Why bytes are no text.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NotText {
    /// A byte that the encoding does not have at this place.
    #[error("byte 0x{byte:02X} is not valid {encoding}")]
    Byte {
        /// The byte.
        byte: u8,
        /// What the text would be.
        encoding: &'static str,
    },
    /// Bytes that the encoding does not have, the first of which came earlier.
    #[error("input is not valid {0}")]
    Bytes(&'static str),
    /// The last character is not whole.
    #[error("input ends in the middle of a character")]
    Cut,
    /// An encoding that no editor writes by itself.
    #[error("UTF-32 is not supported")]
    Utf32,
    /// A byte that no text has.
    #[error("input contains a NUL character")]
    Nul,
}

/// Decodes a text that comes in pieces.
///
/// A byte-order mark says what follows it and belongs to no text. Without one, UTF-16 is known by its first two characters if
/// they are ASCII, and everything else is UTF-8 or what [`named`](Self::named) says.
pub struct Decoder {
    /// The first bytes, until the encoding is known.
    head: Vec<u8>,
    chosen: Option<encoding_rs::Decoder>,
}

impl Default for Decoder {
    fn default() -> Self {
        Self::new()
    }
}

impl Decoder {
    /// For a text that says itself what it is.
    pub fn new() -> Self {
        Self { head: Vec::new(), chosen: None }
    }

    /// For a text in an encoding with one of the names of the [Encoding Standard](https://encoding.spec.whatwg.org/#names-and-labels),
    /// such as `windows-1252`. `None` if it has no such name.
    pub fn named(name: &str) -> Option<Self> {
        let encoding = Encoding::for_label_no_replacement(name.as_bytes())?;
        Some(Self { head: Vec::new(), chosen: Some(encoding.new_decoder()) })
    }

    /// Takes the next bytes and appends their text: all of it up to a byte that is none.
    ///
    /// # Errors
    /// What is no text. Nothing may be pushed after that.
    pub fn push(&mut self, bytes: &[u8], text: &mut String) -> Result<(), NotText> {
        if let Some(decoder) = &mut self.chosen {
            return decode(decoder, bytes, text, false);
        }
        self.head.extend_from_slice(bytes);
        if is_enough(&self.head) { self.begin(text) } else { Ok(()) }
    }

    /// Appends what was held back. The text is at its end.
    ///
    /// # Errors
    /// As [`push`](Self::push).
    pub fn finish(&mut self, text: &mut String) -> Result<(), NotText> {
        if self.chosen.is_none() {
            self.begin(text)?;
        }
        self.chosen.as_mut().map_or(Ok(()), |decoder| decode(decoder, &[], text, true))
    }

    fn begin(&mut self, text: &mut String) -> Result<(), NotText> {
        let head = std::mem::take(&mut self.head);
        let decoder = self.chosen.insert(detect(&head)?.new_decoder());
        decode(decoder, &head, text, false)
    }
}

/// True if the encoding is known from these bytes. Plain text never waits for more than its second byte.
fn is_enough(head: &[u8]) -> bool {
    let may_be_wide = matches!(head, [0 | 0xfe | 0xff, ..] | [_, 0, ..]);
    head.len() >= if may_be_wide { HEAD } else { 2 }
}

/// The encoding of a text by its first bytes; of UTF-16 and UTF-8 with a mark the decoder takes care itself.
fn detect(head: &[u8]) -> Result<&'static Encoding, NotText> {
    if head.starts_with(&[0xff, 0xfe, 0, 0]) || head.starts_with(&[0, 0, 0xfe, 0xff]) {
        return Err(NotText::Utf32);
    }
    let is_nul: Vec<bool> = head.iter().take(HEAD).map(|byte| *byte == 0).collect();
    match is_nul.as_slice() {
        [true, true, true, false] | [false, true, true, true] => Err(NotText::Utf32),
        [false, true] | [false, true, false, true] => Ok(UTF_16LE),
        [true, false] | [true, false, true, false] => Ok(UTF_16BE),
        _ => Ok(UTF_8),
    }
}

fn decode(
    decoder: &mut encoding_rs::Decoder,
    mut bytes: &[u8],
    text: &mut String,
    is_last: bool,
) -> Result<(), NotText> {
    loop {
        text.reserve(decoder.max_utf8_buffer_length_without_replacement(bytes.len()).unwrap_or(bytes.len()));
        let (result, read) = decoder.decode_to_string_without_replacement(bytes, text, is_last);
        match result {
            DecoderResult::InputEmpty => return Ok(()),
            DecoderResult::OutputFull => bytes = bytes.get(read..).unwrap_or_default(),
            DecoderResult::Malformed(..) if is_last && read == bytes.len() => return Err(NotText::Cut),
            DecoderResult::Malformed(length, after) => {
                let first = read.checked_sub(usize::from(length) + usize::from(after));
                let encoding = decoder.encoding().name();
                return Err(match first.and_then(|first| bytes.get(first)) {
                    Some(byte) if encoding == UTF_8.name() => NotText::Byte { byte: *byte, encoding },
                    _ => NotText::Bytes(encoding),
                });
            }
        }
    }
}
