//! The group consumer: reads partitions as a member of a consumer group.
//!
//! ```text
//! coordinator ⇄ session (joins, heartbeats, leaves) ─► membership ─► poll() ⇄ reader (the plain consumer's fetcher)
//!             ⇄ commits (one call at a time)        ◄─ offsets   ◄─
//! ```
//!
//! The assignment changes only inside `poll`, between batches. While the application processes records, the
//! consumer keeps their partitions as long as its session is alive.
//!
//! The final commit for revoked partitions runs in the background while the other partitions are still read.
//!
//! **Invariant:** a partition is released to the group only after the consumer has stopped returning its
//! records and the commit of the processed records has succeeded or failed. A commit carries the epoch under
//! which the application received the records.

mod apply_rebalance;
mod commits;
pub(crate) mod config;
mod heartbeat_task;
mod membership_state;
mod offset_tracker;
pub(crate) mod on_message_loop;
mod owned_partition;
mod pause_seek;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures::{FutureExt, Stream};
use tokio::time::{Instant, timeout_at};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::TopicPartition;
use wire::pb;
use wire::topic_name;
use wire::topic_pattern::TopicPattern;

use self::commits::{CommitTask, partition_commit};
use self::config::{GroupConfig, Guarantee};
use self::heartbeat_task::GroupHeartbeatTask;
use self::membership_state::{SharedMembershipState, SubscribedTopicsAndPatterns};
use self::offset_tracker::{OffsetTracker, OffsetsWithMemberEpoch};
use self::owned_partition::{OwnedPartitionState, RebalanceListener, is_from_partition};
use crate::background_task_set::BackgroundTaskSet;
use crate::consumer::{ConsumedRecord, Consumer, Notice, topic_partition};
use crate::error::ClientError;
use crate::metrics::ConsumerMetrics;
use crate::shared_client_state::ClientCore;
use crate::time::{deadline_after, ms, sleep_until};

pub use self::commits::{Committer, PendingCommit};
pub use self::offset_tracker::OffsetCommit;
pub use self::owned_partition::Rebalance;

/// Timeout of each internal poll of a stream or handler loop. It only affects how often an idle consumer
/// wakes up.
const POLL_TIMEOUT: Duration = Duration::from_secs(10);
/// Total time that a closing consumer spends committing and leaving the group.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(8);
/// The part of `CLOSE_TIMEOUT` that is reserved for leaving the group.
const LEAVE_TIME_RESERVE: Duration = Duration::from_secs(3);

/// A partition that a consumer owns.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OwnedPartition {
    /// The partition.
    pub at: TopicPartition,
    /// The group epoch at which the partition was assigned. It increases with each assignment of the
    /// partition, so external systems can use it as a fencing token to reject writes from a previous owner.
    pub since: u64,
    /// The offset at which reading started; `None` if there was no committed offset and `offset_reset`
    /// applied.
    pub from: Option<u64>,
}

/// A member of a consumer group: reads the partitions that the group assigns to it, and commits its offsets.
///
/// Dropping the consumer stops its background tasks without leaving the group, so its partitions are
/// reassigned only after the session timeout. Use [`close`](Self::close) to leave immediately.
pub struct GroupConsumer {
    core: Arc<ClientCore>,
    config: GroupConfig,
    reader: Consumer,
    membership: Arc<SharedMembershipState>,
    offset_tracker: Arc<OffsetTracker>,
    committer: Committer,
    owned_partitions: BTreeMap<TopicPartition, OwnedPartitionState>,
    /// Records that are about to be returned.
    ready: VecDeque<ConsumedRecord>,
    /// With `AtMostOnce`: true if the records in `ready` have already been committed.
    is_ready_committed: bool,
    /// Partitions of the records that the last call returned.
    last_returned: BTreeSet<TopicPartition>,
    /// Partitions whose start offset (the log end or a seek target) is not resolved yet. The offset is
    /// committed once it is known.
    unresolved_starts: BTreeSet<TopicPartition>,
    /// Partitions that the application paused.
    paused_partitions: BTreeSet<TopicPartition>,
    group_paused: bool,
    pending_rebalances: VecDeque<Rebalance>,
    listener: Option<RebalanceListener>,
    tasks: BackgroundTaskSet,
}

impl fmt::Debug for GroupConsumer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GroupConsumer")
            .field("config", &self.config)
            .field("parts", &self.owned_partitions)
            .finish_non_exhaustive()
    }
}

