//! Session tokens for single sign-on. The user need not be stored in the cluster, so the token contains the
//! roles. It consists of the prefix, the JSON array `[user, expires_ms, roles]`, a dot and an HMAC. The array
//! and the HMAC are in base64url. The HMAC also covers the issuer, so changing the issuer ends all sessions.
//! From feature level 14, the array continues with `issued_ms` and `display_name`.

use aws_lc_rs::constant_time;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use engine::security::{SessionSigningKey, TokenIdentity, session_id};
use serde_json::{Value, json};
use wire::api_error::ApiError;

use crate::access::auth::broker_auth_caches::login_failed;
use crate::access::request_context::{AuthMethod, AuthenticatedUser};

/// The prefix of every token, with the format version.
pub(crate) const PREFIX: &str = "altair_session_sso1_";
/// Maximum size of a login's cookie values. Browsers limit a cookie to 4 KiB, and nginx applies that limit to
/// all response headers together.
pub const MAX_SSO_COOKIE_BYTES: usize = 3_500;

/// Issues a token. Without `issued_ms`, the token has the format that older brokers accept.
pub(crate) fn issue(
    key: &SessionSigningKey,
    issuer: &str,
    identity: &TokenIdentity,
    issued_ms: Option<i64>,
) -> Result<String, ApiError> {
    let encode = |display_name: Option<&str>| {
        let TokenIdentity { user, expires_ms, roles, .. } = identity;
        let fields = match issued_ms {
            Some(issued_ms) => json!([user, expires_ms, roles, issued_ms, display_name]),
            None => json!([user, expires_ms, roles]),
        };
        let payload = BASE64.encode(fields.to_string());
        format!("{PREFIX}{payload}.{}", sign(key, issuer, &payload))
    };
    let mut token = encode(identity.display_name.as_deref());
    if token.len() > MAX_SSO_COOKIE_BYTES {
        token = encode(None);
    }
    // Omitting roles instead would bypass their deny ACLs.
    if token.len() > MAX_SSO_COOKIE_BYTES {
        let message = format!("the user's {} roles do not fit into a session cookie", identity.roles.len());
        return Err(login_failed(&message).hint("configure the provider to send only the roles for Altair"));
    }
    Ok(token)
}

/// Verifies the signature. The caller checks expiry and revocation.
pub(crate) fn verify(key: &SessionSigningKey, issuer: &str, token: &str) -> Option<AuthenticatedUser> {
    let (payload, mac) = token.strip_prefix(PREFIX)?.split_once('.')?;
    constant_time::verify_slices_are_equal(mac.as_bytes(), sign(key, issuer, payload).as_bytes()).ok()?;
    let mut fields: Vec<Value> = serde_json::from_slice(&BASE64.decode(payload).ok()?).ok()?;
    fields.resize(5, Value::Null);
    let (name, expires_ms, roles, issued_ms, display_name) = serde_json::from_value(fields.into()).ok()?;
    let auth_method = AuthMethod::SsoSession { id: session_id(token), issued_ms, display_name };
    Some(AuthenticatedUser { name, auth_method, expires_ms: Some(expires_ms), roles })
}

fn sign(key: &SessionSigningKey, issuer: &str, payload: &str) -> String {
    BASE64.encode(key.mac("sso session", &format!("{issuer}\0{payload}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_has_a_fixed_format_and_cannot_be_altered() {
        let key = SessionSigningKey::new([1; 32]);
        let identity = TokenIdentity {
            user: "ann".into(),
            roles: vec!["role:ops".into()],
            expires_ms: 7,
            ..TokenIdentity::default()
        };
        let token = issue(&key, "a", &identity, None).unwrap();
        assert_eq!(
            token,
            "altair_session_sso1_WyJhbm4iLDcsWyJyb2xlOm9wcyJdXQ.hjvmjM4nEek0eDrrZx3Xs__heu0MSP36eiEi5GCcDqk"
        );
        let user = verify(&key, "a", &token).unwrap();
        assert_eq!((user.name, user.roles, user.expires_ms), (identity.user, identity.roles, Some(7)));
        assert!(verify(&key, "b", &token).is_none());
        for index in 0..token.len() {
            let mut altered = token.clone().into_bytes();
            altered[index] ^= 1;
            assert!(verify(&key, "a", &String::from_utf8(altered).unwrap()).is_none(), "{index}");
        }
    }
}
