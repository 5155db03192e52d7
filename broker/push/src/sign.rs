//! Request signatures, as defined by [Standard Webhooks], that let a receiver verify that a request came from
//! the broker.
//!
//! The signed content is `<webhook-id>.<webhook-timestamp>.<body>`, and the algorithm is HMAC-SHA256. During
//! secret rotation a request carries two signatures, so the receiver may use either secret.
//!
//! [Standard Webhooks]: https://github.com/standard-webhooks/standard-webhooks/blob/main/spec/standard-webhooks.md

use api::SigningSecret;
use aws_lc_rs::hmac;
use base64::prelude::{BASE64_STANDARD, Engine as _};

/// Prefix of a signing secret.
const SECRET_PREFIX: &str = "whsec_";

/// Signs requests with the keys of one endpoint.
pub(crate) struct Signer(Vec<SigningKey>);

struct SigningKey {
    key: hmac::Key,
    /// Expiry time in Unix milliseconds.
    expires_ms: i64,
}

impl Signer {
    /// Creates a signer that uses each secret until it expires.
    pub(crate) fn new(secrets: &[SigningSecret]) -> Self {
        let key = |secret: &SigningSecret| {
            let text = &secret.secret.0;
            let bytes = BASE64_STANDARD.decode(text.strip_prefix(SECRET_PREFIX).unwrap_or(text)).ok()?;
            let key = hmac::Key::new(hmac::HMAC_SHA256, &bytes);
            Some(SigningKey { key, expires_ms: secret.until_ms.unwrap_or(i64::MAX) })
        };
        Self(secrets.iter().filter_map(key).collect())
    }

    /// Returns the value of the `webhook-signature` header. `now_ms` is in Unix milliseconds.
    pub(crate) fn sign(&self, id: &str, timestamp: &str, body: &[u8], now_ms: i64) -> String {
        let valid = self.0.iter().filter(|key| now_ms < key.expires_ms);
        let signatures = valid.map(|SigningKey { key, .. }| {
            let mut mac = hmac::Context::with_key(key);
            for part in [id.as_bytes(), b".", timestamp.as_bytes(), b".", body] {
                mac.update(part);
            }
            format!("v1,{}", BASE64_STANDARD.encode(mac.sign()))
        });
        signatures.collect::<Vec<_>>().join(" ")
    }
}

#[cfg(test)]
mod tests {
    use api::Secret;

    use super::*;

    fn secret(text: &str, until_ms: Option<i64>) -> SigningSecret {
        SigningSecret { secret: Secret(text.to_owned()), until_ms }
    }

    /// Uses the test vector of the Standard Webhooks libraries.
    #[test]
    fn signature_matches_standard_webhooks_test_vector() {
        let signer = Signer::new(&[secret("whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw", None)]);
        let signed = signer.sign(
            "msg_p5jXN8AQM9LWM0D4loKWxJek",
            "1614265330",
            br#"{"test": 2432232314}"#,
            1_614_265_330_000,
        );
        assert_eq!(signed, "v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE=");
    }

    #[test]
    fn both_secrets_sign_during_rotation() {
        let signer = Signer::new(&[secret("whsec_bmV3", None), secret("whsec_b2xk", Some(1_000))]);
        let before = signer.sign("a", "0", b"x", 999);
        let after = signer.sign("a", "1", b"x", 1_000);
        assert_eq!((before.split(' ').count(), after.split(' ').count()), (2, 1));
        assert!(before.split(' ').all(|signature| signature.starts_with("v1,")));
    }
}