impl GroupConsumer {
    pub(crate) fn start(core: Arc<ClientCore>, config: GroupConfig) -> Result<Self, ClientError> {
        config.validate()?;
        let reader = Consumer::start(Arc::clone(&core), config.consumer.clone())?;
        let membership = Arc::new(SharedMembershipState::new(ms(config.max_poll_interval_ms)));
        let offset_tracker = Arc::new(OffsetTracker::default());
        let (committer, requests) = Committer::new(Arc::clone(&offset_tracker));
        let tasks = BackgroundTaskSet::new(&core.runtime);
        let session = GroupHeartbeatTask::new(Arc::clone(&core), config.clone(), Arc::clone(&membership));
        tasks.spawn(session.run(tasks.token()));
        let auto_commit = config.guarantee == Guarantee::AtLeastOnce;
        let commits = CommitTask {
            core: Arc::clone(&core),
            group_id: config.group_id.clone(),
            offset_tracker: Arc::clone(&offset_tracker),
            membership: Arc::clone(&membership),
            reader: Arc::clone(&reader.shared),
            unreported_failure: None,
            auto_commit_interval: auto_commit.then(|| ms(config.auto_commit_interval_ms)),
        };
        tasks.spawn(commits.run(requests, tasks.token()));
        Ok(Self {
            core,
            config,
            reader,
            membership,
            offset_tracker,
            committer,
            owned_partitions: BTreeMap::new(),
            ready: VecDeque::new(),
            is_ready_committed: false,
            last_returned: BTreeSet::new(),
            unresolved_starts: BTreeSet::new(),
            paused_partitions: BTreeSet::new(),
            group_paused: false,
            pending_rebalances: VecDeque::new(),
            listener: None,
            tasks,
        })
    }

    /// Replaces the subscription. Each entry is a topic name (the topic need not exist yet) or a pattern
    /// (`orders.*` matches exactly one name segment, `orders.>` one or more). Returns immediately. Partitions
    /// are assigned during [`poll`](Self::poll), which also reports a missing topic once.
    ///
    /// # Errors
    /// `InvalidTopicName`, `InvalidTopicPattern`, or `InvalidRequest` for an empty list. The subscription is
    /// unchanged on error.
    pub fn subscribe<S: AsRef<str>>(
        &mut self,
        topics: impl IntoIterator<Item = S>,
    ) -> Result<(), ClientError> {
        let mut subscription = SubscribedTopicsAndPatterns::default();
        for text in topics {
            let text = text.as_ref();
            if TopicPattern::is_pattern(text) {
                TopicPattern::parse(text).map_err(ClientError::Failed)?;
                subscription.patterns.insert(text.to_owned());
            } else {
                topic_name::validate(text).map_err(ClientError::Failed)?;
                subscription.topics.insert(text.to_owned());
            }
        }
        if subscription == SubscribedTopicsAndPatterns::default() {
            let error = ApiError::new(
                ErrorCode::InvalidRequest,
                "the subscription must contain at least one topic or pattern",
            );
            return Err(ClientError::Failed(error.hint("to stop reading, close the consumer")));
        }
        let previous_topics = self.membership.subscription().topics;
        for topic in subscription.topics.difference(&previous_topics) {
            let check =
                check_topic_exists(Arc::clone(&self.core), Arc::clone(&self.membership), topic.clone());
            self.tasks.spawn(check);
        }
        self.membership.set_busy(true);
        self.membership.subscribe(subscription);
        Ok(())
    }

    /// The subscribed topics and patterns.
    pub fn subscription(&self) -> Vec<String> {
        let SubscribedTopicsAndPatterns { topics, patterns } = self.membership.subscription();
        topics.into_iter().chain(patterns).collect()
    }

    /// Registers a rebalance listener. It is called inside [`poll`](Self::poll) on every assignment change,
    /// before records of new partitions are returned. It blocks only this consumer and should finish within
    /// the session timeout. If `poll` is cancelled while the listener runs, the listener is called again for
    /// the same change.
    pub fn on_rebalance<F>(&mut self, mut listener: impl FnMut(Rebalance) -> F + Send + 'static)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.listener = Some(Box::new(move |change| listener(change).boxed()));
    }

    /// Registers a callback for each [`Notice`], such as a gap in a partition or a recreated topic. It is called
    /// inside [`poll`](Self::poll), before records after the gap are returned. Without a listener, notices
    /// are logged.
    pub fn on_notice(&mut self, listener: impl FnMut(Notice) + Send + 'static) {
        self.reader.on_notice(listener);
    }

