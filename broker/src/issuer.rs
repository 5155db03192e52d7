//! Fetches the signing keys (JWKS) of the configured OpenID Connect issuer: at startup, periodically, and
//! whenever a token refers to an unknown key.

use std::time::Duration;

use api::{Api, Issuer, IssuerConfig};
use engine::config::OidcConfig;
use engine::runtime::Tasks;
use serde::Deserialize;
use tokio::time::{Instant, sleep, sleep_until};

use crate::web::{NoAnswer, Web, redact};

/// Interval between JWKS refreshes. Issuers publish new keys long before they sign with them.
const FETCH_EVERY: Duration = Duration::from_secs(15 * 60);
/// Minimum time between two fetches. This also limits fetches triggered by unknown keys, because any client
/// can send a token with an unknown key ID.
const AGAIN_AFTER: Duration = Duration::from_secs(5);

/// An error from fetching the issuer's JWKS.
#[derive(Debug, thiserror::Error)]
enum NoKeys {
    #[error(transparent)]
    NoAnswer(#[from] NoAnswer),
    #[error("invalid response from {}: {source}", redact(.address))]
    Strange { address: String, source: serde_json::Error },
    #[error(
        "issuer mismatch: the provider and its tokens use {0:?}; set security.oidc.issuer to that \
             value, and set security.oidc.jwks_url if the broker cannot reach that URL"
    )]
    OtherName(String),
}

/// The required fields of the issuer's OpenID Connect discovery document.
#[derive(Deserialize)]
struct Discovery {
    issuer: String,
    jwks_uri: String,
}

/// Spawns a task that refreshes the JWKS until `tasks` is cancelled. Does nothing if no issuer is configured.
pub(crate) fn watch(config: &OidcConfig, api: &Api, tasks: &Tasks) {
    if config.issuer.is_empty() {
        return;
    }
    let (config, api, stop) = (config.clone(), api.clone(), tasks.token());
    tasks.spawn("issuer", 0, async move {
        let work = async {
            let mut told = String::new();
            loop {
                let begun = Instant::now();
                api.asks_issuer();
                let fetched = fetch(&config).await;
                let error = fetched.as_ref().err().map(ToString::to_string).unwrap_or_default();
                if !error.is_empty() && error != told {
                    tracing::warn!(%error, "failed to fetch the OIDC issuer's JWKS");
                }
                told = error;
                let pause = if fetched.is_ok() { FETCH_EVERY } else { AGAIN_AFTER };
                api.trust(fetched.ok());
                tokio::select! {
                    () = sleep(pause) => {}
                    () = api.unknown_key() => {}
                }
                sleep_until(begun + AGAIN_AFTER).await;
            }
        };
        tokio::select! {
            () = stop.cancelled() => {}
            () = work => {}
        }
    });
}

async fn fetch(config: &OidcConfig) -> Result<Issuer, NoKeys> {
    let web = Web::new()?;
    let keys_at = if config.jwks_url.is_empty() {
        let address = format!("{}/.well-known/openid-configuration", config.issuer.trim_end_matches('/'));
        let text = web.get(&address).await?;
        let found: Discovery =
            serde_json::from_slice(&text).map_err(|source| NoKeys::Strange { address, source })?;
        if found.issuer != config.issuer {
            return Err(NoKeys::OtherName(found.issuer));
        }
        found.jwks_uri
    } else {
        config.jwks_url.clone()
    };
    let keys = web.get(&keys_at).await?;
    let wanted = IssuerConfig {
        issuer: config.issuer.clone(),
        audience: config.audience.clone(),
        id_tokens: config.id_tokens,
        require_at_jwt: config.require_at_jwt,
        user_claim: config.user_claim.clone(),
        roles_claim: config.roles_claim.clone(),
        admin_role: config.admin_role.clone(),
    };
    let read = Issuer::new(wanted, &String::from_utf8_lossy(&keys));
    read.map_err(|source| NoKeys::Strange { address: keys_at, source })
}
