//! Determines which topics the current members of a group consume, whichever protocol they use.

use std::collections::BTreeSet;

use engine::group::classic::{CONSUMER_PROTOCOL_TYPE, assigned_partitions, member_topics};
use engine::group::{GroupWithOffsets, Subscription};
use engine::metadata::image::MetadataImage;

/// Returns the topics that a member subscribes to or is assigned, or `None` if a consumer's are unknown.
///
/// An assignment is stored before its member receives it, so a current image covers every topic that a member reads.
pub(super) fn consumed_topics(image: &MetadataImage, entry: &GroupWithOffsets) -> Option<Subscription> {
    let mut consumed = Subscription::default();
    for subscription in entry.group.members.subscriptions() {
        consumed.topics.extend(subscription.topics.iter().cloned());
        consumed.patterns.extend(subscription.patterns.iter().cloned());
    }
    consumed.topics.extend(entry.group.members.regexes().flat_map(|(_, matches)| matches).cloned());
    let assigned: BTreeSet<_> =
        entry.group.assignment.slots().keys().map(|partition| partition.topic).collect();
    consumed.topics.extend(assigned.into_iter().filter_map(|id| Some(image.topic_by_id(id)?.name.clone())));
    let Some(classic) = entry.classic.as_deref() else { return Some(consumed) };
    for member in classic.members.values() {
        // A group's leader can assign any topic, and some clients let a consumer choose another protocol type.
        match member_topics(member.metadata(&classic.protocol)).zip(assigned_partitions(&member.assignment)) {
            Some((subscribed, assigned)) => {
                consumed.topics.extend(subscribed);
                consumed.topics.extend(assigned.into_iter().map(|(topic, _)| topic));
            }
            None if classic.protocol_type == CONSUMER_PROTOCOL_TYPE => return None,
            None => {}
        }
    }
    Some(consumed)
}

/// Returns the topics in which a group with members has offsets, but which none of the members consumes.
pub(crate) fn unsubscribed_topics(image: &MetadataImage, entry: &GroupWithOffsets) -> BTreeSet<String> {
    let Some(consumed) = consumed_topics(image, entry).filter(|_| entry.member_count() > 0) else {
        return BTreeSet::new();
    };
    let topics = entry.offsets.keys().filter_map(|id| image.topic_by_id(*id));
    topics.map(|topic| topic.name.clone()).filter(|name| !image.is_subscribed(&consumed, name)).collect()
}
