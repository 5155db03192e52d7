//! Offset commits of a group consumer. One RPC is in flight at a time, and requests queued behind it are
//! merged into the next RPC.
//!
//! **Invariant:** requests complete in order. Therefore a partition is released, and the group is left, only
//! after every earlier commit has finished, whether or not it is awaited.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::FutureExt;
use futures::future::join_all;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;
use wire::api_error::ApiError;
use wire::collect_map::CollectMap;
use wire::error_code::ErrorCode;
use wire::ids::TopicPartition;
use wire::pb;

use super::membership_state::SharedMembershipState;
use super::offset_tracker::{
    MemberIdAndEpoch, OffsetCommit, OffsetTracker, OffsetsWithMemberEpoch, PendingPartitionRelease,
};
use crate::any_broker_rpc::{CallTimeouts, FirstBrokerPreference};
use crate::connection_pool::CheckedOutConnection;
use crate::consumer::SharedConsumerState;
use crate::error::ClientError;
use crate::retry::RetryCondition;
use crate::shared_client_state::ClientCore;
use crate::time::{ms, sleep_until};

/// Maximum number of queued commits; further commits are rejected. Each commit is bounded by the partitions
/// of one consumer.
const MAX_QUEUED_COMMITS: usize = 1_024;
/// Maximum number of partitions in one call; a broker accepts 10,000.
const PARTITIONS_MAX: usize = 5_000;
/// Time limit for one attempt, after which another broker is tried.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a commit waits for seek targets to be resolved. Longer than a leader election, but short enough
/// that a closing consumer can wait twice.
const SEEK_RESOLVE_TIMEOUT: Duration = Duration::from_secs(2);

/// A queued offset commit.
pub(super) struct QueuedOffsetCommit {
    /// The offsets to commit. `None` if the request only carries an action that must run after all earlier
    /// commits.
    fenced: Option<OffsetsWithMemberEpoch>,
    /// Partitions whose seek target is committed too, as soon as it is known.
    pending_seeks: Vec<TopicPartition>,
    action: PostCommitAction,
}

impl QueuedOffsetCommit {
    /// Returns true if this request can be merged into one RPC with `others`.
    fn can_merge_with(&self, others: Option<&OffsetsWithMemberEpoch>) -> bool {
        let (Some(own), Some(others)) = (&self.fenced, others) else { return true };
        own.fence == others.fence && own.offsets.len() + others.offsets.len() <= PARTITIONS_MAX
    }
}

/// A commit error and the offsets that it affected.
#[derive(Debug)]
pub(super) struct CommitFailure {
    error: Box<ClientError>,
    offsets: Vec<(TopicPartition, u64)>,
}

/// The action to run when a commit has finished.
enum PostCommitAction {
    /// Send the result to the caller.
    Respond(CommitReplySender),
    /// Send the result to the closing consumer, including any failure of an earlier commit that was not
    /// awaited.
    Close(CommitReplySender),
    /// Release the partitions to the group.
    Release(PendingPartitionRelease),
}

type CommitReplySender = oneshot::Sender<Result<(), ClientError>>;

/// Commits offsets of one [`GroupConsumer`](crate::GroupConsumer), from any task. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Committer {
    offset_tracker: Arc<OffsetTracker>,
    queue: mpsc::Sender<QueuedOffsetCommit>,
}

/// A commit in progress. Await it for the result; dropping it does not cancel the commit.
#[derive(Debug)]
pub struct PendingCommit {
    receiver: oneshot::Receiver<Result<(), ClientError>>,
    /// The error for offsets that failed local validation and were not sent.
    rejected: Option<ClientError>,
}

impl Committer {
    pub(super) fn new(offset_tracker: Arc<OffsetTracker>) -> (Self, mpsc::Receiver<QueuedOffsetCommit>) {
        let (queue, requests) = mpsc::channel(MAX_QUEUED_COMMITS);
        (Self { offset_tracker, queue }, requests)
    }

