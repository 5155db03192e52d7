//! Consumer group membership for a WebSocket client: joins the group, sends heartbeats, commits the client's
//! acknowledgements and publishes the partition assignment.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use api::{
    Api, AssignedPartition, CommitOffsetsRequest, HeartbeatRequest, JoinGroupRequest, LeaveGroupRequest,
    MemberAssignment, MemberIdentity, PartitionCommit, RequestContext, RequestedSubscription,
};
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::collect_map::CollectMap;
use wire::error_code::ErrorCode;
use wire::ids::{MemberEpoch, Offset, TopicPartition};

/// Timeout for one request, in addition to its long-poll wait.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_BACKOFF: Duration = Duration::from_millis(200);
/// Maximum number of partitions with pending acknowledgements. Equal to the partition limit of one commit.
const MAX_PENDING_PARTITIONS: usize = 10_000;
/// Maximum number of commit errors queued for the client. Further errors are dropped.
const MAX_QUEUED_COMMIT_ERRORS: usize = 64;

/// The group membership and subscription of one WebSocket client.
#[derive(Clone)]
pub(crate) struct WebSocketGroupMember {
    pub(crate) api: Api,
    pub(crate) context: RequestContext,
    pub(crate) group: String,
    /// The member ID, which is generated before the first join.
    pub(crate) id: String,
    pub(crate) subscription: RequestedSubscription,
    pub(crate) acks: Arc<UncommittedAckedOffsets>,
}

/// An acknowledgement for one partition. Of two, the greater one is committed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct AckedOffset {
    /// The epoch of the assignment under which the record was delivered, if it is known.
    pub(crate) assigned_epoch: Option<MemberEpoch>,
    /// The offset to commit.
    pub(crate) next: u64,
}

/// Offsets that the client has acknowledged but that are not committed yet.
#[derive(Debug)]
pub(crate) struct UncommittedAckedOffsets {
    offsets: Mutex<BTreeMap<TopicPartition, AckedOffset>>,
    added: Notify,
    commit_errors: mpsc::Sender<ApiError>,
}

impl UncommittedAckedOffsets {
    /// Creates an empty set and the receiver for its commit errors.
    pub(crate) fn new() -> (Arc<Self>, mpsc::Receiver<ApiError>) {
        let (commit_errors, error_rx) = mpsc::channel(MAX_QUEUED_COMMIT_ERRORS);
        (Arc::new(Self { offsets: Mutex::default(), added: Notify::new(), commit_errors }), error_rx)
    }

    /// Queues an offset to be committed for a partition.
    ///
    /// # Errors
    /// `Overloaded` if too many partitions have pending acknowledgements.
    pub(crate) fn add(&self, tp: TopicPartition, acked: AckedOffset) -> Result<(), ApiError> {
        let mut pending = self.pending();
        if pending.len() >= MAX_PENDING_PARTITIONS && !pending.contains_key(&tp) {
            let message = format!(
                "too many pending acknowledgements: {MAX_PENDING_PARTITIONS} partitions are waiting for a \
                 commit"
            );
            return Err(ApiError::new(ErrorCode::Overloaded, message));
        }
        let offset = pending.entry(tp).or_default();
        *offset = acked.max(*offset);
        drop(pending);
        self.added.notify_one();
        Ok(())
    }

    fn pending(&self) -> MutexGuard<'_, BTreeMap<TopicPartition, AckedOffset>> {
        self.offsets.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Removes the offsets that were committed or rejected. Offsets added since then remain.
    fn remove_committed(&self, committed: &BTreeMap<TopicPartition, AckedOffset>) {
        self.pending().retain(|tp, acked| committed.get(tp) != Some(&*acked));
    }

    /// Drops the acknowledgements of records that were delivered under an earlier assignment. The client handles
    /// such records until its buffer is empty, and committing them would undo a reset of the offsets.
    fn drop_earlier_deliveries(&self, current: &[AssignedPartition]) {
        let mut pending = self.pending();
        for assigned in current {
            let delivered_in = pending.get(&assigned.topic_partition).and_then(|acked| acked.assigned_epoch);
            if delivered_in.is_some_and(|epoch| epoch != assigned.assigned_epoch) {
                pending.remove(&assigned.topic_partition);
            }
        }
    }

    /// Drops the acknowledgements of newly assigned partitions, because their offsets may have been reset.
    fn drop_reassigned(&self, before: &[AssignedPartition], current: &[AssignedPartition]) {
        let before: BTreeMap<&TopicPartition, MemberEpoch> =
            before.iter().map(|assigned| (&assigned.topic_partition, assigned.assigned_epoch)).collect_map();
        let mut pending = self.pending();
        for assigned in current
            .iter()
            .filter(|assigned| before.get(&assigned.topic_partition) != Some(&assigned.assigned_epoch))
        {
            pending.remove(&assigned.topic_partition);
        }
    }
}

