//! A running Raft group as seen by the transport and the election scheduler, independent of its state machine
//! type.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::sync::{Arc, Mutex, PoisonError, RwLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use disk::locked;
use futures::StreamExt;
use futures::stream::BoxStream;
use mutant::Mutant;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::Fatal as RaftFatal;
use openraft::raft::{AppendEntriesRequest, AppendResult, TransferLeaderRequest, VoteRequest};
use openraft::storage::Snapshot;
use openraft::type_config::alias::WatchReceiverOf;
use openraft::{RaftMetrics, ServerState};
use raft_store::{CommittedLeaderId, LogId, Vote};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use wire::collect_map::CollectMap;
use wire::ids::{BrokerId, RaftGroupId, ReplicaId};

use super::append_validator::AppendValidator;
use super::boxed_state_machine::RaftHandle;
use super::follower_apply_batching::FollowerApplyBatcher;
use super::group_status::{RaftGroupStatus, RaftMember, RaftRole};
use super::leader_claim::LeaderClaim;
use super::openraft_config::TypeConfig;
use super::peer::incarnation_check::OldCopyEvidence;
use super::purge_deadline::PurgeDeadline;
use super::snapshot_transfer::{SnapshotExchange, SnapshotRangeFetcher, SnapshotReceiveGuard};
use super::transport::raft_message_codec::{
    AppendRejection, AppendRequestBody, SnapshotOffer, TransferLeaderRequestBody, VoteRequestBody,
    VoteResponseBody,
};
use crate::runtime::{InternalBrokerEvent, ReplicaEventReporter, TaskScope};

/// Timeout for stopping a group.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// A leadership transfer that takes longer will not complete on its own. By then the other voters have also
/// been asked to take over.
const STUCK_TRANSFER_TIMEOUT: Duration = Duration::from_secs(3);

/// The group state that the election scheduler needs, read from openraft's metrics without blocking.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct GroupElectionView {
    pub(crate) replica_id: ReplicaId,
    pub(crate) term: u64,
    pub(crate) leader: Option<(ReplicaId, BrokerId)>,
    pub(crate) is_leader: bool,
    /// This replica is the leader, but its leadership transfer has timed out.
    pub(crate) transfer_stuck: bool,
    /// Members of the effective membership. The flag is true for voters.
    pub(crate) members: Vec<(ReplicaId, BrokerId, bool)>,
    /// Why the group stopped, if it did.
    pub(crate) fatal: Option<String>,
}

impl GroupElectionView {
    pub(crate) fn voters(&self) -> impl Iterator<Item = (ReplicaId, BrokerId)> + '_ {
        self.members
            .iter()
            .filter(|(_, _, is_voter)| *is_voter)
            .map(|(replica, broker, _)| (*replica, *broker))
    }
}

/// Capacity of a group's append queue. Far larger than one leader's in-flight window.
const APPEND_QUEUE_CAPACITY: usize = 256;

/// The follower's side of a leader's pipelined appends.
pub(crate) struct FollowerAppendStream {
    /// Append requests, in order.
    pub(crate) requests: mpsc::Sender<AppendRequestBody>,
    /// Responses, in request order. The stream ends after the first rejection.
    pub(crate) responses: BoxStream<'static, Result<Result<(), AppendRejection>, String>>,
}

/// A Raft group that is running on this broker.
pub struct RunningGroup {
    pub(crate) group: u64,
    pub raft: RaftHandle,
    pub snapshots: Arc<dyn SnapshotExchange>,
    pub(crate) metrics: WatchReceiverOf<TypeConfig, RaftMetrics<TypeConfig>>,
    pub(crate) tasks: TaskScope,
    /// Held while a snapshot is pulled and installed.
    pub(crate) snapshot_lock: tokio::sync::Mutex<()>,
    pub(crate) probe: ReplicaEventReporter,
    /// The most recent leadership transfer.
    pub(crate) last_transfer: Mutex<Option<PendingLeadershipTransfer>>,
    pub validator: AppendValidator,
    pub(crate) purge_deadline: PurgeDeadline,
}

/// A leadership transfer in which this leader asked a successor to start an election. From then on, openraft
/// rejects all writes in this term and sends no heartbeats, even if the successor never starts the election.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PendingLeadershipTransfer {
    term: u64,
    to: ReplicaId,
    started_at: Instant,
}

