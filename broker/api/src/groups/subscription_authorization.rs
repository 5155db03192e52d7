//! Authorizes and resolves a member's subscription. A member can join only if it may read every topic that it
//! lists by name. A pattern matches the topics that the member's user may read: existing topics at join time,
//! and later ones through heartbeats.

use std::collections::BTreeSet;

use engine::group::{GroupCommand, JoinCommand, Subscription};
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::ids::{GroupId, MemberEpoch, MemberId};
use wire::topic_pattern::TopicPattern;

use crate::RequestContext;
use crate::access::auth::authorize::READ_TOPIC;
use crate::groups::{ConsumerGroupLayer, validate};

/// A subscription as the client sends it: topic names and patterns.
#[derive(Debug, Clone, Default)]
pub struct RequestedSubscription {
    /// Topic names. The topics do not have to exist yet.
    pub topics: Vec<String>,
    /// Topic patterns.
    pub patterns: Vec<String>,
}

impl ConsumerGroupLayer {
    /// Fails unless the caller may read every named topic, and each pattern can match a topic that the caller
    /// may read.
    pub(super) fn authorize_subscription(
        &self,
        context: &RequestContext,
        requested: &RequestedSubscription,
    ) -> Result<(), ApiError> {
        let names: Vec<&str> = requested.topics.iter().map(String::as_str).collect();
        self.access.check_permission(context, READ_TOPIC, &names)?;
        requested.patterns.iter().try_for_each(|pattern| self.access.authorize_read_any(context, pattern))
    }

    /// Builds a member's subscription. A pattern that also covers topics the caller may not read is replaced
    /// by the names of the matching readable topics.
    pub(super) fn resolve_subscription(
        &self,
        context: &RequestContext,
        requested: RequestedSubscription,
    ) -> Result<Subscription, ApiError> {
        let mut subscription = validate::parse_subscription(requested.topics, &requested.patterns)?;
        let may_read_all = |pattern: &TopicPattern| self.access.may_read_pattern(context, pattern.as_str());
        let (unrestricted, restricted): (BTreeSet<_>, BTreeSet<_>) =
            std::mem::take(&mut subscription.patterns).into_iter().partition(may_read_all);
        subscription.patterns = unrestricted;
        if !restricted.is_empty() {
            let image = self.access.deps().metadata.image();
            let is_readable_match = |name: &&String| {
                restricted.iter().any(|pattern| pattern.matches(name))
                    && !image.is_detached(name)
                    && self.access.may_read(context, name)
            };
            subscription.topics.extend(image.names.keys().filter(is_readable_match).cloned());
            validate::check_subscription_size(&subscription)?;
        }
        Ok(subscription)
    }

    /// Updates a member's subscription with the topics that its patterns currently match. Does nothing if the
    /// request has no patterns.
    pub(super) async fn refresh_pattern_subscription(
        &self,
        context: &RequestContext,
        group: &GroupId,
        id: MemberId,
        known_epoch: MemberEpoch,
        requested: RequestedSubscription,
        deadline: Instant,
    ) -> Result<(), ApiError> {
        if requested.patterns.is_empty() || self.authorize_subscription(context, &requested).is_err() {
            return Ok(());
        }
        // The creation of a topic must not end the running consumers, so at a limit, they keep their topics.
        let ignore_limit = |error: ApiError| {
            if self.record_if_group_limit(context, group, &error) { Ok(()) } else { Err(error) }
        };
        let subscription = match self.resolve_subscription(context, requested) {
            Ok(subscription) => subscription,
            Err(error) => return ignore_limit(error),
        };
        let image = self.access.deps().metadata.image();
        let entry = image.consumer_groups.get(group);
        let Some(member) = entry.and_then(|entry| entry.group.validate_member(id, known_epoch).ok()) else {
            return Ok(());
        };
        if *member.subscription == subscription {
            return Ok(());
        }
        let member = member.clone();
        let join = JoinCommand {
            member: id,
            instance: member.instance,
            client_id: member.client_id,
            host: member.host,
            subscription,
            assignor: member.assignor,
            session_timeout_ms: member.session_timeout_ms,
            take_over: false,
            time_ms: self.access.now_ms(),
        };
        self.change_group(group, GroupCommand::Join(join), deadline).await.map(drop).or_else(ignore_limit)
    }
}