/// The member's current identity and partition assignment.
#[derive(Debug, Clone)]
pub(crate) struct MemberIdentityAndAssignment {
    pub(crate) identity: MemberIdentity,
    pub(crate) assignment: MemberAssignment,
}

impl WebSocketGroupMember {
    fn context_with_timeout(&self, timeout: Duration) -> RequestContext {
        self.context.with_deadline(Instant::now() + timeout)
    }

    /// Stays in the group until the future is dropped, and publishes each change to `state` (`None` means
    /// that the member owns nothing). Revoked partitions are released only after their acknowledgements are
    /// committed, so the next owner starts after them.
    ///
    /// Returns only on a non-retriable error.
    pub(crate) async fn run(&self, state: &watch::Sender<Option<MemberIdentityAndAssignment>>) -> ApiError {
        loop {
            let request = JoinGroupRequest {
                group: self.group.clone(),
                member: Some(self.id.clone()),
                subscription: self.subscription.clone(),
                ..Default::default()
            };
            let error = match self
                .api
                .groups
                .join_group(&self.context_with_timeout(REQUEST_TIMEOUT), request)
                .await
            {
                Ok(joined) => {
                    let identity = MemberIdentity { id: joined.member.to_string(), epoch: joined.epoch };
                    let wait = Duration::from_millis(u64::from(joined.heartbeat_interval_ms));
                    state.send_replace(Some(MemberIdentityAndAssignment {
                        identity,
                        assignment: joined.assignment,
                    }));
                    let error = self.heartbeat_loop(state, wait).await;
                    // The member has lost its partitions. If it gets them back, they may start at different
                    // offsets.
                    self.acks.pending().clear();
                    error
                }
                Err(error) => error,
            };
            state.send_replace(None);
            if !error.retriable() && !is_evicted(&error) {
                return error;
            }
            tokio::time::sleep(RETRY_BACKOFF).await;
        }
    }

    /// Sends heartbeats and commits acknowledgements until the membership ends. Returns the error that ended
    /// it.
    async fn heartbeat_loop(
        &self,
        state: &watch::Sender<Option<MemberIdentityAndAssignment>>,
        wait: Duration,
    ) -> ApiError {
        loop {
            let Some(member) = state.borrow().clone() else {
                return evicted_error();
            };
            let MemberIdentityAndAssignment { identity, assignment } = &member;
            let (group, released) = (self.group.clone(), assignment.revoked.clone());
            if !released.is_empty() {
                self.commit(&member).await;
            }
            let subscription = self.subscription.clone();
            let request = HeartbeatRequest { group, member: identity.clone(), released, subscription, wait };
            let mut heartbeat =
                self.api.groups.heartbeat(&self.context_with_timeout(wait + REQUEST_TIMEOUT), request);
            let response = loop {
                tokio::select! {
                    response = &mut heartbeat => break response,
                    () = self.commit_next(&member) => {}
                }
            };
            match response {
                Ok(reply) => {
                    if let Some(current) = &reply.assignment {
                        self.acks.drop_reassigned(&assignment.partitions, &current.partitions);
                    }
                    let assignment_changed = reply.assignment.is_some();
                    state.send_if_modified(|state| {
                        let Some(state) = state else { return false };
                        state.identity.epoch = reply.epoch;
                        // This heartbeat released the revoked partitions.
                        state.assignment.revoked.clear();
                        reply.assignment.into_iter().for_each(|assignment| state.assignment = assignment);
                        assignment_changed
                    });
                    if self.api.access.is_stopping() {
                        // A stopping broker responds to heartbeats immediately, so only commit from here on.
                        // Closing the socket ends this loop.
                        loop {
                            self.commit_next(&member).await;
                        }
                    }
                }
                // Another broker may be able to respond on the next attempt.
                Err(error) if error.retriable() => tokio::time::sleep(RETRY_BACKOFF).await,
                Err(error) => return error,
            }
        }
    }

    /// Waits for acknowledgements and commits them.
    ///
    /// # Cancel safety
    /// Cancel safe: offsets that may not have been committed are committed by the next call.
    async fn commit_next(&self, member: &MemberIdentityAndAssignment) {
        while self.acks.pending().is_empty() {
            self.acks.added.notified().await;
        }
        if !self.commit(member).await {
            tokio::time::sleep(RETRY_BACKOFF).await;
        }
    }

