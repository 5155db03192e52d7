//! The registry of all consumer groups in a cluster. It is copy-on-write: clones share every part that has
//! not changed.

mod classic;

use std::collections::BTreeMap;
use std::sync::Arc;

use wire::ids::{GroupId, MemberId, TopicId, TopicIdPartition};

use super::catalog::TopicCatalog;
use super::cause::Cause;
use super::classic::ClassicGroup;
use super::command::{CommitOffset, Committer, GroupCommand, GroupReply, Owed, Rebalanced, Refused, Sharing};
use super::error::GroupError;
use super::offsets::{Committed, TopicOffsets};
use super::one::{Group, limit};
use super::size::offset_bytes;
use super::{COMMIT_METADATA_BYTES_MAX, GROUP_BYTES_MAX, GROUPS_BYTES_MAX, GROUPS_MAX};

/// A consumer group and its committed offsets.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct GroupEntry {
    /// Members and assignment.
    pub group: Arc<Group>,
    /// Committed offsets of each topic.
    pub offsets: BTreeMap<TopicId, Arc<TopicOffsets>>,
    /// The classic-protocol state, if the group has ever had classic members.
    pub classic: Option<Arc<ClassicGroup>>,
    /// Sizes in bytes: first that of `group` plus `classic`, then that of `offsets`.
    weight: (usize, usize),
}

impl GroupEntry {
    /// Creates an entry from state loaded from storage.
    pub fn new(group: Group, offsets: BTreeMap<TopicId, Arc<TopicOffsets>>) -> Self {
        let weight = (group.bytes(), offset_bytes(&offsets));
        Self { group: Arc::new(group), offsets, classic: None, weight }
    }

    /// Returns the number of members, regardless of protocol.
    pub fn members(&self) -> usize {
        self.group.members.len() + self.classic_members()
    }

    /// Returns the number of members that use Kafka's classic protocol.
    pub fn classic_members(&self) -> usize {
        self.classic.as_ref().map_or(0, |classic| classic.members.len())
    }

    /// The committed offset of a partition.
    pub fn committed(&self, at: TopicIdPartition) -> Option<&Committed> {
        self.offsets.get(&at.topic)?.get(&at.partition)
    }

    /// Returns the time since which the group has had no members and no commits, as Unix time in
    /// milliseconds. Returns `None` while it has members.
    pub fn idle_since_ms(&self) -> Option<i64> {
        if self.members() > 0 {
            return None;
        }
        let commits = self.offsets.values().flat_map(|of_topic| of_topic.values()).map(|at| at.time_ms);
        Some(commits.max().unwrap_or(i64::MIN).max(self.group.idle_since_ms))
    }

    fn bytes(&self) -> usize {
        self.weight.0 + self.weight.1
    }

    fn set(&mut self, at: TopicIdPartition, committed: Committed) {
        let of_topic = Arc::make_mut(self.offsets.entry(at.topic).or_default());
        self.weight.1 += committed.bytes();
        let before = of_topic.insert(at.partition, committed).map_or(0, |before| before.bytes());
        assert!(before <= self.weight.1, "the tracked size must include the replaced offset");
        self.weight.1 -= before;
    }
}

/// All consumer groups of a cluster, with their committed offsets.
#[derive(Debug, Clone, Default)]
pub struct Groups {
    groups: Arc<BTreeMap<GroupId, Arc<GroupEntry>>>,
    /// Size of all groups, in bytes.
    bytes: usize,
}

impl PartialEq for Groups {
    fn eq(&self, other: &Self) -> bool {
        self.bytes == other.bytes && self.groups == other.groups
    }
}

impl Eq for Groups {}

impl Groups {
    /// Creates the registry from groups loaded from storage.
    pub fn restored(groups: BTreeMap<GroupId, GroupEntry>) -> Self {
        let bytes = groups.values().map(GroupEntry::bytes).sum();
        let groups = groups.into_iter().map(|(id, entry)| (id, Arc::new(entry))).collect();
        Self { groups: Arc::new(groups), bytes }
    }

    /// All groups, by id.
    pub fn all(&self) -> &BTreeMap<GroupId, Arc<GroupEntry>> {
        &self.groups
    }

