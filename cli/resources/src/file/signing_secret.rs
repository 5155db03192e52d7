//! Converts a declared signing secret to the Standard Webhooks format, which brokers require.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use crate::model::Secret;

const PREFIX: &str = "whsec_";
const KEY_BYTES_MIN: usize = 24;
const KEY_BYTES_MAX: usize = 64;

/// Returns the encoded secret, and whether the key is the text itself instead of its base64 decoding.
pub(super) fn encode(Secret(text): &Secret) -> Result<(Secret, bool), String> {
    // The prefix is optional for the libraries that verify signatures too.
    let encoded = text.strip_prefix(PREFIX).unwrap_or(text);
    if STANDARD.decode(encoded).is_ok_and(|key| (KEY_BYTES_MIN..=KEY_BYTES_MAX).contains(&key.len())) {
        return Ok((Secret(format!("{PREFIX}{encoded}")), false));
    }
    if text.starts_with(PREFIX) || text.len() > KEY_BYTES_MAX {
        return Err("a signing secret must be whsec_ followed by 24 to 64 bytes in base64, such as \
            whsec_$(openssl rand -base64 32), or other text of at most 64 bytes"
            .to_owned());
    }
    // HMAC pads its key with zeros, so this padding does not change the signatures.
    let mut key = text.as_bytes().to_vec();
    key.resize(key.len().max(KEY_BYTES_MIN), 0);
    Ok((Secret(format!("{PREFIX}{}", STANDARD.encode(key))), true))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_is_the_decoded_secret_or_the_text() {
        let convert =
            |text: &str| encode(&Secret(text.to_owned())).ok().map(|(secret, plain)| (secret.0, plain));
        let standard = format!("whsec_{}", "abcd".repeat(8));
        for text in [standard.as_str(), &standard[PREFIX.len()..]] {
            assert_eq!(convert(text), Some((standard.clone(), false)));
        }
        assert_eq!(
            convert("s3cret-value"),
            Some(("whsec_czNjcmV0LXZhbHVlAAAAAAAAAAAAAAAA".to_owned(), true))
        );
        assert_eq!(convert(&"-".repeat(63)), Some((format!("whsec_{}", "LS0t".repeat(21)), true)));
        assert_eq!((convert("whsec_abcd"), convert(&"-".repeat(65))), (None, None));
    }
}
