//! The members of all share groups, as the group coordinator keeps them in memory.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::TopicId;

/// Minimum interval between two scans for expired members.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of members in one group, and in all groups together.
const MAX_GROUP_MEMBERS: usize = 1_000;
const MAX_MEMBERS: usize = 50_000;
/// The epoch of a group without members.
const EMPTY_GROUP_EPOCH: i32 = 1;

/// A Kafka share consumer that is a member of a queue.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct QueueMember {
    /// The member ID, chosen by the client.
    pub id: String,
    /// The client ID.
    pub client_id: String,
    /// The IP address that the member connects from.
    pub host: String,
    /// The member's rack, or empty if it has none.
    pub rack: String,
    /// The member epoch, which is the group epoch at the member's last heartbeat.
    pub epoch: i32,
    /// The names of the subscribed topics.
    pub topics: Vec<String>,
}

/// The members of a queue that the group coordinator knows.
#[derive(Debug, Default)]
pub(crate) struct KnownMembers {
    pub(crate) members: Vec<QueueMember>,
    /// True while members of the previous coordinator can still return.
    pub(crate) may_be_incomplete: bool,
    pub(crate) group_epoch: i32,
}

/// A topic whose partitions are all assigned to a member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AssignedTopic {
    /// The topic ID.
    pub id: TopicId,
    /// The topic name.
    pub name: String,
    /// The number of partitions.
    pub partitions: usize,
}

#[derive(Debug)]
struct MemberEntry {
    member: QueueMember,
    assignment: Vec<AssignedTopic>,
    expires: Instant,
}

/// A share group that has members.
#[derive(Debug, Default)]
struct ShareGroup {
    /// Increases when the members, their subscriptions or the partitions change.
    epoch: i32,
    members: BTreeMap<String, MemberEntry>,
}

impl ShareGroup {
    fn bump_epoch(&mut self) {
        self.epoch = self.epoch.max(EMPTY_GROUP_EPOCH).checked_add(1).unwrap_or(EMPTY_GROUP_EPOCH);
    }

    /// Removes the members that do not satisfy `keep`. Returns true if any are left.
    fn retain(&mut self, keep: impl Fn(&MemberEntry) -> bool) -> bool {
        let previous_count = self.members.len();
        self.members.retain(|_, entry| keep(entry));
        if self.members.len() < previous_count {
            self.bump_epoch();
        }
        !self.members.is_empty()
    }
}

/// The members of each share group, by group and member ID.
#[derive(Debug, Default)]
pub(crate) struct ShareMemberTable {
    groups: BTreeMap<String, ShareGroup>,
    /// The number of members after the last expiry scan, plus those that have joined since.
    member_count: usize,
    next_expiry: Option<Instant>,
}

impl ShareMemberTable {
    /// Removes the members whose session has timed out.
    pub(crate) fn expire(&mut self, now: Instant) {
        if self.next_expiry.is_some_and(|next| now < next) {
            return;
        }
        self.next_expiry = Some(now + EXPIRY_INTERVAL);
        self.groups.retain(|_, group| group.retain(|entry| entry.expires > now));
        self.member_count = self.groups.values().map(|group| group.members.len()).sum();
    }

    pub(crate) fn members(&self, group: &str) -> impl Iterator<Item = &QueueMember> {
        self.groups.get(group).into_iter().flat_map(|group| group.members.values()).map(|entry| &entry.member)
    }

    /// The number of members of each group.
    pub(crate) fn group_sizes(&self) -> impl Iterator<Item = (&String, usize)> {
        self.groups.iter().map(|(id, group)| (id, group.members.len()))
    }

    pub(super) fn member(&self, group: &str, id: &str) -> Option<&QueueMember> {
        Some(&self.groups.get(group)?.members.get(id)?.member)
    }

    pub(super) fn remove(&mut self, group: &str, id: &str) {
        if self.groups.get_mut(group).is_some_and(|group| !group.retain(|entry| entry.member.id != id)) {
            self.groups.remove(group);
        }
    }