impl RunningGroup {
    fn with_metrics<T>(&self, read: impl FnOnce(&RaftMetrics<TypeConfig>) -> T) -> T {
        // Hold the borrow only briefly, because it blocks the group.
        read(&self.metrics.borrow_watched())
    }
}

fn members(metrics: &RaftMetrics<TypeConfig>) -> Vec<(ReplicaId, BrokerId, bool)> {
    let membership = metrics.membership_config.membership();
    let voters: Vec<u64> = membership.voter_ids().collect();
    membership
        .nodes()
        .map(|(id, node)| (ReplicaId(*id), BrokerId(node.broker), voters.contains(id)))
        .collect()
}

fn leader(
    metrics: &RaftMetrics<TypeConfig>,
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

fn role(state: ServerState) -> RaftRole {
    match state {
        ServerState::Learner => RaftRole::Learner,
        ServerState::Follower => RaftRole::Follower,
        ServerState::Candidate => RaftRole::Candidate,
        ServerState::Leader => RaftRole::Leader,
        ServerState::Shutdown => RaftRole::Stopped,
    }
}

fn quorum_ack_age_ms(metrics: &RaftMetrics<TypeConfig>) -> Option<u64> {
    use openraft::Instant;
    let acked = metrics.last_quorum_acked.as_ref()?;
    u64::try_from(acked.elapsed().as_millis()).ok()
}

fn status(metrics: &RaftMetrics<TypeConfig>) -> RaftGroupStatus {
    let members = members(metrics);
    let config = &metrics.membership_config;
    let matched = metrics.replication.iter().flatten();
    RaftGroupStatus {
        replica: ReplicaId(metrics.id),
        role: role(metrics.state),
        term: metrics.current_term,
        leader: leader(metrics, &members),
        last_index: metrics.last_log_index,
        committed: metrics.local_committed.as_ref().map(|id| id.index),
        leader_committed: metrics.cluster_committed.as_ref().map(|id| id.index),
        applied: metrics.last_applied.as_ref().map(|id| id.index),
        snapshot: metrics.snapshot.as_ref().map(|id| id.index),
        purged: metrics.purged.as_ref().map(|id| id.index),
        membership_changing: config.membership().get_joint_config().len() > 1
            || metrics.committed_membership_config != *config,
        membership_index: config.log_id().as_ref().map(|id| id.index),
        members: members
            .iter()
            .map(|(replica, broker, is_voter)| RaftMember {
                replica: *replica,
                broker: *broker,
                is_voter: *is_voter,
            })
            .collect(),
        running: metrics.running_state.clone().map_err(|fatal| fatal.to_string()),
        matched: matched
            .map(|(id, log_id)| (ReplicaId(*id), log_id.as_ref().map(|id| id.index)))
            .collect_map(),
        quorum_age_ms: quorum_ack_age_ms(metrics),
    }
}

fn to_append_result(
    response: Result<AppendResult<TypeConfig>, impl Display>,
) -> Result<Result<(), AppendRejection>, String> {
    Ok(response.map_err(|error| error.to_string())?.map(drop).map_err(AppendRejection::from))
}

fn to_raft_request(append: AppendRequestBody) -> AppendEntriesRequest<TypeConfig> {
    let commit = if mutant::is_active(Mutant::ApplyBeforeCommit) {
        append.last_log_id()
    } else {
        append.leader_commit
    };
    AppendEntriesRequest {
        vote: append.vote,
        prev_log_id: append.prev_log_id,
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
pub(crate) async fn truncate_conflicting(raft: &RaftHandle, vote: Vote, last: LogId) {
    let first_conflict = raft.with_raft_state(move |state| {
        let end = state.log_ids.last()?.index.min(last.index);
        first_of_later_term(end, last.leader_id.term, |index| Some(state.log_ids.get(index)?.leader_id.term))
    });
    let prev = LogId::new(last.leader_id, first_conflict.await.ok().flatten().unwrap_or(last.index));
    let heartbeat =
        AppendEntriesRequest { vote, prev_log_id: Some(prev), entries: Vec::new(), leader_commit: None };
    // If this append is rejected, the snapshot will be rejected too.
    drop(raft.append_entries(heartbeat).await);
}

/// Returns the index of the first entry up to `end` whose term is later than `term`. Binary search works
/// because terms never decrease within a log.
fn first_of_later_term(end: u64, term: u64, term_of: impl Fn(u64) -> Option<u64>) -> Option<u64> {
    let is_later = |index| term_of(index).is_some_and(|entry_term| entry_term > term);
    let (mut low, mut high) = (0, end);
    if !is_later(high) {
        return None;
    }
    while low < high {
        let middle = low.midpoint(high);
        if is_later(middle) {
            high = middle;
        } else {
            low = middle + 1;
        }
    }
    Some(high)
}

impl RunningGroup {
    pub(crate) fn summary(&self) -> GroupElectionView {
        let last_transfer = *locked(&self.last_transfer);
        self.with_metrics(|metrics| {
            let members = members(metrics);
            GroupElectionView {
                replica_id: ReplicaId(metrics.id),
                term: metrics.current_term,
                leader: leader(metrics, &members),
                is_leader: metrics.state == ServerState::Leader,
                transfer_stuck: metrics.state == ServerState::Leader
                    && last_transfer.is_some_and(|last_transfer| {
                        last_transfer.term == metrics.current_term
                            && last_transfer.started_at.elapsed() >= STUCK_TRANSFER_TIMEOUT
                    }),
                members,
                fatal: match &metrics.running_state {
                    Ok(()) | Err(RaftFatal::Stopped) => None,
                    Err(fatal) => Some(fatal.to_string()),
                },
            }
        })
    }

    /// Returns the target of the leadership transfer that this replica has started in the current term.
    pub(crate) fn transfer_target(&self) -> Option<ReplicaId> {
        let last_transfer = *locked(&self.last_transfer);
        last_transfer
            .filter(|transfer| self.with_metrics(|metrics| metrics.current_term == transfer.term))
            .map(|transfer| transfer.to)
    }

    /// Returns the term in which this replica last began to transfer its leadership, and when.
    pub(crate) fn last_transfer(&self) -> Option<(u64, Instant)> {
        locked(&self.last_transfer).map(|transfer| (transfer.term, transfer.started_at))
    }

    /// Returns true if the member is a voter in the effective membership.
    pub(crate) fn is_voter(&self, member: u64) -> bool {
        self.with_metrics(|metrics| {
            metrics
                .membership_config
                .membership()
                .get_joint_config()
                .iter()
                .any(|voters| voters.contains(&member))
        })
    }

    /// Returns the ID of the local replica.
    pub(crate) fn replica_id(&self) -> u64 {
        *self.raft.node_id()
    }

    pub fn status(&self) -> RaftGroupStatus {
        self.with_metrics(status)
    }

    /// Returns this replica's vote, which may not be durable yet. openraft ignores the leader lease for a candidate
    /// that names this vote. That is safe for any candidate, because no read relies on the lease.
    async fn current_vote(&self) -> Option<Vote> {
        self.raft.with_raft_state(|state| *state.vote_ref()).await.ok()
    }

    pub(crate) async fn last_log_id(&self) -> Option<raft_store::LogId> {
        self.raft.with_raft_state(|state| state.log_ids.last().copied()).await.ok().flatten()
    }

    pub async fn handle_vote(
        &self,
        body: VoteRequestBody,
        pre_vote: bool,
    ) -> Result<VoteResponseBody, String> {
        self.validator.fenced.check(body.vote.leader_id.voted_for)?;
        self.validator.peers.conflicts.ensure_none_local()?;
        let mut request = VoteRequest::new(body.vote, body.last_log_id);
        if body.leadership_transfer {
            request.leadership_transfer_from = self.current_vote().await;
        }
        let response =
            if pre_vote { self.raft.pre_vote(request).await } else { self.raft.vote(request).await };
        let response = response.map_err(|error| error.to_string())?;
        if response.vote_granted && !pre_vote {
            self.probe.emit(|replica| InternalBrokerEvent::Voted { replica, vote: body.vote });
        }
        // openraft rejects every pre-vote during a follower's lease. If the leader is known to be lost, the group would
        // wait for the end of the lease in vain.
        let overrides_lease = pre_vote
            && body.leadership_transfer
            && body.vote.leader_id.term > response.vote.leader_id.term
            && body.last_log_id >= response.last_log_id
            && self.with_metrics(|metrics| !metrics.state.is_leader());
        let granted = response.vote_granted || overrides_lease;
        Ok(VoteResponseBody { vote: response.vote, last_log_id: response.last_log_id, granted })
    }

    /// Handles a Raft heartbeat. Its previous log ID is the last entry that this replica has acknowledged to the
    /// leader, so a conflict proves that the replica has lost durable data (I15).
    pub(crate) async fn handle_heartbeat(
        &self,
        heartbeat: AppendRequestBody,
    ) -> Result<Result<(), AppendRejection>, String> {
        self.validator.check_append(&heartbeat)?;
        let result = to_append_result(self.raft.append_entries(to_raft_request(heartbeat)).await)?;
        if result == Err(AppendRejection::Conflict)
            && !self.validator.may_lose_entries
            && !mutant::is_active(Mutant::RevertedLogIgnored)
        {
            tracing::error!(raft_group = self.group, "this replica lacks entries that it has acknowledged");
            self.validator.peers.incarnations.mark_old_copy(OldCopyEvidence::LostWrites);
        }
        Ok(result)
    }

    /// On a leader: returns true if the member has acknowledged the entry `id`.
    pub(crate) fn has_matched(&self, member: u64, id: LogId) -> bool {
        self.with_metrics(|metrics| {
            metrics.replication.as_ref().and_then(|matched| *matched.get(&member)?) >= Some(id)
        })
    }

    pub(crate) fn append_session(&self) -> FollowerAppendStream {
        let (requests, queue) = mpsc::channel(APPEND_QUEUE_CAPACITY);
        let validator = self.validator.clone();
        let is_valid =
            move |append: &AppendRequestBody| std::future::ready(validator.check_append(append).is_ok());
        let appends = ReceiverStream::new(queue).take_while(is_valid);
        let (mut batcher, replica) = (FollowerApplyBatcher::new(), self.snapshots.clone());
        let appends = appends.map(move |mut append| {
            batcher.filter_commit_index(&mut append, replica.can_delay_apply());
            to_raft_request(append)
        });
        let stream = self.raft.stream_append(appends);
        FollowerAppendStream { requests, responses: stream.map(to_append_result).boxed() }
    }

    /// Checks that this replica currently has space for entries with a total size of `bytes`. Returns the
    /// reason if not.
    pub(crate) fn check_space(&self, bytes: usize) -> Result<(), String> {
        self.snapshots.check_space(bytes)
    }

    /// Handles a request to take over leadership. Returns true if this replica starts an election.
    pub(crate) async fn handle_transfer(&self, transfer: TransferLeaderRequestBody) -> Result<bool, String> {
        self.validator.fenced.check(transfer.from.leader_id.voted_for)?;
        let request = TransferLeaderRequest::new(transfer.from, transfer.to, transfer.last_log_id);
        let response = self.raft.handle_transfer_leader(request).await.map_err(|fatal| fatal.to_string())?;
        Ok(response.is_ok())
    }

    pub(crate) async fn receive_snapshot(
        &self,
        from: BrokerId,
        offer: SnapshotOffer,
        puller: SnapshotRangeFetcher,
    ) -> Result<Vote, String> {
        self.validator.check_snapshot(&offer, |_| None)?;
        // Concurrent transfers would write the same files, and installing one snapshot would remove files
        // that the other needs. The first transfer ends soon, and the leader repeats this offer.
        let Ok(_guard) = self.snapshot_lock.try_lock() else {
            if offer.vote.leader_id.term >= self.summary().term {
                self.snapshots.abandon_receive();
            }
            return Err("an earlier snapshot is still being received".to_owned());
        };
        let _receive = SnapshotReceiveGuard(&*self.snapshots);
        let received = self.snapshots.receive(from, offer.meta.clone(), offer.manifest.clone(), puller).await;
        let snapshot = received.map_err(|error| crate::runtime::format_error_chain(&error))?;
        self.validator
            .check_snapshot(&offer, |committed| self.snapshots.find_divergence(&snapshot, committed))?;
        if let Some(last) = offer.meta.last_log_id {
            truncate_conflicting(&self.raft, offer.vote, last).await;
        }
        let snapshot = Snapshot { meta: offer.meta, snapshot };
        let response = self.raft.install_full_snapshot(offer.vote, snapshot).await;
        response.map(|response| response.vote).map_err(|fatal| fatal.to_string())
    }

    pub(crate) async fn read_range(&self, request: Bytes) -> std::io::Result<Bytes> {
        self.snapshots.read_range(request).await
    }

    /// Starts an election. If `pre_vote` is set, a pre-vote must succeed first.
    pub(crate) async fn elect(&self, pre_vote: bool) {
        // The error is ignored because the election scheduler's sweep detects stopped groups.
        drop(self.raft.trigger().elect(pre_vote).await);
    }

    /// Sends a Raft heartbeat to every member immediately.
    pub(crate) async fn send_heartbeat(&self) {
        drop(self.raft.trigger().heartbeat().await);
    }

    /// Retries replication to these members immediately.
    pub(crate) async fn reset_backoff(&self, members: Vec<u64>) {
        drop(self.raft.trigger().reset_backoff(members).await);
    }

    /// See [`RaftGroups::purge_log`](super::RaftGroups::purge_log).
    pub(crate) async fn purge_log(&self, index: u64) {
        let (snapshot, purged) = self.with_metrics(|metrics| (metrics.snapshot, metrics.purged));
        // openraft never purges beyond its snapshot, so a higher index would stay postponed.
        let Some(index) = snapshot.map(|snapshot| snapshot.index.min(index)) else { return };
        if self.purge_deadline.request(index, purged.map(|purged| purged.index)) {
            drop(self.raft.trigger().purge_log(index).await);
        }
    }

    /// Starts a leadership transfer to the replica `to`.
    pub(crate) async fn start_transfer(&self, to: ReplicaId) {
        let term = self.with_metrics(|metrics| metrics.current_term);
        // The leader has rejected writes since its first attempt, so a retry must not postpone its stepping down.
        let earlier = locked(&self.last_transfer).filter(|transfer| transfer.term == term);
        let started_at = earlier.map_or_else(Instant::now, |transfer| transfer.started_at);
        *locked(&self.last_transfer) = Some(PendingLeadershipTransfer { term, to, started_at });
        drop(self.raft.trigger().transfer_leader(to.0).await);
    }

    /// Ends a stuck leadership transfer by voting for the successor in the next term, which makes this
    /// replica step down.
    pub(crate) async fn step_down(&self) {
        let last_transfer = *locked(&self.last_transfer);
        let Some(PendingLeadershipTransfer { term, to, .. }) = last_transfer else { return };
        // Any vote in the next term ends this leadership. If that term has already begun, the vote is
        // rejected and is not needed. The successor was chosen because its log is sufficiently up to date.
        let vote = Vote::new(term + 1, to.0);
        let last = LogId::new(CommittedLeaderId { term: term + 1 }, u64::MAX);
        let mut request = VoteRequest::new(vote, Some(last));
        request.leadership_transfer_from = self.current_vote().await;
        if self.raft.vote(request).await.is_ok_and(|response| response.vote_granted) {
            self.probe.emit(|replica| InternalBrokerEvent::Voted { replica, vote });
        }
    }

    /// Waits for the next metrics change after this call. Resolves to false if the group has stopped.
    pub(crate) fn changed(&self) -> impl Future<Output = bool> + Send + use<> {
        let mut metrics = self.metrics.clone();
        // Mark the current value as seen. The caller reads it after this call.
        drop(metrics.borrow_and_update());
        async move { metrics.changed().await.is_ok() }
    }

    /// Returns the voters. During a membership change there are several sets, and each needs a majority.
    pub(crate) fn voter_sets(&self) -> Vec<std::collections::BTreeSet<u64>> {
        self.with_metrics(|metrics| metrics.membership_config.membership().get_joint_config().clone())
    }

    /// Returns this replica's leadership claim, or `None` if it is not the leader.
    pub(crate) fn leader_claim(&self) -> Option<LeaderClaim> {
        self.with_metrics(|metrics| {
            let membership = metrics.membership_config.membership();
            let voters = membership.get_joint_config().clone();
            let is_voter = |id: &u64| voters.iter().any(|set| set.contains(id));
            let voter_brokers = membership.nodes().filter(|(id, _)| is_voter(id));
            let voter_brokers = voter_brokers.map(|(id, node)| (*id, BrokerId(node.broker))).collect();
            (metrics.state == ServerState::Leader).then_some(LeaderClaim {
                vote: metrics.vote,
                voters,
                voter_brokers,
            })
        })
    }

    /// Milliseconds since a quorum last acknowledged this leader.
    pub(crate) fn quorum_age_ms(&self) -> Option<u64> {
        self.with_metrics(quorum_ack_age_ms)
    }

    /// On a leader: true if the member has acknowledged a request that was sent within `window`.
    pub(crate) fn acked_within(&self, member: u64, window: Duration) -> bool {
        self.with_metrics(|metrics| {
            let acked = metrics.heartbeat.as_ref().and_then(|acks| *acks.get(&member)?);
            acked.is_some_and(|acked_at| openraft::Instant::elapsed(&*acked_at) <= window)
        })
    }

    /// Builds the request that asks the replica `to` to take over leadership. Returns `None` if this replica
    /// is not the leader.
    pub(crate) fn transfer_request(&self, to: ReplicaId) -> Option<TransferLeaderRequestBody> {
        self.with_metrics(|metrics| {
            // No last log ID is needed: the election itself checks that the target's log is up to date.
            let is_leader = metrics.state == ServerState::Leader;
            is_leader.then_some(TransferLeaderRequestBody { from: metrics.vote, to: to.0, last_log_id: None })
        })
    }

    /// On a follower: returns the time since the last contact from the leader, capped at the time since the
    /// replica was opened or last voted.
    pub(crate) async fn leader_silence(&self) -> Duration {
        use openraft::Instant;
        let last_contact = self.raft.with_raft_state(|state| state.vote_last_modified()).await;
        last_contact.ok().flatten().map_or(Duration::MAX, |last_contact| last_contact.elapsed())
    }

    /// Stops the group.
    pub(crate) async fn stop(&self) {
        let _ = tokio::time::timeout(STOP_TIMEOUT, self.raft.shutdown()).await;
        self.tasks.shutdown(Duration::from_millis(100)).await;
    }
}

/// The groups that one periodic task has to visit.
pub(crate) type ActivatedGroups = Mutex<BTreeSet<RaftGroupId>>;

/// The Raft groups that are running on this broker, by group ID.
#[derive(Default)]
pub(crate) struct RunningGroupTable {
    groups: RwLock<BTreeMap<u64, Arc<RunningGroup>>>,
    subscribers: Mutex<Vec<Weak<ActivatedGroups>>>,
}

impl RunningGroupTable {
    pub(crate) fn get(&self, group: u64) -> Option<Arc<RunningGroup>> {
        self.groups.read().unwrap_or_else(PoisonError::into_inner).get(&group).cloned()
    }

    pub(crate) fn take_all(&self) -> BTreeMap<u64, Arc<RunningGroup>> {
        std::mem::take(&mut self.groups.write().unwrap_or_else(PoisonError::into_inner))
    }

    /// Adds a group. Returns false if a group with this ID already exists.
    pub(crate) fn insert(&self, group: u64, running: Arc<RunningGroup>) -> bool {
        match self.groups.write().unwrap_or_else(PoisonError::into_inner).entry(group) {
            Entry::Occupied(_) => return false,
            Entry::Vacant(entry) => _ = entry.insert(running),
        }
        self.activate(group);
        true
    }

    pub(crate) fn remove(&self, group: u64) -> Option<Arc<RunningGroup>> {
        let removed = self.groups.write().unwrap_or_else(PoisonError::into_inner).remove(&group);
        self.activate(group);
        removed
    }

    /// Adds every group that is opened, closed or activated from now on to `activated`.
    pub(crate) fn subscribe(&self, activated: &Arc<ActivatedGroups>) {
        locked(&self.subscribers).push(Arc::downgrade(activated));
    }

    /// Makes every periodic task visit a group.
    pub(crate) fn activate(&self, group: u64) {
        for activated in locked(&self.subscribers).iter().filter_map(Weak::upgrade) {
            locked(&activated).insert(RaftGroupId(group));
        }
    }

    pub(crate) fn all(&self) -> Vec<(u64, Arc<RunningGroup>)> {
        let groups = self.groups.read().unwrap_or_else(PoisonError::into_inner);
        groups.iter().map(|(group, running)| (*group, running.clone())).collect()
    }

    pub(crate) fn ids(&self) -> Vec<RaftGroupId> {
        self.groups.read().unwrap_or_else(PoisonError::into_inner).keys().map(|id| RaftGroupId(*id)).collect()
    }
}
