//! The console's OpenID Connect client (relying party): discovery, the code exchange, ID token validation and
//! logout URLs.

use std::sync::Arc;
use std::time::Duration;

use api::{SsoCallback, SsoLoginParameters, SsoProvider};
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD as BASE64, URL_SAFE_NO_PAD as URL_BASE64};
use engine::security::{TokenError, TokenIdentity};
use futures::future::{BoxFuture, FutureExt as _};
use http::{HeaderMap, HeaderValue, header};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use serde_json::Value;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use crate::config::{OidcConfig, SsoConfig};
use crate::http_client::HttpClient;
use crate::jwks_refresh::{discovery_url, fetch_jwks};

/// Minimum time between two discovery requests, because any client can start a login.
const MIN_DISCOVERY_INTERVAL: Duration = Duration::from_secs(5);
/// How long a logout waits for the discovery document. The session is already revoked, so the broker closes
/// the connection after as little as 3 seconds.
const LOGOUT_DISCOVERY_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum length of a provider's error text in responses and logs.
const MAX_ERROR_CHARS: usize = 500;
/// Everything but the unreserved characters of RFC 3986.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// The client of the configured identity provider.
pub(crate) struct SsoClient {
    oidc: OidcConfig,
    sso: SsoConfig,
    /// When the last discovery request ended. Locked during a request.
    last_discovery: Mutex<Option<Instant>>,
    cached_metadata: Mutex<Option<Arc<ProviderMetadata>>>,
}

/// The fields of the discovery document that the code flow uses.
#[derive(Deserialize)]
struct ProviderMetadata {
    issuer: String,
    authorization_endpoint: String,
    token_endpoint: String,
    jwks_uri: String,
    end_session_endpoint: Option<String>,
    token_endpoint_auth_methods_supported: Option<Vec<String>>,
    authorization_response_iss_parameter_supported: Option<bool>,
}

impl SsoProvider for SsoClient {
    fn console_url(&self) -> &str {
        &self.sso.console_url
    }

    fn allows_local_users(&self) -> bool {
        self.sso.allow_local_users
    }

    fn session_ttl_ms(&self) -> i64 {
        i64::try_from(self.sso.session_ttl_ms).unwrap_or_default()
    }

    fn authorization_url(&self, login: SsoLoginParameters) -> BoxFuture<'_, Result<String, ApiError>> {
        async move {
            let metadata = self.metadata().await?;
            let query = [
                ("response_type", "code"),
                ("client_id", self.sso.client_id.as_str()),
                ("redirect_uri", self.console_url()),
                ("scope", self.sso.scope.as_str()),
                ("state", login.state.as_str()),
                ("nonce", login.nonce.as_str()),
                ("code_challenge", login.code_challenge.as_str()),
                ("code_challenge_method", "S256"),
            ];
            Ok(append_query(&metadata.authorization_endpoint, &query))
        }
        .boxed()
    }

    fn redeem_code(
        &self,
        callback: SsoCallback,
        login: SsoLoginParameters,
        now_ms: i64,
    ) -> BoxFuture<'_, Result<(TokenIdentity, String), ApiError>> {
        async move {
            let metadata = self.metadata().await?;
            let code = extract_code(callback, &metadata)?;
            let id_token = self.request_id_token(&metadata, &code, &login.code_verifier).await?;
            let mut config = OidcConfig {
                audience: self.sso.client_id.clone(),
                id_tokens: true,
                require_at_jwt: false,
                ..self.oidc.clone()
            };
            if config.jwks_url.is_empty() {
                config.jwks_url.clone_from(&metadata.jwks_uri);
            }
            // Only a valid code gets this far, so every login can afford to fetch the current keys.
            let issuer = fetch_jwks(&config).await.map_err(report_unavailable)?;
            let identity = issuer.validate_for_sso(&id_token, now_ms).map_err(|error| match error {
                TokenError::RolesOmitted(_) => login_failed(error.to_string())
                    .hint("configure the provider to send only the roles for Altair"),
                _ => login_failed(error.to_string()),
            })?;
            if let Some(claim) = find_invalid_claim(&id_token, &self.sso.client_id, &login.nonce) {
                return Err(login_failed(format!("the ID token's `{claim}` claim is missing or wrong")));
            }
            Ok((identity, id_token))
        }
        .boxed()
    }

    fn logout_url(&self, id_token: Option<String>) -> BoxFuture<'_, Option<String>> {
        async move {
            let cached = self.cached_metadata.lock().await.clone();
            let metadata = match cached {
                Some(metadata) => metadata,
                None => timeout(LOGOUT_DISCOVERY_TIMEOUT, self.metadata()).await.ok()?.ok()?,
            };
            let mut query = vec![
                ("client_id", self.sso.client_id.as_str()),
                ("post_logout_redirect_uri", self.console_url()),
            ];
            if let Some(id_token) = &id_token {
                query.push(("id_token_hint", id_token.as_str()));
            }
            Some(append_query(metadata.end_session_endpoint.as_deref()?, &query))
        }
        .boxed()
    }
}

