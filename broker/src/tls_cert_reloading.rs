//! Loads the broker's TLS certificates from the configured files, and reloads them when the files change.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use api::{Api, check_certificate_expiry};
use engine::config::TlsConfig;
use engine::runtime::{
    BrokerTlsContext, Env, TaskInterval, TlsCertLoadError, TlsMode, TlsPemContents, TlsReloader, WideTrust,
    pem_allows_client_auth,
};

/// Interval between checks for changed certificate files.
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);

fn read_files(config: &TlsConfig) -> Result<TlsPemContents, TlsCertLoadError> {
    let read_file = |key, path: &String| {
        std::fs::read(path).map_err(|error| {
            let path = wire::redaction::redact(path);
            TlsCertLoadError::Unreadable(format!("cannot read {path:?} (set by {key}): {error}"))
        })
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
        client_authorities: (!config.clients_ca.is_empty())
            .then(|| read_file("tls.clients_ca", &config.clients_ca))
            .transpose()?,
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
    let paths = config.clone();
    Ok(Some(Arc::new(BrokerTlsContext::new(config.mode, config.user_from, move || read_files(&paths))?)))
}

/// Spawns a task that reloads changed certificate files and warns about their expiry and trust, until the broker stops.
/// Existing connections are not affected by a reload.
pub(crate) fn spawn_reloader(tls: Arc<BrokerTlsContext>, expects_peers: bool, api: &Api, env: &Env) {
    let reloader = TlsReloader::new(tls.clone(), env.net.clone(), expects_peers);
    let (mut last_warned, mut last_trust) = (None, None);
    let mut log_warnings = move |api: &Api| {
        let expiry_problem = check_certificate_expiry(tls.expiry(), api.access.now_ms());
        // Warn once when the certificate is about to expire, and once when it has expired.
        if last_warned != expiry_problem.as_ref().map(|(health, _)| *health) {
            if let Some((_, message)) = &expiry_problem {
                tracing::warn!(
                    "{message}; replace the file and the new certificate is loaded without a restart"
                );
            }
            last_warned = expiry_problem.map(|(health, _)| health);
        }
        let trust = tls.wide_trust();
        if last_trust != trust {
            if let Some(trust) = &trust {
                tracing::warn!("{trust}; {}", WideTrust::ADVICE);
            }
            last_trust = trust;
        }
    };
    log_warnings(api);
    let (tasks, interval) =
        (env.tasks.child("certificates"), TaskInterval::new(RELOAD_INTERVAL).cancel_safe());
    tasks.every(
        "reloading the TLS certificates",
        interval,
        (reloader, api.clone()),
        move |(reloader, api)| {
            log_warnings(api);
            Box::pin(async move {
                // A failure has its own health condition.
                reloader.run_pass(api, &api.certificate_hosts()).await;
                Ok(())
            })
        },
    );
}
