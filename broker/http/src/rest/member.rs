//! A socket as a member of a consumer group: it joins, stays in touch, commits what its client acknowledges, and says which
//! partitions are its.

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

/// Time for one request, in addition to what it waits for.
const WITHIN: Duration = Duration::from_secs(5);
/// Pause between two attempts.
const PAUSE: Duration = Duration::from_millis(200);
/// Partitions whose acknowledgements may wait: as many as one commit may name.
const ACKS_MAX: usize = 10_000;
/// Errors of commits that wait until the client is told. It does not learn of those behind them.
const REFUSALS_MAX: usize = 64;

/// What a member wants to read.
#[derive(Clone)]
pub(super) struct Membership {
    pub(super) api: Api,
    pub(super) context: RequestContext,
    pub(super) group: String,
    /// Its own id, which it has from the beginning.
    pub(super) id: String,
    pub(super) wanted: WantedTopics,
    pub(super) acks: Arc<Acks>,
}

/// What the client has acknowledged and the group has not committed yet.
#[derive(Debug)]
pub(super) struct Acks {
    /// The next offset of each partition.
    next: Mutex<BTreeMap<TopicPartition, u64>>,
    added: Notify,
    refusals: mpsc::Sender<ApiError>,
}

impl Acks {
    /// None yet; and what will be refused of them.
    pub(super) fn new() -> (Arc<Self>, mpsc::Receiver<ApiError>) {
        let (refusals, refused) = mpsc::channel(REFUSALS_MAX);
        (Arc::new(Self { next: Mutex::default(), added: Notify::new(), refusals }), refused)
    }

    /// Has the next offset of a partition committed.
    ///
    /// # Errors
    /// `Overloaded` while too many partitions wait.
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

    /// Forgets what was committed or refused. What was added since stays.
    fn settle(&self, committed: &BTreeMap<TopicPartition, u64>) {
        self.waiting().retain(|of, next| committed.get(of) != Some(&*next));
    }

    /// Forgets partitions that are assigned anew: their offsets may have been reset.
    fn forget_renewed(&self, before: &[AssignedPartition], now: &[AssignedPartition]) {
        let before: BTreeMap<&TopicPartition, MemberEpoch> =
            before.iter().map(|one| (&one.of, one.since)).collect();
        let mut waiting = self.waiting();
        for one in now.iter().filter(|one| before.get(&one.of) != Some(&one.since)) {
            waiting.remove(&one.of);
        }
    }
}

/// Who the member is now, and what it reads.
#[derive(Debug, Clone)]
pub(super) struct Place {
    pub(super) me: MemberIdentity,
    pub(super) assignment: MemberAssignment,
}

impl Membership {
    fn within(&self, time: Duration) -> RequestContext {
        self.context.until(Instant::now() + time)
    }

    /// Is a member until it is dropped, and tells `place` of each change; `None` = it owns nothing at the moment. What it is told
    /// to let go of it releases once what was acknowledged is committed: whoever gets a partition begins behind that.
    ///
    /// Returns only what trying again would not change.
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
                    // It owns nothing any more, and what it gets again may begin elsewhere.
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

    /// Sends heartbeats until the membership ends, and commits meanwhile; returns why it ended.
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
                        // What was to be released is.
                        place.assignment.revoked.clear();
                        reply.assignment.into_iter().for_each(|assignment| place.assignment = assignment);
                        has_news
                    });
                    if self.api.is_stopping() {
                        // From now on it answers at once. What ends the socket ends this, too.
                        loop {
                            self.commit_next(&me).await;
                        }
                    }
                }
                // Another broker may have the answer by the next time.
                Err(error) if error.retriable() => tokio::time::sleep(PAUSE).await,
                Err(error) => return error,
            }
        }
    }

    /// Waits for acknowledgements, and commits them.
    ///
    /// # Cancel safety
    /// Safe: what may not be committed yet is committed the next time.
    async fn commit_next(&self, me: &MemberIdentity) {
        while self.acks.waiting().is_empty() {
            self.acks.added.notified().await;
        }
        if !self.commit(me).await {
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Commits what the client has acknowledged; false = it is to be tried again.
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

    /// Lets the others have its partitions at once. It may be in without having heard so.
    pub(super) async fn leave(&self) {
        let (group, member) = (self.group.clone(), self.id.clone());
        let request = LeaveGroupRequest { group, member, keep_place: false };
        // Else its session ends by itself.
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