    /// Commits explicit offsets, each being the offset of the next record to read. The commit is already
    /// queued when this returns, so awaiting the result is optional.
    ///
    /// # Errors
    /// The result is `NotOwner` for a partition that is not assigned, `StaleGeneration` for an offset that
    /// has not been read since the assignment, or `CommitGoesBack` for an offset below the committed offset.
    /// The other partitions are still committed.
    pub fn commit(&self, offsets: impl IntoIterator<Item = OffsetCommit>) -> PendingCommit {
        let (accepted, rejected) = self.offset_tracker.validate_commits(offsets.into_iter().collect());
        PendingCommit {
            rejected: rejected.map(ClientError::Failed),
            ..self.enqueue_commit(accepted, Vec::new())
        }
    }

    /// Queues a commit of `uncommitted`, if any, and of the seek targets of `pending_seeks`.
    pub(super) fn enqueue_commit(
        &self,
        uncommitted: Option<OffsetsWithMemberEpoch>,
        pending_seeks: Vec<TopicPartition>,
    ) -> PendingCommit {
        let Some(fenced) = self.offsets_to_commit(uncommitted, &pending_seeks) else {
            return PendingCommit::from_result(Ok(()));
        };
        let (reply, receiver) = oneshot::channel();
        match self.queue.try_send(QueuedOffsetCommit {
            fenced: Some(fenced),
            pending_seeks,
            action: PostCommitAction::Respond(reply),
        }) {
            Ok(()) => PendingCommit { receiver, rejected: None },
            Err(mpsc::error::TrySendError::Closed(_)) => PendingCommit::from_result(Err(ClientError::Closed)),
            Err(mpsc::error::TrySendError::Full(_)) => {
                let error = ApiError::new(
                    ErrorCode::BufferFull,
                    format!("too many pending commits: the limit is {MAX_QUEUED_COMMITS}"),
                )
                .hint("await commits, or commit less often");
                PendingCommit::from_result(Err(ClientError::Failed(error)))
            }
        }
    }

    /// Makes the final commit of a closing consumer, and waits for all earlier commits.
    ///
    /// # Errors
    /// This commit failed, or an earlier commit that was not awaited failed (the most recent failure is
    /// returned).
    pub(super) async fn finish(
        &self,
        uncommitted: Option<OffsetsWithMemberEpoch>,
        pending_seeks: Vec<TopicPartition>,
    ) -> Result<(), ClientError> {
        let (reply, receiver) = oneshot::channel();
        let request = QueuedOffsetCommit {
            fenced: self.offsets_to_commit(uncommitted, &pending_seeks),
            pending_seeks,
            action: PostCommitAction::Close(reply),
        };
        self.queue.send(request).await.map_err(|_| ClientError::Closed)?;
        receiver.await.unwrap_or(Err(ClientError::Closed))
    }

    /// Queues the release of partitions to the group, without waiting for it. The release follows all earlier
    /// commits and, with `auto_commit`, an attempt to commit the processed records. If the queue is full, the
    /// partitions are kept and released later.
    pub(super) fn release_partitions(&self, partitions: Vec<TopicPartition>, auto_commit: bool) {
        let Ok(permit) = self.queue.try_reserve() else { return };
        let (release, uncommitted) = self.offset_tracker.begin_release(partitions);
        let fenced = uncommitted.filter(|_| auto_commit);
        permit.send(QueuedOffsetCommit {
            fenced,
            pending_seeks: Vec::new(),
            action: PostCommitAction::Release(release),
        });
    }

    fn offsets_to_commit(
        &self,
        uncommitted: Option<OffsetsWithMemberEpoch>,
        pending_seeks: &[TopicPartition],
    ) -> Option<OffsetsWithMemberEpoch> {
        let fence = || self.offset_tracker.fence().filter(|_| !pending_seeks.is_empty());
        uncommitted.or_else(|| fence().map(|fence| OffsetsWithMemberEpoch { fence, offsets: Vec::new() }))
    }
}

impl PendingCommit {
    fn from_result(result: Result<(), ClientError>) -> Self {
        let (reply, receiver) = oneshot::channel();
        // This cannot fail because the receiver is still in scope.
        let _ = reply.send(result);
        Self { receiver, rejected: None }
    }
}

