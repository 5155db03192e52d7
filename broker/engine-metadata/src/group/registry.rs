//! The registry of all consumer groups in a cluster. It is copy-on-write: clones share every part that has
//! not changed.

mod classic_state;

use std::collections::BTreeMap;
use std::sync::Arc;

use wire::ids::{GroupId, MemberId, TopicId, TopicIdPartition};

use super::classic::ClassicGroup;
use super::command::{
    CommitterIdentity, GroupCommand, GroupReply, PartitionOffsetCommit, PendingRebalance, RebalanceStatus,
    RebalanceTiming, RejectedOffset,
};
use super::committed_offsets::{OffsetAndMetadata, TopicOffsets, last_commit_ms};
use super::consumer_group::{Group, limit_error};
use super::error::GroupError;
use super::rebalance_reason::RebalanceReason;
use super::registry_index::{GroupIndex, GroupIndexKeys};
use super::size_accounting::GroupLimits;
use super::size_accounting::offset_bytes;
use super::topic_catalog::TopicCatalog;
use super::{COMMIT_METADATA_BYTES_MAX, GROUP_BYTES_MAX};
use crate::chunked_map::{ChunkedMap, EntryChange};

/// A consumer group and its committed offsets.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct GroupWithOffsets {
    /// Members and assignment.
    pub group: Arc<Group>,
    /// Committed offsets of each topic.
    pub offsets: BTreeMap<TopicId, Arc<TopicOffsets>>,
    /// The classic-protocol state, which has members only while all members use that protocol.
    pub classic: Option<Arc<ClassicGroup>>,
    /// Sizes in bytes: first that of `group` plus `classic`, then that of `offsets`.
    sizes: (usize, usize),
    /// The latest commit time in `offsets`. A change can clear it, and `ConsumerGroupRegistry::update` then finds it again.
    last_commit_ms: Option<i64>,
}

impl GroupWithOffsets {
    /// Creates an entry from state loaded from storage.
    pub fn new(group: Group, offsets: BTreeMap<TopicId, Arc<TopicOffsets>>) -> Self {
        let sizes = (group.bytes(), offset_bytes(&offsets));
        Self {
            group: Arc::new(group),
            last_commit_ms: last_commit_ms(&offsets),
            offsets,
            classic: None,
            sizes,
        }
    }

    /// Returns the number of members, regardless of protocol.
    pub fn member_count(&self) -> usize {
        self.group.members.len() + self.classic_member_count()
    }

    /// Returns the number of members of a classic group. It is 0 for a mixed group.
    pub fn classic_member_count(&self) -> usize {
        self.classic.as_ref().map_or(0, |classic| classic.members.len())
    }

    /// The committed offset of a partition.
    pub fn committed(&self, tp: TopicIdPartition) -> Option<&OffsetAndMetadata> {
        self.offsets.get(&tp.topic)?.get(&tp.partition)
    }

    /// Returns the time since which the group has had no members and no commits, as Unix time in
    /// milliseconds. Returns `None` while it has members.
    pub fn idle_since_ms(&self) -> Option<i64> {
        if self.member_count() > 0 {
            return None;
        }
        Some(self.last_commit_ms.unwrap_or(i64::MIN).max(self.group.idle_since_ms))
    }

    fn bytes(&self) -> usize {
        self.sizes.0 + self.sizes.1
    }

    fn index_keys(&self) -> GroupIndexKeys {
        // Until its deferred rebalance, a group whose last member has left is still affected by changes to topics.
        let idle_since_ms = self.idle_since_ms().filter(|_| self.group.assignment.slots().is_empty());
        GroupIndexKeys::new(idle_since_ms, self.offsets.keys().copied().collect())
    }

    fn set_offset(&mut self, tp: TopicIdPartition, committed: OffsetAndMetadata) {
        let topic_offsets = Arc::make_mut(self.offsets.entry(tp.topic).or_default());
        self.sizes.1 += committed.bytes();
        let time_ms = Some(committed.time_ms);
        let replaced = topic_offsets.insert(tp.partition, committed);
        // An earlier time may replace the latest one.
        self.last_commit_ms =
            time_ms.filter(|_| self.last_commit_ms.is_some() && time_ms >= self.last_commit_ms);
        let old_bytes = replaced.map_or(0, |replaced| replaced.bytes());
        assert!(old_bytes <= self.sizes.1, "the tracked size must include the replaced offset");
        self.sizes.1 -= old_bytes;
    }
}

