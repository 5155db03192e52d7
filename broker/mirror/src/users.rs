//! Copies the users, API keys, ACLs and quotas of an Altair source.

use api::{SecretText, UserExport};
use client::{Client, ClientError};
use futures::TryFutureExt as _;
use wire::api_error::ApiError;
use wire::collect_map::CollectMap;
use wire::error_code::ErrorCode;
use wire::pb;

use crate::context::{MirrorContext, call_source, local_deadline, prefix_error};

/// Maximum number of skipped entries that the status names.
const MAX_WARNINGS: usize = 10;

/// Copies the users if the mirror is set to, and returns warnings. `cached` is the last export, which the source
/// sends again only after a change.
pub(crate) async fn sync(context: &MirrorContext, cached: &mut UserExport) -> Result<Vec<String>, ApiError> {
    let (Some(altair), true) = (&context.source.altair, context.mirror()?.copies_users) else {
        return Ok(Vec::new());
    };
    let local_cluster = context.image().cluster_id.to_string();
    let export = read(&altair.client, &local_cluster, cached.version.clone()).await?;
    if export.cluster_id != context.source_cluster {
        let message = "cannot copy users: the source addresses belong to another cluster";
        return Err(ApiError::new(ErrorCode::MirrorSource, message));
    }
    if export.version != cached.version {
        *cached = export;
    } else {
        cached.upstream_cluster = export.upstream_cluster;
    }
    let copied = context.api.mirrors.copy_users(context.id, cached.clone(), local_deadline()).await;
    let skipped = copied.map_err(|error| prefix_error("users", error))?;
    // In reverse order, users come before their ACLs, quotas and keys.
    let listed = skipped.iter().rev().take(MAX_WARNINGS);
    let mut warnings: Vec<_> =
        listed.map(|(path, reason)| format!("{path} is not copied: {reason}")).collect();
    if skipped.len() > MAX_WARNINGS {
        warnings
            .push(format!("in total, {} users, API tokens, ACLs and quotas are not copied", skipped.len()));
    }
    Ok(warnings)
}

/// Requests an export from the source. Fails if the source copies its users from `local_cluster`, even indirectly.
pub(crate) async fn read(
    source: &Client,
    local_cluster: &str,
    known_version: String,
) -> Result<UserExport, ApiError> {
    let security = source.security();
    let call = security.export_users(pb::ExportUsersRequest { known_version }).map_err(ClientError::into_api);
    let pb::ExportUsersResponse { version, entries, origins, cluster_id, upstream_cluster } =
        call_source(call).await.map_err(|error| prefix_error("users", error))?;
    let entries = entries.into_iter().map(|(path, text)| (path, SecretText(text))).collect_map();
    let export = UserExport { version, entries, origins, cluster_id, upstream_cluster };
    if export.upstream_clusters().any(|id| id == local_cluster) {
        let message = "cannot copy users: the source cluster copies its users from this cluster";
        return Err(ApiError::new(ErrorCode::MirrorSource, message).hint("copy users in only one direction"));
    }
    Ok(export)
}
