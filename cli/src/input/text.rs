//! Decodes text input in any supported encoding and splits it into lines.

use bytes::Bytes;
use plain_text::{Decoder, NotText, Place};
use wire::limits::BATCH_BYTES_MAX;

use super::piece::{Content, Fault};
use super::split::Splitter;
use super::{Source, Stop};
use crate::terminal;

/// Reads the characters of an input in any supported encoding.
pub(crate) struct Text<'s> {
    source: &'s mut Source,
    decoder: Decoder,
    /// The most recently decoded text. The part before `consumed` has been read.
    text: String,
    at: usize,
    /// A decoding error that follows the text in `buffer`.
    bad: Option<NotText>,
    is_over: bool,
    /// The position of the next character.
    pub(super) place: Place,
    /// The line on which the current record starts.
    pub(super) begun: u64,
}

impl<'s> Text<'s> {
    pub(crate) fn new(source: &'s mut Source, decoder: Decoder) -> Self {
        let (text, place) = (String::new(), Place::default());
        Self { source, decoder, text, at: 0, bad: None, is_over: false, place, begun: 1 }
    }

    /// Consumes the next character. Returns `None` at the end of the input.
    pub(super) fn next(&mut self) -> Result<Option<char>, Stop> {
        loop {
            if let Some(next) = self.ahead().chars().next() {
                self.at += next.len_utf8();
                self.place.pass(next);
                return Ok(Some(next));
            }
            if !self.read()? {
                return Ok(None);
            }
        }
    }

    /// Returns the text that has been decoded but not consumed yet.
    pub(super) fn ahead(&self) -> &str {
        self.text.get(self.at..).unwrap_or_default()
    }

    /// Decodes more input, and returns false at the end. A decoding error is reported only on the following
    /// call, so that the valid records before it are emitted first.
    pub(super) fn read(&mut self) -> Result<bool, Stop> {
        if let Some(reason) = &self.bad {
            let mut place = self.place;
            self.ahead().chars().for_each(|c| place.pass(c));
            let hint = "save the file as UTF-8, or specify its encoding, for example --encoding windows-1252";
            return Err(Fault::new(self.begun, reason.to_string(), hint).at(place).into());
        }
        if self.is_over {
            return Ok(false);
        }
        self.text.drain(..self.at);
        self.at = 0;
        let decoded = match self.source.take()? {
            Some(bytes) => self.decoder.push(bytes, &mut self.text),
            None => {
                self.is_over = true;
                self.decoder.finish(&mut self.text)
            }
        };
        self.bad = decoded.err();
        Ok(true)
    }

    /// Skips the input before this line, without parsing it.
    pub(super) fn skip_to(&mut self, line: u64) -> Result<(), Stop> {
        self.begun = line;
        while self.place.line() < line && self.next()?.is_some() {}
        Ok(())
    }

    /// Emits a parsed record.
    pub(super) fn put(&mut self, number: u64, content: Content) {
        self.source.put(number, content);
    }
}

/// Parses each line of text as one record. Lines end with `\n`, `\r\n` or `\r`.
#[derive(Debug)]
pub(crate) struct TextLines {
    /// Number of the first line to emit.
    first: u64,
    keep_empty: bool,
    bytes_max: usize,
}

impl TextLines {
    pub(crate) fn new(first: u64, keep_empty: bool) -> Self {
        Self { first, keep_empty, bytes_max: BATCH_BYTES_MAX }
    }

    pub(crate) fn cut(self, mut text: Text<'_>) -> Result<(), Stop> {
        text.skip_to(self.first)?;
        let mut line = String::new();
        loop {
            let number = text.place.line();
            text.begun = number;
            let next = text.next()?;
            match next {
                // The `\n` of a `\r\n` does not start a new line.
                Some('\n') if text.place.line() == number => {}
                Some('\n' | '\r') | None => {
                    if !line.is_empty() || (self.keep_empty && next.is_some()) {
                        text.put(number, Content::Plain(Bytes::copy_from_slice(line.as_bytes())));
                    }
                    line.clear();
                    if next.is_none() {
                        return Ok(());
                    }
                }
                Some(_) if line.len() >= self.bytes_max => {
                    let hint = "each line is a record, and no line ending was found";
                    return Err(Fault::too_long(number, self.bytes_max, hint).into());
                }
                Some(next) => line.push(next),
            }
        }
    }
}

