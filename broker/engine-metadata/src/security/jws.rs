//! Verifies JSON Web Signatures (RFC 7515) with the public keys in an issuer's JWKS (RFC 7517). Performs no
//! I/O.

use aws_lc_rs::signature::{self, EcdsaVerificationAlgorithm, RsaParameters, RsaPublicKeyComponents};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use serde::Deserialize;
use serde_json::Value;

/// A public JSON Web Key. The fields that are present depend on the key type.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub(super) struct PublicJwk {
    #[serde(rename = "kid")]
    pub(super) id: Option<String>,
    #[serde(rename = "kty")]
    key_type: String,
    #[serde(rename = "use")]
    purpose: Option<String>,
    #[serde(rename = "crv")]
    curve: String,
    n: String,
    e: String,
    x: String,
    y: String,
}

/// Parses the signing keys in a JWKS document. Keys that cannot be parsed are skipped, so that the others
/// remain usable.
pub(super) fn parse_jwks(text: &str) -> Result<Vec<PublicJwk>, serde_json::Error> {
    #[derive(Deserialize)]
    struct JwksDocument {
        keys: Vec<Value>,
    }
    let document: JwksDocument = serde_json::from_str(text)?;
    let parsed = document.keys.into_iter().filter_map(|key| serde_json::from_value::<PublicJwk>(key).ok());
    Ok(parsed.filter(|key| key.purpose.as_deref().is_none_or(|purpose| purpose == "sig")).collect())
}

fn rsa_parameters(algorithm: &str) -> Option<&'static RsaParameters> {
    Some(match algorithm {
        "RS256" => &signature::RSA_PKCS1_2048_8192_SHA256,
        "RS384" => &signature::RSA_PKCS1_2048_8192_SHA384,
        "RS512" => &signature::RSA_PKCS1_2048_8192_SHA512,
        "PS256" => &signature::RSA_PSS_2048_8192_SHA256,
        "PS384" => &signature::RSA_PSS_2048_8192_SHA384,
        "PS512" => &signature::RSA_PSS_2048_8192_SHA512,
        _ => return None,
    })
}

fn ecdsa_parameters(algorithm: &str) -> Option<(&'static str, &'static EcdsaVerificationAlgorithm)> {
    Some(match algorithm {
        "ES256" => ("P-256", &signature::ECDSA_P256_SHA256_FIXED),
        "ES384" => ("P-384", &signature::ECDSA_P384_SHA384_FIXED),
        "ES512" => ("P-521", &signature::ECDSA_P521_SHA512_FIXED),
        _ => return None,
    })
}

impl PublicJwk {
    /// True if `signature` is valid for this key. The algorithm comes from the untrusted token, so it must
    /// match the key type. This prevents using the public key as an HMAC secret.
    pub(super) fn verify(&self, algorithm: &str, message: &[u8], signature: &[u8]) -> bool {
        let decode = |text: &str| BASE64.decode(text).unwrap_or_default();
        if let Some(parameters) = rsa_parameters(algorithm) {
            let key = RsaPublicKeyComponents { n: decode(&self.n), e: decode(&self.e) };
            return self.key_type == "RSA" && key.verify(parameters, message, signature).is_ok();
        }
        if let Some((curve, algorithm)) = ecdsa_parameters(algorithm) {
            // An uncompressed curve point (SEC 1, section 2.3.3).
            let point = [vec![4], decode(&self.x), decode(&self.y)].concat();
            let key = signature::UnparsedPublicKey::new(algorithm, point);
            return self.key_type == "EC" && self.curve == curve && key.verify(message, signature).is_ok();
        }
        let key = signature::UnparsedPublicKey::new(&signature::ED25519, decode(&self.x));
        // RFC 9864 defines `Ed25519` as the algorithm name for EdDSA with this curve.
        let is_edwards = matches!(algorithm, "EdDSA" | "Ed25519");
        is_edwards
            && self.key_type == "OKP"
            && self.curve == "Ed25519"
            && key.verify(message, signature).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use aws_lc_rs::rand::SystemRandom;
    use aws_lc_rs::signature::{ECDSA_P521_SHA512_FIXED_SIGNING, EcdsaKeyPair, Ed25519KeyPair, KeyPair as _};
    use serde_json::json;

    use super::*;

    fn parse_key(jwk: Value) -> PublicJwk {
        parse_jwks(&json!({ "keys": [{ "kty": 7 }, { "kty": "new" }, jwk] }).to_string())
            .unwrap()
            .pop()
            .unwrap()
    }

    #[test]
    fn p521_and_ed25519_keys_are_supported() {
        let pair = EcdsaKeyPair::generate(&ECDSA_P521_SHA512_FIXED_SIGNING).unwrap();
        let point = pair.public_key().as_ref();
        let (x, y) = (BASE64.encode(&point[1..67]), BASE64.encode(&point[67..]));
        let p521_key = parse_key(json!({ "kty": "EC", "crv": "P-521", "x": x, "y": y }));
        let signature = pair.sign(&SystemRandom::new(), b"text").unwrap();
        assert!(p521_key.verify("ES512", b"text", signature.as_ref()));
        assert!(!p521_key.verify("ES512", b"other", signature.as_ref()));
        for other in ["ES256", "EdDSA", "RS256", "HS256", "none", ""] {
            assert!(!p521_key.verify(other, b"text", signature.as_ref()), "{other}");
        }
        let pair = Ed25519KeyPair::generate().unwrap();
        let jwk = json!({ "kty": "OKP", "crv": "Ed25519", "x": BASE64.encode(pair.public_key().as_ref()) });
        let (ed25519_key, signature) = (parse_key(jwk), pair.sign(b"text"));
        for name in ["EdDSA", "Ed25519"] {
            assert!(ed25519_key.verify(name, b"text", signature.as_ref()), "{name}");
        }
        assert!(!ed25519_key.verify("EdDSA", b"other", signature.as_ref()));
    }

    #[test]
    fn encryption_keys_are_ignored() {
        let document = json!({ "keys": [{ "kty": "RSA", "use": "enc" }, { "kty": "RSA", "use": "sig" }] });
        assert_eq!(parse_jwks(&document.to_string()).unwrap().len(), 1);
    }
}