    /// Returns up to `max_poll_records` records, waiting up to `timeout` for at least one. Records of the
    /// same partition are in offset order.
    ///
    /// With [`Guarantee::AtLeastOnce`], calling this marks the records of the previous call as processed.
    ///
    /// # Errors
    /// - The consumer cannot join the group, for example `InstanceIdInUse` or `GroupLimit`. The next call
    ///   retries.
    /// - `UnknownTopic`, returned once, if a subscribed topic does not exist. The topic is read as soon as it
    ///   is created.
    /// - A partition cannot be read, as for [`Consumer::poll`](crate::Consumer::poll).
    /// - `NoCommittedOffset` with `OffsetReset::Error`. The partition is halted until a [`seek`](Self::seek);
    ///   other partitions are still read.
    /// - With [`Guarantee::AtMostOnce`], the commit failed. The next call retries.
    ///
    /// # Cancel safety
    /// Cancel safe: records that were not returned are returned by the next call.
    pub async fn poll(&mut self, timeout: Duration) -> Result<Vec<ConsumedRecord>, ClientError> {
        if !self.wait_for_records(deadline_after(timeout)).await? {
            return Ok(Vec::new());
        }
        let records: Vec<ConsumedRecord> = self.ready.drain(..).collect();
        self.track_returned(&records);
        Ok(records)
    }

    /// Returns the next record, or `None` after `timeout`. With [`Guarantee::AtLeastOnce`], calling this
    /// marks the record of the previous call as processed.
    ///
    /// # Errors
    /// Same as [`poll`](Self::poll).
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn next(&mut self, timeout: Duration) -> Result<Option<ConsumedRecord>, ClientError> {
        let is_ready = self.wait_for_records(deadline_after(timeout)).await?;
        let record = if is_ready { self.ready.pop_front() } else { None };
        self.track_returned(record.as_slice());
        Ok(record)
    }