    /// Looks up a group by ID.
    pub fn get(&self, id: &GroupId) -> Option<&Arc<GroupEntry>> {
        self.groups.get(id)
    }

    /// Upper bound of the stored size of all groups, in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Applies one command.
    ///
    /// # Errors
    /// Returns the reason if the command is rejected. The state is then unchanged.
    pub fn apply(
        &mut self,
        id: &GroupId,
        command: &GroupCommand,
        catalog: &dyn TopicCatalog,
        sharing: Sharing,
    ) -> Result<(GroupReply, Rebalanced), GroupError> {
        let unknown = || GroupError::UnknownGroup { group: id.clone() };
        let reply = match command {
            GroupCommand::Commit(commit) => {
                let by = commit
                    .by
                    .map_or(Committer::Nobody, |(member, epoch)| Committer::Member { member, epoch });
                let (offsets, time_ms) = (&commit.offsets, commit.time_ms);
                self.commit(id, &Committing { by, offsets, time_ms, may_go_back: false }, catalog)
            }
            GroupCommand::CommitAsKafka(commit) => {
                let (by, offsets, time_ms) = (commit.by, &commit.offsets, commit.time_ms);
                self.commit(id, &Committing { by, offsets, time_ms, may_go_back: true }, catalog)
            }
            GroupCommand::KeepClassic { group, time_ms } => self.keep_classic(id, group, *time_ms),
            GroupCommand::RemoveClassic { members, time_ms } => {
                Ok(self.remove_classic(id, members, *time_ms))
            }
            GroupCommand::Reset { offsets, time_ms } => self.reset(id, offsets, *time_ms, catalog),
            GroupCommand::DeleteOffsets { partitions } => self.delete_offsets(id, partitions, catalog),
            GroupCommand::Delete => {
                self.get(id).ok_or_else(unknown)?.check_empty()?;
                Ok(self.remove(id))
            }
            GroupCommand::Forget { idle_since_ms } => {
                if self.get(id).ok_or_else(unknown)?.idle_since_ms() != Some(*idle_since_ms) {
                    return Err(GroupError::NotIdle);
                }
                Ok(self.remove(id))
            }
            other => return self.change_members(id, other, catalog, sharing),
        };
        Ok((reply?, Rebalanced::Not))
    }

    /// Applies a command that changes the group's members or assignment rather than its offsets.
    fn change_members(
        &mut self,
        id: &GroupId,
        command: &GroupCommand,
        catalog: &dyn TopicCatalog,
        sharing: Sharing,
    ) -> Result<(GroupReply, Rebalanced), GroupError> {
        self.check_own_protocol(id, command)?;
        let mut group = match (self.get(id), command) {
            (Some(entry), _) => Group::clone(&entry.group),
            (None, GroupCommand::Join(join)) => self.room_for_one(join.time_ms)?,
            (None, _) => return Err(GroupError::UnknownGroup { group: id.clone() }),
        };
        let owed = |cause: Option<Cause>, time_ms| cause.map(|cause| Owed { cause, time_ms });
        let owed = match command {
            GroupCommand::Join(join) => owed(group.join(join)?, join.time_ms),
            GroupCommand::Release { member, epoch, partitions } => {
                group.release(*member, *epoch, partitions)?;
                None
            }
            GroupCommand::Leave { member, keep_place, time_ms } => {
                owed(group.leave(*member, *keep_place, *time_ms), *time_ms)
            }
            GroupCommand::Expire { member, time_ms } => owed(group.expire(*member, *time_ms), *time_ms),
            GroupCommand::SetPaused { paused } => {
                group.set_paused(*paused);
                None
            }
            _ => None,
        };
        let rebalanced = match owed {
            Some(owed) if sharing == Sharing::Together && may_wait(&group, command, catalog) => {
                Rebalanced::Later(owed)
            }
            Some(owed) => {
                group.rebalance(catalog, owed.cause, Some(owed.time_ms));
                Rebalanced::Now
            }
            None => Rebalanced::Not,
        };
        let reply = match command {
            GroupCommand::Join(join) => {
                self.check_room(id, &group)?;
                group.joined(join.member)
            }
            _ => GroupReply::Done,
        };
        if self.get(id).is_none_or(|entry| *entry.group != group) {
            self.put(id, group);
        }
        Ok((reply, rebalanced))
    }

