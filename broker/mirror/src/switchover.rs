//! The steps of a switchover. Each is safe to repeat, so a new controller starts again from the first.
//!
//! **Invariant:** the copies are promoted only while the source is sealed under the same attempt, and the
//! source is unsealed only after the cancellation of that attempt has been committed in this cluster.

use std::collections::BTreeMap;
use std::time::Duration;

use api::{MirrorChange, MirrorTopicState, UserExport};
use client::ClientError;
use futures::future::{try_join_all, try_join4};
use futures::{FutureExt as _, TryFutureExt as _};
use mutant::Mutant;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep};
use wire::api_error::ApiError;
use wire::collect_map::CollectMap;
use wire::error_code::ErrorCode;
use wire::ids::{PartitionIndex, TopicPartition};
use wire::pb;

use crate::altair_source::AltairSource;
use crate::context::{CopiedTopic, CopyError, MirrorContext, PartitionStates, call_source, not_ready};
use crate::fetch_queue::FetchKind;
use crate::queues::CopiedSettings;
use crate::tail_check::{TAIL_BUDGET_BYTES, compare_tail};
use crate::{group_offsets, queues, schemas, topics, users};

/// How long the end offsets of a Kafka source must be unchanged. Kafka has no way to reject writes.
const KAFKA_QUIET_PERIOD: Duration = Duration::from_secs(10);
const KAFKA_POLL_INTERVAL: Duration = Duration::from_millis(500);
const CATCH_UP_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A copy that has not advanced for this long is waiting for an open transaction, or cannot be written.
const STALL_TIMEOUT: Duration = Duration::from_secs(1);
const RETRY_BACKOFF: Duration = Duration::from_millis(250);
/// Maximum number of partitions whose last records are read and compared at once.
const MAX_CONCURRENT_COMPARISONS: usize = 128;

type EndOffsets = BTreeMap<TopicPartition, u64>;

/// Repeats the steps until the copies are promoted, or cancels the switchover after a permanent error.
pub(crate) async fn run(context: &MirrorContext, attempt: u64, force: bool) {
    let mut switchover = Switchover {
        context,
        attempt,
        force,
        queues: CopiedSettings::new(),
        users: UserExport::default(),
        last_error: None,
    };
    while let Err(error) = switchover.run_steps().await {
        let reason = format!("{error:#}");
        if !error.retriable() && error.definite() {
            tracing::warn!(reason, "cancelling a switchover");
            if context.apply(MirrorChange::CancelSwitchover { attempt, reason: reason.clone() }).await.is_ok()
            {
                return;
            }
        }
        switchover.last_error = Some(reason);
        switchover.report("retrying");
        sleep(RETRY_BACKOFF).await;
    }
}

/// Releases the seal of a cancelled attempt.
pub(crate) async fn cancel_seal(context: &MirrorContext, attempt: u64) -> Result<(), ApiError> {
    let Some(altair) = &context.source.altair else { return Ok(()) };
    // Another cluster would ignore the request and report success.
    context.source_metadata().await?;
    let (image, mirror) = (context.image(), context.mirror()?);
    let origins =
        mirror.topics.values().filter_map(|topic| image.mirrors.topic(topic.local?)?.origin.as_ref());
    let topic_ids = origins.map(|origin| origin.topic.to_string()).collect();
    let request =
        pb::SwitchoverSealRequest { mirror_id: context.id.0.to_string(), attempt, topic_ids, force: false };
    let admin = altair.client.mirrors();
    match call_source(admin.cancel_seal(request).map_err(ClientError::into_api)).await {
        // If the seal was denied too, there is nothing to release.
        Err(error) if error.code == ErrorCode::Denied => {
            let listed = admin.list_read_only_topics(pb::ListReadOnlyTopicsRequest {});
            let topics = call_source(listed.map_err(ClientError::into_api)).await?.topics;
            let sealed = api::TopicRole::Sealed.name();
            let is_sealed =
                topics.iter().any(|topic| topic.state == sealed && mirror.topics.contains_key(&topic.topic));
            if is_sealed { Err(error) } else { Ok(()) }
        }
        result => result.map(drop),
    }
}

struct Switchover<'a> {
    context: &'a MirrorContext,
    attempt: u64,
    force: bool,
    queues: CopiedSettings,
    users: UserExport,
    last_error: Option<String>,
}