    /// Commits the pending acknowledgements. Returns false if the commit should be retried.
    pub(crate) async fn commit(&self, member: &MemberIdentityAndAssignment) -> bool {
        self.acks.drop_earlier_deliveries(&member.assignment.partitions);
        let pending_offsets = self.acks.pending().clone();
        if pending_offsets.is_empty() {
            return true;
        }
        let offsets = pending_offsets.iter().map(|(tp, acked)| PartitionCommit {
            topic_partition: tp.clone(),
            offset: Offset(acked.next),
            leader_epoch: None,
            metadata: String::new(),
        });
        let (group, offsets) = (self.group.clone(), offsets.collect());
        let request = CommitOffsetsRequest { group, member: Some(member.identity.clone()), offsets };
        let errors: Vec<ApiError> = match self
            .api
            .groups
            .commit_offsets(&self.context_with_timeout(REQUEST_TIMEOUT), request)
            .await
        {
            Ok(rejected) => rejected.into_iter().map(|rejected| rejected.error).collect(),
            Err(error) if error.retriable() => return false,
            Err(error) => vec![error],
        };
        self.acks.remove_committed(&pending_offsets);
        for mut error in errors {
            // The member rejoins by itself, and the SDKs end a subscription on the other codes of an eviction.
            if is_evicted(&error) {
                error.code = ErrorCode::FencedMemberEpoch;
            }
            drop(self.acks.commit_errors.try_send(error));
        }
        true
    }

    /// Leaves the group so that its partitions are reassigned immediately. A join may have succeeded even if
    /// no response arrived.
    pub(crate) async fn leave(&self) {
        let (group, member) = (self.group.clone(), self.id.clone());
        let request = LeaveGroupRequest { group, member, keep_assignment: false };
        // If this fails, the session eventually expires.
        drop(self.api.groups.leave_group(&self.context_with_timeout(REQUEST_TIMEOUT), request).await);
    }
}

fn is_evicted(error: &ApiError) -> bool {
    use ErrorCode::{FencedMemberEpoch, UnknownGroup, UnknownMember};
    matches!(error.code, FencedMemberEpoch | UnknownGroup | UnknownMember)
}

fn evicted_error() -> ApiError {
    ApiError::new(ErrorCode::UnknownMember, "the member is no longer in the group")
}

#[cfg(test)]
mod tests {
    use wire::ids::PartitionIndex;

    use super::*;

    fn tp(partition: u32) -> TopicPartition {
        TopicPartition { topic: "t".into(), partition: PartitionIndex(partition) }
    }

    fn acked(next: u64) -> AckedOffset {
        AckedOffset { assigned_epoch: None, next }
    }

    fn assigned(partition: u32, since: u64) -> AssignedPartition {
        AssignedPartition {
            topic_partition: tp(partition),
            assigned_epoch: MemberEpoch(since),
            committed: None,
            leader_epoch: None,
            is_new_partition: false,
        }
    }

    #[test]
    fn ack_stays_pending_until_committed() {
        let (acks, _error_rx) = UncommittedAckedOffsets::new();
        for (partition, next) in [(0, 5), (1, 3), (0, 4)] {
            acks.add(tp(partition), acked(next)).unwrap();
        }
        let committed = acks.pending().clone();
        assert_eq!(committed, BTreeMap::from([(tp(0), acked(5)), (tp(1), acked(3))]));
        acks.add(tp(1), acked(7)).unwrap();
        acks.remove_committed(&committed);
        assert_eq!(
            *acks.pending(),
            BTreeMap::from([(tp(1), acked(7))]),
            "an ack added during the commit stays pending"
        );
    }

    #[test]
    fn stale_acks_are_dropped_for_reassigned_partitions() {
        let (acks, _error_rx) = UncommittedAckedOffsets::new();
        (0..3).for_each(|partition| acks.add(tp(partition), acked(5)).unwrap());
        let before = [assigned(0, 1), assigned(1, 1), assigned(2, 1)];
        acks.drop_reassigned(&before, &[assigned(0, 1), assigned(1, 2)]);
        assert_eq!(*acks.pending(), BTreeMap::from([(tp(0), acked(5)), (tp(2), acked(5))]));
    }

    #[test]
    fn only_deliveries_of_the_current_assignment_are_committed() {
        let delivered = |epoch, next| AckedOffset { assigned_epoch: Some(MemberEpoch(epoch)), next };
        let (acks, _error_rx) = UncommittedAckedOffsets::new();
        for (partition, epoch, next) in [(0, 1, 9), (1, 1, 8), (1, 2, 3), (1, 1, 9)] {
            acks.add(tp(partition), delivered(epoch, next)).unwrap();
        }
        acks.drop_earlier_deliveries(&[assigned(0, 2), assigned(1, 2)]);
        assert_eq!(*acks.pending(), BTreeMap::from([(tp(1), delivered(2, 3))]));
    }

    #[test]
    fn pending_partitions_are_bounded() {
        let (acks, _error_rx) = UncommittedAckedOffsets::new();
        (0..10_000).for_each(|partition| acks.add(tp(partition), acked(1)).unwrap());
        assert!(acks.add(tp(10_000), acked(1)).is_err_and(|error| error.retriable()));
        acks.add(tp(0), acked(2)).unwrap();
    }
}