impl Future for PendingCommit {
    type Output = Result<(), ClientError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let outcome = ready!(self.receiver.poll_unpin(cx)).unwrap_or(Err(ClientError::Closed));
        Poll::Ready(outcome.and(self.rejected.take().map_or(Ok(()), Err)))
    }
}

/// The background task that sends commit RPCs.
pub(super) struct CommitTask {
    pub(super) core: Arc<ClientCore>,
    pub(super) group_id: String,
    pub(super) offset_tracker: Arc<OffsetTracker>,
    pub(super) membership: Arc<SharedMembershipState>,
    pub(super) reader: Arc<SharedConsumerState>,
    /// The latest failure that no caller received, with the offsets of all such failures that no later commit
    /// has superseded.
    pub(super) unreported_failure: Option<CommitFailure>,
    /// The auto-commit interval; `None` if auto-commit is disabled.
    pub(super) auto_commit_interval: Option<Duration>,
}

impl CommitTask {
    pub(super) async fn run(
        mut self,
        mut requests: mpsc::Receiver<QueuedOffsetCommit>,
        stop: CancellationToken,
    ) {
        let mut next_auto_commit = self.auto_commit_interval.map(|interval| Instant::now() + interval);
        loop {
            let mut batch = Vec::new();
            tokio::select! {
                biased;
                () = stop.cancelled() => return,
                received = requests.recv_many(&mut batch, MAX_QUEUED_COMMITS) => {
                    if received == 0 {
                        return;
                    }
                    self.commit_batch(batch).await;
                }
                () = sleep_until(next_auto_commit) => {
                    self.commit_processed().await;
                    next_auto_commit = self.auto_commit_interval.map(|interval| Instant::now() + interval);
                }
            }
        }
    }

    /// Auto-commits the processed records. A failure is only logged: either the next commit covers these
    /// records or another member has taken over the partition.
    async fn commit_processed(&mut self) {
        let Some(uncommitted) = self.offset_tracker.uncommitted_processed() else { return };
        let count = uncommitted.offsets.len();
        if let Err(CommitFailure { error, .. }) = self.commit(uncommitted).await {
            tracing::warn!(group = %self.group_id, count, %error, "failed to auto-commit offsets");
        }
    }

    /// Commits a batch of requests, merging consecutive requests with the same fence. Known offsets are
    /// committed first, without waiting for seek targets to be resolved.
    async fn commit_batch(&mut self, batch: Vec<QueuedOffsetCommit>) {
        let mut batch = VecDeque::from(batch);
        while let Some(QueuedOffsetCommit { mut fenced, pending_seeks, action }) = batch.pop_front() {
            let mut actions = vec![(action, pending_seeks)];
            while batch.front().is_some_and(|next| next.can_merge_with(fenced.as_ref()))
                && let Some(next) = batch.pop_front()
            {
                match (&mut fenced, next.fenced) {
                    (Some(merged), Some(additional)) => merged.offsets.extend(additional.offsets),
                    (merged, additional) => *merged = merged.take().or(additional),
                }
                actions.push((next.action, next.pending_seeks));
            }
            let fence = fenced.as_ref().map(|fenced| fenced.fence.clone());
            let mut outcome = match fenced {
                Some(fenced) => self.commit(fenced).await,
                None => Ok(()),
            };
            let seek_offsets =
                self.resolve_seek_offsets(actions.iter().flat_map(|(_, pending_seeks)| pending_seeks)).await;
            if let Some(fence) = fence {
                let forward_offsets = self.forward_seek_commits(fence, &seek_offsets);
                outcome = merge_results(outcome, self.commit(forward_offsets).await);
            }
            self.run_post_commit_actions(actions, outcome, &seek_offsets);
        }
    }

