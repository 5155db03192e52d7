//! Authorizes and resolves a member's subscription. A member can join only if it may read every topic that it
//! lists by name. A pattern matches the topics that the member's user may read: existing topics at join time,
//! and later ones through heartbeats.

use std::collections::BTreeSet;

use engine::group::{GroupCommand, Join, Subscription};
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::ids::{GroupId, MemberEpoch, MemberId};
use wire::topic_pattern::TopicPattern;

use crate::RequestContext;
use crate::access::rights::READ_TOPIC;
use crate::groups::{ConsumerGroups, check};

/// A subscription as the client sends it: topic names and patterns.
#[derive(Debug, Clone, Default)]
pub struct WantedTopics {
    /// Topic names. The topics do not have to exist yet.
    pub topics: Vec<String>,
    /// Topic patterns.
    pub patterns: Vec<String>,
}

impl ConsumerGroups {
    /// Fails unless the caller may read every named topic, and each pattern can match a topic that the caller
    /// may read.
    pub(super) fn may_join(&self, context: &RequestContext, wanted: &WantedTopics) -> Result<(), ApiError> {
        let names: Vec<&str> = wanted.topics.iter().map(String::as_str).collect();
        self.allow(context, READ_TOPIC, &names)?;
        wanted.patterns.iter().try_for_each(|pattern| self.may_read_some(context, pattern))
    }

    /// Builds a member's subscription. A pattern that also covers topics the caller may not read is replaced
    /// by the names of the matching readable topics.
    pub(super) fn subscription(
        &self,
        context: &RequestContext,
        wanted: WantedTopics,
    ) -> Result<Subscription, ApiError> {
        let mut subscription = check::subscription(wanted.topics, &wanted.patterns)?;
        let may_read_all = |pattern: &TopicPattern| self.may_read_all(context, pattern.as_str());
        let (whole, partly): (BTreeSet<_>, BTreeSet<_>) =
            std::mem::take(&mut subscription.patterns).into_iter().partition(may_read_all);
        subscription.patterns = whole;
        if !partly.is_empty() {
            let image = self.parts().metadata.image();
            let is_found = |name: &&String| {
                partly.iter().any(|pattern| pattern.matches(name)) && self.may_read(context, name)
            };
            subscription.topics.extend(image.names.keys().filter(is_found).cloned());
            check::fits(&subscription)?;
        }
        Ok(subscription)
    }

    /// Updates a member's subscription with the topics that its patterns currently match. Does nothing if the
    /// request has no patterns.
    pub(super) async fn find_topics(
        &self,
        context: &RequestContext,
        (group, id, told): (&GroupId, MemberId, MemberEpoch),
        wanted: WantedTopics,
        deadline: Instant,
    ) -> Result<(), ApiError> {
        if wanted.patterns.is_empty() || self.may_join(context, &wanted).is_err() {
            return Ok(());
        }
        let subscription = self.subscription(context, wanted)?;
        let image = self.parts().metadata.image();
        let entry = image.consumer_groups.get(group);
        let Some(member) = entry.and_then(|entry| entry.group.fenced(id, told).ok()) else { return Ok(()) };
        if member.subscription == subscription {
            return Ok(());
        }
        let member = member.clone();
        let join = Join {
            member: id,
            instance: member.instance,
            client_id: member.client_id,
            host: member.host,
            subscription,
            assignor: member.assignor,
            session_timeout_ms: member.session_timeout_ms,
            take_over: false,
            time_ms: self.now_ms(),
        };
        self.change_group(group, GroupCommand::Join(join), deadline).await.map(drop)
    }
}