    /// Runs a deferred rebalance.
    pub fn share_out(&mut self, id: &GroupId, owed: Owed, catalog: &dyn TopicCatalog) {
        let Some(entry) = self.get(id) else { return };
        let mut group = Group::clone(&entry.group);
        group.rebalance(catalog, owed.cause, Some(owed.time_ms));
        self.put(id, group);
    }

    /// Builds the join reply for a member. Returns `None` if the member does not exist.
    pub fn joined(&self, id: &GroupId, member: MemberId) -> Option<GroupReply> {
        self.member(id, member).map(|(entry, _)| entry.group.joined(member))
    }

    /// Rejects a join that would exceed the size limits. Growth for other reasons, such as a topic gaining
    /// partitions, is never rejected.
    fn check_room(&self, id: &GroupId, group: &Group) -> Result<(), GroupError> {
        let (before, after) = (self.get(id).map_or(0, |entry| entry.group.bytes()), group.bytes());
        if after > before && after > GROUP_BYTES_MAX {
            return Err(limit("bytes of members and assignment per group", GROUP_BYTES_MAX));
        }
        self.check_total(after.saturating_sub(before))
    }

    fn check_total(&self, more: usize) -> Result<(), GroupError> {
        if more > 0 && self.bytes.saturating_add(more) > GROUPS_BYTES_MAX {
            return Err(limit("bytes of group state per cluster", GROUPS_BYTES_MAX));
        }
        Ok(())
    }

    fn commit(
        &mut self,
        id: &GroupId,
        commit: &Committing<'_>,
        catalog: &dyn TopicCatalog,
    ) -> Result<GroupReply, GroupError> {
        self.check_committer(id, commit.by)?;
        let begins = self.get(id).is_none();
        if begins {
            let group = self.room_for_one(commit.time_ms)?;
            self.put(id, group);
        }
        let others = self.bytes - self.get(id).map_or(0, |entry| entry.bytes());
        let room = GROUPS_BYTES_MAX.max(self.bytes) - others;
        let mut refused = Vec::new();
        self.change(id, |entry| {
            for (place, offset) in (0..).zip(commit.offsets) {
                if let Err(error) = may_commit(entry, commit, offset, catalog, room) {
                    refused.push(Refused { at: place, error });
                    continue;
                }
                let committed = Committed {
                    offset: offset.offset,
                    leader_epoch: offset.leader_epoch,
                    metadata: offset.metadata.clone(),
                    time_ms: commit.time_ms,
                };
                entry.set(offset.at, committed);
            }
        });
        if begins && refused.len() == commit.offsets.len() {
            // No offset was accepted, so the new group is not needed.
            self.remove(id);
        }
        Ok(GroupReply::Committed { refused })
    }

    /// Validates a commit without applying it. Returns the offsets that would be rejected, each with its
    /// reason.
    ///
    /// # Errors
    /// Returns an error if the committer may not commit any offsets.
    pub fn refused(
        &self,
        id: &GroupId,
        by: Option<Committer>,
        offsets: &[CommitOffset],
        catalog: &dyn TopicCatalog,
    ) -> Result<Vec<Refused>, GroupError> {
        by.map_or(Ok(()), |by| self.check_committer(id, by))?;
        let by = by.unwrap_or(Committer::Nobody);
        let nobody = Arc::default();
        let entry = self.get(id).unwrap_or(&nobody);
        let commit = Committing { by, offsets, time_ms: 0, may_go_back: true };
        let room =
            GROUPS_BYTES_MAX.max(self.bytes) - (self.bytes - self.get(id).map_or(0, |entry| entry.bytes()));
        let refusal = |(at, offset)| {
            let refused = may_commit(entry, &commit, offset, catalog, room);
            refused.err().map(|error| Refused { at, error })
        };
        Ok((0..).zip(offsets).filter_map(refusal).collect())
    }

    /// Commits offsets that were validated earlier, such as those of a transaction, regardless of the group's
    /// current members.
    pub fn settle(
        &mut self,
        id: &GroupId,
        offsets: BTreeMap<TopicIdPartition, Committed>,
        time_ms: i64,
        catalog: &dyn TopicCatalog,
    ) {
        if self.get(id).is_none() {
            // No limit check: when the offsets were validated, the group existed or there was capacity for
            // it.
            self.put(id, Group::new(time_ms));
        }
        self.change(id, |entry| {
            let there = offsets.into_iter().filter(|(at, _)| catalog.has(*at));
            there.for_each(|(at, committed)| entry.set(at, committed));
        });
    }

