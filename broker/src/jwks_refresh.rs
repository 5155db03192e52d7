//! Fetches the signing keys (JWKS) of the configured OpenID Connect issuer: at startup, periodically, and
//! whenever a token refers to an unknown key.

use std::time::Duration;

use api::{Api, OidcIssuer, OidcIssuerConfig};
use engine::config::OidcConfig;
use engine::runtime::{TaskScope, TaskSubject};
use serde::Deserialize;
use tokio::time::{Instant, sleep, sleep_until};

use crate::http_client::{HttpClient, HttpClientError, redact};

/// Interval between JWKS refreshes. Issuers publish new keys long before they sign with them.
const REFRESH_INTERVAL: Duration = Duration::from_secs(15 * 60);
/// Minimum time between two fetches. This also limits fetches triggered by unknown keys, because any client
/// can send a token with an unknown key ID.
const MIN_FETCH_INTERVAL: Duration = Duration::from_secs(5);

/// An error from fetching the issuer's JWKS.
#[derive(Debug, thiserror::Error)]
pub(crate) enum JwksError {
    #[error(transparent)]
    Http(#[from] HttpClientError),
    #[error("invalid response from {}: {source}", redact(.address))]
    InvalidResponse { address: String, source: serde_json::Error },
    #[error(
        "issuer mismatch: the provider and its tokens use {0:?}; set security.oidc.issuer to that \
             value, and set security.oidc.jwks_url if the broker cannot reach that URL"
    )]
    IssuerMismatch(String),
}

/// The required fields of the issuer's OpenID Connect discovery document.
#[derive(Deserialize)]
struct DiscoveryDocument {
    issuer: String,
    jwks_uri: String,
}

/// Spawns a task that refreshes the JWKS until `tasks` is cancelled. Does nothing if no issuer is configured.
pub(crate) fn spawn_refresher(config: &OidcConfig, api: &Api, tasks: &TaskScope) {
    if config.issuer.is_empty() {
        return;
    }
    let (config, api, stop) = (config.clone(), api.clone(), tasks.token());
    tasks.spawn("issuer", async move {
        let refresh_loop = async {
            let mut last_error = String::new();
            loop {
                let started_at = Instant::now();
                api.access.begin_jwks_refresh();
                let fetched = fetch_jwks(&config).await;
                api.access.task_failures().record_until_success(
                    "fetching the JWKS",
                    TaskSubject::Broker,
                    &fetched,
                );
                let error = fetched.as_ref().err().map(ToString::to_string).unwrap_or_default();
                if !error.is_empty() && error != last_error {
                    tracing::warn!(%error, "failed to fetch the OIDC issuer's JWKS");
                }
                last_error = error;
                let delay = if fetched.is_ok() { REFRESH_INTERVAL } else { MIN_FETCH_INTERVAL };
                api.access.finish_jwks_refresh(fetched.ok());
                tokio::select! {
                    () = sleep(delay) => {}
                    () = api.access.wait_for_unknown_jwk() => {}
                }
                sleep_until(started_at + MIN_FETCH_INTERVAL).await;
            }
        };
        tokio::select! {
            () = stop.cancelled() => {}
            () = refresh_loop => {}
        }
    });
}

/// Returns the standard URL of an issuer's discovery document.
pub(crate) fn discovery_url(issuer: &str) -> String {
    format!("{}/.well-known/openid-configuration", issuer.trim_end_matches('/'))
}

/// Fetches the issuer's keys, and returns a validator for the tokens that `config` describes.
pub(crate) async fn fetch_jwks(config: &OidcConfig) -> Result<OidcIssuer, JwksError> {
    let client = HttpClient::new()?;
    let jwks_url = if config.jwks_url.is_empty() {
        let address = discovery_url(&config.issuer);
        let text = client.get(&address).await?;
        let discovery: DiscoveryDocument =
            serde_json::from_slice(&text).map_err(|source| JwksError::InvalidResponse { address, source })?;
        if discovery.issuer != config.issuer {
            return Err(JwksError::IssuerMismatch(discovery.issuer));
        }
        discovery.jwks_uri
    } else {
        config.jwks_url.clone()
    };
    let keys = client.get(&jwks_url).await?;
    let issuer_config = OidcIssuerConfig {
        issuer: config.issuer.clone(),
        audience: config.audience.clone(),
        id_tokens: config.id_tokens,
        require_at_jwt: config.require_at_jwt,
        user_claim: config.user_claim.clone(),
        roles_claim: config.roles_claim.clone(),
        admin_role: config.admin_role.clone(),
    };
    let parsed = OidcIssuer::new(issuer_config, &String::from_utf8_lossy(&keys));
    parsed.map_err(|source| JwksError::InvalidResponse { address: jwks_url, source })
}
