//! The loop on the metadata leader that writes due ticks.
//!
//! **Invariant:** a tick is written exactly once. A tick counts as written only once it is in the schedule topic,
//! and every leader writes that tick under the same idempotency key to the same partition. The partition's
//! producer table outlives the compaction of the record, but evicts a key after 61,440 newer ones, which takes
//! at least a minute. A round therefore writes only for [`ROUND_TIMEOUT`] after it has confirmed that its metadata
//! is current: a leader that was frozen or isolated cannot repeat a tick whose key is gone. A tick that is written
//! but not advanced is retried in every round of its partition, and thus before newer keys can accumulate.
//!
//! A leader writes only the tick that the metadata names as the next one. After an outage, one round therefore skips
//! the missed ticks, and the following round writes the tick that remains. Leaders cannot repeat a tick, even if
//! their clocks or versions make them skip different ones.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use engine::metadata::command::Command;
use engine::metadata::cron::{Cron, CronAdvance, CronCommand};
use engine::metadata::image::{MetadataImage, Topic};
use engine::runtime::TaskScope;
use futures::StreamExt as _;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use mutant::Mutant;
use tokio::time::{Instant, sleep, timeout_at};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::PartitionIndex;
use wire::murmur2::partition_for_key;

use super::record::tick_record;
use super::tick_calendar::TickCalendar;
use crate::queues::QueueLayer;
use crate::queues::runtime::delayed_record_delivery::{
    SCHEDULE_PARTITIONS, SCHEDULE_TOPIC, with_schedule_headers, with_tick_header,
};
use crate::topics::read_only_checks::reject_if_read_only;

/// Maximum time until the loop notices a new schedule, a new leadership or a clock correction.
const POLL_INTERVAL_MS: u64 = 500;
const ROUND_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_BACKOFF: Duration = Duration::from_millis(200);
const SKIP_REASON_CHARS_MAX: usize = 300;
const LATE_REASON: &str = "they were later than its catch-up time";
/// How long a due tick that a round has selected cannot be skipped. If rounds take longer than a schedule's interval,
/// each would otherwise skip the tick that the previous one selected. This covers two slow rounds.
const SELECTION_VALID_MS: i64 = 20_000;

/// The partition of the schedule topic that deduplicates the ticks of a schedule.
fn schedule_partition(cron: &Cron) -> PartitionIndex {
    partition_for_key(cron.id.as_bytes(), SCHEDULE_PARTITIONS)
}

/// The idempotency key of a tick.
fn tick_key(cron_id: uuid::Uuid, tick_ms: i64) -> String {
    format!("cron:{cron_id}@{tick_ms}")
}

/// True if the next tick was already due when the schedule advanced to it.
fn is_catching_up(cron: &Cron) -> bool {
    cron.next_ms <= cron.evaluated_ms
}

/// True if the due tick is skipped in favor of a newer one.
fn is_superseded(cron: &Cron, calendar: &TickCalendar, now_ms: i64) -> bool {
    let is_selected = is_catching_up(cron) && now_ms.saturating_sub(cron.evaluated_ms) < SELECTION_VALID_MS;
    !is_selected
        && cron.next_ms <= now_ms.saturating_sub_unsigned(cron.settings.catch_up_ms)
        && calendar.next_after(cron.next_ms).is_some_and(|tick_ms| tick_ms <= now_ms)
}

impl QueueLayer {
    /// Spawns the task that writes the ticks of cron schedules while this broker is the metadata leader.
    pub fn spawn_cron_ticker(&self, tasks: &TaskScope) {
        let (api, stop) = (self.clone(), tasks.token());
        tasks.spawn("cron", async move {
            stop.run_until_cancelled(Box::pin(api.run_ticker())).await;
        });
    }

    /// Each schedule partition has its own rounds, so that an unavailable one delays no other.
    async fn run_ticker(&self) {
        let (mut rounds, mut busy) = (FuturesUnordered::new(), BTreeSet::new());
        loop {
            let mut wait_ms = POLL_INTERVAL_MS;
            for (partition, remaining_ms) in self.time_until_ticks() {
                if remaining_ms > 0 {
                    wait_ms = wait_ms.min(remaining_ms.unsigned_abs());
                } else if busy.insert(partition) {
                    rounds.push(async move {
                        if let Err(error) = Box::pin(self.run_round(partition)).await {
                            tracing::debug!(%partition, %error, "failed to write the ticks of cron schedules, will retry");
                            sleep(RETRY_BACKOFF).await;
                        }
                        partition
                    });
                }
            }
            tokio::select! {
                biased;
                Some(partition) = rounds.next() => { busy.remove(&partition); }
                () = sleep(Duration::from_millis(wait_ms)) => {}
            }
        }
    }

    /// The milliseconds until the next tick of each schedule partition. Empty except on the metadata leader.
    fn time_until_ticks(&self) -> BTreeMap<PartitionIndex, i64> {
        let (image, mut remaining) = (self.access.deps().metadata.image(), BTreeMap::new());
        if image.crons.is_empty() || self.access.controller() != Some(self.access.broker_id) {
            return remaining;
        }
        let now_ms = self.tick_time_ms();
        for cron in image.crons.values().filter(|cron| !cron.paused) {
            let earliest = remaining.entry(schedule_partition(cron)).or_insert(i64::MAX);
            *earliest = cron.next_ms.saturating_sub(now_ms).min(*earliest);
        }
        remaining
    }

