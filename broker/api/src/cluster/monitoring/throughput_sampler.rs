//! Samples this broker's throughput and aggregates the samples of all brokers.

use std::collections::BTreeMap;
use std::time::Duration;

use engine::metadata::image::BrokerState;
use engine::metadata::image::MetadataImage;
use engine::partition::{Isolation, Replica};
use engine::runtime::TaskScope;
use futures::future::{BoxFuture, join_all};
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::ids::{BrokerId, Offset, RaftGroupId};
use wire::limits::OFFSET_GAP_MIN;

use crate::access::auth::authorize::CLUSTER_RESOURCE;
use crate::cluster::monitoring::throughput_history::{
    MAX_SAMPLES, PartitionRate, RecentThroughput, SAMPLE_INTERVAL_MS, TopicTraffic, TrafficSample,
    TrafficTotals, busiest_topics, merge_traffic,
};
use crate::cluster::partition_growth::growth_policy;
use crate::{Api, Operation, RequestContext};

/// Records and bytes appended since the previous sample, to each partition for which they are known.
type AppendedByPartition = BTreeMap<RaftGroupId, (u64, u64)>;

impl Api {
    /// Spawns the tasks that sample this broker's throughput and add partitions to topics under sustained load,
    /// until `tasks` shuts down.
    pub fn spawn_traffic_sampler(&self, tasks: &TaskScope) {
        let (api, stop) = (self.clone(), tasks.token());
        tasks.spawn("partition-growth", async move {
            stop.run_until_cancelled(Box::pin(api.grow_partitions())).await;
        });
        let (api, stop) = (self.clone(), tasks.token());
        tasks.spawn("traffic", async move {
            loop {
                // All brokers sample at the same instants, so that their samples can be summed.
                let remaining_ms = SAMPLE_INTERVAL_MS - api.access.now_ms().rem_euclid(SAMPLE_INTERVAL_MS);
                let delay = Duration::from_millis(remaining_ms.unsigned_abs());
                tokio::select! {
                    () = stop.cancelled() => return,
                    () = tokio::time::sleep(delay) => api.sample_traffic(),
                }
            }
        });
    }

