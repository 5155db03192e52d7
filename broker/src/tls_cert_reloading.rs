//! Loads the broker's TLS certificates from the configured files, and reloads them when the files change.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use api::{Api, check_certificate_expiry};
use engine::config::TlsConfig;
use engine::runtime::{
    BrokerTlsContext, TaskInterval, TaskScope, TlsMode, TlsPemContents, pem_allows_client_auth,
};

/// Interval between checks for changed certificate files.
const RELOAD_INTERVAL: Duration = Duration::from_secs(5);

fn read_files(config: &TlsConfig) -> Result<TlsPemContents> {
    let read_file = |key, path: &String| {
        std::fs::read(path).with_context(|| format!("cannot read {path:?} (set by {key})"))
    };
    let for_clients = if config.clients_cert.is_empty() {
        None
    } else {
        let certificate = read_file("tls.clients_cert", &config.clients_cert)?;
        Some((certificate, read_file("tls.clients_key", &config.clients_key)?))
    };
    Ok(TlsPemContents {
        certificate: read_file("tls.cert", &config.cert)?,
        key: read_file("tls.key", &config.key)?,
        authorities: read_file("tls.ca", &config.ca)?,
        for_clients,
    })
}

/// Returns true if the configured certificate does not permit client authentication, and so cannot be used to
/// connect to other brokers. Returns false if the file cannot be read.
pub(crate) fn is_server_only(config: &TlsConfig) -> bool {
    config.mode != TlsMode::Off && std::fs::read(&config.cert).is_ok_and(|pem| !pem_allows_client_auth(&pem))
}

/// Loads the TLS configuration. Returns `None` if TLS is off.
///
/// # Errors
/// Fails if a file cannot be read, or if the certificates and keys are invalid.
pub fn load(config: &TlsConfig) -> Result<Option<Arc<BrokerTlsContext>>> {
    if config.mode == TlsMode::Off {
        return Ok(None);
    }
    Ok(Some(Arc::new(BrokerTlsContext::new(config.mode, config.user_from, &read_files(config)?)?)))
}

/// Spawns a task that reloads changed certificate files and warns about expiry, until `tasks` is cancelled.
/// Existing connections are not affected by a reload.
pub(crate) fn spawn_reloader(config: &TlsConfig, tls: &Arc<BrokerTlsContext>, api: &Api, tasks: &TaskScope) {
    let (config, api) = (config.clone(), api.clone());
    let (mut loaded_files, mut last_error, mut last_warned) = (read_files(&config).ok(), String::new(), None);
    let mut warn_about_expiry = move |tls: &BrokerTlsContext| {
        let expiry_problem = check_certificate_expiry(tls.expires_ms(), api.access.now_ms());
        // Warn once when the certificate is about to expire, and once when it has expired.
        if last_warned != expiry_problem.as_ref().map(|(health, _)| *health) {
            if let Some((_, message)) = &expiry_problem {
                tracing::warn!(
                    "{message}; replace the file and the new certificate is loaded without a restart"
                );
            }
            last_warned = expiry_problem.map(|(health, _)| health);
        }
    };
    warn_about_expiry(tls);
    let interval = TaskInterval::new(RELOAD_INTERVAL);
    tasks.every("reloading the TLS certificates", interval, tls.clone(), move |tls| {
        // Blocking reads are acceptable here: the files are small and stay in the page cache.
        let reloaded = read_files(&config).and_then(|files| {
            if loaded_files.as_ref() != Some(&files) {
                tls.reload(&files)?;
                tracing::info!("reloaded TLS certificates; new connections will use them");
                loaded_files = Some(files);
            }
            Ok(())
        });
        let result = reloaded.map_err(|error| error.to_string());
        // While the files are being replaced, they may not match each other. Log a repeated error only
        // once.
        let error = result.clone().err().unwrap_or_default();
        if !error.is_empty() && error != last_error {
            tracing::warn!(%error, "failed to reload TLS certificates; keeping the previous ones");
        }
        last_error = error;
        warn_about_expiry(tls);
        Box::pin(ready(result))
    });
}
