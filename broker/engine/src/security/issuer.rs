//! Validates OpenID Connect (OIDC) tokens against the issuer's keys, and extracts the user, roles and expiry
//! time. Performs no I/O.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::rule::{ADMIN, ROLE, is_user};
use super::signature::{PublicKey, keys};

/// Allowed clock skew between the issuer and the brokers, in seconds.
const SKEW_S: i64 = 60;

/// Defines which OIDC tokens are accepted and which claims are read from them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct IssuerConfig {
    /// The issuer URL, which must equal the `iss` claim.
    pub issuer: String,
    /// The audience that tokens must be issued for.
    pub audience: String,
    /// Whether ID tokens are accepted in addition to access tokens.
    pub id_tokens: bool,
    /// Whether to accept only tokens with the type `at+jwt` (RFC 9068).
    pub require_at_jwt: bool,
    /// The claim that contains the user name.
    pub user_claim: String,
    /// The claim that lists roles, as a literal name or a dot-separated path. Empty if roles are not read.
    pub roles_claim: String,
    /// The role in that claim that maps to the cluster's `admin` role. Empty if there is none.
    pub admin_role: String,
}

/// An OIDC issuer and its current signing keys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Issuer {
    config: IssuerConfig,
    keys: Vec<PublicKey>,
}

/// The identity extracted from a valid token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Bearer {
    /// The user name.
    pub user: String,
    /// The user's roles, prefixed with `role:`.
    pub roles: Vec<String>,
    /// Expiry time, including the allowed clock skew, as Unix time in milliseconds.
    pub until_ms: i64,
}

/// The reason why a token was rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NoToken {
    /// The signing key is not in the JWKS. The issuer may have rotated its keys.
    #[error("the token is signed with a key that is not in the issuer's JWKS")]
    UnknownKey,
    /// The token has expired.
    #[error("the token has expired")]
    Ended,
    /// The token is malformed or fails validation.
    #[error("invalid token: {0}")]
    Wrong(String),
}

/// True if `text` has the three dot-separated parts of a JWT.
#[must_use]
pub fn is_token(text: &str) -> bool {
    text.split('.').count() == 3
}

fn wrong(why: impl Into<String>) -> NoToken {
    NoToken::Wrong(why.into())
}

/// The JOSE header of a JWT.
#[derive(Deserialize)]
struct Head {
    alg: String,
    kid: Option<String>,
    typ: Option<String>,
    /// Critical extensions. None are supported, so a token that has this field is rejected.
    crit: Option<Value>,
}

fn read<T: DeserializeOwned>(part: &str) -> Option<T> {
    serde_json::from_slice(&BASE64.decode(part).ok()?).ok()
}

impl Issuer {
    /// Creates an issuer from its configuration and its JWKS document.
    ///
    /// # Errors
    /// Fails if `jwks` is not a valid JWKS document.
    pub fn new(config: IssuerConfig, shown: &str) -> Result<Self, serde_json::Error> {
        Ok(Self { config, keys: keys(shown)? })
    }

    /// Validates a token and returns the identity in it.
    ///
    /// # Errors
    /// A [`TokenError`] that says why the token was rejected.
    pub fn read(&self, token: &str, now_ms: i64) -> Result<Bearer, NoToken> {
        let (signed, signature) = token.rsplit_once('.').unwrap_or_default();
        let (head, claims) = signed.split_once('.').unwrap_or_default();
        let head: Head = read(head).ok_or_else(|| wrong("the header is malformed"))?;
        if head.crit.is_some() {
            return Err(wrong("the header contains unsupported critical extensions (`crit`)"));
        }
        let signature = BASE64.decode(signature).map_err(|_| wrong("the signature is malformed"))?;
        if !self.key(head.kid.as_deref())?.signed(&head.alg, signed.as_bytes(), &signature) {
            return Err(wrong("signature verification failed"));
        }
        let claims: Value = read(claims).ok_or_else(|| wrong("the claims are malformed"))?;
        if claims.get("iss").and_then(Value::as_str) != Some(self.config.issuer.as_str()) {
            return Err(wrong("the issuer (`iss`) does not match the configured issuer"));
        }
        if !is_for(&claims, &self.config.audience) {
            return Err(wrong(format!("the audience (`aud`) does not include {:?}", self.config.audience)));
        }
        self.check_type(head.typ.as_deref().unwrap_or_default(), &claims)?;
        let until_ms = check_time(&claims, now_ms / 1_000)?;
        let user = claims.get(&self.config.user_claim).and_then(Value::as_str).unwrap_or_default();
        if !is_user(user) {
            return Err(wrong(format!(
                "the claim {:?} does not contain a valid user name",
                self.config.user_claim
            )));
        }
        Ok(Bearer { user: user.to_owned(), roles: self.roles(&claims), until_ms })
    }

