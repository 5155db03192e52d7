//! A tiered topic with one partition, whose acknowledged records are read back from every broker by offset and by
//! timestamp. Its operations ignore the errors that faults cause, and return only violations.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use client::{ErrorCode, PinnedBroker, ProducerRecord};
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::pb;

use super::workload_client::{WorkloadClient, retry};
use crate::sim::random::pick;
use crate::sim::remote_storage::{PLAINTEXT_MARKER, RemoteLogState, SimBucket};
use crate::sim::sim_cluster::SimCluster;

/// The value of the records of aborted transactions.
pub(super) const ABORTED_VALUE: &[u8] = b"aborted";
const VALUE_BYTES: usize = 400;
/// Upper bound on the size of a batch with one record.
const MAX_BATCH_BYTES: u64 = VALUE_BYTES as u64 + 100;
/// How far cluster time may run ahead while the brokers' clocks jump.
const CLOCK_TOLERANCE: Duration = Duration::from_secs(2);

/// The records that the cluster is allowed to delete.
#[derive(Debug, Clone, Copy)]
pub(super) enum DeletionLimit {
    BelowOffset(u64),
    OlderThan(Duration),
    /// The records that are followed by at least this many bytes.
    BeyondBytes(u64),
}

#[derive(Debug, Clone, Copy)]
struct AckedRecord {
    /// Also determines the value.
    timestamp_ms: i64,
    sent_at: Instant,
}

#[derive(Debug)]
pub(super) struct RecordLedger {
    pub(super) limit: DeletionLimit,
    /// Number of records sent. Without transactions, the log cannot be longer.
    pub(super) sent: u64,
    acked: BTreeMap<u64, AckedRecord>,
}

#[derive(Debug)]
pub(super) struct TieredTopic {
    pub(super) name: &'static str,
    pub(super) id: String,
    pub(super) bucket: SimBucket,
    ledger: Mutex<RecordLedger>,
}

impl TieredTopic {
    pub(super) fn new(name: &'static str, id: String, bucket: SimBucket, limit: DeletionLimit) -> Self {
        Self { name, id, bucket, ledger: Mutex::new(RecordLedger { limit, sent: 0, acked: BTreeMap::new() }) }
    }

    pub(super) fn ledger(&self) -> MutexGuard<'_, RecordLedger> {
        self.ledger.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the partition's committed state, or `None` before its first upload.
    pub(super) fn committed_state(&self) -> Option<RemoteLogState> {
        self.bucket.state().checker.committed_state(&self.id)
    }

    pub(super) fn count(&self, name: &str) {
        self.bucket.state().checker.count(name);
    }

    pub(super) async fn partition_info(&self, client: &WorkloadClient) -> Result<pb::PartitionInfo> {
        let mut topics = client.sdk.admin().metadata(vec![self.name.to_owned()]).await?.topics;
        topics.pop().and_then(|mut topic| topic.partitions.pop()).context("the topic is unknown")
    }

    /// Writes a record. Timestamps grow, but are out of order across segments.
    pub(super) async fn write(&self, client: &WorkloadClient) -> Result<()> {
        self.ledger().sent += 1;
        let timestamp_ms = i64::try_from(self.ledger().sent * 1_000 + client.random.range(0..8_000))?;
        let acked = AckedRecord { timestamp_ms, sent_at: Instant::now() };
        let record = ProducerRecord::new(self.name, acked.value()).partition(0).timestamp_ms(timestamp_ms);
        if let Some(offset) = client.write(record).await.ok().and_then(|receipt| receipt.offset) {
            self.ledger().acked.insert(offset, acked);
        }
        Ok(())
    }

