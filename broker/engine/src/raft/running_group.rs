//! A running Raft group as seen by the transport and the election scheduler, independent of its state machine
//! type.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::Duration;

use bytes::Bytes;
use disk::locked;
use disk::mutant::{self, Mutant};
use futures::StreamExt;
use futures::stream::BoxStream;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{Fatal as RaftFatal, RaftError};
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse, TransferLeaderRequest, VoteRequest};
use openraft::storage::Snapshot;
use openraft::type_config::alias::WatchReceiverOf;
use openraft::{RaftMetrics, ServerState};
use raft_store::{CommittedLeaderId, LogId, Vote};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use wire::ids::{BrokerId, RaftGroupId, ReplicaId};

use super::barred::Barred;
use super::claim::Claim;
use super::contradiction::{self, KnownState};
use super::machine::Group;
use super::snapshot::{RangePuller, SnapshotExchange};
use super::status::{GroupStatus, Member, Role};
use super::transport::message::{Append, AppendRefusal, Offer, Transfer, VoteAsk, VoteTell};
use super::types::Types;
use crate::runtime::{Fatal, ProbeEvent, ReplicaProbe, Tasks};

/// Timeout for stopping a group.
const STOP_DEADLINE: Duration = Duration::from_secs(5);
/// A leadership transfer that takes longer will not complete on its own. By then the other voters have also
/// been asked to take over.
const HAND_OVER_MAX: Duration = Duration::from_secs(3);

/// The group state that the election scheduler needs, read from openraft's metrics without blocking.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct GroupSummary {
    pub(crate) me: ReplicaId,
    pub(crate) term: u64,
    pub(crate) leader: Option<(ReplicaId, BrokerId)>,
    pub(crate) leading: bool,
    /// This replica is the leader, but its leadership transfer has timed out.
    pub(crate) stuck: bool,
    /// Members of the effective membership. The flag is true for voters.
    pub(crate) members: Vec<(ReplicaId, BrokerId, bool)>,
    /// Why the group stopped, if it did.
    pub(crate) fatal: Option<String>,
}

impl GroupSummary {
    pub(crate) fn voters(&self) -> impl Iterator<Item = (ReplicaId, BrokerId)> + '_ {
        self.members.iter().filter(|(_, _, votes)| *votes).map(|(replica, broker, _)| (*replica, *broker))
    }
}

/// Capacity of a group's append queue. Far larger than one leader's in-flight window.
const APPEND_QUEUE: usize = 256;

/// The follower's side of a leader's pipelined appends.
pub(crate) struct AppendSession {
    /// Append requests, in order.
    pub(crate) requests: mpsc::Sender<Append>,
    /// Responses, in request order. The stream ends after the first rejection.
    pub(crate) answers: BoxStream<'static, Result<Result<(), AppendRefusal>, String>>,
}

/// A Raft group that is running on this broker.
pub(crate) struct RunningGroup {
    pub(crate) group: u64,
    pub(crate) raft: Group,
    pub(crate) snapshots: Arc<dyn SnapshotExchange>,
    pub(crate) metrics: WatchReceiverOf<Types, RaftMetrics<Types>>,
    pub(crate) tasks: Tasks,
    /// Held while a snapshot is pulled and installed.
    pub(crate) receiving: tokio::sync::Mutex<()>,
    pub(crate) probe: ReplicaProbe,
    /// The most recent leadership transfer.
    pub(crate) last_hand_over: Mutex<Option<HandOver>>,
    pub(crate) fatal: Fatal,
    /// Replicas whose messages are rejected.
    pub(crate) barred: Barred,
}

/// A leadership transfer in which this leader asked a successor to start an election. From then on, openraft
/// rejects all writes in this term and sends no heartbeats, even if the successor never starts the election.
#[derive(Debug, Clone, Copy)]
pub(crate) struct HandOver {
    term: u64,
    to: ReplicaId,
    at: Instant,
}

impl RunningGroup {
    fn seen<T>(&self, read: impl FnOnce(&RaftMetrics<Types>) -> T) -> T {
        // Hold the borrow only briefly, because it blocks the group.
        read(&self.metrics.borrow_watched())
    }

    /// Returns a validator that checks each append before it reaches openraft, which assumes that committed
    /// entries never change.
    fn guard(&self) -> Guard {
        let (metrics, fatal) = (self.metrics.clone(), self.fatal.clone());
        Guard { group: self.group, barred: self.barred, metrics, fatal }
    }
}