    /// Returns an endless stream that calls [`next`](Self::next) for each record. Errors do not end the
    /// stream.
    pub fn stream(&mut self) -> impl Stream<Item = Result<ConsumedRecord, ClientError>> + '_ {
        futures::stream::unfold(self, async |consumer| {
            loop {
                match consumer.next(POLL_TIMEOUT).await {
                    Ok(Some(record)) => return Some((Ok(record), consumer)),
                    Ok(None) => {}
                    Err(error) => return Some((Err(error), consumer)),
                }
            }
        })
    }

    /// Commits the offsets of all records returned so far, and any seek targets. The commit is already queued
    /// when this returns, so the result can be awaited or dropped. The consumer releases partitions and
    /// leaves the group only after the commit has finished.
    ///
    /// # Errors
    /// The result is `NotOwner`, `UnknownMember` or `StaleGeneration` if a partition has been reassigned to
    /// another member. The other partitions are still committed.
    pub fn commit(&mut self) -> PendingCommit {
        self.track_resolved_starts();
        let pending_seeks = self.unresolved_starts.iter().cloned().collect();
        self.committer.enqueue_commit(self.offset_tracker.uncommitted_returned(), pending_seeks)
    }

    /// Builds the commit request for records that have been returned but not committed, if there are any.
    pub(crate) fn uncommitted_offsets_request(&self) -> Option<pb::CommitOffsetsRequest> {
        let uncommitted = self.offset_tracker.uncommitted_returned()?;
        Some(pb::CommitOffsetsRequest {
            group_id: self.config.group_id.clone(),
            member_id: uncommitted.fence.member_id,
            member_epoch: uncommitted.fence.epoch,
            partitions: uncommitted.offsets.iter().map(partition_commit).collect(),
        })
    }

    /// Returns a handle for committing explicit offsets, which can be used from other tasks.
    pub fn committer(&self) -> Committer {
        self.committer.clone()
    }

    /// The partitions that this consumer currently reads.
    pub fn assignment(&self) -> Vec<TopicPartition> {
        self.owned_partitions
            .iter()
            .filter(|(_, owned_partition)| !owned_partition.is_revoked)
            .map(|(tp, _)| tp.clone())
            .collect()
    }

    /// The assigned partitions with their assignment epochs, for applications that keep per-partition state.
    pub fn owned(&self) -> Vec<OwnedPartition> {
        let owned = |(tp, owned_partition): (&TopicPartition, &OwnedPartitionState)| OwnedPartition {
            at: tp.clone(),
            since: owned_partition.assigned_epoch,
            from: owned_partition.start_offset,
        };
        self.owned_partitions
            .iter()
            .filter(|(_, owned_partition)| !owned_partition.is_revoked)
            .map(owned)
            .collect()
    }

    /// The offset of the next record that `poll` will return from a partition, if known.
    pub fn position(&self, topic: &str, partition: u32) -> Option<u64> {
        let tp = topic_partition(topic, partition);
        let buffered_offset =
            self.ready.iter().find(|record| is_from_partition(record, &tp)).map(|record| record.offset);
        buffered_offset.or_else(|| self.reader.shared.position(&tp))
    }

    /// Counters of this consumer, and the lag of its partitions. Cheap enough to call every second.
    pub fn metrics(&self) -> ConsumerMetrics {
        let metrics = self.reader.metrics();
        // Records that were read from the partitions but not returned yet.
        let ready = self.ready.len() as u64;
        let lag = metrics.lag.map(|lag| lag + ready);
        ConsumerMetrics { records: metrics.records - ready, lag, ..metrics }
    }

    /// The member ID and the group generation (rebalance count); `None` if the consumer is not currently a
    /// member.
    pub fn member(&self) -> Option<(String, u64)> {
        self.membership.member().map(|member| (member.id, member.generation))
    }

    /// Commits processed records, waits for all earlier commits, and leaves the group. A static member
    /// (`instance_id`) keeps its partitions until its session times out, so that a restarted process can
    /// resume; use [`leave`](Self::leave) to release them.
    ///
    /// With [`Guarantee::AtLeastOnce`], all returned records count as processed. Use
    /// [`abandon`](Self::abandon) if they were not.
    ///
    /// If no broker responds, this takes up to 8 s.
    ///
    /// # Errors
    /// The final commit failed, an earlier commit that was not awaited failed, or the leave request failed.
    /// The consumer is closed in all cases.
    ///
    /// # Cancel safety
    /// Dropping the future early has the same effect as dropping the consumer.
    pub async fn close(self) -> Result<(), ClientError> {
        self.shut_down(false).await
    }

    /// Like [`close`](Self::close), but a static member also releases its partitions.
    ///
    /// # Errors
    /// Same as [`close`](Self::close).
    pub async fn leave(self) -> Result<(), ClientError> {
        self.shut_down(true).await
    }

    /// Leaves the group without a final commit. Use this if the last records may not have been processed: the
    /// next owner of each partition resumes from the last committed offset.
    ///
    /// # Errors
    /// An earlier commit that was not awaited failed, or the leave request failed. The consumer is closed in
    /// all cases.
    pub async fn abandon(self) -> Result<(), ClientError> {
        self.commit_and_leave(None, Vec::new(), false).await
    }

    async fn shut_down(mut self, permanent: bool) -> Result<(), ClientError> {
        self.mark_processed();
        self.queue_rebalance_event(Rebalance::Revoked, self.assignment());
        self.notify_rebalance_listener().await;
        self.track_resolved_starts();
        self.skip_empty_offsets();
        let (uncommitted, pending_seeks) = match self.config.guarantee {
            Guarantee::Manual => (None, Vec::new()),
            Guarantee::AtLeastOnce | Guarantee::AtMostOnce => (
                self.offset_tracker.uncommitted_processed(),
                self.unresolved_starts.iter().cloned().collect(),
            ),
        };
        self.commit_and_leave(uncommitted, pending_seeks, permanent).await
    }

    /// Waits for the final commit and all earlier commits, leaves the group, and stops all tasks.
    async fn commit_and_leave(
        self,
        uncommitted: Option<OffsetsWithMemberEpoch>,
        pending_seeks: Vec<TopicPartition>,
        permanent: bool,
    ) -> Result<(), ClientError> {
        let deadline = Instant::now() + CLOSE_TIMEOUT;
        let commit_result =
            timeout_at(deadline - LEAVE_TIME_RESERVE, self.committer.finish(uncommitted, pending_seeks))
                .await;
        let commit_result = commit_result.unwrap_or_else(|_| {
            let message = format!("the final offset commit of group {:?} timed out", self.config.group_id);
            Err(ClientError::Unknown(ApiError::new(ErrorCode::Timeout, message)))
        });
        self.membership.leave(permanent);
        let leave_result = loop {
            if let Some(leave_result) = self.membership.leave_result() {
                break leave_result;
            }
            if timeout_at(deadline, self.membership.changed()).await.is_err() {
                let message = format!("the request to leave group {:?} timed out", self.config.group_id);
                break Err(ApiError::new(ErrorCode::Timeout, message));
            }
        };
        self.tasks.stop();
        commit_result.and(leave_result.map_err(ClientError::Failed))
    }

    /// Waits until there are records to return. Returns false if `deadline` passes first.
    async fn wait_for_records(&mut self, deadline: Instant) -> Result<bool, ClientError> {
        self.mark_processed();
        let _poll_guard = InsidePollGuard::new(&self.membership);
        loop {
            self.process_membership_events().await?;
            let valid_until = self.membership.valid_until().filter(|until| *until > Instant::now());
            // If the membership lease has expired, other members may own the partitions. Return nothing until
            // the coordinator confirms the membership again.
            if valid_until.is_some() && self.fill_ready()? {
                self.commit_before_delivery().await?;
                return Ok(true);
            }
            tokio::select! {
                biased;
                () = self.membership.changed() => {}
                () = self.reader.shared.wait_for_event(), if valid_until.is_some() => {}
                () = sleep_until(valid_until) => {}
                () = tokio::time::sleep_until(deadline) => return Ok(false),
            }
        }
    }

    /// Refills `ready` from the fetched records if it is empty. Returns false if there are no records.
    fn fill_ready(&mut self) -> Result<bool, ClientError> {
        if self.ready.is_empty() {
            self.track_resolved_starts();
            self.ready = self.reader.take_buffered(self.config.consumer.max_poll_records as usize)?.into();
            self.is_ready_committed = false;
            if !self.unresolved_starts.is_empty() {
                let ready = &self.ready;
                self.unresolved_starts.retain(|tp| !ready.iter().any(|record| is_from_partition(record, tp)));
            }
            self.skip_empty_offsets();
        }
        Ok(!self.ready.is_empty())
    }

    /// Advances the tracked offsets past trailing offsets that yield no records. Does nothing while `ready`
    /// holds records.
    fn skip_empty_offsets(&self) {
        let positions = if self.ready.is_empty() { self.reader.positions() } else { BTreeMap::new() };
        for (tp, position) in positions {
            if let Some(position) = position.filter(|_| !self.unresolved_starts.contains(&tp)) {
                self.offset_tracker.skip_to(&tp, self.reader.shared.start_offset(&tp), position);
            }
        }
    }

    /// With `AtMostOnce`: commits the records that are about to be returned.
    async fn commit_before_delivery(&mut self) -> Result<(), ClientError> {
        if self.config.guarantee != Guarantee::AtMostOnce || self.is_ready_committed {
            return Ok(());
        }
        let offset_tracker = &self.offset_tracker;
        next_offsets_by_partition(self.ready.iter())
            .for_each(|(tp, next)| offset_tracker.set_returned(&tp, Some(next)));
        self.committer.enqueue_commit(self.offset_tracker.uncommitted_returned(), Vec::new()).await?;
        self.is_ready_committed = true;
        Ok(())
    }

    /// Records the offsets of the records being returned to the application.
    fn track_returned(&mut self, records: &[ConsumedRecord]) {
        for (tp, next) in next_offsets_by_partition(records.iter()) {
            self.offset_tracker.set_returned(&tp, Some(next));
            self.last_returned.insert(tp);
        }
    }

    /// Marks the previously returned records as processed. Called when the application polls again or closes
    /// the consumer.
    fn mark_processed(&mut self) {
        self.offset_tracker.mark_processed(std::mem::take(&mut self.last_returned));
    }
}