    fn key(&self, id: Option<&str>) -> Result<&PublicKey, NoToken> {
        match (id, self.keys.as_slice()) {
            (Some(id), keys) => {
                keys.iter().find(|key| key.id.as_deref() == Some(id)).ok_or(NoToken::UnknownKey)
            }
            (None, [only]) => Ok(only),
            (None, _) => Err(wrong("the header has no key ID (`kid`)")),
        }
    }

    /// Rejects JWTs that are not meant for authentication, because an issuer signs other token types with the
    /// same keys (RFC 8725, section 3.11).
    fn check_type(&self, named: &str, claims: &Value) -> Result<(), NoToken> {
        let named = named.to_ascii_lowercase();
        let named = named.strip_prefix("application/").unwrap_or(&named);
        let is_named = named == "at+jwt";
        let is_of_another_kind = !is_named && named.ends_with("+jwt") || claims.get("events").is_some();
        if is_of_another_kind {
            return Err(wrong("this type of JWT cannot be used for authentication"));
        }
        if self.config.require_at_jwt && !is_named {
            return Err(wrong(
                "the token is not marked as an access token: the header lacks \"typ\":\"at+jwt\"",
            ));
        }
        if !is_named && !self.config.id_tokens && is_id_token(claims) {
            let why = "this is an ID token, which is meant for the client application";
            return Err(wrong(format!("{why}: send the access token")));
        }
        Ok(())
    }

    fn roles(&self, claims: &Value) -> Vec<String> {
        let claim = self.config.roles_claim.as_str();
        if claim.is_empty() {
            return Vec::new();
        }
        // Try the literal name first, because Auth0 names custom claims with URLs, which contain dots.
        let found = claims.get(claim).or_else(|| {
            let mut path = claim.split('.').filter(|name| !name.is_empty());
            path.try_fold(claims, |found, name| found.get(name))
        });
        let names: Vec<&str> = match found {
            Some(Value::Array(names)) => names.iter().filter_map(Value::as_str).collect(),
            Some(Value::String(names)) => names.split_whitespace().collect(),
            _ => Vec::new(),
        };
        let administers = names.iter().any(|name| !name.is_empty() && *name == self.config.admin_role);
        // Ignore the issuer's own `admin` role, which often refers to a different application.
        let others = names.into_iter().filter(|name| *name != ADMIN);
        others.chain(administers.then_some(ADMIN)).map(|name| format!("{ROLE}{name}")).collect()
    }
}

/// True if the token was issued for `audience`.
fn is_for(claims: &Value, audience: &str) -> bool {
    match claims.get("aud") {
        Some(Value::Array(all)) => all.iter().any(|one| one == audience),
        Some(one) => one == audience,
        // Amazon Cognito access tokens have no `aud` claim and name only the client ID.
        None => {
            let is = |claim: &str, value: &str| claims.get(claim).is_some_and(|found| found == value);
            is("token_use", "access") && is("client_id", audience)
        }
    }
}

/// Detects ID tokens heuristically, because they have no standard marker. Uses the issuer's type claim if
/// there is one, and otherwise looks for claims specific to ID tokens.
fn is_id_token(claims: &Value) -> bool {
    let text = |name: &str| claims.get(name).and_then(Value::as_str).unwrap_or_default().to_ascii_lowercase();
    match (text("token_use").as_str(), text("typ").as_str()) {
        ("access", _) | (_, "bearer" | "dpop") => false,
        ("id", _) | (_, "id") => true,
        _ => ["nonce", "at_hash", "c_hash"].into_iter().any(|name| claims.get(name).is_some()),
    }
}

/// Checks the `exp` and `nbf` claims, and returns the expiry time in milliseconds.
fn check_time(claims: &Value, now_s: i64) -> Result<i64, NoToken> {
    let time = |name: &str| claims.get(name).and_then(seconds);
    let until_s = time("exp")
        .ok_or_else(|| wrong("the expiry time (`exp`) is missing or malformed"))?
        .saturating_add(SKEW_S);
    if until_s <= now_s {
        return Err(NoToken::Ended);
    }
    if time("nbf").is_some_and(|from_s| from_s > now_s.saturating_add(SKEW_S)) {
        return Err(wrong("the token is not valid yet (`nbf` is in the future)"));
    }
    Ok(until_s.saturating_mul(1_000))
}

