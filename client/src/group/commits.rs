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
use wire::error_code::ErrorCode;
use wire::ids::TopicPartition;
use wire::pb;

use super::ledger::{Departure, Fence, Fenced, Ledger, OffsetCommit};
use super::membership::Membership;
use crate::any_broker::{First, Patience};
use crate::connection::Connection;
use crate::consumer::Shared;
use crate::core::ClientCore;
use crate::error::ClientError;
use crate::retry::Repeat;
use crate::time::{ms, sleep_until};

/// Maximum number of queued commits; further commits are rejected. Each commit is bounded by the partitions
/// of one consumer.
const QUEUE: usize = 1_024;
/// Maximum number of partitions in one call; a broker accepts 10,000.
const PARTITIONS_MAX: usize = 5_000;
/// Time limit for one attempt, after which another broker is tried.
const ATTEMPT: Duration = Duration::from_secs(3);
/// How long a commit waits for seek targets to be resolved. Longer than a leader election, but short enough
/// that a closing consumer can wait twice.
const FOUND_WITHIN: Duration = Duration::from_secs(2);

/// A queued offset commit.
pub(super) struct CommitRequest {
    /// The offsets to commit. `None` if the request only carries an action that must run after all earlier
    /// commits.
    fenced: Option<Fenced>,
    /// Partitions whose seek target is committed too, as soon as it is known.
    sought: Vec<TopicPartition>,
    after: After,
}

impl CommitRequest {
    /// Returns true if this request can be merged into one RPC with `others`.
    fn fits(&self, others: Option<&Fenced>) -> bool {
        let (Some(mine), Some(others)) = (&self.fenced, others) else { return true };
        mine.fence == others.fence && mine.offsets.len() + others.offsets.len() <= PARTITIONS_MAX
    }
}

/// A commit error and the offsets that it affected.
#[derive(Debug)]
pub(super) struct Failure {
    error: Box<ClientError>,
    offsets: Vec<(TopicPartition, u64)>,
}

/// The action to run when a commit has finished.
enum After {
    /// Send the result to the caller.
    Tell(Reply),
    /// Send the result to the closing consumer, including any failure of an earlier commit that was not
    /// awaited.
    Close(Reply),
    /// Release the partitions to the group.
    Release(Departure),
}

type Reply = oneshot::Sender<Result<(), ClientError>>;

/// Commits offsets of one [`GroupConsumer`](crate::GroupConsumer), from any task. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Committer {
    ledger: Arc<Ledger>,
    queue: mpsc::Sender<CommitRequest>,
}

/// A commit in progress. Await it for the result; dropping it does not cancel the commit.
#[derive(Debug)]
pub struct PendingCommit {
    answer: oneshot::Receiver<Result<(), ClientError>>,
    /// The error for offsets that failed local validation and were not sent.
    refused: Option<ClientError>,
}

impl Committer {
    pub(super) fn new(ledger: Arc<Ledger>) -> (Self, mpsc::Receiver<CommitRequest>) {
        let (queue, requests) = mpsc::channel(QUEUE);
        (Self { ledger, queue }, requests)
    }

    /// Commits explicit offsets, each being the offset of the next record to read. The commit is already
    /// queued when this returns, so awaiting the result is optional.
    ///
    /// # Errors
    /// The result is `NotOwner` for a partition that is not assigned, `StaleGeneration` for an offset that
    /// has not been read since the assignment, or `CommitGoesBack` for an offset below the committed offset.
    /// The other partitions are still committed.
    pub fn commit(&self, offsets: impl IntoIterator<Item = OffsetCommit>) -> PendingCommit {
        let (taken, refused) = self.ledger.check(offsets.into_iter().collect());
        PendingCommit { refused: refused.map(ClientError::Failed), ..self.commit_due(taken, Vec::new()) }
    }

