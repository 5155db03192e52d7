//! Distinguishes queues from consumer groups. The CLI presents both as groups, but brokers serve them through
//! separate gRPC services.

use std::collections::BTreeSet;

use client::ClientError;
use wire::error_code::ErrorCode;
use wire::pb;

use crate::context::Context;
use crate::exit::Failure;

/// Lists the queues whose name contains `filter`. Returns an empty list if the broker is too old to support
/// queues.
pub(super) async fn queues(context: &Context, filter: &str) -> Result<Vec<pb::QueueDescription>, Failure> {
    let request = pb::ListQueuesRequest { filter: filter.to_owned(), push_only: false };
    let admin = context.client()?.queues();
    known(admin.list_queues(context.call("Queues/ListQueues", request)).await)
}

fn known(answer: Result<pb::ListQueuesResponse, ClientError>) -> Result<Vec<pb::QueueDescription>, Failure> {
    match answer {
        Ok(answer) => Ok(answer.queues),
        Err(error) if is_unheard_of(error.code()) => Ok(Vec::new()),
        Err(error) => Err(error.into()),
    }
}

fn is_unheard_of(code: ErrorCode) -> bool {
    matches!(code, ErrorCode::UnsupportedVersion | ErrorCode::NotSupported)
}

/// Group names, split into consumer groups (`streams`) and queues.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Named {
    pub(super) streams: Vec<String>,
    pub(super) queues: Vec<String>,
}

impl Named {
    /// Looks up which of `names` are queues. Unknown names are treated as consumer groups, so the group
    /// service reports them as not found.
    pub(super) async fn of(context: &Context, names: &[String]) -> Result<Self, Failure> {
        let filter = if let [only] = names { only.as_str() } else { "" };
        Ok(Self::split(names, &queues(context, filter).await?))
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
    fn a_name_is_a_queue_only_as_a_whole() {
        let queue = |name: &str| pb::QueueDescription { name: name.into(), ..Default::default() };
        let names = ["bill".to_owned(), "billing".to_owned(), "nobody".to_owned()];
        let named = Named::split(&names, &[queue("billing"), queue("rebilling")]);
        assert_eq!(
            (named.streams.as_slice(), named.is_queue("billing")),
            (&["bill".into(), "nobody".into()][..], true)
        );
    }

    #[test]
    fn brokers_without_queues_have_none_and_those_that_do_not_answer_are_an_error() {
        let failed = |code| known(Err(ClientError::Failed(ApiError::new(code, "x"))));
        assert!(failed(ErrorCode::UnsupportedVersion).is_ok_and(|queues| queues.is_empty()));
        assert!(failed(ErrorCode::ConnectionFailed).is_err());
    }
}
