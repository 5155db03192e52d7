//! Checks that remote storage can be listed and is this cluster's, and reports what a running broker has
//! observed. A failure is only a warning, because a broker starts and serves local records without it. The
//! exception is the write test, which the operator has asked for.

use std::time::Duration;

use broker::config::{BrokerConfig, open_remote_store};
use bytes::Bytes;
use disk::OsDisk;
use engine::runtime::Clock;
use raft_store::NodeIdentity;

use super::finding::{Finding, ok, problem, warning};
use crate::commands::health_probe;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Contacts remote storage only if `remote_storage.url` is set.
pub(super) fn check(config: &BrokerConfig, is_running: bool, write_test: bool) -> Vec<Finding> {
    // The check of the ports reports a runtime that cannot be created.
    let Ok(runtime) = tokio::runtime::Builder::new_current_thread().enable_all().build() else {
        return Vec::new();
    };
    let mut findings = Vec::new();
    if !config.remote_storage.url.is_empty() {
        findings.push(runtime.block_on(check_store(config)));
    }
    if write_test {
        findings.push(runtime.block_on(check_writes(config)));
    }
    if is_running {
        findings.extend(runtime.block_on(reported_problem(config)));
    }
    // Do not wait for a mount that hangs.
    runtime.shutdown_background();
    findings
}

async fn check_store(config: &BrokerConfig) -> Finding {
    if let Err(error) = open_remote_store(&config.remote_storage) {
        return problem(
            error.message,
            "correct the remote_storage settings or the AWS environment variables",
        );
    }
    let url = &config.remote_storage.url;
    let identity = NodeIdentity::load(&OsDisk::new(), &config.storage.data_dir).ok().flatten();
    match (list_clusters(config).await, identity.and_then(|identity| identity.cluster_id)) {
        (Err(reason), _) => warning(
            format!("{url} is unavailable: {reason}"),
            "check remote_storage.url and remote_storage.endpoint, and run this with the broker's credentials",
        ),
        (Ok(clusters), Some(id)) if !clusters.contains(&id.to_string()) => warning(
            format!("{url} has no objects of cluster {id}"),
            "if any topic is tiered, correct remote_storage.url or mount the shared directory",
        ),
        (Ok(_), _) => ok(format!("{url} is reachable")),
    }
}

async fn check_writes(config: &BrokerConfig) -> Finding {
    if config.remote_storage.url.is_empty() {
        return problem("the write test needs remote storage", "set remote_storage.url");
    }
    if config.remote_storage.read_only {
        return warning("the write test was skipped, because remote_storage.read_only is set", "");
    }
    let name = format!("doctor-{}-{}", Clock::system().now_ms(), std::process::id());
    let result = tokio::time::timeout(REQUEST_TIMEOUT, write_and_delete(config, &name)).await;
    match result.unwrap_or_else(|_| Err("the request timed out".to_owned())) {
        Ok(()) => ok("a test object was written, read and deleted"),
        Err(reason) => problem(
            format!("the write test failed: {reason}"),
            format!(
                "correct that cause, and delete {name} if it exists; the broker must be able to put, get and delete objects"
            ),
        ),
    }
}

async fn write_and_delete(config: &BrokerConfig, name: &str) -> Result<(), String> {
    let store = open_remote_store(&config.remote_storage).map_err(|error| error.message)?;
    let store = store.ok_or("remote_storage.url is not set")?;
    store.put(name.to_owned(), Bytes::from_static(b"test")).await.map_err(|error| error.to_string())?;
    let read = store.get(name.to_owned()).await;
    read.and(store.remove(name.to_owned()).await).map_err(|error| error.to_string())
}

async fn list_clusters(config: &BrokerConfig) -> Result<Vec<String>, String> {
    let store = open_remote_store(&config.remote_storage).map_err(|error| error.message)?;
    let store = store.ok_or("remote_storage.url is not set")?;
    let listing = tokio::time::timeout(REQUEST_TIMEOUT, store.list_dirs(String::new())).await;
    listing.map_err(|_| "the request timed out")?.map_err(|error| error.to_string())
}

/// Returns `None` if the broker reports no problem or does not respond.
async fn reported_problem(config: &BrokerConfig) -> Option<Finding> {
    let health = health_probe::health_report(config, REQUEST_TIMEOUT).await?;
    let message = health.pointer("/components/remote_storage/message")?.as_str()?;
    (!message.is_empty()).then(|| warning(format!("the broker reports: {message}"), "altair-cli explain"))
}
