//! Warnings after a change of users, tokens or ACLs: the brokers that may not have applied it, what still grants
//! access, and the owners that can undo it.

use resources::model::ResourceKind;
use wire::error_code::ErrorCode;
use wire::pb;

use super::format_helpers::format_brokers;
use crate::context::CommandContext;
use crate::stderr_messages;

/// Runs `change`, and prints a warning if it has succeeded while a broker was out of contact.
pub(super) async fn with_revocation_warning<T, E>(
    context: &CommandContext,
    change: impl Future<Output = Result<T, E>>,
) -> Result<T, E> {
    // Afterwards, the caller's own credentials may be invalid. The change can also be what reveals a broken link.
    let earlier = list_fenced_brokers(context).await;
    let changed = change.await?;
    let fenced = list_fenced_brokers(context).await.or(earlier).unwrap_or_default();
    if !fenced.is_empty() {
        let brokers = format_brokers(&fenced);
        stderr_messages::warn(&[format!(
            "the change may not apply on {brokers} until the connection to the cluster is restored"
        )]);
    }
    Ok(changed)
}

/// Runs `change`, and names the owners of `resources` if it has succeeded.
pub(super) async fn with_owner_warning<T, E>(
    context: &CommandContext,
    resources: Vec<pb::ResourceRef>,
    change: impl Future<Output = Result<T, E>>,
) -> Result<T, E> {
    // A deletion removes the owner.
    let warnings = check_owners(context, resources).await;
    let changed = change.await?;
    stderr_messages::warn(&warnings);
    Ok(changed)
}

pub(super) fn resource_ref(kind: ResourceKind, name: &str) -> pb::ResourceRef {
    pb::ResourceRef { kind: kind.name().to_owned(), name: name.to_owned(), acl: None }
}

pub(super) fn acl_ref(acl: pb::Rule) -> pb::ResourceRef {
    pb::ResourceRef { acl: Some(acl), ..resource_ref(ResourceKind::Acl, "") }
}

async fn check_owners(context: &CommandContext, resources: Vec<pb::ResourceRef>) -> Vec<String> {
    let Some(client) = context.client().ok().filter(|_| !resources.is_empty()) else { return Vec::new() };
    let mut request = pb::CheckOwnersRequest::default();
    request.resources = resources;
    match client.provisioning().check_owners(request).await {
        Ok(response) => response.warnings,
        Err(error) if matches!(error.code(), ErrorCode::UnsupportedVersion | ErrorCode::NotSupported) => {
            Vec::new()
        }
        Err(error) => {
            vec![format!("cannot check whether an owner can undo the change: {:#}", error.into_api())]
        }
    }
}

/// Returns warnings about the credentials and ACLs that the name `user` still has.
pub(super) async fn remaining_access(context: &CommandContext, user: &str) -> Vec<String> {
    let mut request = pb::ListRemainingAccessRequest::default();
    request.user = user.to_owned();
    request_warnings(context, request).await
}

/// Prints a warning if other ACLs allow some of the same access as the `removed` ones.
pub(super) async fn warn_about_remaining_grants(context: &CommandContext, mut removed: Vec<pb::Rule>) {
    removed.retain(|rule| !rule.deny);
    if !removed.is_empty() {
        let mut request = pb::ListRemainingAccessRequest::default();
        request.removed = removed;
        stderr_messages::warn(&request_warnings(context, request).await);
    }
}

async fn request_warnings(context: &CommandContext, request: pb::ListRemainingAccessRequest) -> Vec<String> {
    let Ok(client) = context.client() else { return Vec::new() };
    match client.security().list_remaining_access(request).await {
        Ok(response) => response.warnings,
        Err(error) if matches!(error.code(), ErrorCode::UnsupportedVersion | ErrorCode::NotSupported) => {
            Vec::new()
        }
        Err(error) if error.code() == ErrorCode::LoginFailed => {
            vec!["your own credential no longer works; check `token list` with another one".to_owned()]
        }
        Err(error) => vec![format!("cannot list the access that remains: {:#}", error.into_api())],
    }
}

/// Reads the metadata, which needs no permission, unlike the list of brokers.
async fn list_fenced_brokers(context: &CommandContext) -> Option<Vec<u32>> {
    // No topic has this name, and an empty list would request all topics.
    let listed = context.client().ok()?.admin().metadata(vec![".".to_owned()]).await.ok()?;
    let fenced = listed.brokers.iter().filter(|broker| broker.state() == pb::BrokerState::Fenced);
    Some(fenced.map(|broker| broker.id).collect())
}
