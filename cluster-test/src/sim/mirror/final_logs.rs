//! Reads the replicas of both clusters at the end of a run.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, ensure};
use client::{Client, ClientError};
use verify::history::{FinalReadCall, FinalReadRecord, FinalReadResponse, HistoryRecorder, Op, Response};
use verify::workload::decode_value;
use wire::pb;

use super::plan::BROKERS;
use super::write_ledger::RecordContent;
use crate::sim::sim_cluster::SimCluster;

/// The worker number under which final reads are recorded.
const FINAL_READ_WORKER: u32 = 1_001;
/// Separates the name of a diverged topic from its suffix.
pub(super) const DIVERGED_SEPARATOR: &str = ".diverged-";

/// The committed records of one replica.
#[derive(Debug, Clone)]
pub(super) struct FinalLog {
    pub(super) cluster: SimCluster,
    pub(super) broker: u32,
    pub(super) topic: String,
    pub(super) partition: u32,
    pub(super) start: u64,
    pub(super) end: u64,
    pub(super) records: BTreeMap<u64, RecordContent>,
}

impl FinalLog {
    /// Reads the replica from its log start offset to `self.end`. Fails if the replica has not reached that offset.
    pub(super) async fn read(mut self, client: &Client) -> Result<Self> {
        let broker = client.pinned(&*self.cluster.grpc_address(self.broker));
        let at = Some(pb::partition_offset_query::At::Earliest(true));
        let query = pb::PartitionOffsetQuery { topic: self.topic.clone(), partition: self.partition, at };
        let request = pb::ListOffsetsRequest { partitions: vec![query], linearizable: false };
        let listed = broker.list_offsets(request).await?.partitions.pop().context("empty response")?;
        listed.error.map_or(Ok(()), |error| Err(ClientError::Failed(error.into())))?;
        self.start = listed.offset;
        let mut offset = self.start;
        while offset < self.end {
            let (topic, partition) = (self.topic.clone(), self.partition);
            let partitions = vec![pb::PartitionFetch { topic, partition, offset, ..Default::default() }];
            let request = pb::FetchRequest { partitions, plain: true, gaps: true, ..Default::default() };
            let page = broker.fetch(request).await?.partitions.pop().context("empty response")?;
            page.error.map_or(Ok(()), |error| Err(ClientError::Failed(error.into())))?;
            for stored in page.records.into_iter().filter(|stored| stored.offset < self.end) {
                let record = stored.record.unwrap_or_default();
                let key = record.key.and_then(|key| key.first().copied());
                let value = record.value.map(|value| decode_value(Some(&value[..])));
                self.records.insert(stored.offset, RecordContent { key, value });
            }
            let next = page.next_offset.unwrap_or(offset);
            ensure!(next > offset, "{self} ends at offset {offset} instead of {}", self.end);
            offset = next;
        }
        Ok(self)
    }

    /// Returns the name that the topic had before a failback renamed it.
    pub(super) fn original_topic(&self) -> &str {
        self.topic.split(DIVERGED_SEPARATOR).next().unwrap_or_default()
    }

    pub(super) fn is_diverged(&self) -> bool {
        self.topic.contains(DIVERGED_SEPARATOR)
    }

    /// Adds the log to a history, in which both clusters count as replicas of one partition.
    pub(super) fn record(&self, recorder: &HistoryRecorder) {
        let replica = self.broker + if self.cluster == SimCluster::Standby { BROKERS } else { 0 };
        let read = FinalReadCall { topic: self.topic.as_str().into(), part: self.partition, replica };
        let call = recorder.invoke(FINAL_READ_WORKER, Op::FinalRead(read));
        // Leader epochs and checksums differ between the clusters, so they are recorded as unknown.
        let recs = self.records.iter().map(|(offset, content)| FinalReadRecord {
            off: *offset,
            val: content.value.unwrap_or(verify::history::FOREIGN),
            epoch: 0,
            sum: 0,
        });
        let response = FinalReadResponse { start: self.start, hw: self.end, recs: recs.collect() };
        recorder.ok(call, Response::FinalRead(response));
    }
}

impl std::fmt::Display for FinalLog {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{} on {}", self.topic, self.partition, self.cluster.host_name(self.broker))
    }
}
