//! What strangers wrote, as a terminal may take it: control characters are shown, not sent.
//!
//! Only for terminals. Into a file or a pipe everything goes as it is.

use std::borrow::Cow;
use std::fmt::Write;

/// True for what a terminal obeys instead of showing it: C0 and C1 controls, and what turns the direction of writing around.
fn steers(c: char) -> bool {
    c.is_control() || matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Text of any number of lines; tabs and line ends stay.
#[must_use]
pub fn escape_text(input: &str) -> Cow<'_, str> {
    replaced(input, |c| steers(c) && !matches!(c, '\n' | '\t'), |out, c| out.extend(c.escape_default()))
}

/// Text on one line.
#[must_use]
pub fn line(text: &str) -> Cow<'_, str> {
    replaced(text, steers, |out, c| out.extend(c.escape_default()))
}

/// A JSON document, or YAML with strings as in JSON: it stays one, and means the same.
pub(crate) fn json(document: &str) -> Cow<'_, str> {
    let is_meant = |c| steers(c) && c != '\n';
    replaced(document, is_meant, |out, c| {
        // All that steers lies in the first plane; writing to a string cannot fail.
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

    /// Sets the title, colours by an 8-bit control, turns the direction around, deletes.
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
