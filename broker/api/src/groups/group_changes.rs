//! Compares two metadata images to find the members that joined or left a group and the progress of committed
//! offsets.

use std::collections::BTreeMap;

use engine::group::GroupWithOffsets;
use engine::metadata::image::MetadataImage;
use wire::collect_map::CollectMap;
use wire::ids::{MemberId, Offset, TopicIdPartition};

use crate::groups::describe::group_partitions;

/// A member that joined or left a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct MemberJoinOrLeave {
    pub(crate) group: String,
    /// The member's client id.
    pub(crate) client_id: String,
    pub(crate) joined: bool,
}

/// Returns the members that joined or left between two images.
pub(crate) fn member_changes(before: &MetadataImage, after: &MetadataImage) -> Vec<MemberJoinOrLeave> {
    let mut changes = Vec::new();
    for change in after.consumer_groups.changes_since(&before.consumer_groups) {
        let (id, previous, Some(entry)) = (change.key, change.before, change.after) else { continue };
        let (old, new) = (
            previous.map(|previous| member_client_ids(previous)).unwrap_or_default(),
            member_client_ids(entry),
        );
        let difference =
            |members: &BTreeMap<MemberId, &str>, others: &BTreeMap<MemberId, &str>, joined: bool| {
                let missing = members.iter().filter(|(id, _)| !others.contains_key(id));
                let change = |(_, client_id): (&MemberId, &&str)| MemberJoinOrLeave {
                    group: id.0.clone(),
                    client_id: (*client_id).to_owned(),
                    joined,
                };
                missing.map(change).collect::<Vec<_>>()
            };
        changes.extend(difference(&old, &new, false));
        changes.extend(difference(&new, &old, true));
    }
    changes
}

fn member_client_ids(entry: &GroupWithOffsets) -> BTreeMap<MemberId, &str> {
    let members = entry.group.members.iter().filter(|(_, member)| !member.is_away);
    let members = members.map(|(id, member)| (*id, member.client_id.as_str()));
    let classic = entry.classic.iter().flat_map(|classic| &classic.members);
    members.chain(classic.map(|(id, member)| (*id, member.client_id.as_str()))).collect_map()
}

/// For each partition that a group consumes, returns the committed offset and how far it has advanced since
/// the image `before`.
pub(crate) fn commit_progress<'a>(
    before: &'a MetadataImage,
    after: &'a MetadataImage,
    id: &'a wire::ids::GroupId,
    entry: &'a GroupWithOffsets,
) -> impl Iterator<Item = (TopicIdPartition, u64, u64)> + 'a {
    let previous = before.consumer_groups.get(id);
    group_partitions(after, entry).into_iter().map(move |partition_id| {
        let committed =
            |entry: &GroupWithOffsets| entry.committed(partition_id).map(|committed| committed.offset.0);
        let next = committed(entry).unwrap_or(0);
        let previous_offset = previous.and_then(|previous| committed(previous));
        (
            partition_id,
            next,
            previous_offset.map_or(0, |previous_offset| {
                after.offset_gaps(partition_id).count_records(Offset(previous_offset)..Offset(next))
            }),
        )
    })
}
