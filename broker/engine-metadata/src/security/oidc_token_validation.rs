//! Validates OpenID Connect (OIDC) tokens against the issuer's keys, and extracts the user, roles and expiry
//! time. Performs no I/O.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::acl::{ADMIN_ROLE, ROLE_PREFIX, UNKNOWN_ROLES, is_valid_role_name, is_valid_user_name};
use super::jws::{PublicJwk, parse_jwks};

const MALFORMED_ROLES: &str = "the roles claim is not a list of strings";
/// Allowed clock skew between the issuer and the brokers, in seconds.
const MAX_CLOCK_SKEW_S: i64 = 60;

/// Defines which OIDC tokens are accepted and which claims are read from them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct OidcIssuerConfig {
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
pub struct OidcIssuer {
    config: OidcIssuerConfig,
    keys: Vec<PublicJwk>,
}

/// The identity extracted from a valid token.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TokenIdentity {
    /// The user name.
    pub user: String,
    /// The user's roles, prefixed with `role:`.
    pub roles: Vec<String>,
    /// Expiry time, including the allowed clock skew, as Unix time in milliseconds.
    pub expires_ms: i64,
    /// A readable name for the user of a single sign-on. It grants nothing, because users can often choose it.
    pub display_name: Option<String>,
    /// Why `roles` may differ from the roles that the issuer of an access token meant.
    pub roles_warning: Option<&'static str>,
}

/// The reason why a token was rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// The signing key is not in the JWKS. The issuer may have rotated its keys.
    #[error("the token is signed with a key that is not in the issuer's JWKS")]
    UnknownKey,
    /// The token has expired.
    #[error("the token has expired")]
    Expired,
    /// The token refers to another source for this roles claim.
    #[error(
        "the identity provider left the claim {0:?} out of the token, usually because the user has too many groups"
    )]
    RolesOmitted(String),
    /// The token is malformed or fails validation.
    #[error("invalid token: {0}")]
    Invalid(String),
}

/// True if `text` has the three dot-separated parts of a JWT.
#[must_use]
pub fn looks_like_jwt(text: &str) -> bool {
    text.split('.').count() == 3
}

fn invalid_token(reason: impl Into<String>) -> TokenError {
    TokenError::Invalid(reason.into())
}

/// The JOSE header of a JWT.
#[derive(Deserialize)]
struct JwtHeader {
    alg: String,
    kid: Option<String>,
    typ: Option<String>,
    /// Critical extensions. None are supported, so a token that has this field is rejected.
    crit: Option<Value>,
}

fn decode_part<T: DeserializeOwned>(part: &str) -> Option<T> {
    serde_json::from_slice(&BASE64.decode(part).ok()?).ok()
}

impl OidcIssuer {
    /// Creates an issuer from its configuration and its JWKS document.
    ///
    /// # Errors
    /// Fails if `jwks` is not a valid JWKS document.
    pub fn new(config: OidcIssuerConfig, jwks: &str) -> Result<Self, serde_json::Error> {
        Ok(Self { config, keys: parse_jwks(jwks)? })
    }

    /// Validates a client's token and returns the identity in it. A roles claim that is a string is split at
    /// whitespace, like the `scope` claim. If the token omits its roles or they are not strings, the deny ACLs of
    /// all roles apply to it.
    ///
    /// # Errors
    /// A [`TokenError`] that says why the token was rejected.
    pub fn validate(&self, token: &str, now_ms: i64) -> Result<TokenIdentity, TokenError> {
        let (identity, claims) = self.verify(token, now_ms)?;
        let claim = self.find_roles_claim(&claims);
        let (names, warning) = match claim {
            Some(Value::String(text)) => {
                let names: Vec<&str> = text.split_whitespace().collect();
                let warning = (names.len() > 1)
                    .then_some("the roles claim is a string, so each of its words is a role");
                (names, warning)
            }
            claim => (list_strings(claim), None),
        };
        let omitted = self.omits_roles(&claims).then_some("the issuer left the roles out of the token");
        let unknown = omitted.or((!has_only_strings(claim)).then_some(MALFORMED_ROLES));
        let mut roles = self.map_roles(names);
        roles.extend(unknown.map(|_| UNKNOWN_ROLES.to_owned()));
        Ok(TokenIdentity { roles, roles_warning: unknown.or(warning), ..identity })
    }