impl SsoClient {
    pub(crate) fn new(oidc: &OidcConfig, sso: &SsoConfig) -> Self {
        Self {
            oidc: oidc.clone(),
            sso: sso.clone(),
            last_discovery: Mutex::default(),
            cached_metadata: Mutex::default(),
        }
    }

    /// Returns the discovery document. If a refresh fails, the previous document remains in use.
    async fn metadata(&self) -> Result<Arc<ProviderMetadata>, ApiError> {
        let mut last_discovery = self.last_discovery.lock().await;
        if last_discovery.is_none_or(|time| time.elapsed() >= MIN_DISCOVERY_INTERVAL) {
            if let Ok(metadata) = self.discover().await {
                *self.cached_metadata.lock().await = Some(Arc::new(metadata));
            }
            *last_discovery = Some(Instant::now());
        }
        self.cached_metadata.lock().await.clone().ok_or_else(provider_unavailable)
    }

    async fn discover(&self) -> Result<ProviderMetadata, ApiError> {
        let (issuer, configured) = (&self.oidc.issuer, &self.sso.discovery_url);
        let url = if configured.is_empty() { discovery_url(issuer) } else { configured.clone() };
        let client = HttpClient::for_url(&url).map_err(report_unavailable)?;
        let body = client.get(&url).await.map_err(report_unavailable)?;
        parse_metadata(&body, issuer, url.starts_with("http://"))
            .map_err(|reason| report_unavailable(format!("invalid discovery document: {reason}")))
    }

    async fn request_id_token(
        &self,
        metadata: &ProviderMetadata,
        code: &str,
        code_verifier: &str,
    ) -> Result<String, ApiError> {
        let client_id = self.sso.client_id.as_str();
        // A Kubernetes Secret often ends with a line break, which RFC 6749 does not allow in a client secret.
        let secret = self.sso.client_secret.reveal().trim_end_matches(['\r', '\n']);
        let mut form = vec![
            ("grant_type", "authorization_code"),
            ("code", code),
            ("redirect_uri", self.console_url()),
            ("code_verifier", code_verifier),
        ];
        let mut headers = HeaderMap::new();
        let methods = metadata.token_endpoint_auth_methods_supported.as_ref();
        if secret.is_empty() {
            form.push(("client_id", client_id));
        } else if methods.is_none_or(|methods| methods.iter().any(|method| method == "client_secret_basic")) {
            // RFC 6749, section 2.3.1: both parts are form-encoded first.
            let credentials = BASE64.encode(format!("{}:{}", escape(client_id), escape(secret)));
            let mut value =
                HeaderValue::try_from(format!("Basic {credentials}")).map_err(report_unavailable)?;
            value.set_sensitive(true);
            headers.insert(header::AUTHORIZATION, value);
        } else {
            form.extend([("client_id", client_id), ("client_secret", secret)]);
        }
        let url = &metadata.token_endpoint;
        let client = HttpClient::for_url(url).map_err(report_unavailable)?;
        let body =
            client.post_oauth_form(url, headers, encode_form(&form)).await.map_err(report_unavailable)?;
        let response: Value = serde_json::from_slice(&body).unwrap_or_default();
        if let Some(error) = response["error"].as_str() {
            return Err(provider_error(error, response["error_description"].as_str()));
        }
        let id_token = response["id_token"].as_str().map(str::to_owned);
        id_token.ok_or_else(|| login_failed("the identity provider returned no ID token"))
    }
}

fn parse_metadata(body: &[u8], issuer: &str, allows_http: bool) -> Result<ProviderMetadata, String> {
    let metadata: ProviderMetadata = serde_json::from_slice(body).map_err(|error| error.to_string())?;
    if metadata.issuer != issuer {
        return Err(format!("its issuer {:?} differs from security.oidc.issuer", metadata.issuer));
    }
    let required = [&metadata.authorization_endpoint, &metadata.token_endpoint, &metadata.jwks_uri];
    for url in required.into_iter().chain(&metadata.end_session_endpoint) {
        let is_allowed = url.starts_with("https://") || (allows_http && url.starts_with("http://"));
        if !is_allowed {
            return Err(format!("the endpoint {url:?} does not use HTTPS"));
        }
    }
    Ok(metadata)
}

fn extract_code(callback: SsoCallback, metadata: &ProviderMetadata) -> Result<String, ApiError> {
    // RFC 9207, section 2.4, which also applies to error responses.
    let is_from_issuer = match &callback.iss {
        Some(iss) => *iss == metadata.issuer,
        None => metadata.authorization_response_iss_parameter_supported != Some(true),
    };
    if !is_from_issuer {
        return Err(login_failed("the response does not name the configured issuer (`iss`)"));
    }
    if let Some(error) = &callback.error {
        return Err(provider_error(error, callback.error_description.as_deref()));
    }
    callback.code.ok_or_else(|| login_failed("the identity provider returned no authorization code"))
}

