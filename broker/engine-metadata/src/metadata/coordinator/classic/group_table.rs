//! The coordinator's in-memory table of classic protocol groups, with their pending requests and unpersisted
//! changes.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::{Notify, oneshot};
use wire::api_error::ApiError;
use wire::ids::{GroupId, MemberEpoch};

use crate::group::classic::{
    ClassicGroupMachine, ClassicJoinRequest, ClassicResponse, GroupPersistRequest, PendingRequestId,
    StoredGroupChange,
};
use crate::group::{ConsumerGroupRegistry, Group, GroupCommand, GroupError, GroupWithOffsets};
use crate::metadata::command::Command;
use crate::metadata::feature_level::MIXED_GROUPS;
use crate::metadata::image::MetadataImage;

/// A group change that is waiting to be persisted.
#[derive(Debug, Clone)]
pub(crate) struct QueuedGroupWrite {
    pub(crate) group: GroupId,
    /// Sequence numbers of the group's write requests that this change satisfies.
    pub(crate) sequences: Vec<u64>,
    pub(crate) change: StoredGroupChange,
    /// The group epoch when the change was queued.
    epoch: MemberEpoch,
}

impl QueuedGroupWrite {
    /// The command that persists the change.
    pub(crate) fn to_command(&self, feature_level: u32, time_ms: i64) -> Command {
        let command = match self.change.clone() {
            StoredGroupChange::Replace(group) if feature_level >= MIXED_GROUPS => {
                GroupCommand::StoreClassicAtEpoch { group, epoch: self.epoch, time_ms }
            }
            StoredGroupChange::Replace(group) => GroupCommand::StoreClassic { group, time_ms },
            StoredGroupChange::Remove(members) => GroupCommand::RemoveClassic { members, time_ms },
        };
        Command::Group { id: self.group.clone(), command }
    }
}

/// The table of classic protocol groups, and the notification that wakes the task that persists their
/// changes.
#[derive(Debug, Default)]
pub(crate) struct SharedClassicGroupTable {
    pub(crate) table: Mutex<ClassicGroupTable>,
    pub(crate) write_queued: Notify,
}

/// The classic protocol groups that this broker coordinates during one Raft term.
#[derive(Debug, Default)]
pub(crate) struct ClassicGroupTable {
    /// The Raft term in which this broker leads the metadata group, or 0 if it is not the leader.
    pub(crate) term: u64,
    pub(crate) now: Duration,
    /// `groups.initial_rebalance_delay_ms`.
    initial_delay: Duration,
    pub(crate) groups: BTreeMap<GroupId, ClassicGroupMachine>,
    /// The replicated groups, as of the last call to `reconcile`.
    stored: ConsumerGroupRegistry,
    /// The version of the image that `stored` is from.
    stored_version: Option<u64>,
    pub(crate) pending_requests: BTreeMap<PendingRequestId, oneshot::Sender<ClassicResponse>>,
    /// Changes waiting to be persisted. Consecutive snapshots of a group are merged, so the length is bounded
    /// by the number of groups and departed members.
    pub(crate) writes: VecDeque<QueuedGroupWrite>,
    /// Total size of all groups at the last tick, in bytes.
    bytes: usize,
    /// Never reset, because a request from an earlier term may still be finishing.
    last_ticket: PendingRequestId,
}

impl ClassicGroupTable {
    /// Discards all groups. Their pending requests fail, which makes the clients look up the coordinator
    /// again.
    pub(crate) fn clear(&mut self) {
        *self = Self { last_ticket: self.last_ticket, ..Self::default() };
    }

    /// Starts a new term without any groups.
    pub(crate) fn start_term(&mut self, term: u64, initial_delay: Duration) {
        self.clear();
        (self.term, self.initial_delay) = (term, initial_delay);
    }

    /// Discards the groups that have been upgraded, and restores those that an earlier coordinator or a downgrade
    /// has stored.
    pub(crate) fn reconcile(&mut self, image: &MetadataImage) {
        if self.stored_version.replace(image.version) == Some(image.version) {
            return;
        }
        let stored = &image.consumer_groups;
        let previous = std::mem::replace(&mut self.stored, stored.clone());
        for change in stored.changes_since(&previous) {
            let Some(entry) = change.after else { continue };
            if entry.is_converted_since(change.before.map_or(MemberEpoch(0), |before| before.group.epoch))
                && let Some(outdated) = self.groups.remove(change.key)
            {
                for ticket in outdated.into_pending_requests() {
                    self.respond(ticket, ClassicResponse::Rejected(GroupError::Rebalancing.into()));
                }
            }
            if entry.classic_member_count() > 0 {
                self.get_or_restore(change.key);
            }
        }
    }