/// Rejects fenced leaders, and stops the broker if an append conflicts with locally committed entries.
struct Guard {
    group: u64,
    barred: Barred,
    metrics: WatchReceiverOf<Types, RaftMetrics<Types>>,
    fatal: Fatal,
}

impl Guard {
    /// Validates a request from the leader that was elected with `vote`.
    fn check(&self, vote: &Vote, look: impl FnOnce(KnownState) -> Option<String>) -> Result<(), String> {
        self.barred.check(vote.leader_id.voted_for)?;
        let known = {
            let now = self.metrics.borrow_watched();
            KnownState { committed: now.local_committed, vote: now.vote }
        };
        let Some(why) = look(known) else { return Ok(()) };
        self.fatal.stop(contradiction::stop_reason(self.group, &why));
        Err(why)
    }
}

fn members(metrics: &RaftMetrics<Types>) -> Vec<(ReplicaId, BrokerId, bool)> {
    let membership = metrics.membership_config.membership();
    let voters: Vec<u64> = membership.voter_ids().collect();
    membership
        .nodes()
        .map(|(id, node)| (ReplicaId(*id), BrokerId(node.broker), voters.contains(id)))
        .collect()
}

fn leader(
    metrics: &RaftMetrics<Types>,
    members: &[(ReplicaId, BrokerId, bool)],
) -> Option<(ReplicaId, BrokerId)> {
    // Term 0 holds the initial membership and has no elected leader.
    let leader = metrics.current_leader.filter(|_| metrics.current_term > 0)?;
    // After a restart, a replica remembers its own vote but is no longer the leader (I9).
    if leader == metrics.id && metrics.state != ServerState::Leader {
        return None;
    }
    members.iter().find(|(replica, _, _)| replica.0 == leader).map(|(replica, broker, _)| (*replica, *broker))
}

fn role(state: ServerState) -> Role {
    match state {
        ServerState::Learner => Role::Learner,
        ServerState::Follower => Role::Follower,
        ServerState::Candidate => Role::Candidate,
        ServerState::Leader => Role::Leader,
        ServerState::Shutdown => Role::Stopped,
    }
}

fn quorum_age(metrics: &RaftMetrics<Types>) -> Option<u64> {
    use openraft::Instant;
    let acked = metrics.last_quorum_acked.as_ref()?;
    u64::try_from(acked.elapsed().as_millis()).ok()
}

fn status(metrics: &RaftMetrics<Types>) -> GroupStatus {
    let members = members(metrics);
    let config = &metrics.membership_config;
    let matched = metrics.replication.iter().flatten();
    GroupStatus {
        replica: ReplicaId(metrics.id),
        role: role(metrics.state),
        term: metrics.current_term,
        leader: leader(metrics, &members),
        last_index: metrics.last_log_index,
        committed: metrics.local_committed.as_ref().map(|id| id.index),
        told_committed: metrics.cluster_committed.as_ref().map(|id| id.index),
        applied: metrics.last_applied.as_ref().map(|id| id.index),
        snapshot: metrics.snapshot.as_ref().map(|id| id.index),
        purged: metrics.purged.as_ref().map(|id| id.index),
        changing: config.membership().get_joint_config().len() > 1
            || metrics.committed_membership_config != *config,
        membership_index: config.log_id().as_ref().map(|id| id.index),
        members: members
            .iter()
            .map(|(replica, broker, votes)| Member { replica: *replica, broker: *broker, votes: *votes })
            .collect(),
        running: metrics.running_state.clone().map_err(|fatal| fatal.to_string()),
        matched: matched
            .map(|(id, log_id)| (ReplicaId(*id), log_id.as_ref().map(|id| id.index)))
            .collect::<BTreeMap<_, _>>(),
        quorum_age_ms: quorum_age(metrics),
    }
}

fn refused(
    answer: Result<AppendEntriesResponse<Types>, RaftError<Types>>,
) -> Result<Result<(), AppendRefusal>, String> {
    Ok(match answer.map_err(|error| error.to_string())? {
        AppendEntriesResponse::Success | AppendEntriesResponse::PartialSuccess(_) => Ok(()),
        AppendEntriesResponse::Conflict => Err(AppendRefusal::Conflict),
        AppendEntriesResponse::HigherVote(vote) => Err(AppendRefusal::HigherVote(vote)),
    })
}