    /// Waits up to `SEEK_RESOLVE_TIMEOUT` for the seek targets to be resolved to offsets.
    async fn resolve_seek_offsets(
        &self,
        pending_seeks: impl Iterator<Item = &TopicPartition>,
    ) -> BTreeMap<TopicPartition, Option<u64>> {
        let deadline = Instant::now() + SEEK_RESOLVE_TIMEOUT;
        let pending_seeks: BTreeSet<&TopicPartition> = pending_seeks.collect();
        let lookups = pending_seeks.into_iter().map(|tp| async move {
            (tp.clone(), timeout_at(deadline, self.reader.wait_for_start_offset(tp)).await.ok().flatten())
        });
        join_all(lookups).await.into_iter().collect_map()
    }

    /// Builds commits for the resolved seek offsets. Offsets below the committed offset are omitted, because
    /// a commit must not move it backwards.
    fn forward_seek_commits(
        &self,
        fence: MemberIdAndEpoch,
        seek_offsets: &BTreeMap<TopicPartition, Option<u64>>,
    ) -> OffsetsWithMemberEpoch {
        let seek_offsets = seek_offsets.iter().filter_map(|(tp, offset)| Some((tp, (*offset)?)));
        let forward_offsets =
            seek_offsets.filter(|(tp, offset)| self.offset_tracker.committed_offset(tp) <= Some(*offset));
        let commit = |(tp, offset): (&TopicPartition, u64)| OffsetCommit {
            at: tp.clone(),
            offset,
            metadata: String::new(),
        };
        OffsetsWithMemberEpoch { fence, offsets: forward_offsets.map(commit).collect() }
    }

    /// Runs the post-commit action of each merged request with the result of the commit.
    fn run_post_commit_actions(
        &mut self,
        actions: Vec<(PostCommitAction, Vec<TopicPartition>)>,
        outcome: Result<(), CommitFailure>,
        seek_offsets: &BTreeMap<TopicPartition, Option<u64>>,
    ) {
        let (commit_result, mut failed) = match outcome {
            Ok(()) => (Ok(()), Vec::new()),
            Err(CommitFailure { error, offsets }) => (Err(*error), offsets),
        };
        for (action, pending_seeks) in actions {
            let unresolved =
                pending_seeks.into_iter().find(|tp| seek_offsets.get(tp).is_none_or(Option::is_none));
            let outcome = unresolved
                .as_ref()
                .map_or(Ok(()), |tp| Err(unresolved_seek_error(tp)))
                .and(commit_result.clone());
            match action {
                PostCommitAction::Respond(reply) => {
                    if let Err(Err(error)) = reply.send(outcome) {
                        let mut offsets =
                            self.unreported_failure.take().map_or_else(Vec::new, |previous| previous.offsets);
                        offsets.append(&mut failed);
                        // Use offset 0 so that any later commit of the partition supersedes this failure.
                        offsets.extend(unresolved.map(|tp| (tp, 0)));
                        self.unreported_failure = Some(CommitFailure { error: Box::new(error), offsets });
                    }
                }
                PostCommitAction::Close(reply) => {
                    let unreported_failure =
                        self.unreported_failure.take().map_or(Ok(()), |failure| Err(*failure.error));
                    // The receiver is gone if the consumer was dropped while closing.
                    drop(reply.send(outcome.and(unreported_failure)));
                }
                PostCommitAction::Release(release) => {
                    // Release the partitions even if the commit failed. The next owner then reads the records
                    // again.
                    if let Err(error) = outcome {
                        tracing::warn!(group = %self.group_id, %error, "failed to commit offsets before releasing partitions");
                    }
                    self.membership.release(self.offset_tracker.finish_release(release));
                }
            }
        }
    }

