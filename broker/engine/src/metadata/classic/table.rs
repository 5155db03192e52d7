//! The coordinator's in-memory table of classic protocol groups, with their pending requests and unpersisted
//! changes.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Mutex;
use std::time::Duration;

use tokio::sync::{Notify, oneshot};
use wire::ids::GroupId;

use crate::group::classic::{Answer, LiveGroup, Order, StoredChange, Ticket};
use crate::group::{GROUPS_BYTES_MAX, GROUPS_MAX, GroupError};
use crate::metadata::image::MetadataImage;

/// A group change that is waiting to be persisted.
#[derive(Debug, Clone)]
pub(crate) struct Queued {
    pub(crate) group: GroupId,
    /// Sequence numbers of the group's write requests that this change satisfies.
    pub(crate) numbers: Vec<u64>,
    pub(crate) change: StoredChange,
}

/// The table of classic protocol groups, and the notification that wakes the task that persists their
/// changes.
#[derive(Debug, Default)]
pub(crate) struct ClassicGroups {
    pub(crate) table: Mutex<Table>,
    pub(crate) ordered: Notify,
}

/// The classic protocol groups that this broker coordinates during one Raft term.
#[derive(Debug, Default)]
pub(crate) struct Table {
    /// The Raft term in which this broker leads the metadata group, or 0 if it is not the leader.
    pub(crate) term: u64,
    pub(crate) now: Duration,
    pub(crate) groups: BTreeMap<GroupId, LiveGroup>,
    pub(crate) calls: BTreeMap<Ticket, oneshot::Sender<Answer>>,
    /// Changes waiting to be persisted. Consecutive snapshots of a group are merged, so the length is bounded
    /// by the number of groups and departed members.
    pub(crate) orders: VecDeque<Queued>,
    /// Total size of all groups at the last tick, in bytes.
    bytes: usize,
    /// Never reset, because a request from an earlier term may still be finishing.
    last_ticket: Ticket,
}

impl Table {
    /// Discards all groups. Their pending requests fail, which makes the clients look up the coordinator
    /// again.
    pub(crate) fn end(&mut self) {
        *self = Self { last_ticket: self.last_ticket, ..Self::default() };
    }

    /// Starts a new term and restores the groups that earlier coordinators persisted.
    pub(crate) fn begin(&mut self, term: u64, now: Duration, image: &MetadataImage) {
        self.end();
        let classic = image.consumer_groups.all().iter().filter(|(_, entry)| entry.classic_members() > 0);
        let live = classic.filter_map(|(id, entry)| {
            Some((id.clone(), LiveGroup::restored(entry.classic.as_deref()?, now)))
        });
        (self.term, self.now, self.groups) = (term, now, live.collect());
    }

    /// Registers a pending request, and returns its ticket and the receiver for its response.
    pub(crate) fn wait(&mut self) -> (Ticket, oneshot::Receiver<Answer>) {
        self.last_ticket += 1;
        let (sender, answer) = oneshot::channel();
        self.calls.insert(self.last_ticket, sender);
        (self.last_ticket, answer)
    }

    pub(crate) fn group(&mut self, id: &GroupId, image: &MetadataImage) -> &mut LiveGroup {
        let now = self.now;
        let restored = || {
            let stored = image.consumer_groups.get(id).and_then(|entry| entry.classic.clone());
            LiveGroup::restored(&stored.unwrap_or_default(), now)
        };
        self.groups.entry(id.clone()).or_insert_with(restored).at(now)
    }

    /// Sends the group's ready responses and queues its writes. Removes the group if it is idle.
    pub(crate) fn settle(&mut self, id: &GroupId) {
        let Some(group) = self.groups.get_mut(id) else { return };
        let step = group.take_step();
        if group.is_idle() {
            self.groups.remove(id);
        }
        for (ticket, answer) in step.answers {
            if let Some(call) = self.calls.remove(&ticket) {
                // The send fails only if the caller no longer waits for the response.
                let _ = call.send(answer);
            }
        }
        step.orders.into_iter().for_each(|order| self.queue(id, order));
    }

    /// Queues a write. A group snapshot replaces the group's last queued write if that is also a snapshot.
    fn queue(&mut self, id: &GroupId, order: Order) {
        let last = self.orders.iter_mut().rev().find(|queued| queued.group == *id);
        match (last, &order.change) {
            (Some(last), StoredChange::Keep(_)) if matches!(last.change, StoredChange::Keep(_)) => {
                last.numbers.push(order.number);
                last.change = order.change;
            }
            _ => {
                let Order { number, change } = order;
                self.orders.push_back(Queued { group: id.clone(), numbers: vec![number], change });
            }
        }
    }

    pub(crate) fn pass(&mut self) {
        let ids: Vec<GroupId> = self.groups.keys().cloned().collect();
        for id in ids {
            if let Some(group) = self.groups.get_mut(&id) {
                group.at(self.now).pass();
            }
            self.settle(&id);
        }
        self.bytes = self.groups.values().map(LiveGroup::bytes).sum();
    }

    /// Checks the group count and size limits before a member joins. Unpersisted groups are subject to the
    /// same limits as persisted ones.
    pub(crate) fn check_room(&self, id: &GroupId) -> Result<(), GroupError> {
        if !self.groups.contains_key(id) && self.groups.len() >= GROUPS_MAX {
            return Err(GroupError::limit("consumer groups per cluster", GROUPS_MAX));
        }
        if self.bytes > GROUPS_BYTES_MAX {
            return Err(GroupError::limit("total bytes of consumer group state", GROUPS_BYTES_MAX));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;
    use wire::ids::MemberId;

    use super::*;
    use crate::group::classic::ClassicGroup;

    #[test]
    fn a_later_picture_of_a_group_takes_the_place_of_one_that_waits() {
        let mut table = Table::default();
        let keep = |number| {
            let group =
                ClassicGroup { generation: i32::try_from(number).unwrap(), ..ClassicGroup::default() };
            Order { number, change: StoredChange::Keep(group) }
        };
        let remove = |number| Order { number, change: StoredChange::Remove(vec![MemberId(Uuid::nil())]) };
        let (one, two) = (GroupId("one".into()), GroupId("two".into()));
        for (group, order) in [
            (&one, keep(1)),
            (&two, keep(1)),
            (&one, keep(2)),
            (&one, remove(3)),
            (&one, keep(4)),
            (&two, remove(2)),
        ] {
            table.queue(group, order);
        }
        let queued = table.orders.iter().map(|queued| (queued.group.0.as_str(), queued.numbers.clone()));
        let expected =
            [("one", vec![1, 2]), ("two", vec![1]), ("one", vec![3]), ("one", vec![4]), ("two", vec![2])];
        assert_eq!(queued.collect::<Vec<_>>(), expected);
        assert!(matches!(&table.orders[0].change, StoredChange::Keep(group) if group.generation == 2));
    }
}
