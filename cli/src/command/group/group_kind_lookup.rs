//! Distinguishes queues from consumer groups. The CLI presents both as groups, but brokers serve them through
//! separate gRPC services.

use std::collections::BTreeSet;

use client::ClientError;
use wire::error_code::ErrorCode;
use wire::pb;

use crate::context::CommandContext;
use crate::exit_codes::CommandFailure;

/// The groups that a command applies to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum GroupScope {
    /// Consumer groups and queues.
    All,
    /// Only queues. Every name is sent to the queue service, which rejects the name of a consumer group.
    Queues,
}

impl GroupScope {
    /// Splits `names` by the service that handles them.
    pub(super) async fn resolve(
        self,
        context: &CommandContext,
        names: &[String],
    ) -> Result<GroupNamesByMode, CommandFailure> {
        match self {
            Self::All => GroupNamesByMode::lookup(context, names).await,
            Self::Queues => Ok(GroupNamesByMode { streams: Vec::new(), queues: names.to_vec() }),
        }
    }
}

/// Lists the queues whose name contains `filter`. Returns an empty list if the broker is too old to support
/// queues.
pub(super) async fn list_queues(
    context: &CommandContext,
    filter: &str,
) -> Result<Vec<pb::QueueDescription>, CommandFailure> {
    let request = pb::ListQueuesRequest { filter: filter.to_owned(), push_only: false };
    let admin = context.client()?.queues();
    empty_if_unsupported(admin.list_queues(context.log_request("Queues/ListQueues", request)).await)
}

/// Fails if one of `names` is a subscription, whose endpoint and secret would be deleted with its queue.
pub(super) async fn reject_subscriptions(
    context: &CommandContext,
    names: &[String],
) -> Result<(), CommandFailure> {
    let filter = if let [only] = names { only.as_str() } else { "" };
    for queue in list_queues(context, filter).await? {
        if names.contains(&queue.name) && queue.settings.is_some_and(|settings| settings.push.is_some()) {
            let message = format!("{:?} is a subscription; nothing was deleted", queue.name);
            return Err(CommandFailure::usage(message, "delete it with `altair-cli sub delete`"));
        }
    }
    Ok(())
}

fn empty_if_unsupported(
    response: Result<pb::ListQueuesResponse, ClientError>,
) -> Result<Vec<pb::QueueDescription>, CommandFailure> {
    match response {
        Ok(response) => Ok(response.queues),
        Err(error) if is_unsupported(error.code()) => Ok(Vec::new()),
        Err(error) => Err(error.into()),
    }
}

fn is_unsupported(code: ErrorCode) -> bool {
    matches!(code, ErrorCode::UnsupportedVersion | ErrorCode::NotSupported)
}

/// Group names, split into consumer groups (`streams`) and queues.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct GroupNamesByMode {
    pub(super) streams: Vec<String>,
    pub(super) queues: Vec<String>,
}

impl GroupNamesByMode {
    /// Looks up which of `names` are queues. Unknown names are treated as consumer groups, so the group
    /// service reports them as not found.
    pub(super) async fn lookup(context: &CommandContext, names: &[String]) -> Result<Self, CommandFailure> {
        let filter = if let [only] = names { only.as_str() } else { "" };
        Ok(Self::split(names, &list_queues(context, filter).await?))
    }

    fn split(names: &[String], known: &[pb::QueueDescription]) -> Self {
        let known: BTreeSet<&str> = known.iter().map(|queue| queue.name.as_str()).collect();
        let (queues, streams) = names.iter().cloned().partition(|name| known.contains(name.as_str()));
        Self { streams, queues }
    }

    pub(super) fn is_queue(&self, name: &str) -> bool {
        self.queues.iter().any(|queue| queue == name)
    }
}

#[cfg(test)]
mod tests {
    use wire::api_error::ApiError;

    use super::*;

    #[test]
    fn queue_name_must_match_exactly() {
        let queue = |name: &str| pb::QueueDescription { name: name.into(), ..Default::default() };
        let names = ["bill".to_owned(), "billing".to_owned(), "nobody".to_owned()];
        let by_mode = GroupNamesByMode::split(&names, &[queue("billing"), queue("rebilling")]);
        assert_eq!(
            (by_mode.streams.as_slice(), by_mode.is_queue("billing")),
            (&["bill".into(), "nobody".into()][..], true)
        );
    }

    #[test]
    fn unsupported_list_queues_is_empty_and_connection_failure_is_an_error() {
        let failed = |code| empty_if_unsupported(Err(ClientError::Failed(ApiError::new(code, "x"))));
        assert!(failed(ErrorCode::UnsupportedVersion).is_ok_and(|queues| queues.is_empty()));
        assert!(failed(ErrorCode::ConnectionFailed).is_err());
    }
}