/// All consumer groups of a cluster, with their committed offsets.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ConsumerGroupRegistry {
    groups: ChunkedMap<GroupId, Arc<GroupWithOffsets>>,
    index: GroupIndex,
    /// Size of all groups, in bytes.
    bytes: usize,
    /// The limits that the cluster's settings give. They are not stored with the groups.
    pub(crate) limits: GroupLimits,
}

impl ConsumerGroupRegistry {
    /// Creates the registry from groups loaded from storage.
    pub fn from_stored(groups: BTreeMap<GroupId, GroupWithOffsets>) -> Self {
        let mut registry = Self::default();
        for (id, entry) in groups {
            registry.bytes += entry.bytes();
            registry.index.update(&id, &GroupIndexKeys::default(), &entry.index_keys());
            registry.groups.insert(id, Arc::new(entry));
        }
        registry
    }

    /// Returns the groups that have members, or whose last member has left in the entry that is being applied.
    pub fn with_members(&self) -> impl Iterator<Item = (&GroupId, &Arc<GroupWithOffsets>)> {
        self.index.with_members().map(|id| (id, &self.groups[id]))
    }

    /// Returns the groups that have members, and then the `max_empty` other groups that were active last.
    pub fn recently_active(&self, max_empty: usize) -> Vec<(&GroupId, &Arc<GroupWithOffsets>)> {
        let empty = self.index.idle_since(i64::MAX).take(max_empty);
        self.with_members().chain(empty.map(|id| (id, &self.groups[id]))).collect()
    }

    /// Returns the IDs of all groups: those with members, and then the others, the most recently active first.
    pub fn ids_by_activity(&self) -> impl Iterator<Item = &GroupId> {
        self.index.with_members().chain(self.index.idle_since(i64::MAX))
    }

    /// Returns the groups that have been idle since `cutoff_ms` or earlier, each with the time since when.
    pub(crate) fn idle_since(&self, cutoff_ms: i64) -> impl Iterator<Item = (&GroupId, i64)> {
        let candidates = self.index.idle_since(cutoff_ms);
        let idle = candidates.filter_map(|id| Some((id, self.groups[id].idle_since_ms()?)));
        idle.filter(move |(_, since_ms)| *since_ms <= cutoff_ms)
    }

    /// Returns the groups that have committed offsets in a topic.
    pub fn with_offsets_in(
        &self,
        topic: TopicId,
    ) -> impl Iterator<Item = (&GroupId, &Arc<GroupWithOffsets>)> {
        self.index.with_offsets_in(topic).map(|id| (id, &self.groups[id]))
    }

    /// All groups, by id.
    pub fn all(&self) -> &ChunkedMap<GroupId, Arc<GroupWithOffsets>> {
        &self.groups
    }

