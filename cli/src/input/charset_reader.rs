//! Decodes text input in any supported encoding.

use text_encoding::{CharsetDecodeError, CharsetDecoder, TextPosition};

use super::input_record::{InputError, RecordContent};
use super::{ParseStopReason, ParserInputAndSink};

/// Reads the characters of an input in any supported encoding.
pub(crate) struct CharsetDecodingReader<'s> {
    source: &'s mut ParserInputAndSink,
    decoder: CharsetDecoder,
    /// The most recently decoded text. The part before `consumed` has been read.
    buffer: String,
    consumed: usize,
    /// A decoding error that follows the text in `buffer`.
    decode_error: Option<CharsetDecodeError>,
    is_eof: bool,
    /// The position of the next character.
    pub(super) position: TextPosition,
    /// The line on which the current record starts.
    pub(super) record_start_line: u64,
}

impl<'s> CharsetDecodingReader<'s> {
    pub(crate) fn new(source: &'s mut ParserInputAndSink, decoder: CharsetDecoder) -> Self {
        let (buffer, position) = (String::new(), TextPosition::default());
        Self {
            source,
            decoder,
            buffer,
            consumed: 0,
            decode_error: None,
            is_eof: false,
            position,
            record_start_line: 1,
        }
    }

    /// Consumes the next character. Returns `None` at the end of the input.
    pub(super) fn next(&mut self) -> Result<Option<char>, ParseStopReason> {
        loop {
            if let Some(next) = self.buffered().chars().next() {
                self.consumed += next.len_utf8();
                self.position.advance(next);
                return Ok(Some(next));
            }
            if !self.fill_buffer()? {
                return Ok(None);
            }
        }
    }

    /// Returns the text that has been decoded but not consumed yet.
    pub(super) fn buffered(&self) -> &str {
        self.buffer.get(self.consumed..).unwrap_or_default()
    }

    /// Decodes more input, and returns false at the end. A decoding error is reported only on the following
    /// call, so that the valid records before it are emitted first.
    pub(super) fn fill_buffer(&mut self) -> Result<bool, ParseStopReason> {
        if let Some(reason) = &self.decode_error {
            let mut position = self.position;
            self.buffered().chars().for_each(|c| position.advance(c));
            let hint = "save the file as UTF-8, or specify its encoding, for example --encoding windows-1252";
            return Err(InputError::new(self.record_start_line, reason.to_string(), hint)
                .with_position(position)
                .into());
        }
        if self.is_eof {
            return Ok(false);
        }
        self.buffer.drain(..self.consumed);
        self.consumed = 0;
        let decoded = match self.source.next_chunk()? {
            Some(bytes) => self.decoder.push(bytes, &mut self.buffer),
            None => {
                self.is_eof = true;
                self.decoder.finish(&mut self.buffer)
            }
        };
        self.decode_error = decoded.err();
        Ok(true)
    }

    /// Skips the input before this line, without parsing it.
    pub(super) fn skip_to(&mut self, line: u64) -> Result<(), ParseStopReason> {
        self.record_start_line = line;
        while self.position.line() < line && self.next()?.is_some() {}
        Ok(())
    }

    /// Emits a parsed record.
    pub(super) fn emit(&mut self, number: u64, content: RecordContent) {
        self.source.emit(number, content);
    }
}