/// Parses lines when no format was specified. The input is split as bytes, unless it starts with a UTF-16
/// byte-order mark. In UTF-16 the byte `\n` also occurs inside other characters, so the text must be decoded
/// first.
pub(crate) fn unnamed_lines(source: &mut Source, bytes: Splitter, text: TextLines) -> Result<(), Stop> {
    if !matches!(source.head()?, [0xff, 0xfe, ..] | [0xfe, 0xff, ..]) {
        return bytes.cut(source);
    }
    terminal::note(
        "the input is UTF-16, so its lines are converted to UTF-8; use --format lines to write the \
             bytes unchanged",
    );
    text.cut(Text::new(source, Decoder::new()))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::piece::Piece;
    use super::super::tests::{cut, plain, whole};
    use super::*;

    fn lines(bytes: &[u8], step: usize, lines: TextLines) -> (Vec<Piece>, Option<Fault>) {
        cut(bytes, step, |source| lines.cut(Text::new(source, Decoder::new())))
    }

    fn read(bytes: &[u8], step: usize, keep_empty: bool) -> Result<Vec<(u64, Bytes)>, Fault> {
        let pieces = whole(lines(bytes, step, TextLines::new(1, keep_empty)))?;
        Ok(pieces.into_iter().map(|piece| (piece.number, plain(piece))).collect())
    }

    #[test]
    fn a_fault_is_named_with_its_line_and_what_stands_before_it_is_read() {
        let (out, fault) = lines(b"a\r\nb\r\ngr\xfcn\r\n", 100, TextLines::new(1, false));
        let fault = fault.unwrap();
        assert_eq!((out.len(), fault.number, fault.line, fault.column), (2, 3, 3, 3), "{}", fault.error);
        let (_, fault) = lines(b"gr\xfcn\nb\nc\n", 100, TextLines::new(3, false));
        assert_eq!(
            fault.map(|fault| (fault.number, fault.line)),
            Some((3, 1)),
            "skipped records are not written again on resume"
        );
        let small = |first| TextLines { bytes_max: 5, ..TextLines::new(first, false) };
        assert_eq!(lines(b"12345\r123456", 11, small(1)).1.unwrap().line, 2);
        let (found, fault) = lines(b"123456\r\nabc\n", 3, small(2));
        assert_eq!((found.len(), found[0].number, fault), (1, 2, None));
        assert_eq!(plain(found[0].clone()), "abc");
    }

    /// The UTF-16 encoding of `Ċ` contains the byte `\n`.
    #[test]
    fn marked_utf16_is_read_as_text_and_all_else_byte_for_byte() {
        let lines = |input: &[u8], step| {
            let bytes = Splitter::new(b"\n".to_vec(), false);
            let found = cut(input, step, |source| unnamed_lines(source, bytes, TextLines::new(1, false)));
            whole(found).map(|found| found.into_iter().map(plain).collect::<Vec<_>>())
        };
        let text = "\u{feff}Ċ 1\r\nb\r\n";
        let little: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let big: Vec<u8> = text.encode_utf16().flat_map(u16::to_be_bytes).collect();
        for step in [1, 2, 3, 100] {
            for input in [&little, &big] {
                assert_eq!(lines(input, step).unwrap(), ["Ċ 1", "b"], "step {step}");
            }
            assert_eq!(lines(b"\xff\xfd\r\n\0\xff", step).unwrap(), [&b"\xff\xfd\r"[..], b"\0\xff"]);
            assert_eq!(lines(b"a", step).unwrap(), ["a"]);
            assert_eq!(lines(b"", step).unwrap(), [""; 0]);
        }
        let fault = lines(b"\xff\xfe\0\0a\0\0\0", 100).unwrap_err();
        assert!(fault.error.message.contains("UTF-32"), "{}", fault.error);
    }

    proptest! {
        /// Method: write the same lines with every line ending, in UTF-8 and UTF-16, and feed them in chunks
        /// of any size.
        #[test]
        fn lines_are_the_same_in_every_form(lines in prop::collection::vec("[a-zß🦀]{0,5}", 1..8), step in 1_usize..9) {
            let expected: Vec<_> = (1..).zip(&lines).map(|(number, line)| (number, Bytes::from(line.clone()))).collect();
            for end in ["\n", "\r\n", "\r"] {
                let text: String = lines.iter().flat_map(|line| [line.as_str(), end]).collect();
                let marked = format!("\u{feff}{text}");
                let wide: Vec<u8> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
                for form in [text.as_bytes(), marked.as_bytes(), &wide] {
                    prop_assert_eq!(&read(form, step, true).unwrap(), &expected, "{:?} {:?}", end, form);
                }
            }
        }
    }
}