    /// Validates the ID token of a single sign-on. A roles claim that is a string is one role.
    ///
    /// # Errors
    /// As [`Self::validate`]. Also fails if the token omits the roles, which would bypass their deny ACLs.
    pub fn validate_for_sso(&self, token: &str, now_ms: i64) -> Result<TokenIdentity, TokenError> {
        let (identity, claims) = self.verify(token, now_ms)?;
        if self.omits_roles(&claims) {
            return Err(TokenError::RolesOmitted(self.config.roles_claim.clone()));
        }
        let claim = self.find_roles_claim(&claims);
        if !has_only_strings(claim) {
            return Err(invalid_token(MALFORMED_ROLES));
        }
        let mut names = list_strings(claim);
        names.retain(|name| is_valid_role_name(name));
        let display_name = ["preferred_username", "email", "name"]
            .into_iter()
            .find_map(|claim| claims.get(claim)?.as_str().filter(|name| is_valid_user_name(name)))
            .filter(|name| *name != identity.user)
            .map(str::to_owned);
        Ok(TokenIdentity { roles: self.map_roles(names), display_name, ..identity })
    }

    /// Verifies a token. Returns its user and expiry time, and all of its claims.
    fn verify(&self, token: &str, now_ms: i64) -> Result<(TokenIdentity, Value), TokenError> {
        let (signing_input, signature) = token.rsplit_once('.').unwrap_or_default();
        let (header, claims) = signing_input.split_once('.').unwrap_or_default();
        let header: JwtHeader =
            decode_part(header).ok_or_else(|| invalid_token("the header is malformed"))?;
        if header.crit.is_some() {
            return Err(invalid_token("the header contains unsupported critical extensions (`crit`)"));
        }
        let signature = BASE64.decode(signature).map_err(|_| invalid_token("the signature is malformed"))?;
        if !self.find_key(header.kid.as_deref())?.verify(&header.alg, signing_input.as_bytes(), &signature) {
            return Err(invalid_token("signature verification failed"));
        }
        let claims: Value = decode_part(claims).ok_or_else(|| invalid_token("the claims are malformed"))?;
        if claims.get("iss").and_then(Value::as_str) != Some(self.config.issuer.as_str()) {
            return Err(invalid_token("the issuer (`iss`) does not match the configured issuer"));
        }
        if !has_audience(&claims, &self.config.audience) {
            return Err(invalid_token(format!(
                "the audience (`aud`) does not include {:?}",
                self.config.audience
            )));
        }
        self.check_type(header.typ.as_deref().unwrap_or_default(), &claims)?;
        let expires_ms = check_validity_period(&claims, now_ms / 1_000)?;
        let user = claims.get(&self.config.user_claim).and_then(Value::as_str).unwrap_or_default();
        if !is_valid_user_name(user) {
            return Err(invalid_token(format!(
                "the claim {:?} does not contain a valid user name",
                self.config.user_claim
            )));
        }
        Ok((TokenIdentity { user: user.to_owned(), expires_ms, ..TokenIdentity::default() }, claims))
    }

    fn find_key(&self, id: Option<&str>) -> Result<&PublicJwk, TokenError> {
        match (id, self.keys.as_slice()) {
            (Some(id), keys) => {
                keys.iter().find(|key| key.id.as_deref() == Some(id)).ok_or(TokenError::UnknownKey)
            }
            (None, [only]) => Ok(only),
            (None, _) => Err(invalid_token("the header has no key ID (`kid`)")),
        }
    }

    /// Rejects JWTs that are not meant for authentication, because an issuer signs other token types with the
    /// same keys (RFC 8725, section 3.11).
    fn check_type(&self, token_type: &str, claims: &Value) -> Result<(), TokenError> {
        let token_type = token_type.to_ascii_lowercase();
        let token_type = token_type.strip_prefix("application/").unwrap_or(&token_type);
        let is_at_jwt = token_type == "at+jwt";
        let is_other_type = !is_at_jwt && token_type.ends_with("+jwt") || claims.get("events").is_some();
        if is_other_type {
            return Err(invalid_token("this type of JWT cannot be used for authentication"));
        }
        if self.config.require_at_jwt && !is_at_jwt {
            return Err(invalid_token(
                "the token is not marked as an access token: the header lacks \"typ\":\"at+jwt\"",
            ));
        }
        if !is_at_jwt && !self.config.id_tokens && is_id_token(claims) {
            let reason = "this is an ID token, which is meant for the client application";
            return Err(invalid_token(format!("{reason}: send the access token")));
        }
        Ok(())
    }