    fn reset(
        &mut self,
        id: &GroupId,
        offsets: &[(TopicIdPartition, wire::ids::Offset)],
        time_ms: i64,
        catalog: &dyn TopicCatalog,
    ) -> Result<GroupReply, GroupError> {
        if let Some((at, _)) = offsets.iter().find(|(at, _)| !catalog.has(*at)) {
            return Err(GroupError::UnknownPartition { at: *at });
        }
        if let Some(entry) = self.get(id).filter(|entry| entry.classic_members() > 0) {
            // Classic members would not notice the reset and would overwrite it with their next commit.
            entry.check_empty()?;
        }
        let mut group = match self.get(id) {
            Some(entry) => Group::clone(&entry.group),
            None => self.room_for_one(time_ms)?,
        };
        let fresh = |offset| Committed { offset, leader_epoch: None, metadata: String::new(), time_ms };
        let blank = fresh(wire::ids::Offset(0)).bytes();
        let known = |at| self.get(id).and_then(|entry| entry.committed(at)).is_some();
        self.check_total(blank * offsets.iter().filter(|(at, _)| !known(*at)).count())?;
        group.renew(offsets.iter().map(|(at, _)| *at));
        self.put(id, group);
        self.change(id, |entry| offsets.iter().for_each(|(at, offset)| entry.set(*at, fresh(*offset))));
        Ok(GroupReply::Done)
    }

    fn delete_offsets(
        &mut self,
        id: &GroupId,
        partitions: &[TopicIdPartition],
        catalog: &dyn TopicCatalog,
    ) -> Result<GroupReply, GroupError> {
        let entry = self.get(id).ok_or_else(|| GroupError::UnknownGroup { group: id.clone() })?;
        entry.check_unread(partitions, catalog)?;
        if let Some(at) = partitions.iter().find(|at| entry.group.assignment.owner(**at).is_some()) {
            return Err(GroupError::Owned { at: *at });
        }
        self.change(id, |entry| {
            for at in partitions {
                let Some(of_topic) = entry.offsets.get_mut(&at.topic) else { continue };
                if of_topic.contains_key(&at.partition) {
                    let removed = Arc::make_mut(of_topic).remove(&at.partition);
                    entry.weight.1 -= removed.map_or(0, |removed| removed.bytes());
                }
                if of_topic.is_empty() {
                    entry.offsets.remove(&at.topic);
                }
            }
        });
        Ok(GroupReply::Done)
    }

    /// Rebalances the groups that are affected by the creation, change or deletion of a topic.
    pub fn topic_changed(
        &mut self,
        name: &str,
        topic: TopicId,
        time_ms: Option<i64>,
        catalog: &dyn TopicCatalog,
    ) {
        let concerned: Vec<(GroupId, Arc<Group>)> = self
            .groups
            .iter()
            .filter(|(_, entry)| entry.group.is_concerned(name, topic))
            .map(|(id, entry)| (id.clone(), entry.group.clone()))
            .collect();
        for (id, group) in concerned {
            let mut group = Group::clone(&group);
            group.rebalance(catalog, Cause::Topic { name: name.to_owned() }, time_ms);
            self.put(&id, group);
        }
    }

    /// Removes the committed offsets of a topic whose data has been permanently deleted.
    pub fn topic_purged(&mut self, topic: TopicId) {
        let having = self.groups.iter().filter(|(_, entry)| entry.offsets.contains_key(&topic));
        for id in having.map(|(id, _)| id.clone()).collect::<Vec<_>>() {
            self.change(&id, |entry| {
                let gone = entry.offsets.remove(&topic).unwrap_or_default();
                entry.weight.1 -= gone.values().map(Committed::bytes).sum::<usize>();
            });
        }
    }

    /// Looks up a member and returns it with its group.
    pub fn member(&self, group: &GroupId, member: MemberId) -> Option<(&GroupEntry, &super::Member)> {
        let entry: &GroupEntry = self.get(group)?;
        Some((entry, entry.group.members.get(&member)?))
    }

