//! Samples this broker's throughput and aggregates the samples of all brokers.

use std::collections::BTreeMap;
use std::time::Duration;

use engine::metadata::image::BrokerState;
use engine::partition::Isolation;
use engine::runtime::Tasks;
use futures::future::{BoxFuture, join_all};
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::ids::{BrokerId, RaftGroupId};

use crate::access::rights::CLUSTER;
use crate::cluster::traffic::{
    EVERY_MS, KEPT, SMOOTHED, TopicTraffic, Totals, Traffic, TrafficSample, busiest, merged,
};
use crate::{Api, Operation, RequestContext};

/// Records and bytes appended to each partition since the previous sample.
type Came = BTreeMap<RaftGroupId, (u64, u64)>;

impl Api {
    /// Spawns the task that samples this broker's throughput until `tasks` shuts down.
    pub fn watch_traffic(&self, tasks: &Tasks) {
        let (api, stop) = (self.clone(), tasks.token());
        tasks.spawn("traffic", 0, async move {
            loop {
                // All brokers sample at the same instants, so that their samples can be summed.
                let left = EVERY_MS - api.now_ms().rem_euclid(EVERY_MS);
                let pause = Duration::from_millis(left.unsigned_abs());
                tokio::select! {
                    () = stop.cancelled() => return,
                    () = tokio::time::sleep(pause) => api.look_at_traffic(),
                }
            }
        });
    }

    /// What went through all brokers that answer.
    ///
    /// # Errors
    /// Only the errors common to all requests.
    pub fn traffic(&self, context: &RequestContext) -> BoxFuture<'_, Result<Traffic, ApiError>> {
        let deadline = context.deadline;
        self.serve(self.admit(context, Operation::ClusterTraffic, &[CLUSTER]), async move {
            Ok(merged(self.ask_all_for_traffic(deadline).await))
        })
    }

    async fn ask_all_for_traffic(&self, deadline: Instant) -> Vec<Traffic> {
        let image = self.parts().metadata.image();
        let alive = image.brokers.values().filter(|broker| broker.state() != BrokerState::Fenced);
        let others: Vec<BrokerId> = alive.map(|broker| broker.id).filter(|id| *id != self.me).collect();
        let asked = others.into_iter().map(|broker| self.ask_traffic(broker, deadline));
        let answered = join_all(asked).await.into_iter().flatten();
        answered.chain([self.traffic_here()]).collect()
    }

    /// Returns this broker's recent throughput.
    pub(crate) fn traffic_here(&self) -> Traffic {
        let seen = self.0.traffic.seen();
        Traffic { history: seen.history.iter().copied().collect(), topics: seen.topics.clone() }
    }

    fn look_at_traffic(&self) {
        let metrics = self.metrics();
        let counters = [
            &metrics.messages_stored,
            &metrics.stored_bytes,
            &metrics.messages_fetched,
            &metrics.fetched_bytes,
        ];
        let totals = Totals(counters.map(prometheus_client::metrics::counter::Counter::get));
        let connections = u64::try_from(metrics.active_connections.get()).unwrap_or(0);
        // Round to the nearest of the sampling instants that all brokers share.
        let time_ms = (self.now_ms() + EVERY_MS / 2).div_euclid(EVERY_MS) * EVERY_MS;
        let before = self.0.traffic.seen().ends.clone();
        let (ends, came, topics) = self.look_at_topics(&before);
        let mut seen = self.0.traffic.seen();
        let smoothed = |(group, (records, bytes)): (RaftGroupId, (u64, u64))| {
            let before = seen.rates.get(&group).copied().unwrap_or_default();
            let smooth = |before: u64, now: u64| (before * (SMOOTHED - 1) + now) / SMOOTHED;
            let bytes = bytes.saturating_mul(1_000) / EVERY_MS.unsigned_abs();
            let records = records.saturating_mul(60_000) / EVERY_MS.unsigned_abs();
            (group, (smooth(before.0, bytes), smooth(before.1, records)))
        };
        seen.rates = came.into_iter().map(smoothed).collect();
        let counts @ [records_in, bytes_in, records_out, bytes_out] = totals.since(seen.totals);
        seen.history.push_back(TrafficSample {
            time_ms,
            records_in,
            bytes_in,
            records_out,
            bytes_out,
            connections,
        });
        if seen.history.len() > KEPT {
            seen.history.pop_front();
        }
        (seen.totals, seen.ends, seen.topics) = (totals, ends.clone(), busiest(topics.clone()));
        drop(seen);
        self.note_hour(time_ms, counts, &topics, (&before, &ends));
    }

    fn look_at_topics(
        &self,
        before: &BTreeMap<RaftGroupId, u64>,
    ) -> (BTreeMap<RaftGroupId, u64>, Came, Vec<TopicTraffic>) {
        let image = self.parts().metadata.image();
        let earlier = self.0.hour.kept().before.clone();
        // If another broker led the partition at the previous sample, the number of new records is unknown.
        // If the partition did not exist yet, all of its records are new.
        let is_born = |group| earlier.as_ref().is_some_and(|earlier| earlier.group(group).is_none());
        let (mut ends, mut came, mut topics) = (BTreeMap::new(), BTreeMap::new(), Vec::new());
        for topic in image.live_topics() {
            let mut counts = TopicTraffic { name: topic.name.clone(), ..Default::default() };
            let mut is_led = false;
            for partition in topic.partitions.iter().filter(|one| one.leader_broker() == Some(self.me)) {
                let Some(replica) = self.parts().partitions.get(topic.id, partition.index) else { continue };
                // Records behind an open transaction have been written, and count as lag.
                let (end, size) =
                    (replica.readable_end(Isolation::Uncommitted).0, replica.status().size_bytes);
                let known =
                    before.get(&partition.group).copied().or_else(|| is_born(partition.group).then_some(0));
                let records = known.map_or(0, |known| end.saturating_sub(known));
                let stored = end.saturating_sub(replica.log_start().0).max(1);
                counts.records_in += records;
                let bytes = records.saturating_mul(size / stored);
                came.insert(partition.group, (records, bytes));
                counts.bytes_in += bytes;
                counts.size_bytes += size;
                ends.insert(partition.group, end);
                is_led = true;
            }
            if is_led {
                topics.push(counts);
            }
        }
        (ends, came, topics)
    }
}