    /// Returns the groups that were created, changed or deleted since the earlier state `before`, without
    /// visiting the others.
    pub fn changes_since<'a>(
        &'a self,
        before: &'a Self,
    ) -> impl Iterator<Item = EntryChange<'a, GroupId, Arc<GroupWithOffsets>>> {
        self.groups.changes_since(&before.groups, Arc::ptr_eq)
    }

    /// Looks up a group by ID.
    pub fn get(&self, id: &GroupId) -> Option<&Arc<GroupWithOffsets>> {
        self.groups.get(id)
    }

    /// Upper bound of the stored size of all groups, in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the limit on [`Self::bytes`].
    pub fn max_bytes(&self) -> usize {
        self.limits.bytes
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
        timing: RebalanceTiming,
    ) -> Result<(GroupReply, RebalanceStatus), GroupError> {
        let unknown = || GroupError::UnknownGroup { group: id.clone() };
        let reply = match command {
            GroupCommand::Commit(commit) => {
                let committer = commit.committer.map_or(CommitterIdentity::NonMember, |(member, epoch)| {
                    CommitterIdentity::Member { member, epoch }
                });
                let (offsets, time_ms) = (&commit.offsets, commit.time_ms);
                self.commit(id, &CommitRequest { committer, offsets, time_ms, allow_rewind: false }, catalog)
            }
            GroupCommand::CommitAsKafka(commit) => {
                let (committer, offsets, time_ms) = (commit.committer, &commit.offsets, commit.time_ms);
                self.commit(id, &CommitRequest { committer, offsets, time_ms, allow_rewind: true }, catalog)
            }
            GroupCommand::StoreClassic { group, time_ms } => self.store_classic(id, group, *time_ms),
            GroupCommand::RemoveClassic { members, time_ms } => {
                Ok(self.remove_classic(id, members, *time_ms, catalog))
            }
            GroupCommand::StoreClassicAtEpoch { group, epoch, time_ms } => {
                if self.get(id).is_some_and(|entry| entry.is_converted_since(*epoch)) {
                    return Err(GroupError::Rebalancing);
                }
                self.store_classic(id, group, *time_ms)
            }
            GroupCommand::JoinMixed { member, is_new_id, details } => {
                let max_members = self.limits.members;
                self.join_mixed(id, |group| {
                    group.join_classic(*member, *is_new_id, details, catalog, max_members)
                })
            }
            GroupCommand::Reset { offsets, time_ms } => self.reset(id, offsets, *time_ms, catalog),
            GroupCommand::DeleteOffsets { partitions } => self.delete_offsets(id, partitions, catalog),
            GroupCommand::Delete => {
                self.get(id).ok_or_else(unknown)?.check_empty()?;
                Ok(self.remove(id))
            }
            GroupCommand::DeleteIfIdle { idle_since_ms } => {
                if self.get(id).ok_or_else(unknown)?.idle_since_ms() != Some(*idle_since_ms) {
                    return Err(GroupError::NotIdle);
                }
                Ok(self.remove(id))
            }
            other => return self.apply_membership_command(id, other, catalog, timing),
        };
        Ok((reply?, RebalanceStatus::NotNeeded))
    }

    /// Applies a command that changes the group's members or assignment rather than its offsets.
    fn apply_membership_command(
        &mut self,
        id: &GroupId,
        command: &GroupCommand,
        catalog: &dyn TopicCatalog,
        timing: RebalanceTiming,
    ) -> Result<(GroupReply, RebalanceStatus), GroupError> {
        self.check_no_classic_members(id, command)?;
        let joining = command.as_join();
        let mut group = match (self.get(id), joining) {
            (Some(entry), _) => Group::clone(&entry.group),
            (None, Some(fields)) => self.try_new_group(fields.join.time_ms)?,
            (None, None) => return Err(GroupError::UnknownGroup { group: id.clone() }),
        };
        let to_pending = |reason: Option<RebalanceReason>, time_ms| {
            reason.map(|reason| PendingRebalance { reason, time_ms })
        };
        let pending = match command {
            _ if let Some(fields) = joining => {
                to_pending(group.join(fields, self.limits.members)?, fields.join.time_ms)
            }
            GroupCommand::Release { member, epoch, partitions } => {
                group.release(*member, *epoch, partitions)?;
                None
            }
            GroupCommand::Leave { member, keep_assignment: keep_place, time_ms } => {
                to_pending(group.leave(*member, *keep_place, *time_ms), *time_ms)
            }
            GroupCommand::Expire { member, time_ms } => to_pending(group.expire(*member, *time_ms), *time_ms),
            GroupCommand::SetPaused { paused } => {
                group.set_paused(*paused);
                None
            }
            _ => None,
        };
        if let Some(classic) = group.downgrade() {
            self.set_classic(id, group, Some(classic));
            return Ok((GroupReply::Done, RebalanceStatus::Completed));
        }
        let outcome = match pending {
            Some(pending)
                if timing == RebalanceTiming::Batched && can_defer_rebalance(&group, command, catalog) =>
            {
                RebalanceStatus::Deferred(pending)
            }
            Some(pending) => {
                group.rebalance(catalog, pending.reason, Some(pending.time_ms));
                RebalanceStatus::Completed
            }
            None => RebalanceStatus::NotNeeded,
        };
        let reply = match joining {
            Some(fields) => {
                self.check_size_limits(id, &group)?;
                group.join_reply(fields.join.member)
            }
            None => GroupReply::Done,
        };
        if self.get(id).is_none_or(|entry| *entry.group != group) {
            self.put(id, group);
        }
        Ok((reply, outcome))
    }

    /// Runs a deferred rebalance.
    pub fn run_pending_rebalance(
        &mut self,
        id: &GroupId,
        pending: PendingRebalance,
        catalog: &dyn TopicCatalog,
    ) {
        let Some(entry) = self.get(id) else { return };
        let mut group = Group::clone(&entry.group);
        group.rebalance(catalog, pending.reason, Some(pending.time_ms));
        self.put(id, group);
    }

    /// Builds the join reply for a member. Returns `None` if the member does not exist.
    pub fn join_reply(&self, id: &GroupId, member: MemberId) -> Option<GroupReply> {
        self.member(id, member).map(|(entry, _)| entry.group.join_reply(member))
    }

    /// Rejects a join that would exceed the size limits. Growth for other reasons, such as a topic gaining
    /// partitions, is never rejected.
    fn check_size_limits(&self, id: &GroupId, group: &Group) -> Result<(), GroupError> {
        let (before, after) = (self.get(id).map_or(0, |entry| entry.group.bytes()), group.bytes());
        if after > before && after > GROUP_BYTES_MAX {
            return Err(limit_error("bytes of members and assignment per group", GROUP_BYTES_MAX));
        }
        self.check_total_size(after.saturating_sub(before))
    }

    fn check_total_size(&self, additional_bytes: usize) -> Result<(), GroupError> {
        if additional_bytes > 0 && self.bytes.saturating_add(additional_bytes) > self.limits.bytes {
            return Err(limit_error("bytes of group state per cluster", self.limits.bytes));
        }
        Ok(())
    }

    fn commit(
        &mut self,
        id: &GroupId,
        commit: &CommitRequest<'_>,
        catalog: &dyn TopicCatalog,
    ) -> Result<GroupReply, GroupError> {
        self.check_committer(id, commit.committer)?;
        let is_new_group = self.get(id).is_none();
        if is_new_group {
            let group = self.try_new_group(commit.time_ms)?;
            self.put(id, group);
        }
        let other_groups_bytes = self.bytes - self.get(id).map_or(0, |entry| entry.bytes());
        let max_bytes = self.limits.bytes.max(self.bytes) - other_groups_bytes;
        let (limits, mut rejected) = (self.limits, Vec::new());
        self.update(id, |entry| {
            for (index, offset) in (0..).zip(commit.offsets) {
                if let Err(error) = validate_offset(entry, commit, offset, catalog, max_bytes, limits) {
                    rejected.push(RejectedOffset { index, error });
                    continue;
                }
                let committed = OffsetAndMetadata {
                    offset: offset.offset,
                    leader_epoch: offset.leader_epoch,
                    metadata: offset.metadata.clone(),
                    time_ms: commit.time_ms,
                };
                entry.set_offset(offset.topic_partition, committed);
            }
        });
        if is_new_group && rejected.len() == commit.offsets.len() {
            // No offset was accepted, so the new group is not needed.
            self.remove(id);
        }
        Ok(GroupReply::Committed { rejected })
    }

    /// Validates a commit without applying it. Returns the offsets that would be rejected, each with its
    /// reason.
    ///
    /// # Errors
    /// Returns an error if the committer may not commit any offsets.
    pub fn check_commit(
        &self,
        id: &GroupId,
        committer: Option<CommitterIdentity>,
        offsets: &[PartitionOffsetCommit],
        catalog: &dyn TopicCatalog,
    ) -> Result<Vec<RejectedOffset>, GroupError> {
        committer.map_or(Ok(()), |committer| self.check_committer(id, committer))?;
        let committer = committer.unwrap_or(CommitterIdentity::NonMember);
        let empty_entry = Arc::default();
        let entry = self.get(id).unwrap_or(&empty_entry);
        let commit = CommitRequest { committer, offsets, time_ms: 0, allow_rewind: true };
        let max_bytes =
            self.limits.bytes.max(self.bytes) - (self.bytes - self.get(id).map_or(0, |entry| entry.bytes()));
        let to_rejection = |(index, offset)| {
            let result = validate_offset(entry, &commit, offset, catalog, max_bytes, self.limits);
            result.err().map(|error| RejectedOffset { index, error })
        };
        Ok((0..).zip(offsets).filter_map(to_rejection).collect())
    }

    /// Checks that the cluster has capacity for these offsets, and for those of their groups that do not exist.
    pub(crate) fn check_capacity<'a>(
        &self,
        commits: impl IntoIterator<Item = (&'a GroupId, &'a BTreeMap<TopicIdPartition, OffsetAndMetadata>)>,
    ) -> Result<(), GroupError> {
        let (mut new_groups, mut added_bytes, mut replaced_bytes) = (0, 0, 0);
        for (id, offsets) in commits {
            let entry = self.get(id);
            new_groups += usize::from(entry.is_none());
            for (tp, offset) in offsets {
                added_bytes += offset.bytes();
                replaced_bytes +=
                    entry.and_then(|entry| entry.committed(*tp)).map_or(0, OffsetAndMetadata::bytes);
            }
        }
        if new_groups > 0 && self.groups.len() + new_groups > self.limits.groups {
            return Err(limit_error("groups per cluster", self.limits.groups));
        }
        self.check_total_size(
            (new_groups * Group::new(0).bytes() + added_bytes).saturating_sub(replaced_bytes),
        )
    }

    /// Commits offsets that were validated earlier, such as those of a transaction, regardless of the group's
    /// current members.
    pub fn commit_validated(
        &mut self,
        id: &GroupId,
        offsets: BTreeMap<TopicIdPartition, OffsetAndMetadata>,
        time_ms: i64,
        catalog: &dyn TopicCatalog,
    ) {
        if self.get(id).is_none() {
            self.put(id, Group::new(time_ms));
        }
        self.update(id, |entry| {
            let existing = offsets.into_iter().filter(|(tp, _)| catalog.has_partition(*tp));
            existing.for_each(|(tp, committed)| entry.set_offset(tp, committed));
        });
    }

    fn reset(
        &mut self,
        id: &GroupId,
        offsets: &[(TopicIdPartition, wire::ids::Offset)],
        time_ms: i64,
        catalog: &dyn TopicCatalog,
    ) -> Result<GroupReply, GroupError> {
        if let Some((tp, _)) = offsets.iter().find(|(tp, _)| !catalog.has_partition(*tp)) {
            return Err(GroupError::UnknownPartition { topic_partition: *tp });
        }
        if let Some(entry) = self.get(id)
            && (entry.has_classic_members()
                || entry.group.has_kafka_reader(offsets.iter().map(|(tp, _)| *tp), catalog))
        {
            // Kafka members would not notice the reset and would overwrite it with their next commit.
            entry.check_empty()?;
        }
        let mut group = match self.get(id) {
            Some(entry) => Group::clone(&entry.group),
            None => self.try_new_group(time_ms)?,
        };
        let new_offset =
            |offset| OffsetAndMetadata { offset, leader_epoch: None, metadata: String::new(), time_ms };
        let bytes_per_offset = new_offset(wire::ids::Offset(0)).bytes();
        let has_offset = |tp| self.get(id).and_then(|entry| entry.committed(tp)).is_some();
        self.check_total_size(bytes_per_offset * offsets.iter().filter(|(tp, _)| !has_offset(*tp)).count())?;
        group.bump_partition_epochs(offsets.iter().map(|(tp, _)| *tp));
        self.put(id, group);
        self.update(id, |entry| {
            offsets.iter().for_each(|(tp, offset)| entry.set_offset(*tp, new_offset(*offset)))
        });
        Ok(GroupReply::Done)
    }

    fn delete_offsets(
        &mut self,
        id: &GroupId,
        partitions: &[TopicIdPartition],
        catalog: &dyn TopicCatalog,
    ) -> Result<GroupReply, GroupError> {
        let entry = self.get(id).ok_or_else(|| GroupError::UnknownGroup { group: id.clone() })?;
        entry.check_not_subscribed(partitions, catalog)?;
        if let Some(tp) = partitions.iter().find(|tp| entry.group.assignment.owner(**tp).is_some()) {
            return Err(GroupError::PartitionInUse { topic_partition: *tp });
        }
        self.remove_offsets(id, partitions);
        Ok(GroupReply::Done)
    }

    /// Removes offsets of an existing group, regardless of its members.
    pub(crate) fn remove_offsets(&mut self, id: &GroupId, partitions: &[TopicIdPartition]) {
        self.update(id, |entry| {
            entry.last_commit_ms = None;
            for tp in partitions {
                let Some(topic_offsets) = entry.offsets.get_mut(&tp.topic) else { continue };
                if topic_offsets.contains_key(&tp.partition) {
                    let removed = Arc::make_mut(topic_offsets).remove(&tp.partition);
                    entry.sizes.1 -= removed.map_or(0, |removed| removed.bytes());
                }
                if topic_offsets.is_empty() {
                    entry.offsets.remove(&tp.topic);
                }
            }
        });
    }

    /// Rebalances the groups that are affected by the creation, change or deletion of a topic.
    pub fn topic_changed(
        &mut self,
        name: &str,
        topic: TopicId,
        time_ms: Option<i64>,
        catalog: &dyn TopicCatalog,
    ) {
        let affected: Vec<(GroupId, Arc<Group>)> = self
            .with_members()
            .filter(|(_, entry)| entry.group.is_affected_by_topic(name, topic))
            .map(|(id, entry)| (id.clone(), entry.group.clone()))
            .collect();
        for (id, group) in affected {
            let mut group = Group::clone(&group);
            group.rebalance(catalog, RebalanceReason::TopicChanged { name: name.to_owned() }, time_ms);
            self.put(&id, group);
        }
    }

    /// Removes the committed offsets of a topic whose data has been permanently deleted.
    pub fn topic_purged(&mut self, topic: TopicId) {
        for id in self.index.with_offsets_in(topic).cloned().collect::<Vec<_>>() {
            self.update(&id, |entry| {
                entry.last_commit_ms = None;
                let removed = entry.offsets.remove(&topic).unwrap_or_default();
                entry.sizes.1 -= removed.values().map(OffsetAndMetadata::bytes).sum::<usize>();
            });
        }
    }

    /// Looks up a member and returns it with its group.
    pub fn member(&self, group: &GroupId, member: MemberId) -> Option<(&GroupWithOffsets, &super::Member)> {
        let entry: &GroupWithOffsets = self.get(group)?;
        Some((entry, entry.group.members.get(&member)?))
    }

    fn try_new_group(&self, time_ms: i64) -> Result<Group, GroupError> {
        if self.groups.len() >= self.limits.groups {
            return Err(limit_error("groups per cluster", self.limits.groups));
        }
        let group = Group::new(time_ms);
        self.check_total_size(group.bytes())?;
        Ok(group)
    }

    /// Modifies an entry and updates the total size. The entry is cloned first if it is shared with an older
    /// state.
    fn update<T>(&mut self, id: &GroupId, update: impl FnOnce(&mut GroupWithOffsets) -> T) -> T {
        let keys_before = self.get(id).map(|entry| entry.index_keys()).unwrap_or_default();
        let entry = Arc::make_mut(self.groups.get_or_default(id));
        let before = entry.bytes();
        assert!(before <= self.bytes, "the total size must include this group's size");
        let result = update(entry);
        entry.last_commit_ms = entry.last_commit_ms.or_else(|| last_commit_ms(&entry.offsets));
        debug_assert_eq!(
            entry.sizes.1,
            offset_bytes(&entry.offsets),
            "the tracked size must match the group's offsets"
        );
        self.bytes = self.bytes - before + entry.bytes();
        self.index.update(id, &keys_before, &entry.index_keys());
        result
    }

    fn put(&mut self, id: &GroupId, group: Group) {
        self.update(id, |entry| {
            group.assert_member_invariants(&entry.group);
            assert!(entry.group.epoch <= group.epoch, "a group's epoch must not decrease");
            assert!(entry.group.generation <= group.generation, "a group's generation must not decrease");
            let has_both = !group.members.is_empty() && entry.classic_member_count() > 0;
            assert!(!has_both, "either the broker or the members assign a group's partitions");
            entry.sizes.0 = group.bytes() + entry.classic.as_ref().map_or(0, |classic| classic.bytes());
            entry.group = Arc::new(group);
        });
    }

    fn remove(&mut self, id: &GroupId) -> GroupReply {
        let Some(removed) = self.groups.remove(id) else { return GroupReply::Done };
        self.index.update(id, &removed.index_keys(), &GroupIndexKeys::default());
        let bytes = removed.bytes();
        assert!(bytes <= self.bytes, "the total size must include this group's size");
        self.bytes -= bytes;
        GroupReply::Done
    }
}

