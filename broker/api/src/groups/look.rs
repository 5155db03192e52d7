//! Compares two metadata images to find the members that joined or left a group and the progress of committed
//! offsets.

use std::sync::Arc;

use engine::group::GroupEntry;
use engine::metadata::image::MetadataImage;
use wire::ids::{MemberId, TopicIdPartition};

use crate::groups::describe::partitions_of;

/// A member that joined or left a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct MemberChange {
    pub(crate) group: String,
    /// The member's client id.
    pub(crate) client: String,
    pub(crate) came: bool,
}

/// Returns the members that joined or left between two images.
pub(crate) fn member_changes(before: &MetadataImage, now: &MetadataImage) -> Vec<MemberChange> {
    let mut changes = Vec::new();
    for (id, entry) in now.consumer_groups.all() {
        let known = before.consumer_groups.get(id);
        if known.is_some_and(|known| Arc::ptr_eq(known, entry)) {
            continue;
        }
        let (old, new) = (known.map(|known| clients(known)).unwrap_or_default(), clients(entry));
        let apart = |one: &[(MemberId, &str)], other: &[(MemberId, &str)], came: bool| {
            let alone = one.iter().filter(|(id, _)| !other.iter().any(|(known, _)| known == id));
            let change = |(_, client): &(MemberId, &str)| MemberChange {
                group: id.0.clone(),
                client: (*client).to_owned(),
                came,
            };
            alone.map(change).collect::<Vec<_>>()
        };
        changes.extend(apart(&old, &new, false));
        changes.extend(apart(&new, &old, true));
    }
    changes
}

fn clients(entry: &GroupEntry) -> Vec<(MemberId, &str)> {
    let members = entry.group.members.iter().filter(|(_, member)| !member.away);
    let members = members.map(|(id, member)| (*id, member.client_id.as_str()));
    let classic = entry.classic.iter().flat_map(|classic| &classic.members);
    members.chain(classic.map(|(id, member)| (*id, member.client_id.as_str()))).collect()
}

/// For each partition that a group consumes, returns the committed offset and how far it has advanced since
/// the image `before`.
pub(crate) fn commits<'a>(
    before: &'a MetadataImage,
    now: &'a MetadataImage,
    (id, entry): (&'a wire::ids::GroupId, &'a GroupEntry),
) -> impl Iterator<Item = (TopicIdPartition, u64, u64)> + 'a {
    let known = before.consumer_groups.get(id);
    partitions_of(now, entry).into_iter().map(move |at| {
        let committed = |entry: &GroupEntry| entry.committed(at).map(|committed| committed.offset.0);
        let next = committed(entry).unwrap_or(0);
        let earlier = known.and_then(|known| committed(known));
        (at, next, earlier.map_or(0, |earlier| next.saturating_sub(earlier)))
    })
}