    /// Returns the group if the broker assigns its partitions. Such a group has no entry in this table.
    pub(crate) fn broker_assigned(&self, id: &GroupId) -> Option<Arc<Group>> {
        self.stored.get(id).filter(|entry| !entry.group.members.is_empty()).map(|entry| entry.group.clone())
    }

    /// Reports the result of a write to the group that requested it, unless that group has been discarded.
    pub(crate) fn complete_write(&mut self, write: &QueuedGroupWrite, result: &Result<(), ApiError>) {
        if self.stored.get(&write.group).is_some_and(|entry| entry.is_converted_since(write.epoch)) {
            return;
        }
        if let Some(group) = self.groups.get_mut(&write.group) {
            for sequence in &write.sequences {
                group.set_time(self.now).on_write_complete(*sequence, result.clone());
            }
        }
        self.process_output(&write.group);
    }

    /// Registers a pending request, and returns its ticket and the receiver for its response.
    pub(crate) fn register_request(&mut self) -> (PendingRequestId, oneshot::Receiver<ClassicResponse>) {
        self.last_ticket += 1;
        let (sender, response) = oneshot::channel();
        self.pending_requests.insert(self.last_ticket, sender);
        (self.last_ticket, response)
    }

    pub(crate) fn get_or_restore(&mut self, id: &GroupId) -> &mut ClassicGroupMachine {
        let now = self.now;
        let restored = || {
            let stored = self.stored.get(id).and_then(|entry| entry.classic.clone());
            ClassicGroupMachine::from_stored(&stored.unwrap_or_default(), now, self.initial_delay)
        };
        self.groups.entry(id.clone()).or_insert_with(restored).set_time(now)
    }

    /// Sends the group's ready responses and queues its writes. Removes the group if it is idle.
    pub(crate) fn process_output(&mut self, id: &GroupId) {
        let Some(group) = self.groups.get_mut(id) else { return };
        let step = group.take_output();
        if group.is_idle() {
            self.groups.remove(id);
        }
        for (ticket, response) in step.responses {
            self.respond(ticket, response);
        }
        step.writes.into_iter().for_each(|write| self.enqueue_write(id, write));
    }

    fn respond(&mut self, ticket: PendingRequestId, response: ClassicResponse) {
        if let Some(sender) = self.pending_requests.remove(&ticket) {
            // The send fails only if the caller no longer waits for the response.
            let _ = sender.send(response);
        }
    }

    /// Queues a write. A group snapshot replaces the group's last queued write if that is also a snapshot.
    fn enqueue_write(&mut self, id: &GroupId, write: GroupPersistRequest) {
        let epoch = self.stored.get(id).map_or(MemberEpoch(0), |entry| entry.group.epoch);
        let last = self.writes.iter_mut().rev().find(|queued| queued.group == *id);
        match (last, &write.change) {
            (Some(last), StoredGroupChange::Replace(_))
                if last.epoch == epoch && matches!(last.change, StoredGroupChange::Replace(_)) =>
            {
                last.sequences.push(write.sequence);
                last.change = write.change;
            }
            _ => {
                let GroupPersistRequest { sequence: number, change } = write;
                self.writes.push_back(QueuedGroupWrite {
                    group: id.clone(),
                    sequences: vec![number],
                    change,
                    epoch,
                });
            }
        }
    }

    pub(crate) fn tick(&mut self) {
        let ids: Vec<GroupId> = self.groups.keys().cloned().collect();
        for id in ids {
            if let Some(group) = self.groups.get_mut(&id) {
                group.set_time(self.now).tick();
            }
            self.process_output(&id);
        }
        self.bytes = self.groups.values().map(ClassicGroupMachine::bytes).sum();
    }