/// A commit in a form that is independent of the client protocol.
struct CommitRequest<'a> {
    committer: CommitterIdentity,
    offsets: &'a [PartitionOffsetCommit],
    time_ms: i64,
    /// True if an offset lower than the committed one is accepted.
    allow_rewind: bool,
}

/// Returns true if the rebalance can be deferred. It cannot if a member subscribes to new topics, because
/// only the rebalance shows whether their partitions fit within the group's size limit.
fn can_defer_rebalance(group: &Group, command: &GroupCommand, catalog: &dyn TopicCatalog) -> bool {
    command.as_join().is_none_or(|fields| group.has_all_topics_assigned(fields.join.member, catalog))
}

/// Checks invariant I12 for one partition, and that the group does not exceed `max_bytes` with the new
/// offset.
fn validate_offset(
    entry: &GroupWithOffsets,
    commit: &CommitRequest<'_>,
    offset: &PartitionOffsetCommit,
    catalog: &dyn TopicCatalog,
    max_bytes: usize,
    limits: GroupLimits,
) -> Result<(), GroupError> {
    let tp = offset.topic_partition;
    if offset.metadata.len() > COMMIT_METADATA_BYTES_MAX {
        let to_u32 = |n: usize| u32::try_from(n).unwrap_or(u32::MAX);
        let (bytes, limit) = (to_u32(offset.metadata.len()), to_u32(COMMIT_METADATA_BYTES_MAX));
        return Err(GroupError::MetadataTooLarge { bytes, limit });
    }
    if !catalog.has_partition(tp) {
        return Err(GroupError::UnknownPartition { topic_partition: tp });
    }
    let required_owner = match commit.committer {
        CommitterIdentity::KafkaMember { member, epoch }
            if entry.group.members.get(&member).is_some_and(|member| member.epoch == epoch) =>
        {
            None
        }
        CommitterIdentity::Member { member, epoch } | CommitterIdentity::KafkaMember { member, epoch } => {
            Some((member, epoch))
        }
        CommitterIdentity::NonMember | CommitterIdentity::Classic { .. } => None,
    };
    if let Some((member, requested)) = required_owner {
        let owner = entry.group.assignment.owner(tp).filter(|owner| owner.member == member);
        let assigned_epoch = owner.ok_or(GroupError::NotOwner { topic_partition: tp })?.assigned_epoch;
        if requested < assigned_epoch {
            return Err(GroupError::StaleEpoch { topic_partition: tp, requested, assigned_epoch });
        }
    }
    let current = entry.committed(tp);
    if let Some(current) = current.filter(|current| !commit.allow_rewind && current.offset > offset.offset) {
        return Err(GroupError::OffsetRegression {
            topic_partition: tp,
            requested: offset.offset,
            committed: current.offset,
        });
    }
    let (before, after) = (
        current.map_or(0, OffsetAndMetadata::bytes),
        OffsetAndMetadata::bytes_with_metadata(&offset.metadata),
    );
    if after > before && entry.bytes() - before + after > max_bytes {
        return Err(limit_error("bytes of group state per cluster", limits.bytes));
    }
    Ok(())
}
