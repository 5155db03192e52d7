//! Escapes control characters in untrusted text, so that a terminal displays them instead of interpreting
//! them.
//!
//! Use this only for terminals. Output to a file or a pipe is written unchanged.

use std::borrow::Cow;
use std::fmt::Write;

/// Returns true for characters that a terminal interprets instead of displaying: C0 and C1 controls, and
/// bidirectional overrides.
fn steers(c: char) -> bool {
    c.is_control() || matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Escapes control characters in multi-line text. Tabs and newlines are kept.
#[must_use]
pub fn escape_text(input: &str) -> Cow<'_, str> {
    replaced(input, |c| steers(c) && !matches!(c, '\n' | '\t'), |out, c| out.extend(c.escape_default()))
}

/// Escapes all control characters, including tabs and newlines, so that the text stays on one line.
#[must_use]
pub fn line(text: &str) -> Cow<'_, str> {
    replaced(text, steers, |out, c| out.extend(c.escape_default()))
}

/// Escapes control characters in JSON, or in YAML with JSON-style strings. The document stays valid and keeps
/// its meaning.
pub(crate) fn json(document: &str) -> Cow<'_, str> {
    let is_meant = |c| steers(c) && c != '\n';
    replaced(document, is_meant, |out, c| {
        // All escaped characters are in the Basic Multilingual Plane, so four digits suffice. Writing to a
        // `String` cannot fail.
        let _ = write!(out, "\\u{:04x}", u32::from(c));
    })
}

fn replaced(text: &str, which: impl Fn(char) -> bool, put: impl Fn(&mut String, char)) -> Cow<'_, str> {
    if !text.contains(&which) {
        return Cow::Borrowed(text);
    }
    let mut out = String::with_capacity(text.len() + 16);
    for c in text.chars() {
        if which(c) { put(&mut out, c) } else { out.push(c) }
    }
    Cow::Owned(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Contains a set-title sequence, an 8-bit color sequence, a right-to-left override and DEL.
    const NASTY: &str = "a\u{1b}]0;title\u{7}\u{9b}31m\u{202e}b\u{7f}\r\n\tü";

    #[test]
    fn what_steers_is_shown() {
        assert_eq!(text(NASTY), "a\\u{1b}]0;title\\u{7}\\u{9b}31m\\u{202e}b\\u{7f}\\r\n\tü");
        assert_eq!(line("a\nb\tc"), "a\\nb\\tc");
        assert!(matches!(text("grün\n"), Cow::Borrowed(_)));
    }

    #[test]
    fn a_json_document_keeps_its_meaning() {
        let document = serde_json::json!({ "value": NASTY }).to_string();
        let shown = json(&document);
        assert!(!shown.contains(steers), "{shown}");
        assert_eq!(serde_json::from_str::<serde_json::Value>(&shown).unwrap()["value"], NASTY);
    }
}