    fn find_roles_claim<'c>(&self, claims: &'c Value) -> Option<&'c Value> {
        let claim = self.config.roles_claim.as_str();
        if claim.is_empty() {
            return None;
        }
        // Try the literal name first, because Auth0 names custom claims with URLs, which contain dots.
        claims.get(claim).or_else(|| {
            let mut path = claim.split('.').filter(|name| !name.is_empty());
            path.try_fold(claims, |found, name| found.get(name))
        })
    }

    /// True if the roles are in an aggregated or distributed claim (OpenID Connect Core, section 5.6.2).
    fn omits_roles(&self, claims: &Value) -> bool {
        let claim = self.config.roles_claim.as_str();
        let is_listed = |name: &str| claims.get("_claim_names").is_some_and(|all| all.get(name).is_some());
        claim.split('.').find(|name| !name.is_empty()).is_some_and(|root| is_listed(claim) || is_listed(root))
    }

    /// Converts the issuer's role names to principals.
    fn map_roles(&self, names: Vec<&str>) -> Vec<String> {
        let is_admin = names.iter().any(|name| !name.is_empty() && *name == self.config.admin_role);
        // Ignore the issuer's own `admin` role, which often refers to a different application.
        let others = names.into_iter().filter(|name| *name != ADMIN_ROLE);
        others.chain(is_admin.then_some(ADMIN_ROLE)).map(|name| format!("{ROLE_PREFIX}{name}")).collect()
    }
}

fn has_only_strings(claim: Option<&Value>) -> bool {
    match claim {
        Some(Value::Array(all)) => all.iter().all(Value::is_string),
        other => other.is_none_or(|value| value.is_string() || value.is_null()),
    }
}

/// The strings in a claim that is an array or a single string.
fn list_strings(claim: Option<&Value>) -> Vec<&str> {
    match claim {
        Some(Value::Array(all)) => all.iter().filter_map(Value::as_str).collect(),
        other => other.and_then(Value::as_str).into_iter().collect(),
    }
}