    /// Queues a commit of `uncommitted`, if any, and of the seek targets of `pending_seeks`.
    pub(super) fn commit_due(&self, due: Option<Fenced>, sought: Vec<TopicPartition>) -> PendingCommit {
        let Some(fenced) = self.fenced(due, &sought) else { return PendingCommit::known(Ok(())) };
        let (reply, answer) = oneshot::channel();
        match self.queue.try_send(CommitRequest { fenced: Some(fenced), sought, after: After::Tell(reply) }) {
            Ok(()) => PendingCommit { answer, refused: None },
            Err(mpsc::error::TrySendError::Closed(_)) => PendingCommit::known(Err(ClientError::Closed)),
            Err(mpsc::error::TrySendError::Full(_)) => {
                let error = ApiError::new(
                    ErrorCode::BufferFull,
                    format!("too many pending commits: the limit is {QUEUE}"),
                )
                .hint("await commits, or commit less often");
                PendingCommit::known(Err(ClientError::Failed(error)))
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
        due: Option<Fenced>,
        sought: Vec<TopicPartition>,
    ) -> Result<(), ClientError> {
        let (reply, answer) = oneshot::channel();
        let request = CommitRequest { fenced: self.fenced(due, &sought), sought, after: After::Close(reply) };
        self.queue.send(request).await.map_err(|_| ClientError::Closed)?;
        answer.await.unwrap_or(Err(ClientError::Closed))
    }

    /// Queues the release of partitions to the group, without waiting for it. The release follows all earlier
    /// commits and, with `auto_commit`, an attempt to commit the processed records. If the queue is full, the
    /// partitions are kept and released later.
    pub(super) fn give_back(&self, going: Vec<TopicPartition>, is_auto: bool) {
        let Ok(room) = self.queue.try_reserve() else { return };
        let (departure, due) = self.ledger.depart(going);
        let fenced = due.filter(|_| is_auto);
        room.send(CommitRequest { fenced, sought: Vec::new(), after: After::Release(departure) });
    }

    fn fenced(&self, due: Option<Fenced>, sought: &[TopicPartition]) -> Option<Fenced> {
        let fence = || self.ledger.fence().filter(|_| !sought.is_empty());
        due.or_else(|| fence().map(|fence| Fenced { fence, offsets: Vec::new() }))
    }
}

impl PendingCommit {
    fn known(result: Result<(), ClientError>) -> Self {
        let (reply, answer) = oneshot::channel();
        // This cannot fail because the receiver is still in scope.
        let _ = reply.send(result);
        Self { answer, refused: None }
    }
}

impl Future for PendingCommit {
    type Output = Result<(), ClientError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let outcome = ready!(self.answer.poll_unpin(cx)).unwrap_or(Err(ClientError::Closed));
        Poll::Ready(outcome.and(self.refused.take().map_or(Ok(()), Err)))
    }
}

/// The background task that sends commit RPCs.
pub(super) struct CommitTask {
    pub(super) core: Arc<ClientCore>,
    pub(super) group_id: String,
    pub(super) ledger: Arc<Ledger>,
    pub(super) membership: Arc<Membership>,
    pub(super) reader: Arc<Shared>,
    /// The latest failure that no caller received, with the offsets of all such failures that no later commit
    /// has superseded.
    pub(super) unheard: Option<Failure>,
    /// The auto-commit interval; `None` if auto-commit is disabled.
    pub(super) every: Option<Duration>,
}

impl CommitTask {
    pub(super) async fn run(mut self, mut requests: mpsc::Receiver<CommitRequest>, stop: CancellationToken) {
        let mut next = self.every.map(|every| Instant::now() + every);
        loop {
            let mut batch = Vec::new();
            tokio::select! {
                biased;
                () = stop.cancelled() => return,
                taken = requests.recv_many(&mut batch, QUEUE) => {
                    if taken == 0 {
                        return;
                    }
                    self.commit_batch(batch).await;
                }
                () = sleep_until(next) => {
                    self.commit_done().await;
                    next = self.every.map(|every| Instant::now() + every);
                }
            }
        }
    }

    /// Auto-commits the processed records. A failure is only logged: either the next commit covers these
    /// records or another member has taken over the partition.
    async fn commit_done(&mut self) {
        let Some(due) = self.ledger.due() else { return };
        let count = due.offsets.len();
        if let Err(Failure { error, .. }) = self.commit(due).await {
            tracing::warn!(group = %self.group_id, count, %error, "failed to auto-commit offsets");
        }
    }

