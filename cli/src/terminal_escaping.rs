//! Escapes control characters in untrusted text, so that a terminal displays them instead of interpreting
//! them.
//!
//! Use this only for terminals. Output to a file or a pipe is written unchanged.

use std::borrow::Cow;
use std::fmt::Write;

/// Returns true for characters that a terminal interprets instead of displaying: C0 and C1 controls, and
/// bidirectional overrides.
fn is_terminal_control(c: char) -> bool {
    c.is_control() || matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Escapes control characters in multi-line text. Tabs and newlines are kept.
#[must_use]
pub fn escape_text(input: &str) -> Cow<'_, str> {
    replace_chars(
        input,
        |c| is_terminal_control(c) && !matches!(c, '\n' | '\t'),
        |out, c| out.extend(c.escape_default()),
    )
}

/// Escapes all control characters, including tabs and newlines, so that the text stays on one line.
#[must_use]
pub fn escape_line(text: &str) -> Cow<'_, str> {
    replace_chars(text, is_terminal_control, |out, c| out.extend(c.escape_default()))
}

/// Escapes control characters in JSON, or in YAML with JSON-style strings. The document stays valid and keeps
/// its meaning.
pub(crate) fn escape_json(document: &str) -> Cow<'_, str> {
    let needs_escape = |c| is_terminal_control(c) && c != '\n';
    replace_chars(document, needs_escape, |out, c| {
        // All escaped characters are in the Basic Multilingual Plane, so four digits suffice. Writing to a
        // `String` cannot fail.
        let _ = write!(out, "\\u{:04x}", u32::from(c));
    })
}

fn replace_chars(
    text: &str,
    needs_escape: impl Fn(char) -> bool,
    write_escape: impl Fn(&mut String, char),
) -> Cow<'_, str> {
    if !text.contains(&needs_escape) {
        return Cow::Borrowed(text);
    }
    let mut out = String::with_capacity(text.len() + 16);
    for c in text.chars() {
        if needs_escape(c) { write_escape(&mut out, c) } else { out.push(c) }
    }
    Cow::Owned(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Contains a set-title sequence, an 8-bit color sequence, a right-to-left override and DEL.
    const MALICIOUS_TEXT: &str = "a\u{1b}]0;title\u{7}\u{9b}31m\u{202e}b\u{7f}\r\n\tü";

    #[test]
    fn control_characters_are_escaped() {
        assert_eq!(escape_text(MALICIOUS_TEXT), "a\\u{1b}]0;title\\u{7}\\u{9b}31m\\u{202e}b\\u{7f}\\r\n\tü");
        assert_eq!(escape_line("a\nb\tc"), "a\\nb\\tc");
        assert!(matches!(escape_text("grün\n"), Cow::Borrowed(_)));
    }

    #[test]
    fn escaped_json_parses_to_the_same_value() {
        let document = serde_json::json!({ "value": MALICIOUS_TEXT }).to_string();
        let escaped = escape_json(&document);
        assert!(!escaped.contains(is_terminal_control), "{escaped}");
        assert_eq!(serde_json::from_str::<serde_json::Value>(&escaped).unwrap()["value"], MALICIOUS_TEXT);
    }
}