fn request(append: Append) -> AppendEntriesRequest<Types> {
    let commit = if mutant::on(Mutant::ApplyBeforeCommit) { append.last() } else { append.commit };
    AppendEntriesRequest {
        vote: append.vote,
        prev_log_id: append.prev,
        entries: append.entries,
        leader_commit: commit,
    }
}

/// Truncates only the entries that conflict with a snapshot ending at `last`.
///
/// On its own, openraft truncates everything after the last entry that it knows to be committed, and only
/// then stores the snapshot. A crash in between would lose entries that this replica has acknowledged. To
/// avoid that, this function first sends openraft an empty append on the leader's behalf, which points at the
/// first entry that cannot be in the leader's log. openraft truncates from there, and later finds nothing
/// more to remove.
pub(super) async fn remove_contradicting(raft: &Group, vote: Vote, last: LogId) {
    let differs = raft.with_raft_state(move |state| {
        let end = state.log_ids.last()?.index.min(last.index);
        first_of_later_term(end, last.leader_id.term, |index| Some(state.log_ids.get(index)?.leader_id.term))
    });
    let prev = LogId::new(last.leader_id, differs.await.ok().flatten().unwrap_or(last.index));
    let heartbeat =
        AppendEntriesRequest { vote, prev_log_id: Some(prev), entries: Vec::new(), leader_commit: None };
    // If this append is rejected, the snapshot will be rejected too.
    drop(raft.append_entries(heartbeat).await);
}

/// Returns the index of the first entry up to `end` whose term is later than `term`. Binary search works
/// because terms never decrease within a log.
fn first_of_later_term(end: u64, term: u64, term_of: impl Fn(u64) -> Option<u64>) -> Option<u64> {
    let is_later = |index| term_of(index).is_some_and(|here| here > term);
    let (mut from, mut to) = (0, end);
    if !is_later(to) {
        return None;
    }
    while from < to {
        let middle = from.midpoint(to);
        if is_later(middle) {
            to = middle;
        } else {
            from = middle + 1;
        }
    }
    Some(to)
}

impl RunningGroup {
    pub(crate) fn summary(&self) -> GroupSummary {
        let last_hand_over = *locked(&self.last_hand_over);
        self.seen(|metrics| {
            let members = members(metrics);
            GroupSummary {
                me: ReplicaId(metrics.id),
                term: metrics.current_term,
                leader: leader(metrics, &members),
                leading: metrics.state == ServerState::Leader,
                stuck: metrics.state == ServerState::Leader
                    && last_hand_over.is_some_and(|last_hand_over| {
                        last_hand_over.term == metrics.current_term
                            && last_hand_over.at.elapsed() >= HAND_OVER_MAX
                    }),
                members,
                fatal: match &metrics.running_state {
                    Ok(()) | Err(RaftFatal::Stopped) => None,
                    Err(fatal) => Some(fatal.to_string()),
                },
            }
        })
    }

    /// Returns the ID of the local replica.
    pub(crate) fn me(&self) -> u64 {
        *self.raft.node_id()
    }

    pub(crate) fn status(&self) -> GroupStatus {
        self.seen(status)
    }

    pub(crate) async fn vote(&self, ask: VoteAsk, pre: bool) -> Result<VoteTell, String> {
        self.barred.check(ask.vote.leader_id.voted_for)?;
        let mut request = VoteRequest::new(ask.vote, ask.last);
        request.leadership_transfer = ask.transfer;
        let told = if pre { self.raft.pre_vote(request).await } else { self.raft.vote(request).await };
        let told = told.map_err(|error| error.to_string())?;
        if told.vote_granted && !pre {
            self.probe.note(|of| ProbeEvent::Voted { of, vote: ask.vote });
        }
        Ok(VoteTell { vote: told.vote, last: told.last_log_id, granted: told.vote_granted })
    }

    pub(crate) async fn append_once(&self, append: Append) -> Result<Result<(), AppendRefusal>, String> {
        self.guard().check(&append.vote, |known| known.contradicted_by(&append))?;
        refused(self.raft.append_entries(request(append)).await)
    }

