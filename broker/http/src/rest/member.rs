//! Consumer group membership for a WebSocket client: joins the group, sends heartbeats, commits the client's
//! acknowledgements and publishes the partition assignment.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use api::{
    Api, AssignedPartition, CommitOffsetsRequest, HeartbeatRequest, JoinGroupRequest, LeaveGroupRequest,
    MemberAssignment, MemberIdentity, PartitionCommit, RequestContext, WantedTopics,
};
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{MemberEpoch, Offset, TopicPartition};

/// Timeout for one request, in addition to its long-poll wait.
const WITHIN: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_millis(200);
/// Maximum number of partitions with pending acknowledgements. Equal to the partition limit of one commit.
const ACKS_MAX: usize = 10_000;
/// Maximum number of commit errors queued for the client. Further errors are dropped.
const REFUSALS_MAX: usize = 64;

/// The group membership and subscription of one WebSocket client.
#[derive(Clone)]
pub(super) struct Membership {
    pub(super) api: Api,
    pub(super) context: RequestContext,
    pub(super) group: String,
    /// The member ID, which is generated before the first join.
    pub(super) id: String,
    pub(super) wanted: WantedTopics,
    pub(super) acks: Arc<Acks>,
}

/// Offsets that the client has acknowledged but that are not committed yet.
#[derive(Debug)]
pub(super) struct Acks {
    /// The offset to commit for each partition.
    next: Mutex<BTreeMap<TopicPartition, u64>>,
    added: Notify,
    refusals: mpsc::Sender<ApiError>,
}

impl Acks {
    /// Creates an empty set and the receiver for its commit errors.
    pub(super) fn new() -> (Arc<Self>, mpsc::Receiver<ApiError>) {
        let (refusals, refused) = mpsc::channel(REFUSALS_MAX);
        (Arc::new(Self { next: Mutex::default(), added: Notify::new(), refusals }), refused)
    }

    /// Queues `next` to be committed for a partition.
    ///
    /// # Errors
    /// `Overloaded` if too many partitions have pending acknowledgements.
    pub(super) fn add(&self, of: TopicPartition, next: u64) -> Result<(), ApiError> {
        let mut waiting = self.waiting();
        if waiting.len() >= ACKS_MAX && !waiting.contains_key(&of) {
            let message =
                format!("too many pending acknowledgements: {ACKS_MAX} partitions are waiting for a commit");
            return Err(ApiError::new(ErrorCode::Overloaded, message));
        }
        let known = waiting.entry(of).or_default();
        *known = next.max(*known);
        drop(waiting);
        self.added.notify_one();
        Ok(())
    }

    fn waiting(&self) -> MutexGuard<'_, BTreeMap<TopicPartition, u64>> {
        self.next.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Removes the offsets that were committed or rejected. Offsets added since then remain.
    fn settle(&self, committed: &BTreeMap<TopicPartition, u64>) {
        self.waiting().retain(|of, next| committed.get(of) != Some(&*next));
    }

    /// Drops the acknowledgements of newly assigned partitions, because their offsets may have been reset.
    fn forget_renewed(&self, before: &[AssignedPartition], now: &[AssignedPartition]) {
        let before: BTreeMap<&TopicPartition, MemberEpoch> =
            before.iter().map(|one| (&one.of, one.since)).collect();
        let mut waiting = self.waiting();
        for one in now.iter().filter(|one| before.get(&one.of) != Some(&one.since)) {
            waiting.remove(&one.of);
        }
    }
}

/// The member's current identity and partition assignment.
#[derive(Debug, Clone)]
pub(super) struct Place {
    pub(super) me: MemberIdentity,
    pub(super) assignment: MemberAssignment,
}

impl Membership {
    fn within(&self, time: Duration) -> RequestContext {
        self.context.until(Instant::now() + time)
    }

