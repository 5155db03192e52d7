//! A streaming decoder that converts bytes to UTF-8, chunk by chunk.

use encoding_rs::{DecoderResult, Encoding, UTF_8, UTF_16BE, UTF_16LE};

/// Number of leading bytes needed to detect UTF-16 or UTF-32 without a byte-order mark.
const DETECTION_BYTES: usize = 4;

/// The reason why input is not valid text.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CharsetDecodeError {
    /// A byte that is invalid at this position in the encoding.
    #[error("byte 0x{byte:02X} is not valid {encoding}")]
    InvalidByte {
        /// The invalid byte.
        byte: u8,
        /// The name of the expected encoding.
        encoding: &'static str,
    },
    /// An invalid byte sequence in the named encoding. Used if the encoding is not UTF-8 or the sequence
    /// began in an earlier chunk.
    #[error("input is not valid {0}")]
    InvalidSequence(&'static str),
    /// The last character is incomplete.
    #[error("input ends in the middle of a character")]
    Truncated,
    /// The input is UTF-32, which is not supported because editors do not write it by default.
    #[error("UTF-32 is not supported")]
    Utf32,
    /// The input contains a NUL character, which does not occur in text files.
    #[error("input contains a NUL character")]
    Nul,
}

/// Decodes text that arrives in chunks.
///
/// A byte-order mark determines the encoding and is not part of the output. Without one, UTF-16 is detected
/// if the first two characters are ASCII. Anything else is decoded as UTF-8, or as the encoding passed to
/// [`for_label`](Self::for_label).
pub struct CharsetDecoder {
    /// The leading bytes, buffered until the encoding is known.
    head: Vec<u8>,
    inner: Option<encoding_rs::Decoder>,
}

impl Default for CharsetDecoder {
    fn default() -> Self {
        Self::new()
    }
}

impl CharsetDecoder {
    /// Creates a decoder that detects the encoding from the input.
    pub fn new() -> Self {
        Self { head: Vec::new(), inner: None }
    }

    /// Creates a decoder for a label from the [Encoding
    /// Standard](https://encoding.spec.whatwg.org/#names-and-labels), such as `windows-1252`. Returns `None`
    /// if the label is unknown.
    pub fn for_label(name: &str) -> Option<Self> {
        let encoding = Encoding::for_label_no_replacement(name.as_bytes())?;
        Some(Self { head: Vec::new(), inner: Some(encoding.new_decoder()) })
    }

    /// Decodes the next chunk and appends the result to `text`. On an error, the valid text before the
    /// invalid byte is still appended.
    ///
    /// # Errors
    /// Fails if the input is invalid. The decoder must not be used after an error.
    pub fn push(&mut self, bytes: &[u8], text: &mut String) -> Result<(), CharsetDecodeError> {
        if let Some(decoder) = &mut self.inner {
            return decode_chunk(decoder, bytes, text, false);
        }
        self.head.extend_from_slice(bytes);
        if can_detect_encoding(&self.head) { self.detect_and_decode_head(text) } else { Ok(()) }
    }

    /// Signals the end of the input and appends any buffered text.
    ///
    /// # Errors
    /// See [`push`](Self::push).
    pub fn finish(&mut self, text: &mut String) -> Result<(), CharsetDecodeError> {
        if self.inner.is_none() {
            self.detect_and_decode_head(text)?;
        }
        self.inner.as_mut().map_or(Ok(()), |decoder| decode_chunk(decoder, &[], text, true))
    }

    fn detect_and_decode_head(&mut self, text: &mut String) -> Result<(), CharsetDecodeError> {
        let head = std::mem::take(&mut self.head);
        let decoder = self.inner.insert(detect_encoding(&head)?.new_decoder());
        decode_chunk(decoder, &head, text, false)
    }
}

/// Returns true if `head` is long enough to detect the encoding. UTF-8 text never needs more than two bytes.
fn can_detect_encoding(head: &[u8]) -> bool {
    let may_be_wide = matches!(head, [0 | 0xfe | 0xff, ..] | [_, 0, ..]);
    head.len() >= if may_be_wide { DETECTION_BYTES } else { 2 }
}

/// Detects the encoding from the leading bytes. UTF-8 and UTF-16 byte-order marks are handled by the
/// `encoding_rs` decoder itself.
fn detect_encoding(head: &[u8]) -> Result<&'static Encoding, CharsetDecodeError> {
    if head.starts_with(&[0xff, 0xfe, 0, 0]) || head.starts_with(&[0, 0, 0xfe, 0xff]) {
        return Err(CharsetDecodeError::Utf32);
    }
    let is_nul: Vec<bool> = head.iter().take(DETECTION_BYTES).map(|byte| *byte == 0).collect();
    match is_nul.as_slice() {
        [true, true, true, false] | [false, true, true, true] => Err(CharsetDecodeError::Utf32),
        [false, true] | [false, true, false, true] => Ok(UTF_16LE),
        [true, false] | [true, false, true, false] => Ok(UTF_16BE),
        _ => Ok(UTF_8),
    }
}

fn decode_chunk(
    decoder: &mut encoding_rs::Decoder,
    mut bytes: &[u8],
    text: &mut String,
    is_last: bool,
) -> Result<(), CharsetDecodeError> {
    loop {
        text.reserve(decoder.max_utf8_buffer_length_without_replacement(bytes.len()).unwrap_or(bytes.len()));
        let (result, read) = decoder.decode_to_string_without_replacement(bytes, text, is_last);
        match result {
            DecoderResult::InputEmpty => return Ok(()),
            DecoderResult::OutputFull => bytes = bytes.get(read..).unwrap_or_default(),
            DecoderResult::Malformed(..) if is_last && read == bytes.len() => {
                return Err(CharsetDecodeError::Truncated);
            }
            DecoderResult::Malformed(length, after) => {
                let first = read.checked_sub(usize::from(length) + usize::from(after));
                let encoding = decoder.encoding().name();
                return Err(match first.and_then(|first| bytes.get(first)) {
                    Some(byte) if encoding == UTF_8.name() => {
                        CharsetDecodeError::InvalidByte { byte: *byte, encoding }
                    }
                    _ => CharsetDecodeError::InvalidSequence(encoding),
                });
            }
        }
    }
}
