//! The erasure workload. Clients write records, and delete all but the newest ones, which moves the log start into
//! segments and batches. The other records must stay readable. At the end, no disk may hold a deleted one.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use client::{ConsumerConfig, NewTopic, Position, ProducerRecord};
use disk::{Disk, DiskError, OpenOptions};
use futures::future::join_all;
use raft_store::data_dir_layout;
use tokio::time::Instant;

use super::workload_client::{STEP_TIMEOUT, WorkloadClient, retry};
use crate::sim::broker_machine::{DATA_DIR, SimBrokerMachine};
use crate::sim::encrypted_brokers;
use crate::sim::kafka_client::delete_records;

const TOPIC: &str = "erased";
/// The values that are written during the faults consist of this marker, and are all deleted in the end.
const MARKER: &str = "erase-me";
const MAX_MARKERS_PER_VALUE: u64 = 1_000;
const RECORDS_PER_BATCH: usize = 3;

/// The erasure workload. Its operations ignore the errors that faults cause, and return only violations.
#[derive(Debug, Default)]
pub(super) struct ErasureWorkload {
    /// The acknowledged values that no client has tried to delete, by offset.
    retained: Mutex<BTreeMap<u64, String>>,
    /// The highest offset below which a client has tried to delete the records.
    deleted_below: Mutex<u64>,
}

impl ErasureWorkload {
    pub(super) async fn set_up(client: &WorkloadClient) -> Result<()> {
        client.create_topic(NewTopic::new(TOPIC).partitions(1)).await
    }

    pub(super) async fn run(&self, client: &WorkloadClient) -> Result<()> {
        let write = client.repeat(300, async || {
            let value = MARKER.repeat(usize::try_from(client.random.range(1..MAX_MARKERS_PER_VALUE))?);
            join_all((0..RECORDS_PER_BATCH).map(|_| self.write(client, &value))).await;
            Ok(())
        });
        let delete = client.repeat(6_000, async || {
            let offsets: Vec<u64> = lock(&self.retained).keys().copied().collect();
            let index = usize::try_from(client.random.range(0..offsets.len() as u64 / 2 + 1))?;
            if let Some(&offset) = offsets.get(index) {
                drop(self.delete_below(client, offset).await);
            }
            Ok(())
        });
        tokio::try_join!(biased; write, delete).map(drop)
    }

    /// Reads the retained records, and then deletes all that have the marker.
    pub(super) async fn finish(&self, client: &WorkloadClient) -> Result<String> {
        let count = self.read_retained(client).await?;
        let offset = retry(async || self.write(client, "kept").await).await?;
        retry(async || self.delete_below(client, offset).await).await?;
        self.read_retained(client).await?;
        Ok(format!("{count} records were retained until the end"))
    }

    async fn write(&self, client: &WorkloadClient, value: &str) -> Result<u64> {
        let written = client.write(ProducerRecord::new(TOPIC, value.to_owned())).await?;
        let offset = written.offset.context("the receipt has no offset")?;
        if offset >= *lock(&self.deleted_below) {
            lock(&self.retained).insert(offset, value.to_owned());
        }
        Ok(offset)
    }

    async fn delete_below(&self, client: &WorkloadClient, offset: u64) -> Result<()> {
        lock(&self.retained).retain(|retained, _| *retained >= offset);
        let highest = offset.max(*lock(&self.deleted_below));
        *lock(&self.deleted_below) = highest;
        let mut topics = client.sdk.admin().metadata(vec![TOPIC.to_owned()]).await?.topics;
        let leader = topics.pop().and_then(|mut topic| topic.partitions.pop()?.leader);
        let leader = leader.context("the partition has no leader")?;
        ensure!(
            delete_records(leader, TOPIC, 0, offset).await?,
            "failed to delete the records below {offset}"
        );
        Ok(())
    }

    /// Fails unless every retained record is readable and unchanged. Returns their number.
    async fn read_retained(&self, client: &WorkloadClient) -> Result<usize> {
        let mut missing = lock(&self.retained).clone();
        let (count, deadline) = (missing.len(), Instant::now() + STEP_TIMEOUT);
        let mut consumer = client.sdk.consumer(ConsumerConfig::default())?;
        consumer.assign_topic(TOPIC).await?;
        consumer.seek_all(Position::Earliest);
        while let Some((&offset, _)) = missing.first_key_value() {
            ensure!(Instant::now() < deadline, "the record at offset {offset} is missing");
            for record in consumer.poll(Duration::from_secs(1)).await? {
                let is_unchanged = |value: String| record.value.as_deref() == Some(value.as_bytes());
                ensure!(
                    missing.remove(&record.offset).is_none_or(is_unchanged),
                    "offset {} has changed",
                    record.offset
                );
            }
        }
        Ok(count)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns a file of a broker that holds a part of a deleted record. Quarantined data is not erased, and neither are the
/// files that it shares, so such a broker is skipped.
pub(in crate::sim) fn find_deleted_record(machine: &SimBrokerMachine) -> Result<Option<String>> {
    let (root, stored): (_, Arc<dyn Disk>) = (Path::new(DATA_DIR), Arc::new(machine.disk.clone()));
    if stored.exists(&data_dir_layout::quarantine_dir(root)) {
        return Ok(None);
    }
    let disk = if machine.is_encrypted() { encrypted_brokers::decrypt(&machine.disk, root)? } else { stored };
    Ok(find_marker(&*disk, root)?)
}

fn find_marker(disk: &dyn Disk, dir: &Path) -> Result<Option<String>, DiskError> {
    for entry in disk.list(dir)? {
        let path = dir.join(&entry.name);
        let found = if entry.is_dir {
            find_marker(disk, &path)?
        } else {
            let mut bytes = vec![0; disk::saturating_usize(entry.len)];
            disk.open(&path, OpenOptions::default())?.read_at(&mut bytes, 0)?;
            let position = bytes.windows(MARKER.len()).position(|window| window == MARKER.as_bytes());
            position.map(|position| format!("{} at byte {position}", path.display()))
        };
        if found.is_some() {
            return Ok(found);
        }
    }
    Ok(None)
}
