//! Minimal parsing of the XML responses of S3 and AWS credential endpoints.

/// Maximum number of characters of a server's error message to display.
const MAX_ERROR_CHARS: usize = 300;

/// Extracts the code and message from the XML error response of an AWS service.
pub(crate) fn parse_error_body(body: &[u8]) -> (String, String) {
    let text = String::from_utf8_lossy(body);
    let sanitized = |name: &str| {
        let value = xml_text(&text, name).unwrap_or_default();
        value.chars().filter(|character| !character.is_control()).take(MAX_ERROR_CHARS).collect::<String>()
    };
    (sanitized("Code"), sanitized("Message"))
}

/// Returns the contents of all XML elements with this name. They must not be nested in each other.
pub(crate) fn xml_elements<'t>(text: &'t str, name: &str) -> impl Iterator<Item = &'t str> {
    let (begin, end) = (format!("<{name}>"), format!("</{name}>"));
    let mut rest = text;
    std::iter::from_fn(move || {
        let (_, from) = rest.split_once(&begin)?;
        let (part, after) = from.split_once(&end)?;
        rest = after;
        Some(part)
    })
}

/// Returns the unescaped text of the first XML element with this name.
pub(crate) fn xml_text(text: &str, name: &str) -> Option<String> {
    let part = xml_elements(text, name).next()?;
    let entities = [
        ("&lt;", "<"),
        ("&gt;", ">"),
        ("&quot;", "\""),
        ("&#34;", "\""),
        ("&apos;", "'"),
        ("&#39;", "'"),
        ("&#43;", "+"),
    ];
    let text = entities.iter().fold(part.to_owned(), |text, (escaped, plain)| text.replace(escaped, plain));
    // Replace `&amp;` last, so that the resulting `&` is not unescaped again.
    Some(text.replace("&amp;", "&"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_code_and_message_are_parsed_from_xml() {
        let body = b"<?xml?><Error><Code>NoSuchBucket</Code><Message>none\x1b here</Message></Error>";
        assert_eq!(parse_error_body(body), ("NoSuchBucket".to_owned(), "none here".to_owned()));
        assert_eq!(parse_error_body(b"\xff<Code>"), (String::new(), String::new()));
    }
}
