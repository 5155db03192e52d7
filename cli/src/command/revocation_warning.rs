//! Names the brokers that may not have applied a change of users, tokens or ACLs.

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

/// Reads the metadata, which needs no permission, unlike the list of brokers.
async fn list_fenced_brokers(context: &CommandContext) -> Option<Vec<u32>> {
    // No topic has this name, and an empty list would request all topics.
    let listed = context.client().ok()?.admin().metadata(vec![".".to_owned()]).await.ok()?;
    let fenced = listed.brokers.iter().filter(|broker| broker.state() == pb::BrokerState::Fenced);
    Some(fenced.map(|broker| broker.id).collect())
}
