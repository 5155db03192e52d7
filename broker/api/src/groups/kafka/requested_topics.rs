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

/// The requests of the members that joined below feature level 17. `None` stands for a member that has been asked.
#[derive(Debug, Default)]
pub(crate) struct UnstoredRequests(Mutex<BTreeMap<(GroupId, MemberId), Option<RequestedTopics>>>);

impl UnstoredRequests {
    /// Returns what a member had requested before this heartbeat, or `None` if the heartbeat has to say.
    ///
    /// # Errors
    /// `NotCoordinator`, once, after which Kafka clients repeat their subscription and keep their partitions.
    pub(super) fn previous_request(
        &self,
        (group, id): (&GroupId, MemberId),
        member: &Member,
        request: &ConsumerHeartbeatRequest,
    ) -> Result<Option<RequestedTopics>, ApiError> {
        let with_names = |expression| RequestedTopics { names: member.subscription.clone(), expression };
        if let Some(regex) = &member.regex {
            return Ok(Some(with_names(regex.expression.clone())));
        }
        let (mut requests, key) = (locked(&self.0), (group.clone(), id));
        match requests.get(&key) {
            Some(Some(known)) => Ok(Some(known.clone())),
            _ if request.topics.is_some() || request.regex.is_some() => Ok(None),
            Some(None) => Ok(Some(with_names(String::new()))),
            None => {
                requests.insert(key, None);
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
        image: &MetadataImage,
        key: (GroupId, MemberId),
        requested: RequestedTopics,
    ) {
        let mut requests = locked(&self.0);
        if requests.insert(key, Some(requested)).is_none() {
            requests.retain(|(group, id), _| image.consumer_groups.member(group, *id).is_some());
        }
    }
}