    /// Checks the group count and size limits before a member joins. Unpersisted groups are subject to the
    /// same limits as persisted ones. A limit can be lowered below the current use, so only growth is
    /// rejected.
    pub(crate) fn check_limits(
        &self,
        id: &GroupId,
        join: &ClassicJoinRequest,
        stored: &ConsumerGroupRegistry,
    ) -> Result<(), GroupError> {
        let entry = stored.get(id);
        let is_table_full = !self.groups.contains_key(id) && self.groups.len() >= stored.limits.groups;
        if entry.is_none() && (is_table_full || stored.all().len() >= stored.limits.groups) {
            return Err(GroupError::limit("consumer groups per cluster", stored.limits.groups));
        }
        if self.bytes > stored.limits.bytes && entry.is_none_or(|entry| grows_table(entry, join)) {
            return Err(GroupError::limit("total bytes of consumer group state", stored.limits.bytes));
        }
        Ok(())
    }
}

/// True if a join adds a member to the table, or makes a member larger than it is stored.
fn grows_table(entry: &GroupWithOffsets, join: &ClassicJoinRequest) -> bool {
    // A group whose partitions the broker assigns is not in the table, and the registry checks its joins.
    if !entry.group.members.is_empty() {
        return false;
    }
    let Some(classic) = &entry.classic else { return true };
    let instance = &join.details.instance;
    let member = match join.member {
        Some(id) => classic.members.get(&id),
        None => classic.members.values().find(|member| instance.is_some() && member.instance == *instance),
    };
    member.is_none_or(|member| join.details.protocol_bytes() > member.protocol_bytes())
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;
    use wire::ids::MemberId;

    use super::*;
    use crate::group::classic::{ClassicGroup, ClassicMember, SupportedProtocol};

    #[test]
    fn newer_group_snapshot_replaces_the_queued_one() {
        let mut table = ClassicGroupTable::default();
        let keep = |number| {
            let group =
                ClassicGroup { generation: i32::try_from(number).unwrap(), ..ClassicGroup::default() };
            GroupPersistRequest { sequence: number, change: StoredGroupChange::Replace(group) }
        };
        let remove = |number| GroupPersistRequest {
            sequence: number,
            change: StoredGroupChange::Remove(vec![MemberId(Uuid::nil())]),
        };
        let (one, two) = (GroupId("one".into()), GroupId("two".into()));
        for (group, write) in [
            (&one, keep(1)),
            (&two, keep(1)),
            (&one, keep(2)),
            (&one, remove(3)),
            (&one, keep(4)),
            (&two, remove(2)),
        ] {
            table.enqueue_write(group, write);
        }
        let queued = table.writes.iter().map(|queued| (queued.group.0.as_str(), queued.sequences.clone()));
        let expected =
            [("one", vec![1, 2]), ("two", vec![1]), ("one", vec![3]), ("one", vec![4]), ("two", vec![2])];
        assert_eq!(queued.collect::<Vec<_>>(), expected);
        assert!(
            matches!(&table.writes[0].change, StoredGroupChange::Replace(group) if group.generation == 2)
        );
    }

    #[test]
    fn lowered_limits_reject_only_joins_that_grow() {
        let [known, unknown] = [1, 2].map(|id| MemberId(Uuid::from_u128(id)));
        let details = |instance: Option<&str>, bytes: usize| ClassicMember {
            instance: instance.map(str::to_owned),
            protocols: vec![SupportedProtocol { name: "range".into(), metadata: vec![0; bytes] }],
            ..ClassicMember::default()
        };
        let classic =
            ClassicGroup { members: [(known, details(Some("a"), 8))].into(), ..ClassicGroup::default() };
        let entry = GroupWithOffsets::default().with_classic(Some(classic));
        let mut stored = ConsumerGroupRegistry::from_stored([(GroupId("old".into()), entry)].into());
        (stored.limits.groups, stored.limits.bytes) = (0, 1);
        let table = ClassicGroupTable { bytes: 2, ..ClassicGroupTable::default() };
        for (group, member, instance, bytes, is_accepted) in [
            ("old", Some(known), Some("a"), 8, true),
            ("old", None, Some("a"), 8, true),
            ("old", Some(known), Some("a"), 9, false),
            ("old", Some(unknown), None, 8, false),
            ("old", None, None, 8, false),
            ("new", None, None, 8, false),
        ] {
            let join = ClassicJoinRequest {
                member,
                new_member_id: unknown,
                requires_known_member_id: true,
                supports_skip_assignment: true,
                protocol_type: "consumer".into(),
                details: details(instance, bytes),
            };
            let result = table.check_limits(&GroupId(group.into()), &join, &stored);
            assert_eq!(result.is_ok(), is_accepted, "{group} {join:?}");
        }
    }
}
