//! Records samples and events in the one-hour time series, and aggregates the series of all brokers.

use std::collections::BTreeMap;
use std::sync::Arc;

use engine::metadata::image::{BrokerState, MetadataImage};
use futures::future::{BoxFuture, join_all};
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::ids::{BrokerId, Offset, RaftGroupId};

use super::throughput_sampler::count_appended;
use crate::access::auth::authorize::CLUSTER_RESOURCE;
use crate::cluster::monitoring::throughput_history::TopicTraffic;
use crate::cluster::monitoring::timeseries::{
    MAX_TRACKED_PER_KIND, STEP_MS, TimeSeries, TimeSeriesScope, TimelineEvent, sum_series,
};
use crate::groups::{commit_progress, member_changes};
use crate::{Api, Operation, RequestContext};

/// The time series and events of the cluster, a topic or a group during the last hour.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LastHourTimeSeries {
    /// Duration of one step, in milliseconds.
    pub step_ms: u64,
    /// When the newest complete step ended, as Unix time in milliseconds.
    pub time_ms: i64,
    /// The series. All of them end with the step that ends at `time_ms`.
    pub series: Vec<TimeSeries>,
    /// The events, oldest first.
    pub events: Vec<TimelineEvent>,
}

impl Api {
    /// Counts of the last hour.
    ///
    /// # Errors
    /// Only the errors common to all requests.
    pub fn last_hour(
        &self,
        context: &RequestContext,
        scope: TimeSeriesScope,
    ) -> BoxFuture<'_, Result<LastHourTimeSeries, ApiError>> {
        let context = context.clone();
        self.access.run_admitted(self.access.admit(&context, Operation::LastHour, &[]), async move {
            match &scope {
                TimeSeriesScope::Cluster => {
                    self.access.authorize(&context, Operation::ClusterTraffic, CLUSTER_RESOURCE)?
                }
                TimeSeriesScope::Topic(name) => {
                    self.access.authorize(&context, Operation::DescribeTopics, name)?
                }
                TimeSeriesScope::Group(name) => {
                    self.access.authorize(&context, Operation::DescribeGroups, name)?
                }
            }
            // Read before the brokers are queried: a step that closes in the meantime may lack samples.
            let now_ms = self.access.now_ms();
            let series = sum_series(self.collect_time_series(&scope, context.deadline).await);
            let series: Vec<TimeSeries> =
                series.into_iter().map(|summed| summed.without_open_steps(now_ms)).collect();
            let last = series.first().and_then(|series| i64::try_from(series.last_step).ok());
            let time_ms = last.map_or(now_ms, |last| last.saturating_mul(STEP_MS));
            Ok(LastHourTimeSeries {
                step_ms: STEP_MS.unsigned_abs(),
                time_ms,
                series,
                events: self.0.time_series.events(&scope),
            })
        })
    }

    /// Collects the series of `scope` from this broker and from every other broker that responds.
    pub(super) async fn collect_time_series(
        &self,
        scope: &TimeSeriesScope,
        deadline: Instant,
    ) -> Vec<TimeSeries> {
        let image = self.access.deps().metadata.image();
        let alive = image
            .brokers
            .values()
            .filter(|broker| broker.state() != BrokerState::Fenced && broker.id != self.access.broker_id);
        let others: Vec<BrokerId> = alive.map(|broker| broker.id).collect();
        let requests = others.into_iter().map(|broker| self.request_time_series(broker, scope, deadline));
        let remote = join_all(requests).await.into_iter().flatten().flatten();
        remote.chain(self.local_time_series(scope)).collect()
    }

    pub(crate) fn local_time_series(&self, scope: &TimeSeriesScope) -> Vec<TimeSeries> {
        self.0.time_series.series(scope)
    }

    /// Records a traffic sample: the totals, the per-topic counts, and the previous and current end offsets
    /// of the partitions that this broker leads.
    pub(super) fn record_time_series_sample(
        &self,
        time_ms: i64,
        counts: [u64; 4],
        topics: &[TopicTraffic],
        previous_ends: &BTreeMap<RaftGroupId, u64>,
        ends: &BTreeMap<RaftGroupId, u64>,
    ) {
        let step = u64::try_from(time_ms.saturating_add(STEP_MS - 1) / STEP_MS).unwrap_or(0);
        let image = self.access.deps().metadata.image();
        let mut state = self.0.time_series.lock();
        state.add(TimeSeriesScope::Cluster, step, &counts);
        for topic in topics {
            state.add(TimeSeriesScope::Topic(topic.name.clone()), step, &[topic.records_in, topic.bytes_in]);
        }
        // Finished groups keep their lag, and would otherwise displace those in use.
        let max_empty = MAX_TRACKED_PER_KIND.saturating_sub(image.consumer_groups.with_members().count());
        let groups = image.consumer_groups.recently_active(max_empty.max(MAX_TRACKED_PER_KIND / 10));
        state.remove_unused(&image, &groups.iter().map(|(id, _)| id.0.as_str()).collect());
        let Some(previous_image) = state.previous_image.replace(image.clone()) else { return };
        for (id, entry) in groups {
            let mut sums = [0; 3];
            for (partition_id, next_offset, committed) in commit_progress(&previous_image, &image, id, entry)
            {
                let Some(partition) = image.partition(partition_id.topic, partition_id.partition) else {
                    continue;
                };
                let Some(end) = ends.get(&partition.group) else { continue };
                let previous_end = previous_ends.get(&partition.group).copied();
                let previous_end =
                    previous_end.or_else(|| previous_image.group(partition.group).is_none().then_some(0));
                let Some(replica) =
                    self.access.deps().partitions.get(partition_id.topic, partition_id.partition)
                else {
                    continue;
                };
                let written = count_appended(&image, &replica, previous_end, *end);
                // Records that retention has deleted do not count as lag.
                let unread = Offset(next_offset).max(replica.log_start())..Offset(*end);
                sums.iter_mut()
                    .zip([written, committed, image.offset_gaps(partition_id).count_records(unread)])
                    .for_each(|(sum, value)| *sum += value);
            }
            state.add(TimeSeriesScope::Group(id.0.clone()), step, &sums);
        }
        for (scope, client, text) in events_between(&previous_image, &image) {
            state.record_event(scope, TimelineEvent { time_ms, client, text });
        }
    }
}