    /// Commits a batch of requests, merging consecutive requests with the same fence. Known offsets are
    /// committed first, without waiting for seek targets to be resolved.
    async fn commit_batch(&mut self, batch: Vec<CommitRequest>) {
        let mut batch = VecDeque::from(batch);
        while let Some(CommitRequest { mut fenced, sought, after }) = batch.pop_front() {
            let mut followers = vec![(after, sought)];
            while batch.front().is_some_and(|next| next.fits(fenced.as_ref()))
                && let Some(next) = batch.pop_front()
            {
                match (&mut fenced, next.fenced) {
                    (Some(all), Some(more)) => all.offsets.extend(more.offsets),
                    (all, more) => *all = all.take().or(more),
                }
                followers.push((next.after, next.sought));
            }
            let fence = fenced.as_ref().map(|fenced| fenced.fence.clone());
            let mut outcome = match fenced {
                Some(fenced) => self.commit(fenced).await,
                None => Ok(()),
            };
            let found = self.find(followers.iter().flat_map(|(_, sought)| sought)).await;
            if let Some(fence) = fence {
                let ahead = self.ahead(fence, &found);
                outcome = both(outcome, self.commit(ahead).await);
            }
            self.follow(followers, outcome, &found);
        }
    }

    /// Waits up to `SEEK_RESOLVE_TIMEOUT` for the seek targets to be resolved to offsets.
    async fn find(
        &self,
        sought: impl Iterator<Item = &TopicPartition>,
    ) -> BTreeMap<TopicPartition, Option<u64>> {
        let until = Instant::now() + FOUND_WITHIN;
        let sought: BTreeSet<&TopicPartition> = sought.collect();
        let looked = sought.into_iter().map(|at| async move {
            (at.clone(), timeout_at(until, self.reader.started(at)).await.ok().flatten())
        });
        join_all(looked).await.into_iter().collect()
    }

    /// Builds commits for the resolved seek offsets. Offsets below the committed offset are omitted, because
    /// a commit must not move it backwards.
    fn ahead(&self, fence: Fence, found: &BTreeMap<TopicPartition, Option<u64>>) -> Fenced {
        let found = found.iter().filter_map(|(at, offset)| Some((at, (*offset)?)));
        let ahead = found.filter(|(at, offset)| self.ledger.committed_of(at) <= Some(*offset));
        let commit = |(at, offset): (&TopicPartition, u64)| OffsetCommit {
            at: at.clone(),
            offset,
            metadata: String::new(),
        };
        Fenced { fence, offsets: ahead.map(commit).collect() }
    }

    /// Runs the post-commit action of each merged request with the result of the commit.
    fn follow(
        &mut self,
        followers: Vec<(After, Vec<TopicPartition>)>,
        outcome: Result<(), Failure>,
        found: &BTreeMap<TopicPartition, Option<u64>>,
    ) {
        let (told, mut failed) = match outcome {
            Ok(()) => (Ok(()), Vec::new()),
            Err(Failure { error, offsets }) => (Err(*error), offsets),
        };
        for (after, sought) in followers {
            let lacking = sought.into_iter().find(|at| found.get(at).is_none_or(Option::is_none));
            let outcome = lacking.as_ref().map_or(Ok(()), |at| Err(unfound(at))).and(told.clone());
            match after {
                After::Tell(reply) => {
                    if let Err(Err(error)) = reply.send(outcome) {
                        let mut offsets = self.unheard.take().map_or_else(Vec::new, |before| before.offsets);
                        offsets.append(&mut failed);
                        // Use offset 0 so that any later commit of the partition supersedes this failure.
                        offsets.extend(lacking.map(|at| (at, 0)));
                        self.unheard = Some(Failure { error: Box::new(error), offsets });
                    }
                }
                After::Close(reply) => {
                    let unheard = self.unheard.take().map_or(Ok(()), |failure| Err(*failure.error));
                    // The receiver is gone if the consumer was dropped while closing.
                    drop(reply.send(outcome.and(unheard)));
                }
                After::Release(departure) => {
                    // Release the partitions even if the commit failed. The next owner then reads the records
                    // again.
                    if let Err(error) = outcome {
                        tracing::warn!(group = %self.group_id, %error, "failed to commit offsets before releasing partitions");
                    }
                    self.membership.release(self.ledger.departed(departure));
                }
            }
        }
    }

