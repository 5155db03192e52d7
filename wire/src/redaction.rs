//! Removes tokens, private keys and signing secrets from text, because people paste them in place of names. Errors, log events,
//! trace spans and audit entries all pass through [`redact`].

use std::borrow::Cow;

const API_TOKEN_PREFIX: &str = "altair_key_";

/// Given text that starts with a secret's prefix, returns how many bytes of the secret are public. Returns `None`
/// if the text only resembles a secret.
type PublicLength = fn(&str) -> Option<usize>;

/// For each kind of secret: its prefix, its characters besides letters and digits, and its public part.
const SECRET_FORMATS: [(&str, &str, PublicLength); 5] = [
    (API_TOKEN_PREFIX, "_-", |word| api_token_id(word).map(|id| API_TOKEN_PREFIX.len() + id.len() + 1)),
    ("altair_session_", "_-.", |word| (word.len() >= 60).then_some("altair_session_".len())),
    ("whsec_", "_+/=%", |word| (word.len() >= 38).then_some("whsec_".len())),
    // The first two parts of a JSON Web Token are JSON objects in base64.
    ("eyJ", "_-.", |word| (word.contains(".ey") && word.len() >= 60).then_some(0)),
    // PEM text in place of a file name can include a private key. Its line breaks may be escaped.
    ("-----BEGIN", "-+/= \r\n\\", |word| word.contains("PRIVATE KEY-----").then_some(0)),
];

/// Returns the ID in an API token, or `None` if `text` is not an API token. The secret may be incomplete.
#[must_use]
pub fn api_token_id(text: &str) -> Option<&str> {
    let (id, _) = text.trim().strip_prefix(API_TOKEN_PREFIX)?.split_once('_')?;
    // The token of the initial administrator has a fixed ID.
    (id == "first" || id.len() == 12 && id.bytes().all(|byte| byte.is_ascii_hexdigit())).then_some(id)
}

/// Replaces each secret in `text` with `[redacted]`. An API token keeps its ID, and JSON stays valid.
#[must_use]
pub fn redact<'a>(text: impl Into<Cow<'a, str>>) -> Cow<'a, str> {
    redact_all_formats(text.into())
}

fn redact_all_formats(mut text: Cow<'_, str>) -> Cow<'_, str> {
    for (prefix, symbols, public_length) in SECRET_FORMATS {
        if !text.contains(prefix) {
            continue;
        }
        let (mut redacted, mut rest) = (String::new(), &*text);
        while let Some(start) = rest.find(prefix) {
            let (before, candidate) = rest.split_at(start);
            let end = candidate.find(|c: char| !c.is_ascii_alphanumeric() && !symbols.contains(c));
            // A final backslash escapes the character after the secret.
            let word = candidate[..end.unwrap_or(candidate.len())].trim_end_matches('\\');
            let after = &candidate[word.len()..];
            let (public, secret) = word.split_at(public_length(word).unwrap_or(word.len()));
            redacted.extend([before, public, if secret.is_empty() { "" } else { "[redacted]" }]);
            rest = after;
        }
        text = Cow::Owned(redacted + rest);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_redacted_once_and_similar_names_are_kept() {
        let random = "aB3".repeat(14);
        for (secret, public) in [
            (format!("altair_key_0123456789ab_-_{random}"), "altair_key_0123456789ab_"),
            ("altair_key_first_cut".to_owned(), "altair_key_first_"),
            (format!("altair_session_1f.1798907472903.YQ.{random}"), "altair_session_"),
            (format!("whsec_+/{random}="), "whsec_"),
            (format!("eyJhbGciOi.eyJzdWIiOi.{random}"), ""),
            (format!("-----BEGIN EC PRIVATE KEY-----\n{random}\\n{random}=\n-----END"), ""),
        ] {
            let expected = format!("é \"key/{public}[redacted]\", {public}[redacted]");
            assert_eq!(redact(format!("é \"key/{secret}\", {secret}")), expected);
            assert_eq!(redact(&expected), expected);
        }
        let names = "altair_key_index_lag_records altair_session_events whsec_ surveyJobs.eyetracking";
        assert_eq!(redact(names), names);
    }
}