/// Returns the events between two metadata images, each as scope, client id and description.
fn events_between(
    before: &Arc<MetadataImage>,
    now: &Arc<MetadataImage>,
) -> Vec<(TimeSeriesScope, String, String)> {
    let mut events = Vec::new();
    if Arc::ptr_eq(before, now) {
        return events;
    }
    for (id, broker) in &now.brokers {
        let was_fenced = before.broker(*id).map(|previous| previous.fenced);
        let action = match (was_fenced, broker.fenced) {
            (Some(false), true) => "left",
            (Some(true), false) => "rejoined",
            (None, false) => "joined",
            _ => continue,
        };
        events.push((TimeSeriesScope::Cluster, String::new(), format!("broker {id} {action}")));
    }
    for change in member_changes(before, now) {
        let action = if change.joined { "joined" } else { "left" };
        let text = format!("member {:?} {action}", change.client_id);
        events.push((TimeSeriesScope::Group(change.group), change.client_id, text));
    }
    for change in now.consumer_groups.changes_since(&before.consumer_groups) {
        let (id, Some(entry)) = (change.key, change.after) else { continue };
        let was_paused = change.before.is_some_and(|previous| previous.group.paused);
        if was_paused != entry.group.paused {
            let action = if entry.group.paused { "paused" } else { "resumed" };
            events.push((
                TimeSeriesScope::Group(id.0.clone()),
                String::new(),
                format!("the group was {action}"),
            ));
        }
    }
    events
}