    pub(crate) fn append_session(&self) -> AppendSession {
        let (requests, queue) = mpsc::channel(APPEND_QUEUE);
        let guard = self.guard();
        let sound = move |append: &Append| {
            std::future::ready(guard.check(&append.vote, |known| known.contradicted_by(append)).is_ok())
        };
        let appends = ReceiverStream::new(queue).take_while(sound);
        let stream = self.raft.stream_append(appends.map(request));
        let answers = stream
            .map(|answer| match answer {
                Ok(appended) => Ok(appended.map(|_| ()).map_err(AppendRefusal::from)),
                Err(fatal) => Err(fatal.to_string()),
            })
            .boxed();
        AppendSession { requests, answers }
    }

    /// Checks that this replica currently has space for entries with a total size of `bytes`. Returns the
    /// reason if not.
    pub(crate) fn admits(&self, bytes: usize) -> Result<(), String> {
        self.snapshots.admits(bytes)
    }

    /// Handles a request to take over leadership. Returns true if this replica starts an election.
    pub(crate) async fn take_over(&self, transfer: Transfer) -> Result<bool, String> {
        self.barred.check(transfer.from.leader_id.voted_for)?;
        let request = TransferLeaderRequest::new(transfer.from, transfer.to, transfer.last);
        let answer = self.raft.handle_transfer_leader(request).await.map_err(|fatal| fatal.to_string())?;
        Ok(answer.is_ok())
    }

    pub(crate) async fn receive_snapshot(
        &self,
        from: BrokerId,
        offer: Offer,
        pull: RangePuller,
    ) -> Result<Vote, String> {
        let last = offer.meta.last_log_id.as_ref();
        self.guard().check(&offer.vote, |known| known.contradicted_by_entry(last?))?;
        // Concurrent transfers would write the same files, and installing one snapshot would remove files
        // that the other needs. If the leader offers again, the first transfer ends soon, because its range
        // requests time out or fail when their link closes.
        let Ok(_one) = self.receiving.try_lock() else {
            return Err("an earlier snapshot is still being received".to_owned());
        };
        let received = self.snapshots.receive(from, offer.meta.clone(), offer.offer, pull).await;
        let snapshot = received.map_err(|error| error.to_string())?;
        if let Some(last) = offer.meta.last_log_id {
            remove_contradicting(&self.raft, offer.vote, last).await;
        }
        let snapshot = Snapshot { meta: offer.meta, snapshot };
        let answer = self.raft.install_full_snapshot(offer.vote, snapshot).await;
        answer.map(|response| response.vote).map_err(|fatal| fatal.to_string())
    }

    pub(crate) async fn read_range(&self, request: Bytes) -> std::io::Result<Bytes> {
        self.snapshots.read_range(request).await
    }

    /// Starts an election. If `pre_vote` is set, a pre-vote must succeed first.
    pub(crate) async fn elect(&self, pre: bool) {
        // The error is ignored because the election scheduler's sweep detects stopped groups.
        drop(self.raft.trigger().elect(pre).await);
    }

    /// Sends a Raft heartbeat to every member immediately.
    pub(crate) async fn beat(&self) {
        drop(self.raft.trigger().heartbeat().await);
    }

    /// Retries replication to these members immediately.
    pub(crate) async fn reset_backoff(&self, members: Vec<u64>) {
        drop(self.raft.trigger().reset_backoff(members).await);
    }

    /// Starts a leadership transfer to the replica `to`.
    pub(crate) async fn hand_over(&self, to: ReplicaId) {
        let term = self.seen(|metrics| metrics.current_term);
        *locked(&self.last_hand_over) = Some(HandOver { term, to, at: Instant::now() });
        drop(self.raft.trigger().transfer_leader(to.0).await);
    }

    /// Ends a stuck leadership transfer by voting for the successor in the next term, which makes this
    /// replica step down.
    pub(crate) async fn step_down(&self) {
        let last_hand_over = *locked(&self.last_hand_over);
        let Some(HandOver { term, to, .. }) = last_hand_over else { return };
        // Any vote in the next term ends this leadership. If that term has already begun, the vote is
        // rejected and is not needed. The successor was chosen because its log is sufficiently up to date.
        let vote = Vote::new(term + 1, to.0);
        let last = LogId::new(CommittedLeaderId { term: term + 1 }, u64::MAX);
        let mut request = VoteRequest::new(vote, Some(last));
        request.leadership_transfer = true;
        if self.raft.vote(request).await.is_ok_and(|told| told.vote_granted) {
            self.probe.note(|of| ProbeEvent::Voted { of, vote });
        }
    }

