//! Warns about the resources that a backup lacks because ACLs hide them from its user.

use client::Client;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::pb;

use crate::manifest_format::QueueBackup;

/// Returns the warnings for a run that has selected `topics` by name or pattern, and has saved `queues`.
pub(crate) async fn warnings(
    client: &Client,
    topics: &[String],
    queues: &[QueueBackup],
) -> Result<Vec<String>, ApiError> {
    let mut request = pb::FindHiddenResourcesRequest::default();
    request.topics = topics.to_vec();
    let hidden = match client.security().find_hidden_resources(request).await {
        Ok(hidden) => hidden,
        Err(error) if error.code() == ErrorCode::UnsupportedVersion => Default::default(),
        Err(error) => return Err(error.into_api()),
    };
    let kinds = [
        (hidden.topics, "any selected topics that its user may not read"),
        (hidden.groups, "consumer groups that its user may not describe"),
        (hidden.queues, "queues or subscriptions whose groups its user may not describe"),
        (hidden.subjects, "schema subjects that its user may not read"),
    ];
    let kinds = kinds.into_iter().filter(|(is_hidden, _)| *is_hidden).map(|(_, kind)| kind.to_owned());
    let urls = queues
        .iter()
        .filter(|queue| queue.settings.push.as_ref().is_some_and(|push| push.url.ends_with('…')))
        .map(|queue| format!("the URL of subscription {}, which its user may not describe", queue.name));
    Ok(kinds.chain(urls).map(|omitted| format!("this backup omits {omitted}")).collect())
}