    /// Stays in the group until the future is dropped, and publishes each change to `state` (`None` means
    /// that the member owns nothing). Revoked partitions are released only after their acknowledgements are
    /// committed, so the next owner starts after them.
    ///
    /// Returns only on a non-retriable error.
    pub(super) async fn keep(&self, place: &watch::Sender<Option<Place>>) -> ApiError {
        loop {
            let request = JoinGroupRequest {
                group: self.group.clone(),
                member: Some(self.id.clone()),
                wanted: self.wanted.clone(),
                ..Default::default()
            };
            let error = match self.api.join_group(&self.within(WITHIN), request).await {
                Ok(joined) => {
                    let me = MemberIdentity { id: joined.member.to_string(), epoch: joined.epoch };
                    let wait = Duration::from_millis(u64::from(joined.heartbeat_interval_ms));
                    place.send_replace(Some(Place { me, assignment: joined.assignment }));
                    let error = self.stay(place, wait).await;
                    // The member has lost its partitions. If it gets them back, they may start at different
                    // offsets.
                    self.acks.waiting().clear();
                    error
                }
                Err(error) => error,
            };
            place.send_replace(None);
            if !error.retriable() && !is_expelled(&error) {
                return error;
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Sends heartbeats and commits acknowledgements until the membership ends. Returns the error that ended
    /// it.
    async fn stay(&self, place: &watch::Sender<Option<Place>>, wait: Duration) -> ApiError {
        loop {
            let Some(Place { me, assignment }) = place.borrow().clone() else { return expelled() };
            let (group, released) = (self.group.clone(), assignment.revoked);
            if !released.is_empty() {
                self.commit(&me).await;
            }
            let wanted = self.wanted.clone();
            let request = HeartbeatRequest { group, member: me.clone(), released, wanted, wait };
            let mut beat = self.api.heartbeat(&self.within(wait + WITHIN), request);
            let answered = loop {
                tokio::select! {
                    answered = &mut beat => break answered,
                    () = self.commit_next(&me) => {}
                }
            };
            match answered {
                Ok(reply) => {
                    if let Some(now) = &reply.assignment {
                        self.acks.forget_renewed(&assignment.partitions, &now.partitions);
                    }
                    let has_news = reply.assignment.is_some();
                    place.send_if_modified(|place| {
                        let Some(place) = place else { return false };
                        place.me.epoch = reply.epoch;
                        // This heartbeat released the revoked partitions.
                        place.assignment.revoked.clear();
                        reply.assignment.into_iter().for_each(|assignment| place.assignment = assignment);
                        has_news
                    });
                    if self.api.is_stopping() {
                        // A stopping broker responds to heartbeats immediately, so only commit from here on.
                        // Closing the socket ends this loop.
                        loop {
                            self.commit_next(&me).await;
                        }
                    }
                }
                // Another broker may be able to respond on the next attempt.
                Err(error) if error.retriable() => tokio::time::sleep(PAUSE).await,
                Err(error) => return error,
            }
        }
    }

    /// Waits for acknowledgements and commits them.
    ///
    /// # Cancel safety
    /// Cancel safe: offsets that may not have been committed are committed by the next call.
    async fn commit_next(&self, me: &MemberIdentity) {
        while self.acks.waiting().is_empty() {
            self.acks.added.notified().await;
        }
        if !self.commit(me).await {
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Commits the pending acknowledgements. Returns false if the commit should be retried.
    pub(super) async fn commit(&self, me: &MemberIdentity) -> bool {
        let next = self.acks.waiting().clone();
        if next.is_empty() {
            return true;
        }
        let offsets = next.iter().map(|(of, next)| PartitionCommit {
            of: of.clone(),
            offset: Offset(*next),
            leader_epoch: None,
            metadata: String::new(),
        });
        let (group, offsets) = (self.group.clone(), offsets.collect());
        let request = CommitOffsetsRequest { group, member: Some(me.clone()), offsets };
        let refused: Vec<ApiError> = match self.api.commit_offsets(&self.within(WITHIN), request).await {
            Ok(refused) => refused.into_iter().map(|refused| refused.error).collect(),
            Err(error) if error.retriable() => return false,
            Err(error) => vec![error],
        };
        self.acks.settle(&next);
        for error in refused {
            drop(self.acks.refusals.try_send(error));
        }
        true
    }

    /// Leaves the group so that its partitions are reassigned immediately. A join may have succeeded even if
    /// no response arrived.
    pub(super) async fn leave(&self) {
        let (group, member) = (self.group.clone(), self.id.clone());
        let request = LeaveGroupRequest { group, member, keep_place: false };
        // If this fails, the session eventually expires.
        drop(self.api.leave_group(&self.within(WITHIN), request).await);
    }
}

fn is_expelled(error: &ApiError) -> bool {
    use ErrorCode::{FencedMemberEpoch, UnknownGroup, UnknownMember};
    matches!(error.code, FencedMemberEpoch | UnknownGroup | UnknownMember)
}

fn expelled() -> ApiError {
    ApiError::new(ErrorCode::UnknownMember, "the member is no longer in the group")
}

#[cfg(test)]
mod tests {
    use wire::ids::PartitionIndex;

    use super::*;

    fn at(partition: u32) -> TopicPartition {
        TopicPartition { topic: "t".into(), partition: PartitionIndex(partition) }
    }

    #[test]
    fn an_acknowledgement_waits_until_it_is_committed() {
        let (acks, _refused) = Acks::new();
        for (partition, next) in [(0, 5), (1, 3), (0, 4)] {
            acks.add(at(partition), next).unwrap();
        }
        let committed = acks.waiting().clone();
        assert_eq!(committed, BTreeMap::from([(at(0), 5), (at(1), 3)]));
        acks.add(at(1), 7).unwrap();
        acks.settle(&committed);
        assert_eq!(
            *acks.waiting(),
            BTreeMap::from([(at(1), 7)]),
            "an ack added during the commit stays pending"
        );
    }

    #[test]
    fn what_is_assigned_anew_is_not_moved_by_old_acknowledgements() {
        let assigned = |partition, since| AssignedPartition {
            of: at(partition),
            since: MemberEpoch(since),
            committed: None,
            leader_epoch: None,
            is_later: false,
        };
        let (acks, _refused) = Acks::new();
        (0..3).for_each(|partition| acks.add(at(partition), 5).unwrap());
        let before = [assigned(0, 1), assigned(1, 1), assigned(2, 1)];
        acks.forget_renewed(&before, &[assigned(0, 1), assigned(1, 2)]);
        assert_eq!(*acks.waiting(), BTreeMap::from([(at(0), 5), (at(2), 5)]));
    }

    #[test]
    fn only_so_many_partitions_wait() {
        let (acks, _refused) = Acks::new();
        (0..10_000).for_each(|partition| acks.add(at(partition), 1).unwrap());
        assert!(acks.add(at(10_000), 1).is_err_and(|error| error.retriable()));
        acks.add(at(0), 2).unwrap();
    }
}