/// Applies the checks that an ID token needs beyond those of an access token (OpenID Connect Core, section
/// 3.1.3.7). Additional audiences are trusted only if the token was issued to this client.
fn find_invalid_claim(id_token: &str, client_id: &str, nonce: &str) -> Option<&'static str> {
    let payload = URL_BASE64.decode(id_token.split('.').nth(1).unwrap_or_default()).unwrap_or_default();
    let claims: Value = serde_json::from_slice(&payload).unwrap_or_default();
    let has_one_audience = claims["aud"].as_array().is_none_or(|all| all.len() == 1);
    let checks = [
        ("nonce", claims["nonce"] == nonce),
        ("aud", !claims["aud"].is_null()),
        ("azp", claims["azp"] == client_id || (claims["azp"].is_null() && has_one_audience)),
        ("sub", claims["sub"].is_string()),
        ("iat", claims["iat"].is_number()),
    ];
    checks.into_iter().find_map(|(claim, is_valid)| (!is_valid).then_some(claim))
}

fn append_query(url: &str, pairs: &[(&str, &str)]) -> String {
    format!("{url}{}{}", if url.contains('?') { '&' } else { '?' }, encode_form(pairs))
}

fn encode_form(pairs: &[(&str, &str)]) -> String {
    pairs.iter().map(|(name, value)| format!("{name}={}", escape(value))).collect::<Vec<_>>().join("&")
}

fn escape(text: &str) -> String {
    utf8_percent_encode(text, ESCAPED).to_string()
}

fn provider_error(code: &str, description: Option<&str>) -> ApiError {
    let text = description.map_or_else(|| code.to_owned(), |description| format!("{code}: {description}"));
    let text: String = text.chars().take(MAX_ERROR_CHARS).collect();
    login_failed(format!("the identity provider rejected the login: {text:?}"))
}

fn login_failed(message: impl Into<String>) -> ApiError {
    ApiError::new(ErrorCode::LoginFailed, message)
        .hint("log in again; if the error persists, compare security.sso with the provider's client settings")
}

/// Logs the cause, which may name internal hosts, and returns an error without it.
fn report_unavailable(error: impl std::fmt::Display) -> ApiError {
    tracing::warn!(%error, "a single sign-on request to the identity provider failed");
    provider_unavailable()
}

fn provider_unavailable() -> ApiError {
    ApiError::new(ErrorCode::NotReady, "the identity provider is unavailable")
        .hint("retry shortly; if the error persists, check the broker log for the cause")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn id_token_must_be_issued_to_this_client_for_this_login() {
        for (changes, expected) in [
            (json!({}), None),
            (json!({ "aud": ["console"] }), None),
            (json!({ "aud": ["console", "shop"], "azp": "console" }), None),
            (json!({ "aud": ["console", "shop"] }), Some("azp")),
            (json!({ "azp": "shop" }), Some("azp")),
            (json!({ "aud": null }), Some("aud")),
            (json!({ "nonce": null }), Some("nonce")),
            (json!({ "sub": null }), Some("sub")),
            (json!({ "iat": null }), Some("iat")),
        ] {
            let mut claims = json!({ "aud": "console", "nonce": "n", "sub": "ann", "iat": 1 });
            claims.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
            let token = format!("h.{}.s", URL_BASE64.encode(claims.to_string()));
            assert_eq!(find_invalid_claim(&token, "console", "n"), expected, "{changes}");
        }
    }

    #[test]
    fn discovery_requires_the_issuer_and_secure_endpoints() {
        let url = "https://a";
        for (field, value, allows_http, is_valid) in [
            ("issuer", url, false, true),
            ("issuer", "https://b", false, false),
            ("token_endpoint", "http://a", false, false),
            ("token_endpoint", "http://a", true, true),
            ("end_session_endpoint", "javascript:1", true, false),
        ] {
            let mut document = json!({ "issuer": url, "authorization_endpoint": url, "token_endpoint": url, "jwks_uri": url });
            document[field] = json!(value);
            let parsed = parse_metadata(document.to_string().as_bytes(), url, allows_http);
            assert_eq!(parsed.is_ok(), is_valid, "{document}");
        }
    }

    #[tokio::test]
    async fn logout_completes_while_a_discovery_request_hangs() {
        let client = SsoClient::new(&OidcConfig::default(), &SsoConfig::default());
        let pending_request = client.last_discovery.lock().await;
        assert_eq!(client.logout_url(None).await, None);
        let document =
            br#"{ "issuer": "a", "authorization_endpoint": "https://a", "token_endpoint": "https://a",
            "jwks_uri": "https://a", "end_session_endpoint": "https://a/logout" }"#;
        *client.cached_metadata.lock().await = Some(Arc::new(parse_metadata(document, "a", false).unwrap()));
        assert!(client.logout_url(None).now_or_never().flatten().unwrap().starts_with("https://a/logout?"));
        drop(pending_request);
    }

    #[test]
    fn endpoint_keeps_its_own_query() {
        assert_eq!(append_query("https://a/?p=1", &[("q", "a-b &")]), "https://a/?p=1&q=a-b%20%26");
    }
}