    /// The time that decides whether a tick is due. One fast clock among several does not advance it.
    pub(super) fn tick_time_ms(&self) -> i64 {
        self.access.deps().groups.peers().time().for_release().now_ms
    }

    /// Writes one tick of each due schedule of a partition, and advances those schedules.
    async fn run_round(&self, partition: PartitionIndex) -> Result<(), ApiError> {
        let (metadata, deadline) = (&self.access.deps().metadata, Instant::now() + ROUND_TIMEOUT);
        self.ensure_schedule_topic(deadline).await?;
        metadata.refresh(deadline).await?;
        let image = metadata.image();
        self.check_cluster_time(&image)?;
        let time_ms = self.tick_time_ms();
        let is_due =
            |cron: &&Cron| !cron.paused && cron.next_ms <= time_ms && schedule_partition(cron) == partition;
        let ticks =
            image.crons.values().filter(is_due).map(|cron| self.run_tick(&image, cron, time_ms, deadline));
        let results = join_all(ticks).await;
        let advances: Vec<CronAdvance> = results.iter().flatten().cloned().collect();
        if !advances.is_empty() {
            let skipped = advances.iter().map(|advance| advance.skipped).sum();
            let command = Command::Cron(CronCommand::Advance { advances, time_ms });
            self.access.propose_metadata(command, Instant::now() + ROUND_TIMEOUT).await?;
            self.access.metrics().crons.skipped.inc_by(skipped);
        }
        results.into_iter().try_for_each(|result| result.map(drop))
    }

    /// Writes or skips the due tick of a schedule. After an error, the tick remains due.
    async fn run_tick(
        &self,
        image: &MetadataImage,
        cron: &Cron,
        now_ms: i64,
        deadline: Instant,
    ) -> Result<CronAdvance, ApiError> {
        let calendar = TickCalendar::parse(&cron.settings.schedule, &cron.settings.time_zone)?;
        let following_ms = calendar.next_after(cron.next_ms).unwrap_or(i64::MAX);
        let (to_ms, missed) = calendar.skip_missed(following_ms, now_ms, cron.settings.catch_up_ms);
        let (is_written, skip_reason) = match image.topic(&cron.settings.topic) {
            None => (false, Some("its topic does not exist".to_owned())),
            // Both clusters of a mirror may have the schedule, so this needs no attention.
            Some(topic) if topic.is_restoring() || reject_if_read_only(image, topic).is_err() => {
                (false, None)
            }
            Some(_) => match self.validate_cron_record(image, cron) {
                Ok(topic) => {
                    let is_written = if is_superseded(cron, &calendar, now_ms) {
                        // The outage may have begun between the write of this tick and its advance.
                        let (partition, key) = (schedule_partition(cron), tick_key(cron.id, cron.next_ms));
                        Box::pin(self.records.has_internal_key(SCHEDULE_TOPIC, partition, &key, deadline))
                            .await?
                    } else {
                        Box::pin(self.write_tick(cron, topic, deadline)).await?;
                        true
                    };
                    let keeps_reason =
                        is_catching_up(cron) && cron.skip_reason.as_deref() == Some(LATE_REASON);
                    (is_written, (!is_written || missed > 0 || keeps_reason).then(|| LATE_REASON.to_owned()))
                }
                Err(error) if error.retriable() => return Err(error),
                Err(error) => {
                    let reason = format!("its topic rejects the record: {}", error.message);
                    (false, Some(reason.chars().take(SKIP_REASON_CHARS_MAX).collect()))
                }
            },
        };
        let Cron { id, version, next_ms: from_ms, .. } = *cron;
        let skipped = missed + u64::from(!is_written);
        Ok(CronAdvance {
            name: cron.name.clone(),
            id,
            version,
            from_ms,
            to_ms,
            is_written,
            skipped,
            skip_reason,
        })
    }

    async fn write_tick(&self, cron: &Cron, topic: &Topic, deadline: Instant) -> Result<(), ApiError> {
        let timed_out = || ApiError::new(ErrorCode::Timeout, "the tick was not written in time");
        if Instant::now() >= deadline {
            return Err(timed_out());
        }
        let is_repeated = mutant::is_active(Mutant::CronTickRepeated);
        let id = if is_repeated { self.access.deps().env.random.uuid() } else { cron.id };
        let key = tick_key(id, cron.next_ms);
        // The record names its partition, because a delivery that is retried after the topic has gained partitions
        // would otherwise miss its first copy.
        let partition_key = cron.settings.key.as_deref().unwrap_or(key.as_bytes());
        let target = partition_for_key(partition_key, crate::count(topic.partitions.len()));
        let record = tick_record(cron, cron.next_ms);
        let record = with_schedule_headers(record, &topic.name, Some(topic.id), Some(target), cron.next_ms);
        let write = self.records.write_internal_record(
            SCHEDULE_TOPIC,
            Some(schedule_partition(cron)),
            with_tick_header(record),
            (&key, None),
        );
        timeout_at(deadline, write).await.map_err(|_| timed_out())?.map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selected_tick_survives_a_slow_round_but_not_another_outage() {
        let calendar = TickCalendar::parse("@every 1s", "UTC").unwrap();
        let is_skipped = |evaluated_ms: i64, now_ms: i64| {
            is_superseded(&Cron { evaluated_ms, next_ms: 1_000, ..Cron::default() }, &calendar, now_ms)
        };
        assert_eq!([is_skipped(0, 60_999), is_skipped(0, 61_000)], [false, true]);
        assert_eq!([is_skipped(60_000, 70_000), is_skipped(60_000, 600_000)], [false, true]);
    }
}
