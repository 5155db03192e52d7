//! Names the brokers that may not have applied a change of users, tokens or ACLs.

use wire::pb;

use super::format_helpers::format_brokers;
use crate::context::CommandContext;
use crate::stderr_messages;

/// Prints a warning if a broker is out of contact. Unlike the list of brokers, the metadata needs no permission.
pub(super) async fn warn_of_unreached_brokers(context: &CommandContext) {
    let Ok(client) = context.client() else { return };
    // No topic has this name, and an empty list would request all topics.
    let Ok(listed) = client.admin().metadata(vec![".".to_owned()]).await else { return };
    let fenced = listed.brokers.iter().filter(|broker| broker.state() == pb::BrokerState::Fenced);
    let ids: Vec<u32> = fenced.map(|broker| broker.id).collect();
    if !ids.is_empty() {
        let brokers = format_brokers(&ids);
        stderr_messages::warn(&[format!(
            "the change may not apply on {brokers} until the connection to the cluster is restored"
        )]);
    }
}
