//! Determines what a member with `group.protocol=consumer` has subscribed to. Its heartbeats have only what has changed.
//!
//! From feature level 17, the group stores the names and the regular expression of each member. Before, it has only
//! their union with the matches, so the coordinator asks each member for its subscription, and remembers it.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use disk::locked;
use engine::group::{Member, Subscription};
use engine::metadata::image::MetadataImage;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{GroupId, MemberId};

use crate::groups::kafka::consumer_protocol_types::ConsumerHeartbeatRequest;

/// The topics that a client has asked for.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct RequestedTopics {
    pub(super) names: Arc<Subscription>,
    /// Empty if the client has no regular expression.
    pub(super) expression: String,
}

impl RequestedTopics {
    /// Returns what the group stores about a member's request, if the member joined at feature level 17.
    pub(super) fn stored_in(member: &Member) -> Option<Self> {
        Some(Self {
            names: member.subscription.clone(),
            expression: member.regex.as_ref()?.expression.clone(),
        })
    }

    /// Applies the fields that a heartbeat has.
    pub(super) fn updated_by(self, request: &ConsumerHeartbeatRequest) -> Self {
        let to_subscription = |names: &Vec<String>| {
            Arc::new(Subscription { topics: names.iter().cloned().collect(), ..Subscription::default() })
        };
        Self {
            names: request.topics.as_ref().map_or(self.names, to_subscription),
            expression: request.regex.clone().unwrap_or(self.expression),
        }
    }
}

/// How often a member is asked for its subscription. A response can be lost, but a client may also never answer.
const MAX_QUESTIONS: u32 = 3;

/// The requests of the members that joined below feature level 17, each with the term of the metadata group in which it
/// was learned. In another term, another coordinator may have received a change.
#[derive(Debug, Default)]
pub(crate) struct UnstoredRequests(Mutex<BTreeMap<(GroupId, MemberId), (u64, UnstoredRequest)>>);

#[derive(Debug, Clone)]
enum UnstoredRequest {
    /// The member has been asked this many times.
    Asked(u32),
    Known(RequestedTopics),
}

impl UnstoredRequests {
    /// Returns what a member had requested before this heartbeat, or `None` if the heartbeat has to say.
    ///
    /// # Errors
    /// `NotCoordinator`, after which Kafka clients repeat their subscription and keep their partitions.
    pub(super) fn previous_request(
        &self,
        term: u64,
        (group, id): (&GroupId, MemberId),
        member: &Member,
        request: &ConsumerHeartbeatRequest,
    ) -> Result<Option<RequestedTopics>, ApiError> {
        let (mut requests, key) = (locked(&self.0), (group.clone(), id));
        let current = requests.get(&key).filter(|(learned, _)| *learned == term);
        match current.map_or(UnstoredRequest::Asked(0), |(_, request)| request.clone()) {
            UnstoredRequest::Known(known) => Ok(Some(known)),
            UnstoredRequest::Asked(_) if request.topics.is_some() || request.regex.is_some() => Ok(None),
            UnstoredRequest::Asked(MAX_QUESTIONS) => {
                Ok(Some(RequestedTopics { names: member.subscription.clone(), expression: String::new() }))
            }
            UnstoredRequest::Asked(count) => {
                requests.insert(key, (term, UnstoredRequest::Asked(count + 1)));
                Err(ApiError::new(
                    ErrorCode::NotCoordinator,
                    "the coordinator needs the member's subscription",
                ))
            }
        }
    }

    /// Remembers the request of a member whose group cannot store it, and forgets those that are no longer needed.
    pub(super) fn remember(
        &self,
        term: u64,
        image: &MetadataImage,
        key: (GroupId, MemberId),
        requested: RequestedTopics,
    ) {
        let mut requests = locked(&self.0);
        if requests.insert(key, (term, UnstoredRequest::Known(requested))).is_none() {
            requests.retain(|(group, id), _| image.consumer_groups.member(group, *id).is_some());
        }
    }
}
