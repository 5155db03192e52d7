//! Records samples and events in the one-hour time series, and aggregates the series of all brokers.

use std::collections::BTreeMap;
use std::sync::Arc;

use engine::metadata::image::{BrokerState, MetadataImage};
use futures::future::{BoxFuture, join_all};
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::ids::{BrokerId, RaftGroupId};

use crate::access::rights::CLUSTER;
use crate::cluster::hour::{Event, HourOf, STEP_MS, Series, sum};
use crate::cluster::traffic::TopicTraffic;
use crate::groups::{commits, member_changes};
use crate::{Api, Operation, RequestContext};

/// The time series and events of the cluster, a topic or a group during the last hour.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LastHour {
    /// Duration of one step, in milliseconds.
    pub step_ms: u64,
    /// When the newest complete step ended, as Unix time in milliseconds.
    pub time_ms: i64,
    /// The series. All of them end with the step that ends at `time_ms`.
    pub series: Vec<Series>,
    /// The events, oldest first.
    pub events: Vec<Event>,
}

impl Api {
    /// Counts of the last hour.
    ///
    /// # Errors
    /// Only the errors common to all requests.
    pub fn last_hour(
        &self,
        context: &RequestContext,
        of: HourOf,
    ) -> BoxFuture<'_, Result<LastHour, ApiError>> {
        let context = context.clone();
        self.serve(self.admit(&context, Operation::LastHour, &[]), async move {
            match &of {
                HourOf::Cluster => self.may(&context, Operation::ClusterTraffic, CLUSTER)?,
                HourOf::Topic(name) => self.may(&context, Operation::DescribeTopics, name)?,
                HourOf::Group(name) => self.may(&context, Operation::DescribeGroups, name)?,
            }
            // Read before the brokers are queried: a step that closes in the meantime may lack samples.
            let now_ms = self.now_ms();
            let series = sum(self.ask_hours(&of, context.deadline).await);
            let series: Vec<Series> = series.into_iter().map(|one| one.without_open_steps(now_ms)).collect();
            let last = series.first().and_then(|series| i64::try_from(series.last).ok());
            let time_ms = last.map_or(now_ms, |last| last.saturating_mul(STEP_MS));
            Ok(LastHour { step_ms: STEP_MS.unsigned_abs(), time_ms, series, events: self.0.hour.events(&of) })
        })
    }

    /// Collects the series of `scope` from this broker and from every other broker that responds.
    pub(super) async fn ask_hours(&self, of: &HourOf, deadline: Instant) -> Vec<Series> {
        let image = self.parts().metadata.image();
        let alive = image
            .brokers
            .values()
            .filter(|broker| broker.state() != BrokerState::Fenced && broker.id != self.me);
        let others: Vec<BrokerId> = alive.map(|broker| broker.id).collect();
        let asked = others.into_iter().map(|broker| self.ask_hour(broker, of, deadline));
        let answered = join_all(asked).await.into_iter().flatten().flatten();
        answered.chain(self.hour_here(of)).collect()
    }

    pub(crate) fn hour_here(&self, of: &HourOf) -> Vec<Series> {
        self.0.hour.series(of)
    }

    /// Records a traffic sample: the totals, the per-topic counts, and the previous and current end offsets
    /// of the partitions that this broker leads.
    pub(super) fn note_hour(
        &self,
        time_ms: i64,
        counts: [u64; 4],
        topics: &[TopicTraffic],
        (before, ends): (&BTreeMap<RaftGroupId, u64>, &BTreeMap<RaftGroupId, u64>),
    ) {
        let step = u64::try_from(time_ms.saturating_add(STEP_MS - 1) / STEP_MS).unwrap_or(0);
        let image = self.parts().metadata.image();
        let mut kept = self.0.hour.kept();
        kept.add(HourOf::Cluster, step, &counts);
        for topic in topics {
            kept.add(HourOf::Topic(topic.name.clone()), step, &[topic.records_in, topic.bytes_in]);
        }
        let Some(earlier) = kept.before.replace(image.clone()) else { return };
        for (id, entry) in image.consumer_groups.all() {
            let mut sums = [0; 3];
            for (at, next, read) in commits(&earlier, &image, (id, entry)) {
                let Some(partition) = image.partition(at.topic, at.partition) else { continue };
                let Some(end) = ends.get(&partition.group) else { continue };
                let known = before.get(&partition.group).copied();
                let known = known.or_else(|| earlier.group(partition.group).is_none().then_some(0));
                let written = known.map_or(0, |known| end.saturating_sub(known));
                // Records that retention has deleted do not count as lag.
                let replica = self.parts().partitions.get(at.topic, at.partition);
                let next = replica.map_or(next, |replica| next.max(replica.log_start().0));
                sums.iter_mut()
                    .zip([written, read, end.saturating_sub(next)])
                    .for_each(|(sum, one)| *sum += one);
            }
            kept.add(HourOf::Group(id.0.clone()), step, &sums);
        }
        for (of, client, text) in changes(&earlier, &image) {
            kept.happened(of, Event { time_ms, client, text });
        }
    }
}

/// Returns the events between two metadata images, each as scope, client id and description.
fn changes(before: &Arc<MetadataImage>, now: &Arc<MetadataImage>) -> Vec<(HourOf, String, String)> {
    let mut changes = Vec::new();
    if Arc::ptr_eq(before, now) {
        return changes;
    }
    for (id, broker) in &now.brokers {
        let fenced = before.broker(*id).map(|known| known.fenced);
        let what = match (fenced, broker.fenced) {
            (Some(false), true) => "left",
            (Some(true), false) => "rejoined",
            (None, false) => "joined",
            _ => continue,
        };
        changes.push((HourOf::Cluster, String::new(), format!("broker {id} {what}")));
    }
    for change in member_changes(before, now) {
        let what = if change.came { "joined" } else { "left" };
        let text = format!("member {:?} {what}", change.client);
        changes.push((HourOf::Group(change.group), change.client, text));
    }
    for (id, entry) in now.consumer_groups.all() {
        let was_paused = before.consumer_groups.get(id).is_some_and(|known| known.group.paused);
        if was_paused != entry.group.paused {
            let what = if entry.group.paused { "paused" } else { "resumed" };
            changes.push((HourOf::Group(id.0.clone()), String::new(), format!("the group was {what}")));
        }
    }
    changes
}