/// True if the token was issued for `audience`.
fn has_audience(claims: &Value, audience: &str) -> bool {
    match claims.get("aud") {
        Some(Value::Array(all)) => all.iter().any(|aud| aud == audience),
        Some(aud) => aud == audience,
        // Amazon Cognito access tokens have no `aud` claim and name only the client ID.
        None => {
            let claim_equals =
                |claim: &str, value: &str| claims.get(claim).is_some_and(|found| found == value);
            claim_equals("token_use", "access") && claim_equals("client_id", audience)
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
fn check_validity_period(claims: &Value, now_s: i64) -> Result<i64, TokenError> {
    let time = |name: &str| claims.get(name).and_then(parse_seconds);
    let expires_s = time("exp")
        .ok_or_else(|| invalid_token("the expiry time (`exp`) is missing or malformed"))?
        .saturating_add(MAX_CLOCK_SKEW_S);
    if expires_s <= now_s {
        return Err(TokenError::Expired);
    }
    if time("nbf").is_some_and(|not_before_s| not_before_s > now_s.saturating_add(MAX_CLOCK_SKEW_S)) {
        return Err(invalid_token("the token is not valid yet (`nbf` is in the future)"));
    }
    Ok(expires_s.saturating_mul(1_000))
}

/// Parses a timestamp in seconds. Some issuers include a fractional part.
#[expect(clippy::cast_possible_truncation, reason = "out-of-range timestamps saturate, which is acceptable")]
fn parse_seconds(value: &Value) -> Option<i64> {
    value.as_i64().or_else(|| value.as_f64().map(|seconds| seconds as i64))
}

#[cfg(test)]
mod tests {
    use jsonwebtoken::jwk::Jwk;
    use jsonwebtoken::{Algorithm, EncodingKey, Header, encode};
    use serde_json::json;

    use super::*;

    const NOW_MS: i64 = 1_800_000_000_000;

    struct TestJwtSigner {
        key: EncodingKey,
        jwk: Value,
    }

    fn signer(id: &str) -> TestJwtSigner {
        let pair = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let key = EncodingKey::from_ec_der(&pair.serialize_der());
        let mut jwk = serde_json::to_value(Jwk::from_encoding_key(&key, Algorithm::ES256).unwrap()).unwrap();
        jwk["kid"] = json!(id);
        TestJwtSigner { key, jwk }
    }

    fn issuer(signers: &[&TestJwtSigner]) -> OidcIssuer {
        issuer_with(signers, |_| {})
    }

    fn issuer_with(signers: &[&TestJwtSigner], change: impl Fn(&mut OidcIssuerConfig)) -> OidcIssuer {
        let keys: Vec<&Value> = signers.iter().map(|signer| &signer.jwk).collect();
        let mut config = OidcIssuerConfig {
            issuer: "https://login.example".into(),
            audience: "altair".into(),
            user_claim: "sub".into(),
            roles_claim: "realm.roles".into(),
            ..OidcIssuerConfig::default()
        };
        change(&mut config);
        OidcIssuer::new(config, &json!({ "keys": keys }).to_string()).unwrap()
    }

    fn claims() -> Value {
        let now_s = NOW_MS / 1_000;
        json!({
            "iss": "https://login.example", "aud": ["other", "altair"], "sub": "alice", "exp": now_s + 300,
            "realm": { "roles": ["ops", "dev"] },
        })
    }

    fn sign_token(signer: &TestJwtSigner, id: &str, claims: &Value) -> String {
        let header = Header { kid: Some(id.into()), ..Header::new(Algorithm::ES256) };
        encode(&header, claims, &signer.key).unwrap()
    }

    #[test]
    fn valid_token_yields_user_and_roles() {
        let primary = signer("one");
        let result = issuer(&[&primary]).validate(&sign_token(&primary, "one", &claims()), NOW_MS).unwrap();
        let expires_ms = NOW_MS + 360_000;
        assert_eq!(
            result,
            TokenIdentity {
                user: "alice".into(),
                roles: vec!["role:ops".into(), "role:dev".into()],
                expires_ms,
                ..TokenIdentity::default()
            }
        );
    }

    #[test]
    fn roles_claim_name_may_contain_dots() {
        let primary = signer("one");
        let mut claims = claims();
        claims["https://shop.example.com/roles"] = json!(["ops"]);
        let token = sign_token(&primary, "one", &claims);
        let roles = |claim: &str| {
            let issuer = issuer_with(&[&primary], |config| config.roles_claim = claim.into());
            issuer.validate(&token, NOW_MS).unwrap().roles
        };
        assert_eq!(roles("https://shop.example.com/roles"), ["role:ops"]);
        assert_eq!(roles("realm.roles"), ["role:ops", "role:dev"]);
        for claim in ["", "https://shop.example.com/groups", "realm.roles.more"] {
            assert!(roles(claim).is_empty(), "{claim}");
        }
    }

    #[test]
    fn ambiguous_roles_are_reported_for_access_tokens_and_never_guessed_for_sso() {
        let primary = signer("one");
        let issuer = issuer(&[&primary]);
        let validate = |name: &str, value: Value| {
            let mut claims = claims();
            claims[name] = value;
            let token = sign_token(&primary, "one", &claims);
            let access = issuer.validate(&token, NOW_MS).unwrap();
            let sso = issuer.validate_for_sso(&token, NOW_MS).map(|identity| identity.roles.len());
            (access.roles.len(), access.roles_warning.is_some(), sso.ok())
        };
        assert_eq!(validate("realm", json!({ "roles": "Wiki Admins" })), (2, true, Some(1)));
        for roles in [json!({ "ops": {} }), json!([{ "name": "ops" }]), json!([1001])] {
            assert_eq!(validate("realm", json!({ "roles": roles })), (1, true, None));
        }
        assert_eq!(validate("realm", json!({ "roles": "ops" })), (1, false, Some(1)));
        assert_eq!(validate("_claim_names", json!({ "realm": "src1" })), (3, true, None));
        assert_eq!(validate("_claim_names", json!({ "address": "src1" })), (2, false, Some(2)));
    }

    #[test]
    fn invalid_tokens_are_rejected() {
        let (primary, foreign) = (signer("one"), signer("two"));
        let issuer = issuer(&[&primary]);
        let with_claim = |name: &str, value: Value| {
            let mut claims = claims();
            claims[name] = value;
            issuer.validate(&sign_token(&primary, "one", &claims), NOW_MS)
        };
        assert!(with_claim("jti", json!("7")).is_ok());
        let now_s = NOW_MS / 1_000;
        assert_eq!(with_claim("exp", json!(now_s - 61)), Err(TokenError::Expired));
        assert!(with_claim("exp", json!(now_s - 59)).is_ok(), "within the allowed clock skew");
        let invalid_claims = [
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
        for (name, value) in invalid_claims {
            let result = with_claim(name, value.clone());
            assert!(matches!(result, Err(TokenError::Invalid(_))), "{name} {value}: {result:?}");
        }
        // Signed with a foreign key, under an unknown and under a known key ID.
        assert_eq!(
            issuer.validate(&sign_token(&foreign, "two", &claims()), NOW_MS),
            Err(TokenError::UnknownKey)
        );
        assert!(issuer.validate(&sign_token(&foreign, "one", &claims()), NOW_MS).is_err());
        // Signature removed, `alg: none`, HMAC with the public key as the secret, and malformed tokens.
        let token = sign_token(&primary, "one", &claims());
        let (encoded_header, rest) = token.split_once('.').unwrap();
        let body = rest.split_once('.').unwrap().0;
        let none = "eyJhbGciOiJub25lIn0";
        let shared = Header { kid: Some("one".into()), ..Header::new(Algorithm::HS256) };
        let public = EncodingKey::from_secret(primary.jwk["x"].as_str().unwrap().as_bytes()).unwrap();
        let shared = encode(&shared, &claims(), &public).unwrap();
        for forged in [
            format!("{encoded_header}.{body}."),
            format!("{none}.{body}."),
            shared,
            "a.b.c".into(),
            "..".into(),
        ] {
            assert!(matches!(issuer.validate(&forged, NOW_MS), Err(TokenError::Invalid(_))), "{forged}");
        }
    }

    #[test]
    fn issuer_role_grants_admin_only_if_configured() {
        let primary = signer("one");
        let mut claims = claims();
        claims["realm"]["roles"] = json!(["admin", "ops", "altair-admins"]);
        let token = sign_token(&primary, "one", &claims);
        let roles = |admin_role: &str| {
            let issuer = issuer_with(&[&primary], |config| config.admin_role = admin_role.into());
            issuer.validate(&token, NOW_MS).unwrap().roles
        };
        assert_eq!(roles(""), ["role:ops", "role:altair-admins"]);
        assert_eq!(roles("admin"), ["role:ops", "role:altair-admins", "role:admin"]);
        assert_eq!(roles("altair-admins"), roles("admin"));
        assert_eq!(roles("nobody"), roles(""));
    }

    #[test]
    fn only_access_tokens_are_accepted_by_default() {
        let primary = signer("one");
        let is_accepted = |typ: Option<&str>, extra_claims: Value| {
            let mut claims = claims();
            claims.as_object_mut().unwrap().extend(extra_claims.as_object().unwrap().clone());
            let header = Header {
                kid: Some("one".into()),
                typ: typ.map(str::to_owned),
                ..Header::new(Algorithm::ES256)
            };
            let token = encode(&header, &claims, &primary.key).unwrap();
            [(false, false), (false, true), (true, false)].map(|(id_tokens, require_at_jwt)| {
                let issuer = issuer_with(&[&primary], |config| {
                    (config.id_tokens, config.require_at_jwt) = (id_tokens, require_at_jwt);
                });
                issuer.validate(&token, NOW_MS).is_ok()
            })
        };
        let (access, at_jwt, id, never) =
            ([true, false, true], [true, true, true], [false, false, true], [false; 3]);
        for (typ, extra_claims, expected) in [
            (Some("JWT"), json!({}), access),
            (None, json!({}), access),
            (Some("at+jwt"), json!({}), at_jwt),
            (Some("application/AT+JWT"), json!({ "nonce": "7" }), at_jwt),
            // Keycloak copies the nonce into its access tokens, but marks them with a `typ` claim.
            (Some("JWT"), json!({ "typ": "Bearer", "nonce": "7" }), access),
            (Some("JWT"), json!({ "typ": "ID" }), id),
            (Some("JWT"), json!({ "token_use": "id" }), id),
            (Some("JWT"), json!({ "at_hash": "x" }), id),
            (Some("JWT"), json!({ "nonce": "7" }), id),
            (Some("logout+jwt"), json!({}), never),
            (Some("JWT"), json!({ "events": {} }), never),
        ] {
            assert_eq!(is_accepted(typ, extra_claims.clone()), expected, "{typ:?} {extra_claims}");
        }
    }

    #[test]
    fn cognito_token_without_audience_is_matched_by_client_id() {
        let primary = signer("one");
        let is_accepted = |token_use: &str, client: &str| {
            let mut claims = claims();
            claims.as_object_mut().unwrap().remove("aud");
            claims["token_use"] = json!(token_use);
            claims["client_id"] = json!(client);
            issuer(&[&primary]).validate(&sign_token(&primary, "one", &claims), NOW_MS).is_ok()
        };
        assert!(is_accepted("access", "altair"));
        assert!(
            !is_accepted("access", "other") && !is_accepted("id", "altair") && !is_accepted("", "altair")
        );
    }
}
