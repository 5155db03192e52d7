//! Drives log compaction: each partition leader starts compaction rounds and polls the other replicas for
//! their progress.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use engine::metadata::image::{MetadataImage, Partition, Topic};
use engine::metadata::topic_config::kafka::max_compaction_lag_ms;
use engine::partition::{Bounds, Replica};
use engine::runtime::Tasks;
use futures::future::{BoxFuture, join_all};
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{BrokerId, Offset, PartitionIndex, RaftGroupId};

use crate::routes::route;
use crate::{Api, DescribePartitionsRequest, Operation, RequestContext, count};

/// How often a leader checks whether its partitions need a compaction round.
const LOOK_EVERY: Duration = Duration::from_secs(2);
/// How long a leader waits for the other replicas to report their compaction progress.
const ANSWER_WITHIN: Duration = Duration::from_secs(2);

/// For each partition, the last round that all replicas have completed and whose completion was announced to
/// them.
type Told = BTreeMap<RaftGroupId, Bounds>;

impl Api {
    /// Spawns the task that compacts the partitions of compacted topics while this broker leads them.
    pub fn serve_compaction(&self, tasks: &Tasks) {
        let (api, stop) = (self.clone(), tasks.token());
        tasks.spawn("compaction", 0, async move {
            let mut told = Told::new();
            loop {
                tokio::select! {
                    biased;
                    () = stop.cancelled() => return,
                    () = tokio::time::sleep(LOOK_EVERY) => {}
                }
                let image = api.parts().metadata.image();
                for topic in image.live_topics().filter(|topic| topic.is_compacted()) {
                    api.keep_compacted(topic, &mut told).await;
                }
            }
        });
    }

    async fn keep_compacted(&self, topic: &Topic, told: &mut Told) {
        let led = self.led_here(topic);
        let max_lag_ms = max_compaction_lag_ms(&topic.marks.labels);
        let mut ended = Vec::new();
        for (partition, replica) in &led {
            match replica.compact(false, max_lag_ms).await {
                Ok(true) => continue,
                Err(error) => {
                    tracing::debug!(partition = %replica.name(), %error, "failed to start compaction round")
                }
                Ok(false) => {}
            }
            let state = replica.compaction().state;
            let is_told = told.get(&partition.group) == Some(&state.wanted);
            if state.done == state.wanted && state.done.upto > Offset(0) && !is_told {
                ended.push((*partition, replica, state.wanted));
            }
        }
        if ended.is_empty() {
            return;
        }
        let request = DescribePartitionsRequest {
            topic: Some(topic.name.clone()),
            partitions: ended.iter().map(|(partition, ..)| partition.index).collect(),
            local_only: false,
        };
        let asked = ended.iter().map(|(partition, ..)| (topic, *partition)).collect();
        let replicas = self.ask_all(&asked, &request, Instant::now() + ANSWER_WITHIN).await;
        for (partition, replica, wanted) in ended {
            let of_it = replicas.iter().filter(|one| one.of.partition == partition.index);
            let done = of_it.map(|one| if one.answers { one.compacted_to } else { Offset(0) }).min();
            if done >= Some(wanted.upto) && replica.compacted_everywhere(wanted.upto).await.is_ok() {
                told.insert(partition.group, wanted);
            }
        }
    }

    fn led_here<'a>(&self, topic: &'a Topic) -> Vec<(&'a Partition, Arc<Replica>)> {
        let led = topic.partitions.iter().filter_map(|partition| {
            let replica = self.parts().partitions.get(topic.id, partition.index)?;
            replica.is_leader().then_some((&**partition, replica))
        });
        led.collect()
    }

    /// Starts compacting the given partitions of a topic (all of them if the list is empty) immediately,
    /// regardless of the dirty ratio. Returns the number of partitions in which a round was started.
    ///
    /// # Errors
    /// `UnknownTopic` or `UnknownPartition`; `InvalidConfig` if the topic is not compacted; or the error that
    /// prevented a partition from starting a round.
    pub fn compact_topic(
        &self,
        context: &RequestContext,
        (name, partitions): (String, Vec<PartitionIndex>),
    ) -> BoxFuture<'_, Result<u32, ApiError>> {
        let deadline = context.deadline;
        self.serve(self.admit(context, Operation::CompactTopic, &[&name]), async move {
            let image = self.parts().metadata.image();
            let topic = self.topic(&image, &name)?;
            if !topic.is_compacted() {
                return Err(ApiError::new(
                    ErrorCode::InvalidConfig,
                    format!("topic {name:?} is not compacted"),
                )
                .reason("its cleanup policy deletes old records by age and size")
                .hint("set the topic's cleanup_policy to compact first"));
            }
            let mut of_brokers: BTreeMap<BrokerId, Vec<PartitionIndex>> = BTreeMap::new();
            partitions.iter().try_for_each(|index| route::partition(topic, *index).map(drop))?;
            let is_meant = |index| partitions.is_empty() || partitions.contains(&index);
            for partition in topic.partitions.iter().filter(|partition| is_meant(partition.index)) {
                let leader = self.leader_of(partition).ok_or_else(|| no_leader(&name, partition.index))?;
                of_brokers.entry(leader).or_default().push(partition.index);
            }
            let asked = of_brokers.into_iter().map(|(broker, partitions)| {
                let name = name.as_str();
                async move {
                    match broker == self.me {
                        true => self.compact_here(name, &partitions).await,
                        false => self.ask_compact(broker, name, partitions, deadline).await,
                    }
                }
            });
            join_all(asked).await.into_iter().sum()
        })
    }

    /// Like [`Api::compact_topic`], for partitions that this broker leads.
    pub(crate) async fn compact_here(
        &self,
        name: &str,
        partitions: &[PartitionIndex],
    ) -> Result<u32, ApiError> {
        let image: Arc<MetadataImage> = self.parts().metadata.image();
        let mut begun = 0;
        for index in partitions {
            begun += usize::from(
                self.replica(&image, self.topic(&image, name)?, *index)?.compact(true, None).await?,
            );
        }
        Ok(count(begun))
    }
}

fn no_leader(topic: &str, partition: PartitionIndex) -> ApiError {
    ApiError::new(ErrorCode::NoLeader, format!("{topic}/{partition} currently has no leader"))
        .retry_after_ms(500)
}