/// Parses a timestamp in seconds. Some issuers include a fractional part.
#[expect(clippy::cast_possible_truncation, reason = "out-of-range timestamps saturate, which is acceptable")]
fn seconds(value: &Value) -> Option<i64> {
    value.as_i64().or_else(|| value.as_f64().map(|seconds| seconds as i64))
}

#[cfg(test)]
mod tests {
    use jsonwebtoken::jwk::Jwk;
    use jsonwebtoken::{Algorithm, EncodingKey, Header, encode};
    use serde_json::json;

    use super::*;

    const NOW_MS: i64 = 1_800_000_000_000;

    struct Signer {
        key: EncodingKey,
        shown: Value,
    }

    fn signer(id: &str) -> Signer {
        let pair = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let key = EncodingKey::from_ec_der(&pair.serialize_der());
        let mut shown =
            serde_json::to_value(Jwk::from_encoding_key(&key, Algorithm::ES256).unwrap()).unwrap();
        shown["kid"] = json!(id);
        Signer { key, shown }
    }

    fn issuer(signers: &[&Signer]) -> Issuer {
        issuer_with(signers, |_| {})
    }

    fn issuer_with(signers: &[&Signer], change: impl Fn(&mut IssuerConfig)) -> Issuer {
        let keys: Vec<&Value> = signers.iter().map(|signer| &signer.shown).collect();
        let mut config = IssuerConfig {
            issuer: "https://login.example".into(),
            audience: "altair".into(),
            user_claim: "sub".into(),
            roles_claim: "realm.roles".into(),
            ..IssuerConfig::default()
        };
        change(&mut config);
        Issuer::new(config, &json!({ "keys": keys }).to_string()).unwrap()
    }

    fn claims() -> Value {
        let now_s = NOW_MS / 1_000;
        json!({
            "iss": "https://login.example", "aud": ["other", "altair"], "sub": "alice", "exp": now_s + 300,
            "realm": { "roles": ["ops", "dev"] },
        })
    }

    fn signed(signer: &Signer, id: &str, claims: &Value) -> String {
        let header = Header { kid: Some(id.into()), ..Header::new(Algorithm::ES256) };
        encode(&header, claims, &signer.key).unwrap()
    }

    #[test]
    fn a_token_of_the_issuer_names_a_user_and_its_roles() {
        let one = signer("one");
        let found = issuer(&[&one]).read(&signed(&one, "one", &claims()), NOW_MS).unwrap();
        let until_ms = NOW_MS + 360_000;
        assert_eq!(
            found,
            Bearer { user: "alice".into(), roles: vec!["role:ops".into(), "role:dev".into()], until_ms }
        );
    }

    #[test]
    fn the_claim_with_the_roles_may_have_dots_in_its_name() {
        let one = signer("one");
        let mut claims = claims();
        claims["https://shop.example.com/roles"] = json!(["ops"]);
        let token = signed(&one, "one", &claims);
        let roles = |claim: &str| {
            let issuer = issuer_with(&[&one], |config| config.roles_claim = claim.into());
            issuer.read(&token, NOW_MS).unwrap().roles
        };
        assert_eq!(roles("https://shop.example.com/roles"), ["role:ops"]);
        assert_eq!(roles("realm.roles"), ["role:ops", "role:dev"]);
        for claim in ["", "https://shop.example.com/groups", "realm.roles.more"] {
            assert!(roles(claim).is_empty(), "{claim}");
        }
    }