impl Switchover<'_> {
    async fn run_steps(&mut self) -> Result<(), ApiError> {
        // A first pass finds most problems while the source still accepts writes, and shortens the final
        // copy.
        self.report("checking the topics, groups and queues");
        let topics = self.sync_topics().await?;
        self.copy_state(&topics, false).await?;
        let ends = match &self.context.source.altair {
            Some(altair) => {
                self.report("catching up");
                let ends = self.read_source_ends(&topics).await?;
                if let Some(stalled) = self.wait_for_copies(&topics, &ends).await? {
                    self.check_stall(&topics, &stalled).boxed().await?;
                }
                self.report("making the source cluster's topics read-only");
                self.seal(altair, &topics).await?
            }
            None => self.wait_until_quiet(&topics).await?,
        };
        self.report("copying the last records");
        // Topics and partitions may have been added before the seal.
        let topics = self.sync_topics().await?;
        if let Some(behind) = self.wait_for_copies(&topics, &ends).await? {
            return Err(not_ready(format!("{behind} has not reached its end offset in the source cluster")));
        }
        self.report("copying offsets and comparing the last records");
        let states = self.copy_state(&topics, true).await?;
        let mut local_ends = EndOffsets::new();
        for partition in states.0.keys() {
            local_ends.insert(partition.clone(), states.get(partition)?.end.0);
        }
        let is_source_unchanged =
            self.context.source.altair.is_some() || self.read_source_ends(&topics).await? == ends;
        if local_ends != ends || !is_source_unchanged {
            return Err(not_ready("the source cluster's end offsets changed during the switchover"));
        }
        self.report("making the copies writable");
        if mutant::is_active(Mutant::UnsealedAtPromotion) {
            cancel_seal(self.context, self.attempt).boxed().await?;
        }
        let topics = topics.iter().map(|topic| topic.local.id).collect();
        self.context.apply(MirrorChange::Promote { attempt: self.attempt, topics }).await
    }

    fn report(&self, step: &str) {
        let error = self.last_error.iter().map(|error| format!("last error of the switchover: {error}"));
        self.context
            .progress
            .set_warnings(std::iter::once(format!("switchover: {step}")).chain(error).collect());
    }

    /// Returns the mirror's topics, which are all being copied.
    async fn sync_topics(&self) -> Result<Vec<CopiedTopic>, ApiError> {
        let metadata = self.context.source_metadata().await?;
        topics::sync(self.context, &metadata, &mut Vec::new()).boxed().await?;
        let mirror = self.context.mirror()?;
        let mut missing = topics::missing_topic_warnings(&mirror, &metadata);
        missing.extend(mirror.topics.is_empty().then(|| "the mirror has no topics".to_owned()));
        if let Some(problem) = missing.first().filter(|_| !self.force) {
            let message = format!("{problem}; correct the mirror's topic list, or force the switchover");
            return Err(ApiError::new(ErrorCode::InvalidRequest, message));
        }
        for (name, topic) in &mirror.topics {
            match &topic.state {
                MirrorTopicState::Copying => {}
                MirrorTopicState::Stopped(reason) => {
                    return Err(ApiError::new(
                        ErrorCode::InvalidRequest,
                        format!("mirroring of topic {name:?} has stopped: {reason}"),
                    ));
                }
                _ => return Err(not_ready(format!("topic {name:?} is not being copied yet"))),
            }
        }
        Ok(self.context.copied_topics())
    }

    /// Copies all users, group offsets, queues and schemas. Returns the partition states to which the offsets were
    /// clamped.
    async fn copy_state(
        &mut self,
        topics: &[CopiedTopic],
        is_final: bool,
    ) -> Result<PartitionStates, ApiError> {
        let context = self.context;
        users::sync(context, &mut self.users).boxed().await?;
        let states = context.partition_states(topics).await;
        if topics.is_empty() || mutant::is_active(Mutant::LastOffsetsNotCopied) {
            return schemas::sync(context).boxed().await.map(|()| states);
        }
        let names: Vec<String> = topics.iter().map(|topic| topic.local.name.clone()).collect();
        let slots = Semaphore::new(MAX_CONCURRENT_COMPARISONS);
        let budget = Semaphore::new(TAIL_BUDGET_BYTES as usize);
        let mut comparisons = Vec::new();
        for topic in topics {
            for id in topic.partitions() {
                let verify =
                    || verify_partition(context, topic, id.partition, &states, &slots, &budget).boxed();
                comparisons.extend(is_final.then(verify));
            }
        }
        try_join4(
            group_offsets::sync(context, &states, is_final).boxed(),
            queues::sync(context, &names, &states, &mut self.queues).boxed(),
            schemas::sync(context).boxed(),
            try_join_all(comparisons),
        )
        .await?;
        Ok(states)
    }

    /// Fails if the source has committed records that a stalled copy lacks. Sealing would then block writes
    /// for as long as the copy is stuck. A stall behind an open transaction is allowed, because sealing
    /// aborts the transaction.
    async fn check_stall(&self, topics: &[CopiedTopic], stalled: &TopicPartition) -> Result<(), ApiError> {
        let Some(topic) = topics.iter().find(|topic| topic.local.name == stalled.topic) else {
            return Ok(());
        };
        let states = self.context.partition_states(std::slice::from_ref(topic)).await;
        let end = states.get(stalled)?.end.0;
        let position = topic.position(stalled.partition, end);
        let (fetched, _) = self.context.fetches.fetch(FetchKind::Bounds, position).await?;
        if fetched.next_offset > end {
            return Err(not_ready(format!("mirroring of {stalled} is making no progress")));
        }
        Ok(())
    }

    async fn seal(&self, altair: &AltairSource, topics: &[CopiedTopic]) -> Result<EndOffsets, ApiError> {
        let request = pb::SwitchoverSealRequest {
            mirror_id: self.context.id.0.to_string(),
            attempt: self.attempt,
            topic_ids: topics.iter().map(|topic| topic.source_id.clone()).collect(),
            force: self.force,
        };
        let admin = altair.client.mirrors();
        let sealed = call_source(admin.seal_for_switchover(request).map_err(ClientError::into_api)).await;
        let mut sealed = sealed.map_err(|error| match error.code {
            // The source reports an obstacle that only an operator can remove, such as delayed records.
            ErrorCode::Conflict => ApiError { code: ErrorCode::MirrorSource, ..error },
            _ => error,
        })?;
        let mut ends = EndOffsets::new();
        for topic in topics {
            let offsets = sealed.topics.remove(&topic.source_id).unwrap_or_default().offsets;
            ends.extend(
                (0..)
                    .zip(offsets)
                    .map(|(index, end)| (topic.position(PartitionIndex(index), 0).partition, end)),
            );
        }
        Ok(ends)
    }

    async fn read_source_ends(&self, topics: &[CopiedTopic]) -> Result<EndOffsets, ApiError> {
        let (states, mut requests) = (self.context.partition_states(topics).await, Vec::new());
        for topic in topics {
            for id in topic.partitions() {
                let mut position = topic.position(id.partition, 0);
                position.offset = states.get(&position.partition)?.end.0;
                let partition = position.partition.clone();
                let fetch = self.context.fetches.fetch(FetchKind::Bounds, position);
                requests.push(fetch.map_ok(|(fetched, _)| (partition, fetched.end_offset)));
            }
        }
        Ok(try_join_all(requests).await?.into_iter().collect_map())
    }

    async fn wait_until_quiet(&self, topics: &[CopiedTopic]) -> Result<EndOffsets, ApiError> {
        self.report("waiting until Kafka has received no writes for 10 s");
        let (mut ends, mut changed_at) = (self.read_source_ends(topics).await?, Instant::now());
        while changed_at.elapsed() < KAFKA_QUIET_PERIOD {
            sleep(KAFKA_POLL_INTERVAL).await;
            let current = self.read_source_ends(topics).await?;
            if current != ends {
                (ends, changed_at) = (current, Instant::now());
            }
        }
        Ok(ends)
    }

    /// Waits while the copies advance towards `ends`. Returns a partition that has stalled before its end.
    async fn wait_for_copies(
        &self,
        topics: &[CopiedTopic],
        ends: &EndOffsets,
    ) -> Result<Option<TopicPartition>, ApiError> {
        let (mut least_missing, mut advanced_at) = (u64::MAX, Instant::now());
        loop {
            let states = self.context.partition_states(topics).await;
            let (mut missing, mut behind) = (0_u64, None);
            for (partition, end) in ends {
                let local_end = states.get(partition)?.end.0;
                if local_end < *end {
                    (missing, behind) = (missing.saturating_add(end - local_end), Some(partition));
                }
            }
            if missing < least_missing {
                (least_missing, advanced_at) = (missing, Instant::now());
            }
            if behind.is_none() || advanced_at.elapsed() >= STALL_TIMEOUT {
                return Ok(behind.cloned());
            }
            sleep(CATCH_UP_POLL_INTERVAL).await;
        }
    }
}

async fn verify_partition(
    context: &MirrorContext,
    topic: &CopiedTopic,
    partition: PartitionIndex,
    states: &PartitionStates,
    slots: &Semaphore,
    budget: &Semaphore,
) -> Result<(), ApiError> {
    let _slot = slots.acquire().await.ok();
    let state = states.get(&topic.position(partition, 0).partition)?;
    match compare_tail(context, topic, partition, state.log_start.0..state.end.0, Some(budget)).await {
        Ok(_) => Ok(()),
        // A local read can fail with a permanent code when retention advances, so every error is retried.
        Err(CopyError::Transient(error)) => Err(not_ready(error.message).reason(error.reason)),
        Err(CopyError::Stop(reason)) => {
            context.stop_topic(&topic.local.name, Some(topic.local.id), reason.clone()).await?;
            Err(not_ready(reason))
        }
    }
}