    /// What went through all brokers that answer.
    ///
    /// # Errors
    /// Only the errors common to all requests.
    pub fn traffic(&self, context: &RequestContext) -> BoxFuture<'_, Result<RecentThroughput, ApiError>> {
        let deadline = context.deadline;
        self.access.run_admitted(
            self.access.admit(context, Operation::ClusterTraffic, &[CLUSTER_RESOURCE]),
            async move { Ok(merge_traffic(self.collect_traffic(deadline).await)) },
        )
    }

    pub(crate) async fn collect_traffic(&self, deadline: Instant) -> Vec<RecentThroughput> {
        let image = self.access.deps().metadata.image();
        let alive = image.brokers.values().filter(|broker| broker.state() != BrokerState::Fenced);
        let others: Vec<BrokerId> =
            alive.map(|broker| broker.id).filter(|id| *id != self.access.broker_id).collect();
        let requests = others.into_iter().map(|broker| self.request_traffic(broker, deadline));
        let remote = join_all(requests).await.into_iter().flatten();
        remote.chain([self.local_traffic()]).collect()
    }

    /// Returns this broker's recent throughput.
    pub(crate) fn local_traffic(&self) -> RecentThroughput {
        let state = self.0.traffic.lock();
        RecentThroughput { history: state.history.iter().copied().collect(), topics: state.topics.clone() }
    }

    fn sample_traffic(&self) {
        let metrics = self.access.metrics();
        let counters = [
            &metrics.messages_stored,
            &metrics.stored_bytes,
            &metrics.messages_fetched,
            &metrics.fetched_bytes,
        ];
        let totals = TrafficTotals(counters.map(prometheus_client::metrics::counter::Counter::get));
        let connections = u64::try_from(metrics.active_connections.get()).unwrap_or(0);
        // Round to the nearest of the sampling instants that all brokers share.
        let time_ms = (self.access.now_ms() + SAMPLE_INTERVAL_MS / 2).div_euclid(SAMPLE_INTERVAL_MS)
            * SAMPLE_INTERVAL_MS;
        let previous_ends = self.0.traffic.lock().end_offsets.clone();
        let (ends, appended, topics) = self.sample_topics(&previous_ends);
        let reported = self.topics_to_report(&topics);
        let mut state = self.0.traffic.lock();
        let update_rate = |(group, (records, bytes))| {
            let previous = if previous_ends.contains_key(&group) {
                state.rates.get(&group).copied().unwrap_or_default()
            } else {
                PartitionRate::NEW_PARTITION
            };
            (group, previous.with_interval(records, bytes))
        };
        state.rates = appended.into_iter().map(update_rate).collect();
        let counts @ [records_in, bytes_in, records_out, bytes_out] = totals.since(state.totals);
        state.history.push_back(TrafficSample {
            time_ms,
            records_in,
            bytes_in,
            records_out,
            bytes_out,
            connections,
        });
        if state.history.len() > MAX_SAMPLES {
            state.history.pop_front();
        }
        (state.totals, state.end_offsets, state.topics) = (totals, ends.clone(), reported);
        drop(state);
        self.record_time_series_sample(time_ms, counts, &topics, &previous_ends, &ends);
    }

    /// Returns the busiest topics, followed by the other topics whose throughput decides whether they grow.
    fn topics_to_report(&self, topics: &[TopicTraffic]) -> Vec<TopicTraffic> {
        let image = self.access.deps().metadata.image();
        let busiest = busiest_topics(topics.to_vec());
        let growing = topics.iter().filter(|counts| {
            counts.bytes_in > 0
                && image.topic(&counts.name).is_some_and(|topic| growth_policy(&image, topic).is_some())
                && !busiest.iter().any(|busy| busy.name == counts.name)
        });
        busiest.iter().chain(growing).cloned().collect()
    }

    fn sample_topics(
        &self,
        previous_ends: &BTreeMap<RaftGroupId, u64>,
    ) -> (BTreeMap<RaftGroupId, u64>, AppendedByPartition, Vec<TopicTraffic>) {
        let image = self.access.deps().metadata.image();
        let previous_image = self.0.time_series.lock().previous_image.clone();
        // If another broker led the partition at the previous sample, the number of new records is unknown.
        // If the partition did not exist yet, all of its records are new.
        let is_new = |group| {
            previous_image.as_ref().is_some_and(|previous_image| previous_image.group(group).is_none())
        };
        let (mut ends, mut appended, mut topics) = (BTreeMap::new(), BTreeMap::new(), Vec::new());
        for topic in image.live_topics() {
            let mut counts = TopicTraffic { name: topic.name.clone(), ..Default::default() };
            let mut is_led = false;
            for partition in topic
                .partitions
                .iter()
                .filter(|candidate| candidate.leader_broker() == Some(self.access.broker_id))
            {
                let Some(replica) = self.access.deps().partitions.get(topic.id, partition.index) else {
                    continue;
                };
                // Records behind an open transaction have been written, and count as lag.
                let (end, size) = (replica.readable_end(Isolation::Uncommitted).0, replica.size_bytes());
                let previous_end = previous_ends
                    .get(&partition.group)
                    .copied()
                    .or_else(|| is_new(partition.group).then_some(0));
                let records = count_appended(&image, &replica, previous_end, end);
                counts.records_in += records;
                let written = Offset(previous_end.unwrap_or(end))..Offset(end);
                let bytes = if records == 0 { 0 } else { replica.estimate_bytes(written) };
                if previous_end.is_some() {
                    appended.insert(partition.group, (records, bytes));
                }
                counts.bytes_in += bytes;
                counts.size_bytes += size;
                ends.insert(partition.group, end);
                is_led = true;
            }
            if is_led {
                topics.push(counts);
            }
        }
        (ends, appended, topics)
    }
}

/// Returns the number of records that a partition has received since the previous sample, or 0 if that is unknown.
pub(super) fn count_appended(
    image: &MetadataImage,
    replica: &Replica,
    previous_end: Option<u64>,
    end: u64,
) -> u64 {
    let offsets = Offset(previous_end.unwrap_or(end))..Offset(end);
    let records = image.offset_gaps(replica.topic_partition()).count_records(offsets.clone());
    // A gap reaches the log before the metadata lists it.
    if records >= OFFSET_GAP_MIN && records > replica.estimate_bytes(offsets) { 0 } else { records }
}
