//! Minimal parsing of the XML responses of S3 and AWS credential endpoints.

use crate::store::FileEntry;

/// Maximum number of characters of a server's error message to display.
const MAX_ERROR_CHARS: usize = 300;

/// One page of a `ListObjectsV2` response.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct S3ListObjectsPage {
    pub(crate) files: Vec<FileEntry>,
    pub(crate) dirs: Vec<String>,
    pub(crate) continuation_token: Option<String>,
}

impl S3ListObjectsPage {
    /// Parses a `ListObjectsV2` response. Relies on the fact that none of the relevant XML elements is nested
    /// in another of the same name.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (_, text) = text.split_once("<ListBucketResult")?;
        // S3 can send incomplete XML with status 200.
        let (text, _) = text.split_once("</ListBucketResult>")?;
        let file = |part: &str| {
            let bytes = xml_text(part, "Size")?.trim().parse().ok()?;
            Some(FileEntry { name: xml_text(part, "Key")?, bytes })
        };
        let files = xml_elements(text, "Contents").map(file).collect::<Option<_>>()?;
        let dirs = xml_elements(text, "CommonPrefixes").filter_map(|part| xml_text(part, "Prefix")).collect();
        let is_truncated = xml_text(text, "IsTruncated").is_some_and(|value| value.trim() == "true");
        let continuation_token = xml_text(text, "NextContinuationToken").filter(|_| is_truncated);
        // Reject a truncated page without a continuation token, which would otherwise look like a complete
        // listing.
        (is_truncated == continuation_token.is_some()).then_some(Self { files, dirs, continuation_token })
    }
}

/// Extracts the code and message from the XML error response of an AWS service. Hides the `secrets` of the
/// request, which a server may quote.
pub(crate) fn parse_error_body(body: &[u8], secrets: &[&str]) -> (String, String) {
    let text = String::from_utf8_lossy(body);
    let sanitized = |name: &str| {
        let value = xml_text(&text, name).unwrap_or_default();
        let secrets = secrets.iter().filter(|secret| !secret.is_empty());
        let value = secrets.fold(value, |value, secret| value.replace(*secret, "***"));
        value.chars().filter(|character| !character.is_control()).take(MAX_ERROR_CHARS).collect::<String>()
    };
    (sanitized("Code"), sanitized("Message"))
}

/// Returns true if a body begins like an error document or a web page.
pub(crate) fn is_markup(body: &[u8]) -> bool {
    let body = body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(body).trim_ascii_start();
    let starts_with =
        |tag: &str| body.get(..tag.len()).is_some_and(|start| start.eq_ignore_ascii_case(tag.as_bytes()));
    ["<?xml ", "<error", "<!doctype", "<html>", "<html "].into_iter().any(starts_with)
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
    let mut parts = xml_elements(text, name).next()?.split('&');
    let mut unescaped = parts.next()?.to_owned();
    for part in parts {
        let decoded = part.split_once(';').and_then(|(entity, rest)| Some((decode_entity(entity)?, rest)));
        let (character, rest) = decoded.unwrap_or(('&', part));
        unescaped.push(character);
        unescaped.push_str(rest);
    }
    Some(unescaped)
}

fn decode_entity(entity: &str) -> Option<char> {
    match entity {
        "lt" => Some('<'),
        "gt" => Some('>'),
        "amp" => Some('&'),
        "quot" => Some('"'),
        "apos" => Some('\''),
        _ => char::from_u32(match entity.strip_prefix("#x") {
            Some(digits) => u32::from_str_radix(digits, 16).ok()?,
            None => entity.strip_prefix('#')?.parse().ok()?,
        }),
    }
}

/// Parses arbitrary bytes as each kind of response, for a fuzz target.
#[doc(hidden)]
pub fn fuzz_response(body: &[u8]) {
    parse_error_body(body, &[]);
    S3ListObjectsPage::parse(&String::from_utf8_lossy(body));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_code_and_message_are_parsed_from_xml() {
        let body = b"<?xml?><Error><Code>NoSuchBucket</Code><Message>none\x1b here</Message></Error>";
        assert_eq!(parse_error_body(body, &[]), ("NoSuchBucket".to_owned(), "none here".to_owned()));
        assert_eq!(parse_error_body(b"\xff<Code>", &[]), (String::new(), String::new()));
    }

    proptest::proptest! {
        #![proptest_config(proptest::test_runner::Config {
            rng_seed: proptest::test_runner::RngSeed::Fixed(1),
            cases: 64,
            ..Default::default()
        })]

        #[test]
        fn escaped_key_is_decoded_and_partial_page_is_rejected(key in "[&<;#xa1ä😀]{0,8}") {
            let decimal = key.chars().map(|c| format!("&#{};", u32::from(c))).collect::<Vec<_>>().concat();
            let hex = key.chars().map(|c| format!("&#x{:X};", u32::from(c))).collect::<Vec<_>>().concat();
            for escaped in [decimal, hex, key.replace('&', "&amp;").replace('<', "&lt;")] {
                let text = format!(
                    "<ListBucketResult><Contents><Key>{escaped}</Key><Size>1</Size></Contents></ListBucketResult>"
                );
                assert_eq!(S3ListObjectsPage::parse(&text).unwrap().files[0].name, key);
                assert!(text.char_indices().all(|(end, _)| S3ListObjectsPage::parse(&text[..end]).is_none()));
            }
        }
    }
}