    /// Reads a random record from a random replica, by offset and by timestamp.
    pub(super) async fn read_random(&self, client: &WorkloadClient) -> Result<()> {
        let Some(state) = self.committed_state() else { return Ok(()) };
        self.ledger().check_log_start(state.log_start)?;
        let Ok(partition) = self.partition_info(client).await else { return Ok(()) };
        let broker = pin_broker(client, pick(&client.random, &partition.replicas));
        let from = client.random.range(state.log_start.saturating_sub(1)..state.local_start + 2);
        let found = self.ledger().acked.range(from..).next().map(|(offset, record)| (*offset, *record));
        let Some((offset, record)) = found else { return Ok(()) };
        let lookup = self.look_up(&broker, record.timestamp_ms);
        tokio::try_join!(biased; self.fetch(&broker, offset), lookup).map(drop)
    }

    /// Requires that every retained record can be read, and that one can be found by its timestamp.
    pub(super) async fn read_all(&self, client: &WorkloadClient) -> Result<()> {
        let (mut position, end) = (0, self.ledger().acked_end());
        loop {
            // The outer error is retried, and the inner one is a violation.
            let read_page = async || {
                let from = position.max(self.log_start());
                let broker =
                    pin_broker(client, pick(&client.random, &self.partition_info(client).await?.replicas));
                let timestamp_ms = self.ledger().acked.get(&from).map_or(1, |record| record.timestamp_ms);
                match tokio::try_join!(biased; self.fetch(&broker, from), self.look_up(&broker, timestamp_ms))
                {
                    Ok((next, true)) if next > from || from >= end => Ok(Ok(next)),
                    Ok(_) => bail!("offsets-readable: offset {from} cannot be read"),
                    Err(violation) => Ok(Err(violation)),
                }
            };
            let next = retry(read_page).await??;
            if next >= end {
                let log_start = self.log_start();
                return self.ledger().check_log_start(log_start);
            }
            position = next;
        }
    }

    pub(super) fn log_start(&self) -> u64 {
        self.committed_state().unwrap_or_default().log_start
    }

    /// Checks one fetch, and returns the offset at which a consumer would continue.
    async fn fetch(&self, broker: &PinnedBroker, offset: u64) -> Result<u64> {
        let partitions =
            vec![pb::PartitionFetch { topic: self.name.to_owned(), offset, ..Default::default() }];
        let request = pb::FetchRequest { partitions, plain: true, max_wait_ms: 200, ..Default::default() };
        let response = Box::pin(broker.fetch(request)).await;
        let Some(page) = response.ok().and_then(|mut response| response.partitions.pop()) else {
            return Ok(offset);
        };
        if let Some(error) = page.error.map(ApiError::from) {
            ensure!(
                error.code != ErrorCode::OffsetOutOfRange || offset < self.log_start(),
                "false-out-of-range: {}: {error:#}",
                broker.address()
            );
            return Ok(offset);
        }
        let next = page.next_offset.unwrap_or(offset).max(offset);
        self.ledger().check_page(offset..next, &page.records)?;
        Ok(next)
    }

    /// Checks one lookup by timestamp. Returns false if it failed.
    async fn look_up(&self, broker: &PinnedBroker, timestamp_ms: i64) -> Result<bool> {
        let at = Some(pb::partition_offset_query::At::TimestampMs(timestamp_ms));
        let partitions = vec![pb::PartitionOffsetQuery { topic: self.name.to_owned(), partition: 0, at }];
        let response =
            Box::pin(broker.list_offsets(pb::ListOffsetsRequest { partitions, linearizable: false })).await;
        let found = response.ok().and_then(|mut response| response.partitions.pop());
        let Some(found) = found.filter(|found| found.error.is_none()) else { return Ok(false) };
        let log_start = self.log_start();
        self.ledger().check_lookup(log_start, timestamp_ms, &found)?;
        self.count("timestamp_lookups");
        Ok(true)
    }
}

fn pin_broker(client: &WorkloadClient, id: u32) -> PinnedBroker {
    client.sdk.pinned(&*SimCluster::Original.grpc_address(id))
}

impl AckedRecord {
    fn value(&self) -> String {
        format!("{:.<VALUE_BYTES$}", format!("{PLAINTEXT_MARKER} {}", self.timestamp_ms))
    }
}