/// Checks that a subscribed topic exists, and has `poll` report it if it does not.
async fn check_topic_exists(core: Arc<ClientCore>, membership: Arc<SharedMembershipState>, topic: String) {
    loop {
        match core.metadata.partition_count(&topic, Instant::now() + POLL_TIMEOUT).await {
            Err(ClientError::Failed(error)) if error.code == ErrorCode::UnknownTopic => {
                return membership.report_missing_topic(&topic, error);
            }
            // No broker could serve the lookup, so retry.
            Err(error) if error.retriable() => {}
            Ok(_) | Err(_) => return,
        }
    }
}

/// Groups consecutive records by partition, and yields each partition with the offset after its last record.
fn next_offsets_by_partition<'r>(
    records: impl Iterator<Item = &'r ConsumedRecord>,
) -> impl Iterator<Item = (TopicPartition, u64)> {
    let mut records = records.peekable();
    std::iter::from_fn(move || {
        let first = records.next()?;
        let tp = topic_partition(&*first.topic, first.partition);
        let mut next = first.offset + 1;
        while let Some(record) = records.next_if(|record| is_from_partition(record, &tp)) {
            next = record.offset + 1;
        }
        Some((tp, next))
    })
}

/// Marks the application as waiting in `poll`. Dropping the guard marks it as processing records.
struct InsidePollGuard(Arc<SharedMembershipState>);

impl InsidePollGuard {
    fn new(membership: &Arc<SharedMembershipState>) -> Self {
        membership.set_busy(false);
        Self(Arc::clone(membership))
    }
}

impl Drop for InsidePollGuard {
    fn drop(&mut self) {
        self.0.set_busy(true);
    }
}