    async fn commit(&mut self, fenced: OffsetsWithMemberEpoch) -> Result<(), CommitFailure> {
        let OffsetsWithMemberEpoch { fence, offsets } = fenced;
        // Commit the highest offset per partition, because workers can finish in any order.
        let mut highest: BTreeMap<TopicPartition, OffsetCommit> = BTreeMap::new();
        for commit in offsets {
            let entry = highest.entry(commit.at.clone()).or_insert_with(|| commit.clone());
            if entry.offset <= commit.offset {
                *entry = commit;
            }
        }
        let mut outcome = Ok(());
        let all: Vec<OffsetCommit> = highest.into_values().collect();
        for chunk in all.chunks(PARTITIONS_MAX) {
            let committed = self.commit_chunk(&fence, chunk).await;
            let offsets = || chunk.iter().map(|commit| (commit.at.clone(), commit.offset)).collect();
            outcome = merge_results(
                outcome,
                committed.map_err(|error| CommitFailure { error: Box::new(error), offsets: offsets() }),
            );
        }
        if let Some(unreported_failure) = &mut self.unreported_failure
            && outcome.is_ok()
        {
            let offset_tracker = &self.offset_tracker;
            unreported_failure.offsets.retain(|(tp, offset)| {
                offset_tracker.contains(tp) && offset_tracker.committed_offset(tp) < Some(*offset)
            });
            self.unreported_failure.take_if(|unreported_failure| unreported_failure.offsets.is_empty());
        }
        outcome
    }

    async fn commit_chunk(
        &self,
        fence: &MemberIdAndEpoch,
        chunk: &[OffsetCommit],
    ) -> Result<(), ClientError> {
        let request = pb::CommitOffsetsRequest {
            group_id: self.group_id.clone(),
            member_id: fence.member_id.clone(),
            member_epoch: fence.epoch,
            partitions: chunk.iter().map(partition_commit).collect(),
        };
        let request_timeout = ms(self.core.config.request_timeout_ms);
        let timeouts = CallTimeouts { attempt: ATTEMPT_TIMEOUT.min(request_timeout), total: request_timeout };
        // Retrying is safe because committed offsets only move forward.
        let call = |connection: CheckedOutConnection| {
            let request = request.clone();
            async move { connection.groups().commit_offsets(request).await }
        };
        let pending = self.core.call_any_broker_with_timeouts(
            timeouts,
            RetryCondition::Idempotent,
            FirstBrokerPreference::Coordinator,
            call,
        );
        let response = pending.await?;
        let mut rejected: BTreeMap<(String, u32), ApiError> = BTreeMap::new();
        for rejection in response.refused {
            let error =
                rejection.error.map_or_else(|| unspecified_rejection_error(&rejection.topic), ApiError::from);
            rejected.insert((rejection.topic, rejection.partition), error);
        }
        let mut first_error = None;
        for commit in chunk {
            match rejected.remove(&(commit.at.topic.clone(), commit.at.partition.0)) {
                None => self.offset_tracker.mark_committed(fence, &commit.at, commit.offset),
                Some(error) => {
                    first_error = first_error.or(Some(error.reason(format!("committing {}", commit.at))))
                }
            }
        }
        // A rejection may have no topic name if the topic was deleted, so it matches no commit above.
        let first_error = first_error.or_else(|| rejected.into_values().next());
        first_error.map_or(Ok(()), |error| Err(ClientError::Failed(error)))
    }
}

/// Combines two commit results, keeping the first error and the failed offsets of both.
fn merge_results(
    first: Result<(), CommitFailure>,
    second: Result<(), CommitFailure>,
) -> Result<(), CommitFailure> {
    match (first, second) {
        (Err(mut first), Err(second)) => {
            first.offsets.extend(second.offsets);
            Err(first)
        }
        (first, second) => first.and(second),
    }
}

fn unresolved_seek_error(tp: &TopicPartition) -> ClientError {
    let message = format!("the seek target of {tp} has not been resolved to an offset yet");
    ClientError::Failed(ApiError::new(ErrorCode::NotReady, message))
}

pub(super) fn partition_commit(commit: &OffsetCommit) -> pb::PartitionCommit {
    pb::PartitionCommit {
        topic: commit.at.topic.clone(),
        partition: commit.at.partition.0,
        offset: commit.offset,
        leader_epoch: 0,
        metadata: commit.metadata.clone(),
    }
}

fn unspecified_rejection_error(topic: &str) -> ApiError {
    ApiError::new(
        ErrorCode::Internal,
        format!("the broker rejected a commit for topic {topic:?} without giving a reason"),
    )
}