    /// Waits for the next metrics change after this call. Resolves to false if the group has stopped.
    pub(crate) fn changed(&self) -> impl Future<Output = bool> + Send + use<> {
        let mut metrics = self.metrics.clone();
        // Mark the current value as seen. The caller reads it after this call.
        drop(metrics.borrow_and_update());
        async move { metrics.changed().await.is_ok() }
    }

    /// Returns this replica's leadership claim, or `None` if it is not the leader.
    pub(crate) fn claim(&self) -> Option<Claim> {
        self.seen(|metrics| {
            let membership = metrics.membership_config.membership();
            let voters = membership.get_joint_config().clone();
            let votes = |id: &u64| voters.iter().any(|set| set.contains(id));
            let places = membership.nodes().filter(|(id, _)| votes(id));
            let places = places.map(|(id, node)| (*id, BrokerId(node.broker))).collect();
            (metrics.state == ServerState::Leader).then_some(Claim { vote: metrics.vote, voters, places })
        })
    }

    /// Milliseconds since a quorum last acknowledged this leader.
    pub(crate) fn quorum_age_ms(&self) -> Option<u64> {
        self.seen(quorum_age)
    }

    /// On a leader: true if the member has acknowledged a request that was sent within `window`.
    pub(crate) fn acked_within(&self, member: u64, window: Duration) -> bool {
        self.seen(|metrics| {
            let acked = metrics.heartbeat.as_ref().and_then(|all| *all.get(&member)?);
            acked.is_some_and(|at| openraft::Instant::elapsed(&*at) <= window)
        })
    }

    /// Builds the request that asks the replica `to` to take over leadership. Returns `None` if this replica
    /// is not the leader.
    pub(crate) fn transfer_request(&self, to: ReplicaId) -> Option<Transfer> {
        self.seen(|metrics| {
            // No last log ID is needed: the election itself checks that the target's log is up to date.
            let leading = metrics.state == ServerState::Leader;
            leading.then_some(Transfer { from: metrics.vote, to: to.0, last: None })
        })
    }

    /// On a follower: returns the time since the last contact from the leader, capped at the time since the
    /// replica was opened or last voted.
    pub(crate) async fn leader_silence(&self) -> Duration {
        use openraft::Instant;
        let heard = self.raft.with_raft_state(|state| state.vote_last_modified()).await;
        heard.ok().flatten().map_or(Duration::MAX, |heard| heard.elapsed())
    }

    /// Stops the group.
    pub(crate) async fn stop(&self) {
        let _ = tokio::time::timeout(STOP_DEADLINE, self.raft.shutdown()).await;
        self.tasks.shutdown(Duration::from_millis(100)).await;
    }
}

/// The Raft groups that are running on this broker, by group ID.
#[derive(Default)]
pub(crate) struct Ports(RwLock<BTreeMap<u64, Arc<RunningGroup>>>);

impl Ports {
    pub(crate) fn get(&self, group: u64) -> Option<Arc<RunningGroup>> {
        self.0.read().unwrap_or_else(PoisonError::into_inner).get(&group).cloned()
    }

    /// Adds a group. Returns false if a group with this ID already exists.
    pub(crate) fn insert(&self, group: u64, port: Arc<RunningGroup>) -> bool {
        match self.0.write().unwrap_or_else(PoisonError::into_inner).entry(group) {
            Entry::Occupied(_) => false,
            Entry::Vacant(place) => {
                place.insert(port);
                true
            }
        }
    }

    pub(crate) fn remove(&self, group: u64) -> Option<Arc<RunningGroup>> {
        self.0.write().unwrap_or_else(PoisonError::into_inner).remove(&group)
    }

    pub(crate) fn all(&self) -> Vec<(u64, Arc<RunningGroup>)> {
        let ports = self.0.read().unwrap_or_else(PoisonError::into_inner);
        ports.iter().map(|(group, port)| (*group, port.clone())).collect()
    }

    pub(crate) fn ids(&self) -> Vec<RaftGroupId> {
        self.0.read().unwrap_or_else(PoisonError::into_inner).keys().map(|id| RaftGroupId(*id)).collect()
    }
}
