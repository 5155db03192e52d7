//! Orders the requests that wait for the WAL writer, so that each Raft group gets an equal share of the bytes.
//!
//! This is self-clocked fair queuing. A request's *finish tag* is its size plus the tag of its group's previous
//! request, or of the last request that was taken if that is later. A group with little traffic thus passes the backlog
//! of the others, and the order within each group stays.

use std::collections::{BTreeMap, VecDeque};
use std::task::Waker;

use super::request::{METADATA_GROUP, WalOp, WalRequest};

/// A writer with at most this much outstanding counts as light, and passes the queues of heavier ones.
pub const LIGHT_WRITER_BYTES: u64 = 64 << 10;

#[derive(Default)]
pub(super) struct FairQueue {
    /// The requests with their finish tags.
    requests: VecDeque<(u64, WalRequest)>,
    /// The groups that have requests.
    groups: BTreeMap<u64, GroupBacklog>,
    bytes: u64,
    /// The part of `bytes` that is in requests of at most [`LIGHT_WRITER_BYTES`].
    small_request_bytes: u64,
    taken_tag: u64,
    max_tag: u64,
}

#[derive(Default)]
struct GroupBacklog {
    bytes: u64,
    last_tag: u64,
    /// Woken when the group has become light.
    proposer: Option<Waker>,
}

impl FairQueue {
    pub(super) fn len(&self) -> usize {
        self.requests.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn small_request_bytes(&self) -> u64 {
        self.small_request_bytes
    }

    pub(super) fn has_checkpoint_request(&self) -> bool {
        self.requests.iter().any(|(_, request)| matches!(request.op, WalOp::CaptureCheckpoint { .. }))
    }

    pub(super) fn push(&mut self, request: WalRequest) {
        let bytes = request.op.estimated_bytes();
        let tag = match (&request.op, request.op.group()) {
            (WalOp::GroupBarrier { group }, _) => self.groups.get(group).map_or(0, |group| group.last_tag),
            (_, None) => self.max_tag,
            (_, Some(group)) => {
                let group = self.groups.entry(group).or_default();
                group.bytes += bytes;
                group.last_tag = group.last_tag.max(self.taken_tag) + bytes;
                group.last_tag
            }
        };
        (self.bytes, self.max_tag) = (self.bytes + bytes, self.max_tag.max(tag));
        self.small_request_bytes += if bytes <= LIGHT_WRITER_BYTES { bytes } else { 0 };
        self.requests.push_back((tag, request));
    }

    /// Sorts by finish tag, after the metadata group and then the groups that wait for a vote, smallest first. Behind a
    /// slow disk's backlog, those would keep the broker from learning of new leaders. No barrier overtakes a request that it covers.
    pub(super) fn sort(&mut self) {
        let votes = self.requests.iter().filter(|(_, request)| matches!(request.op, WalOp::Vote { .. }));
        let rank = |group| Some((group, self.groups.get(&group)?.bytes));
        let mut ranks: BTreeMap<_, _> = votes.filter_map(|(_, request)| rank(request.op.group()?)).collect();
        ranks.insert(METADATA_GROUP, 0);
        self.requests.make_contiguous().sort_by_key(|(tag, request)| {
            (request.op.group().and_then(|group| ranks.get(&group).copied()).unwrap_or(u64::MAX), *tag)
        });
    }

    /// Removes and returns requests from the front as long as `predicate` accepts them.
    pub(super) fn take_while(&mut self, mut predicate: impl FnMut(&WalRequest) -> bool) -> Vec<WalRequest> {
        let mut taken = Vec::new();
        while let Some((tag, request)) = self.requests.pop_front_if(|(_, request)| predicate(request)) {
            // A request that was moved ahead of its tag must not move new requests behind the backlog.
            let next_tag = self.requests.front().map_or(self.max_tag, |(next, _)| tag.min(*next));
            self.taken_tag = self.taken_tag.max(next_tag);
            if let Some(group) = request.op.group() {
                self.remove_bytes(group, request.op.estimated_bytes());
            }
            taken.push(request);
        }
        taken
    }

    fn remove_bytes(&mut self, group: u64, bytes: u64) {
        let Some(backlog) = self.groups.get_mut(&group) else { return };
        (self.bytes, backlog.bytes) = (self.bytes - bytes, backlog.bytes - bytes);
        self.small_request_bytes -= if bytes <= LIGHT_WRITER_BYTES { bytes } else { 0 };
        if let Some(proposer) = backlog.proposer.take_if(|_| backlog.bytes <= LIGHT_WRITER_BYTES) {
            proposer.wake();
        }
        if backlog.bytes == 0 {
            self.groups.remove(&group);
        }
    }

    /// Returns true if the group is not light. `proposer` is then woken when it has become so.
    pub(super) fn is_heavy(&mut self, group: u64, proposer: &Waker) -> bool {
        let heavy = self.groups.get_mut(&group).filter(|backlog| backlog.bytes > LIGHT_WRITER_BYTES);
        heavy.map(|backlog| backlog.proposer = Some(proposer.clone())).is_some()
    }
}
