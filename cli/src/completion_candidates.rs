//! Shell completion candidates: fetches names from the cluster with a short timeout.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::time::Duration;

use clap_complete::CompletionCandidate;
use client::{Client, ClientConfig};
use wire::pb;

use crate::terminal_escaping;

/// A longer wait would make the shell feel stuck. After the timeout, no candidates are offered.
const COMPLETION_TIMEOUT: Duration = Duration::from_millis(300);

/// The names of the topic settings, one per line. The file is generated from the engine's `setting_table`.
pub(crate) const TOPIC_SETTING_KEYS: &str = include_str!("topic_setting_keys.txt");

/// Names of topic settings that begin with `current`.
pub(crate) fn topic_settings(current: &OsStr) -> Vec<CompletionCandidate> {
    let prefix = current.to_string_lossy();
    TOPIC_SETTING_KEYS.lines().filter(|key| key.starts_with(&*prefix)).map(CompletionCandidate::new).collect()
}

/// Names of topics that begin with `current`.
pub(crate) fn topics(current: &OsStr) -> Vec<CompletionCandidate> {
    fetch_candidates(current, async |client| {
        let metadata = client.admin().metadata(Vec::new()).await.ok()?;
        Some(metadata.topics.into_iter().map(|topic| topic.name).collect())
    })
}

/// Names of deleted topics that begin with `current` and can be undeleted.
pub(crate) fn deleted_topics(current: &OsStr) -> Vec<CompletionCandidate> {
    fetch_candidates(current, async |client| {
        let deleted = client.admin().deleted_topics().await.ok()?;
        let names: BTreeSet<String> = deleted.into_iter().map(|deleted| deleted.topic.name).collect();
        Some(names.into_iter().collect())
    })
}

/// Names of consumer groups and queues that begin with `current`.
pub(crate) fn groups(current: &OsStr) -> Vec<CompletionCandidate> {
    fetch_candidates(current, async |client| {
        let (groups, queues) = (client.groups(), client.queues());
        let (consumer_groups, queues) = tokio::join!(
            groups.list_groups(pb::ListGroupsRequest::default()),
            queues.list_queues(pb::ListQueuesRequest::default())
        );
        let mut names: Vec<String> =
            consumer_groups.ok()?.groups.into_iter().map(|group| group.group_id).collect();
        // Older brokers do not support queues, so ignore an error.
        names.extend(queues.unwrap_or_default().queues.into_iter().map(|queue| queue.name));
        Some(names)
    })
}

/// Names of subscriptions that begin with `current`.
pub(crate) fn subscriptions(current: &OsStr) -> Vec<CompletionCandidate> {
    fetch_candidates(current, async |client| {
        let request = pb::ListQueuesRequest { push_only: true, ..Default::default() };
        let response = client.queues().list_queues(request).await.ok()?;
        Some(response.queues.into_iter().map(|queue| queue.name).collect())
    })
}

/// Fetches names from the cluster and keeps those that begin with `current`. Returns none on an error or
/// timeout.
fn fetch_candidates(
    current: &OsStr,
    names: impl AsyncFnOnce(Client) -> Option<Vec<String>>,
) -> Vec<CompletionCandidate> {
    let Some(prefix) = current.to_str() else { return Vec::new() };
    let Ok(runtime) = tokio::runtime::Builder::new_current_thread().enable_all().build() else {
        return Vec::new();
    };
    let request = async {
        let client = Client::start(ClientConfig::from_env().ok()?).ok()?;
        names(client).await
    };
    let names = runtime.block_on(async { tokio::time::timeout(COMPLETION_TIMEOUT, request).await });
    let names = names.ok().flatten().unwrap_or_default();
    // Skip names with control characters, which cannot be typed and would affect the terminal.
    let is_match = |name: &String| name.starts_with(prefix) && *name == terminal_escaping::escape_line(name);
    names.into_iter().filter(is_match).map(CompletionCandidate::new).collect()
}