    async fn commit(&mut self, fenced: Fenced) -> Result<(), Failure> {
        let Fenced { fence, offsets } = fenced;
        // Commit the highest offset per partition, because workers can finish in any order.
        let mut highest: BTreeMap<TopicPartition, OffsetCommit> = BTreeMap::new();
        for commit in offsets {
            let known = highest.entry(commit.at.clone()).or_insert_with(|| commit.clone());
            if known.offset <= commit.offset {
                *known = commit;
            }
        }
        let mut outcome = Ok(());
        let all: Vec<OffsetCommit> = highest.into_values().collect();
        for chunk in all.chunks(PARTITIONS_MAX) {
            let committed = self.commit_chunk(&fence, chunk).await;
            let offsets = || chunk.iter().map(|commit| (commit.at.clone(), commit.offset)).collect();
            outcome = both(
                outcome,
                committed.map_err(|error| Failure { error: Box::new(error), offsets: offsets() }),
            );
        }
        if let Some(unheard) = &mut self.unheard
            && outcome.is_ok()
        {
            let ledger = &self.ledger;
            unheard.offsets.retain(|(at, offset)| ledger.has(at) && ledger.committed_of(at) < Some(*offset));
            self.unheard.take_if(|unheard| unheard.offsets.is_empty());
        }
        outcome
    }

    async fn commit_chunk(&self, fence: &Fence, chunk: &[OffsetCommit]) -> Result<(), ClientError> {
        let request = pb::CommitOffsetsRequest {
            group_id: self.group_id.clone(),
            member_id: fence.member.clone(),
            member_epoch: fence.epoch,
            partitions: chunk.iter().map(partition_commit).collect(),
        };
        let whole = ms(self.core.config.request_timeout_ms);
        let patience = Patience { attempt: ATTEMPT.min(whole), whole };
        // Retrying is safe because committed offsets only move forward.
        let call = |connection: Connection| {
            let request = request.clone();
            async move { connection.groups().commit_offsets(request).await }
        };
        let asked = self.core.any_broker_within(patience, Repeat::Idempotent, First::Coordinator, call);
        let answer = asked.await?;
        let mut refused: BTreeMap<(String, u32), ApiError> = BTreeMap::new();
        for refusal in answer.refused {
            let error = refusal.error.map_or_else(|| nameless(&refusal.topic), ApiError::from);
            refused.insert((refusal.topic, refusal.partition), error);
        }
        let mut worst = None;
        for commit in chunk {
            match refused.remove(&(commit.at.topic.clone(), commit.at.partition.0)) {
                None => self.ledger.committed(fence, &commit.at, commit.offset),
                Some(error) => worst = worst.or(Some(error.reason(format!("committing {}", commit.at)))),
            }
        }
        // A rejection may have no topic name if the topic was deleted, so it matches no commit above.
        let worst = worst.or_else(|| refused.into_values().next());
        worst.map_or(Ok(()), |error| Err(ClientError::Failed(error)))
    }
}

/// Combines two commit results, keeping the first error and the failed offsets of both.
fn both(first: Result<(), Failure>, then: Result<(), Failure>) -> Result<(), Failure> {
    match (first, then) {
        (Err(mut first), Err(then)) => {
            first.offsets.extend(then.offsets);
            Err(first)
        }
        (first, then) => first.and(then),
    }
}

fn unfound(at: &TopicPartition) -> ClientError {
    let message = format!("the seek target of {at} has not been resolved to an offset yet");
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

fn nameless(topic: &str) -> ApiError {
    ApiError::new(
        ErrorCode::Internal,
        format!("the broker rejected a commit for topic {topic:?} without giving a reason"),
    )
}