    fn room_for_one(&self, time_ms: i64) -> Result<Group, GroupError> {
        if self.groups.len() >= GROUPS_MAX {
            return Err(limit("groups per cluster", GROUPS_MAX));
        }
        let group = Group::new(time_ms);
        self.check_total(group.bytes())?;
        Ok(group)
    }

    /// Modifies an entry and updates the total size. The entry is cloned first if it is shared with an older
    /// state.
    fn change<T>(&mut self, id: &GroupId, change: impl FnOnce(&mut GroupEntry) -> T) -> T {
        let entry = Arc::make_mut(Arc::make_mut(&mut self.groups).entry(id.clone()).or_default());
        let before = entry.bytes();
        assert!(before <= self.bytes, "the total size must include this group's size");
        let changed = change(entry);
        debug_assert_eq!(
            entry.weight.1,
            offset_bytes(&entry.offsets),
            "the tracked size must match the group's offsets"
        );
        self.bytes = self.bytes - before + entry.bytes();
        changed
    }

    fn put(&mut self, id: &GroupId, group: Group) {
        group.assert_members();
        self.change(id, |entry| {
            assert!(entry.group.epoch <= group.epoch, "a group's epoch must not decrease");
            assert!(entry.group.generation <= group.generation, "a group's generation must not decrease");
            let is_mixed = !group.members.is_empty() && entry.classic_members() > 0;
            assert!(!is_mixed, "a group must not mix classic and non-classic members");
            entry.weight.0 = group.bytes() + entry.classic.as_ref().map_or(0, |classic| classic.bytes());
            entry.group = Arc::new(group);
        });
    }

    fn remove(&mut self, id: &GroupId) -> GroupReply {
        let removed = Arc::make_mut(&mut self.groups).remove(id);
        let bytes = removed.map_or(0, |removed| removed.bytes());
        assert!(bytes <= self.bytes, "the total size must include this group's size");
        self.bytes -= bytes;
        GroupReply::Done
    }
}

/// A commit in a form that is independent of the client protocol.
struct Committing<'a> {
    by: Committer,
    offsets: &'a [CommitOffset],
    time_ms: i64,
    /// True if an offset lower than the committed one is accepted.
    may_go_back: bool,
}

/// Returns true if the rebalance can be deferred. It cannot if a member subscribes to new topics, because
/// only the rebalance shows whether their partitions fit within the group's size limit.
fn may_wait(group: &Group, command: &GroupCommand, catalog: &dyn TopicCatalog) -> bool {
    match command {
        GroupCommand::Join(join) => group.knows_topics_of(&join.subscription, catalog),
        _ => true,
    }
}

/// Checks invariant I12 for one partition, and that the group does not exceed `max_bytes` with the new
/// offset.
fn may_commit(
    entry: &GroupEntry,
    commit: &Committing<'_>,
    offset: &CommitOffset,
    catalog: &dyn TopicCatalog,
    room: usize,
) -> Result<(), GroupError> {
    let at = offset.at;
    if offset.metadata.len() > COMMIT_METADATA_BYTES_MAX {
        let count = |n: usize| u32::try_from(n).unwrap_or(u32::MAX);
        let (bytes, most) = (count(offset.metadata.len()), count(COMMIT_METADATA_BYTES_MAX));
        return Err(GroupError::MetadataTooLarge { bytes, most });
    }
    if !catalog.has(at) {
        return Err(GroupError::UnknownPartition { at });
    }
    if let Committer::Member { member, epoch: given } = commit.by {
        let owner = entry.group.assignment.owner(at).filter(|owner| owner.member == member);
        let since = owner.ok_or(GroupError::NotOwner { at })?.since;
        if given < since {
            return Err(GroupError::Stale { at, given, since });
        }
    }
    let known = entry.committed(at);
    if let Some(known) = known.filter(|known| !commit.may_go_back && known.offset > offset.offset) {
        return Err(GroupError::GoesBack { at, given: offset.offset, committed: known.offset });
    }
    let (before, after) = (known.map_or(0, Committed::bytes), Committed::bytes_with(&offset.metadata));
    if after > before && entry.bytes() - before + after > room {
        return Err(limit("bytes of group state per cluster", GROUPS_BYTES_MAX));
    }
    Ok(())
}
