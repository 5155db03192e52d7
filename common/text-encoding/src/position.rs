//! Tracks line and column numbers in text, counted as editors do.

/// A line and column in a text.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TextPosition {
    line: u64,
    column: u64,
    /// True if the previous character was `\r`, so that a following `\n` is part of the same line ending.
    after_carriage_return: bool,
}

impl Default for TextPosition {
    /// Returns the position of the first character.
    fn default() -> Self {
        Self { line: 1, column: 1, after_carriage_return: false }
    }
}

impl TextPosition {
    /// Returns the line number, starting at 1.
    pub fn line(self) -> u64 {
        self.line
    }

    /// Returns the column number in characters, starting at 1.
    pub fn column(self) -> u64 {
        self.column
    }

    /// Advances the position past a character. Lines end with `\n`, `\r\n` or `\r`.
    pub fn advance(&mut self, c: char) {
        let completes_crlf = c == '\n' && self.after_carriage_return;
        self.after_carriage_return = c == '\r';
        if completes_crlf {
            return;
        }
        if matches!(c, '\n' | '\r') {
            (self.line, self.column) = (self.line + 1, 1);
        } else {
            self.column += 1;
        }
    }
}
