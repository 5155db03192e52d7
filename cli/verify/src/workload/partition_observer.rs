//! The observer: a worker that queries partition offsets and leaders.

use std::sync::Arc;

use client::{Client, ClientError, Consumer, ConsumerConfig};
use tokio_util::sync::CancellationToken;
use wire::pb;

use super::common_worker_state::{CommonWorkerState, STOPPED, WorkloadPartition};
use super::reader::sleep_or_stop;
use super::spec::ObserverSpec;
use crate::history::{
    CallId, ListOffsetsCall, ListOffsetsResponse, MetadataCall, MetadataResponse, ObservedTopicMetadata, Op,
    PartitionLeader, Response, StartOrEndOffset,
};

pub(super) struct OffsetAndLeaderObserver {
    worker: CommonWorkerState,
    spec: ObserverSpec,
}

impl OffsetAndLeaderObserver {
    pub(super) fn new(worker: CommonWorkerState, spec: ObserverSpec) -> Self {
        Self { worker, spec }
    }

    pub(super) async fn run(mut self, stop: CancellationToken) {
        let clients = Client::start(self.worker.config.clone())
            .and_then(|client| Ok((client.consumer(ConsumerConfig::default())?, client)));
        let (consumer, client) = match clients {
            Ok(clients) => clients,
            Err(error) => {
                return tracing::error!(worker = self.worker.number, %error, "failed to create client");
            }
        };
        while !stop.is_cancelled() {
            let partitions = Arc::clone(&self.worker.partitions);
            let Some(partition) = self.worker.rng.choose(&partitions) else { return };
            match self.worker.rng.below(10) {
                0..5 => self.query_offset(&consumer, partition, StartOrEndOffset::End, &stop).await,
                5..7 => self.query_offset(&consumer, partition, StartOrEndOffset::Start, &stop).await,
                _ => self.query_metadata(&client, &stop).await,
            }
            sleep_or_stop(self.spec.interval, &stop).await;
        }
    }

    async fn query_offset(
        &self,
        consumer: &Consumer,
        partition: &WorkloadPartition,
        kind: StartOrEndOffset,
        stop: &CancellationToken,
    ) {
        let requested = [partition.to_topic_partition()];
        // The SDK uses a read index for the end offset, but only asks the leader for the start offset.
        let linearizable = kind == StartOrEndOffset::End;
        let (topic, part) = (Arc::clone(&partition.topic), partition.part);
        let op = Op::ListOffsets(ListOffsetsCall { topic, part, kind, linearizable });
        let call = self.worker.begin_call(op);
        let request = async {
            let offsets = match kind {
                StartOrEndOffset::End => consumer.end_offsets(&requested).await?,
                StartOrEndOffset::Start => consumer.beginning_offsets(&requested).await?,
            };
            Ok(offsets.into_values().next())
        };
        let response = self.await_response(stop, call, request).await;
        if let Some(off) = response.flatten() {
            self.record_success(call, Response::ListOffsets(ListOffsetsResponse { off }));
        }
    }

    /// Queries a random broker for its metadata.
    async fn query_metadata(&mut self, client: &Client, stop: &CancellationToken) {
        let brokers = client.brokers();
        let broker = self.worker.rng.choose(&brokers);
        let op = Op::Metadata(MetadataCall { broker: broker.map_or(0, |broker| broker.id) });
        let call = self.worker.begin_call(op);
        let topics = self.worker.topics().iter().map(ToString::to_string).collect();
        let request = async {
            match broker {
                Some(broker) => {
                    client.pinned(&*broker.address).metadata(pb::GetMetadataRequest { topics }).await
                }
                None => client.admin().metadata(topics).await,
            }
        };
        if let Some(response) = self.await_response(stop, call, request).await {
            let topics = response
                .topics
                .into_iter()
                .filter(|topic| topic.error.is_none())
                .map(to_topic_view)
                .collect();
            self.record_success(call, Response::Metadata(MetadataResponse { topics }));
        }
    }

    /// Awaits `request` and returns its response. If it fails or `stop` is cancelled, records the failure and
    /// returns `None`.
    async fn await_response<T>(
        &self,
        stop: &CancellationToken,
        call: CallId,
        request: impl Future<Output = Result<T, ClientError>>,
    ) -> Option<T> {
        let response = tokio::select! {
            biased;
            () = stop.cancelled() => {
                self.worker.recorder.fail(call, STOPPED);
                return None;
            }
            response = request => response,
        };
        response.inspect_err(|error| self.worker.record_error(call, error)).ok()
    }

    fn record_success(&self, call: CallId, response: Response) {
        self.worker.recorder.ok(call, response);
        self.worker.update_progress(|worker| worker.successes += 1);
    }
}

/// Converts topic metadata to its history form. Partitions are sorted by number and truncated at the first
/// missing one.
fn to_topic_view(topic: pb::TopicInfo) -> ObservedTopicMetadata {
    let mut partitions = topic.partitions;
    partitions.sort_by_key(|partition| partition.partition);
    let contiguous =
        partitions.iter().zip(0_u32..).take_while(|(partition, index)| partition.partition == *index);
    let leader = |(partition, _): (&pb::PartitionInfo, u32)| PartitionLeader {
        leader: partition.leader,
        epoch: partition.leader_epoch,
    };
    ObservedTopicMetadata {
        topic: topic.name.into(),
        id: topic.topic_id,
        parts: contiguous.map(leader).collect(),
    }
}
