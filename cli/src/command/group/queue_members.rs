//! Looks up the Kafka share consumers of queues.

use std::time::Duration;

use futures::StreamExt as _;
use tokio::time::{Instant, timeout_at};
use wire::pb;

use crate::context::CommandContext;
use crate::exit_codes::CommandFailure;

/// Timeout for listing the members of all queues.
const TIMEOUT: Duration = Duration::from_secs(3);
const MAX_CONCURRENT_REQUESTS: usize = 16;

/// Returns the members of each queue, in order. The rest of a command's output does not need the group
/// coordinator or a broker that supports share groups, so a failed request yields `None`.
pub(super) async fn list_queue_members(
    context: &CommandContext,
    queues: &[pb::QueueDescription],
) -> Result<Vec<Option<Vec<pb::QueueMember>>>, CommandFailure> {
    let admin = &context.client()?.queues();
    let deadline = Instant::now() + TIMEOUT;
    let list = |queue: &pb::QueueDescription| {
        let request = pb::ListQueueMembersRequest { name: queue.name.clone() };
        let request = context.log_request("Queues/ListQueueMembers", request);
        async move { Some(timeout_at(deadline, admin.list_queue_members(request)).await.ok()?.ok()?.members) }
    };
    Ok(futures::stream::iter(queues.iter().map(list)).buffered(MAX_CONCURRENT_REQUESTS).collect().await)
}

/// Adds `member_count` to the JSON object of a queue, if its members are known.
pub(super) fn with_member_count(
    mut json: serde_json::Value,
    members: Option<&[pb::QueueMember]>,
) -> serde_json::Value {
    if let Some(members) = members {
        json["member_count"] = members.len().into();
    }
    json
}