impl RecordLedger {
    /// Returns the offset after the last acknowledged record.
    pub(super) fn acked_end(&self) -> u64 {
        self.acked.last_key_value().map_or(0, |(offset, _)| offset + 1)
    }

    fn check_log_start(&self, log_start: u64) -> Result<()> {
        let Some((offset, record)) = self.acked.range(..log_start).next_back() else { return Ok(()) };
        let is_allowed = match self.limit {
            DeletionLimit::BelowOffset(limit) => log_start <= limit,
            DeletionLimit::OlderThan(age) => record.sent_at.elapsed() + CLOCK_TOLERANCE >= age,
            DeletionLimit::BeyondBytes(bytes) => {
                self.sent.saturating_sub(log_start) * MAX_BATCH_BYTES >= bytes
            }
        };
        ensure!(is_allowed, "deleted-early: offset {offset} is deleted, but the limit is {:?}", self.limit);
        Ok(())
    }

    fn check_page(&self, offsets: std::ops::Range<u64>, records: &[pb::StoredRecord]) -> Result<()> {
        let values: BTreeMap<u64, &[u8]> = records
            .iter()
            .filter_map(|stored| Some((stored.offset, stored.record.as_ref()?.value.as_deref()?)))
            .collect();
        ensure!(values.values().all(|value| *value != ABORTED_VALUE), "{offsets:?} has an aborted record");
        for (offset, record) in self.acked.range(offsets) {
            let is_unchanged = values.get(offset).is_some_and(|value| *value == record.value().as_bytes());
            ensure!(is_unchanged, "offsets-readable: a fetch skipped or changed offset {offset}");
        }
        Ok(())
    }

    fn check_lookup(&self, log_start: u64, timestamp_ms: i64, found: &pb::PartitionOffset) -> Result<()> {
        let first = self.acked.range(log_start..).find(|(_, record)| record.timestamp_ms >= timestamp_ms);
        // A lagging replica without a match returns its high watermark and no timestamp.
        let is_too_early = found.timestamp_ms > 0
            && self.acked.get(&found.offset).is_some_and(|record| record.timestamp_ms < timestamp_ms);
        let expected = first.map(|(offset, _)| *offset);
        ensure!(
            !is_too_early && expected.is_none_or(|offset| found.offset <= offset),
            "offsets-readable: timestamp {timestamp_ms} is at {expected:?}, but a lookup returned {found:?}"
        );
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ledger(limit: DeletionLimit) -> RecordLedger {
        let records = [10, 30, 20].map(|timestamp_ms| AckedRecord { timestamp_ms, sent_at: Instant::now() });
        RecordLedger { limit, sent: 3, acked: (0..).zip(records).collect() }
    }

    #[test]
    fn early_deletion_is_reported() {
        for (limit, max_log_start) in [
            (DeletionLimit::BelowOffset(2), 2),
            (DeletionLimit::BeyondBytes(2 * MAX_BATCH_BYTES), 1),
            (DeletionLimit::OlderThan(Duration::MAX), 0),
        ] {
            assert!(ledger(limit).check_log_start(max_log_start).is_ok(), "{limit:?}");
            assert!(ledger(limit).check_log_start(max_log_start + 1).is_err(), "{limit:?}");
        }
    }

    #[test]
    fn wrong_reads_are_reported() {
        let ledger = ledger(DeletionLimit::BelowOffset(0));
        let record = pb::Record { value: Some(ledger.acked[&0].value().into()), ..Default::default() };
        let page = |offset| [pb::StoredRecord { offset, record: Some(record.clone()) }];
        assert!(ledger.check_page(0..1, &page(0)).is_ok());
        assert!(ledger.check_page(0..2, &page(0)).is_err() && ledger.check_page(1..2, &page(1)).is_err());
        let found = |offset| pb::PartitionOffset { offset, timestamp_ms: 30, ..Default::default() };
        assert_eq!(
            [0, 1, 2].map(|offset| ledger.check_lookup(0, 20, &found(offset)).is_ok()),
            [false, true, false]
        );
    }
}
