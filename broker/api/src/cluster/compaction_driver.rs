//! Drives log compaction: each partition leader starts compaction rounds and polls the other replicas for
//! their progress.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use engine::metadata::image::{MetadataImage, Partition, Topic};
use engine::metadata::topic::cleanup_policy::AutomaticCompactionTiming;
use engine::partition::{CompactionBounds, Replica};
use engine::runtime::{TaskInterval, TaskScope};
use futures::future::{BoxFuture, join_all};
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{BrokerId, Offset, PartitionIndex, RaftGroupId};

use crate::routing::replica_lookup;
use crate::{Api, DescribePartitionsRequest, Operation, RequestContext, count};

/// How often a leader checks whether its partitions need a compaction round.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// How long a leader waits for the other replicas to report their compaction progress.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(2);

/// For each partition, the last round that all replicas have completed and whose completion was announced to
/// them.
type AnnouncedCompactionRounds = BTreeMap<RaftGroupId, CompactionBounds>;

impl Api {
    /// Spawns the task that compacts the partitions of compacted topics while this broker leads them.
    pub fn spawn_compaction_driver(&self, tasks: &TaskScope) {
        let state = (self.clone(), AnnouncedCompactionRounds::new());
        tasks.every("driving compaction", TaskInterval::new(CHECK_INTERVAL), state, |(api, announced)| {
            Box::pin(async move {
                let image = api.access.deps().metadata.image();
                for topic in image.live_topics().filter(|topic| topic.is_compacted()) {
                    api.drive_compaction(topic, announced).await;
                }
                // Failures are recorded for each partition.
                Ok(())
            })
        });
    }

    async fn drive_compaction(&self, topic: &Topic, announced: &mut AnnouncedCompactionRounds) {
        let led = self.locally_led_partitions(topic);
        let config = &self.access.deps().config.topics;
        let mut timing = AutomaticCompactionTiming::new(
            &topic.overridden,
            &topic.attributes.labels,
            config.min_compaction_lag_ms,
        );
        if config.ignore_segment_ms {
            timing.active_segment_lag_ms = 0;
        }
        let mut completed = Vec::new();
        for (partition, replica) in &led {
            let result = replica.request_compaction(false, timing).await;
            self.access.task_failures().record("starting compaction", partition.group, &result);
            match result {
                Ok(true) => continue,
                Err(error) => {
                    tracing::debug!(partition = %replica.name(), %error, "failed to start compaction round")
                }
                Ok(false) => {}
            }
            let state = replica.compaction_status().state;
            let is_announced = announced.get(&partition.group) == Some(&state.target);
            if state.completed == state.target && state.completed.end > Offset(0) && !is_announced {
                completed.push((*partition, replica, state.target));
            }
        }
        if completed.is_empty() {
            return;
        }
        let request = DescribePartitionsRequest {
            topic: Some(topic.name.clone()),
            partitions: completed.iter().map(|(partition, ..)| partition.index).collect(),
            local_only: false,
        };
        let targets = completed.iter().map(|(partition, ..)| (topic, *partition)).collect();
        let replicas = self.collect_replicas(&targets, &request, Instant::now() + PROGRESS_TIMEOUT).await;
        for (partition, replica, bounds) in completed {
            let partition_replicas =
                replicas.iter().filter(|described| described.topic_partition.partition == partition.index);
            let min_compacted = partition_replicas
                .map(|described| if described.broker_responded { described.compacted_to } else { Offset(0) })
                .min();
            if min_compacted >= Some(bounds.end) && replica.mark_compacted_by_all(bounds.end).await.is_ok() {
                announced.insert(partition.group, bounds);
            }
        }
    }

    fn locally_led_partitions<'a>(&self, topic: &'a Topic) -> Vec<(&'a Partition, Arc<Replica>)> {
        let led = topic.partitions.iter().filter_map(|partition| {
            let replica = self.access.deps().partitions.get(topic.id, partition.index)?;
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
        name: String,
        partitions: Vec<PartitionIndex>,
    ) -> BoxFuture<'_, Result<u32, ApiError>> {
        let deadline = context.deadline;
        self.access.run_admitted(self.access.admit(context, Operation::CompactTopic, &[&name]), async move {
            let image = self.access.deps().metadata.image();
            let topic = self.routing.topic(&image, &name)?;
            if !topic.is_compacted() {
                return Err(ApiError::new(
                    ErrorCode::InvalidConfig,
                    format!("topic {name:?} is not compacted"),
                )
                .reason("the topic's cleanup policy deletes old records by age and size")
                .hint("set the topic's cleanup_policy to compact first"));
            }
            let mut by_leader: BTreeMap<BrokerId, Vec<PartitionIndex>> = BTreeMap::new();
            partitions.iter().try_for_each(|index| replica_lookup::partition(topic, *index).map(drop))?;
            let is_selected = |index| partitions.is_empty() || partitions.contains(&index);
            for partition in topic.partitions.iter().filter(|partition| is_selected(partition.index)) {
                let leader =
                    self.routing.leader_of(partition).ok_or_else(|| no_leader(&name, partition.index))?;
                by_leader.entry(leader).or_default().push(partition.index);
            }
            let requests = by_leader.into_iter().map(|(broker, partitions)| {
                let name = name.as_str();
                async move {
                    match broker == self.access.broker_id {
                        true => self.compact_local(name, &partitions).await,
                        false => self.request_compaction(broker, name, partitions, deadline).await,
                    }
                }
            });
            join_all(requests).await.into_iter().sum()
        })
    }

    /// Like [`Api::compact_topic`], for partitions that this broker leads.
    pub(crate) async fn compact_local(
        &self,
        name: &str,
        partitions: &[PartitionIndex],
    ) -> Result<u32, ApiError> {
        let image: Arc<MetadataImage> = self.access.deps().metadata.image();
        let mut started = 0;
        for index in partitions {
            started += usize::from(
                self.routing
                    .replica(&image, self.routing.topic(&image, name)?, *index)?
                    .request_compaction(true, AutomaticCompactionTiming::default())
                    .await?,
            );
        }
        Ok(count(started))
    }
}

fn no_leader(topic: &str, partition: PartitionIndex) -> ApiError {
    ApiError::new(ErrorCode::NoLeader, format!("{topic}/{partition} currently has no leader"))
        .retry_after_ms(500)
}