    pub(super) fn group_epoch(&self, group: &str) -> i32 {
        self.groups.get(group).map_or(EMPTY_GROUP_EPOCH, |group| group.epoch)
    }

    /// Adds a member or renews its session. `member.epoch` is the epoch that the client sent. Returns the new
    /// epoch, which differs from it if the client needs the assignment.
    pub(super) fn renew(
        &mut self,
        group: &str,
        member: QueueMember,
        assignment: &[AssignedTopic],
        expires: Instant,
    ) -> Result<i32, ApiError> {
        let group = self.groups.entry(group.to_owned()).or_default();
        let has_changed = match group.members.get(&member.id) {
            Some(known) if member.epoch > known.member.epoch => {
                let message = format!("member epoch {} was never issued to this member", member.epoch);
                return Err(ApiError::new(ErrorCode::FencedMemberEpoch, message));
            }
            // Only the first member that observes a change of the partitions needs a new group epoch.
            Some(known) => {
                known.member.topics != member.topics
                    || (known.assignment != assignment && known.member.epoch == group.epoch)
            }
            None if group.members.len() >= MAX_GROUP_MEMBERS || self.member_count >= MAX_MEMBERS => {
                let message = format!(
                    "a share group can have at most {MAX_GROUP_MEMBERS} members, and all share groups together \
                     {MAX_MEMBERS}"
                );
                return Err(ApiError::new(ErrorCode::GroupLimit, message));
            }
            // The member of a previous coordinator continues from its epoch, so it keeps consuming.
            None => {
                self.member_count += 1;
                group.epoch = group.epoch.max(member.epoch);
                true
            }
        };
        if has_changed {
            group.bump_epoch();
        }
        let epoch = group.epoch;
        let member = QueueMember { epoch, ..member };
        let entry = MemberEntry { member, assignment: assignment.to_vec(), expires };
        group.members.insert(entry.member.id.clone(), entry);
        Ok(epoch)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(id: impl ToString, epoch: i32) -> QueueMember {
        QueueMember { id: id.to_string(), epoch, ..QueueMember::default() }
    }

    #[test]
    fn epoch_increases_with_the_assignment_and_silent_members_expire() {
        let (mut table, start) = (ShareMemberTable::default(), Instant::now());
        let topic =
            |partitions| [AssignedTopic { id: TopicId(uuid::Uuid::nil()), name: "t".into(), partitions }];
        assert_eq!(table.renew("g", member("a", 0), &topic(1), start), Ok(2));
        assert_eq!(table.renew("g", member("a", 2), &topic(1), start), Ok(2));
        assert_eq!(table.renew("g", member("a", 2), &topic(2), start), Ok(3));
        assert_eq!(table.renew("g", member("a", 2), &topic(2), start), Ok(3), "the response was lost");
        let fenced = table.renew("g", member("a", 4), &topic(2), start).unwrap_err();
        assert_eq!(fenced.code, ErrorCode::FencedMemberEpoch);
        assert_eq!(table.renew("g", member("b", 7), &topic(2), start + EXPIRY_INTERVAL), Ok(8));
        assert_eq!(table.renew("g", member("a", 3), &topic(2), start), Ok(8), "another member has joined");
        table.expire(start);
        assert_eq!(table.group_epoch("g"), 9);
        assert_eq!(table.members("g").collect::<Vec<_>>(), [&member("b", 8)]);
    }

    #[test]
    fn full_group_rejects_only_new_members() {
        let (mut table, now) = (ShareMemberTable::default(), Instant::now());
        for id in 0..MAX_GROUP_MEMBERS {
            table.renew("g", member(id, 0), &[], now).unwrap();
        }
        assert_eq!(table.renew("g", member("new", 0), &[], now).unwrap_err().code, ErrorCode::GroupLimit);
        assert_eq!(table.renew("g", member(0, 1), &[], now), Ok(1_001));
    }
}