    #[test]
    fn whatever_is_not_quite_right_is_refused() {
        let (one, two) = (signer("one"), signer("two"));
        let issuer = issuer(&[&one]);
        let with = |name: &str, value: Value| {
            let mut claims = claims();
            claims[name] = value;
            issuer.read(&signed(&one, "one", &claims), NOW_MS)
        };
        assert!(with("jti", json!("7")).is_ok());
        let now_s = NOW_MS / 1_000;
        assert_eq!(with("exp", json!(now_s - 61)), Err(NoToken::Ended));
        assert!(with("exp", json!(now_s - 59)).is_ok(), "within the allowed clock skew");
        let refused = [
            ("iss", json!("https://login.example.evil")),
            ("aud", json!("other")),
            ("aud", Value::Null),
            ("exp", Value::Null),
            ("nbf", json!(now_s + 120)),
            ("sub", json!("")),
            ("sub", json!("role:admin")),
            ("sub", json!("*")),
            ("sub", json!(7)),
        ];
        for (name, value) in refused {
            let found = with(name, value.clone());
            assert!(matches!(found, Err(NoToken::Wrong(_))), "{name} {value}: {found:?}");
        }
        // Signed with a foreign key, under an unknown and under a known key ID.
        assert_eq!(issuer.read(&signed(&two, "two", &claims()), NOW_MS), Err(NoToken::UnknownKey));
        assert!(issuer.read(&signed(&two, "one", &claims()), NOW_MS).is_err());
        // Signature removed, `alg: none`, HMAC with the public key as the secret, and malformed tokens.
        let token = signed(&one, "one", &claims());
        let (head, rest) = token.split_once('.').unwrap();
        let body = rest.split_once('.').unwrap().0;
        let none = "eyJhbGciOiJub25lIn0";
        let shared = Header { kid: Some("one".into()), ..Header::new(Algorithm::HS256) };
        let public = EncodingKey::from_secret(one.shown["x"].as_str().unwrap().as_bytes()).unwrap();
        let shared = encode(&shared, &claims(), &public).unwrap();
        for wrong in
            [format!("{head}.{body}."), format!("{none}.{body}."), shared, "a.b.c".into(), "..".into()]
        {
            assert!(matches!(issuer.read(&wrong, NOW_MS), Err(NoToken::Wrong(_))), "{wrong}");
        }
    }

    #[test]
    fn the_issuers_own_administrators_administer_the_cluster_only_by_a_setting() {
        let one = signer("one");
        let mut claims = claims();
        claims["realm"]["roles"] = json!(["admin", "ops", "altair-admins"]);
        let token = signed(&one, "one", &claims);
        let roles = |admin_role: &str| {
            let issuer = issuer_with(&[&one], |config| config.admin_role = admin_role.into());
            issuer.read(&token, NOW_MS).unwrap().roles
        };
        assert_eq!(roles(""), ["role:ops", "role:altair-admins"]);
        assert_eq!(roles("admin"), ["role:ops", "role:altair-admins", "role:admin"]);
        assert_eq!(roles("altair-admins"), roles("admin"));
        assert_eq!(roles("nobody"), roles(""));
    }

    #[test]
    fn only_access_tokens_are_logins() {
        let one = signer("one");
        let taken = |typ: Option<&str>, more: Value| {
            let mut claims = claims();
            claims.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
            let header = Header {
                kid: Some("one".into()),
                typ: typ.map(str::to_owned),
                ..Header::new(Algorithm::ES256)
            };
            let token = encode(&header, &claims, &one.key).unwrap();
            [(false, false), (false, true), (true, false)].map(|(id_tokens, require_at_jwt)| {
                let issuer = issuer_with(&[&one], |config| {
                    (config.id_tokens, config.require_at_jwt) = (id_tokens, require_at_jwt);
                });
                issuer.read(&token, NOW_MS).is_ok()
            })
        };
        let (access, named, id, never) =
            ([true, false, true], [true, true, true], [false, false, true], [false; 3]);
        for (typ, more, expected) in [
            (Some("JWT"), json!({}), access),
            (None, json!({}), access),
            (Some("at+jwt"), json!({}), named),
            (Some("application/AT+JWT"), json!({ "nonce": "7" }), named),
            // Keycloak copies the nonce into its access tokens, but marks them with a `typ` claim.
            (Some("JWT"), json!({ "typ": "Bearer", "nonce": "7" }), access),
            (Some("JWT"), json!({ "typ": "ID" }), id),
            (Some("JWT"), json!({ "token_use": "id" }), id),
            (Some("JWT"), json!({ "at_hash": "x" }), id),
            (Some("JWT"), json!({ "nonce": "7" }), id),
            (Some("logout+jwt"), json!({}), never),
            (Some("JWT"), json!({ "events": {} }), never),
        ] {
            assert_eq!(taken(typ, more.clone()), expected, "{typ:?} {more}");
        }
    }

    #[test]
    fn a_token_without_an_audience_names_its_program_as_that_of_cognito_does() {
        let one = signer("one");
        let taken = |token_use: &str, client: &str| {
            let mut claims = claims();
            claims.as_object_mut().unwrap().remove("aud");
            claims["token_use"] = json!(token_use);
            claims["client_id"] = json!(client);
            issuer(&[&one]).read(&signed(&one, "one", &claims), NOW_MS).is_ok()
        };
        assert!(taken("access", "altair"));
        assert!(!taken("access", "other") && !taken("id", "altair") && !taken("", "altair"));
    }
}
