//! The schema workload. Clients register, delete and read schemas through random brokers, and write valid and
//! invalid records to a topic with `full` validation.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use client::{Client, ClientConfig, ConsumerConfig, ErrorCode, NewTopic, Position, ProducerRecord};
use verify::workload::{decode_value, encode_value};
use wire::pb;

use super::workload_client::{WorkloadClient, retry, run_until};
use crate::sim::network_adapters::SingleBrokerConnector;
use crate::sim::random::pick;
use crate::sim::schema_ledger::{KnownVersion, SchemaLedger, VersionKey, VersionState, registration};

const TOPIC: &str = "validated";
const TOPIC_SUBJECT: &str = "validated-value";
const OTHER_SUBJECT: &str = "other";
const UNKNOWN_SCHEMA_ID: u32 = 1 << 30;
/// A complete and a truncated Avro `long`.
const VALID_PAYLOAD: u8 = 0x02;
const TRUNCATED_PAYLOAD: u8 = 0x80;
/// The operations that must succeed after the faults.
const OPERATIONS: [&str; 6] = ["register", "delete", "get", "list", "store", "reject"];

#[derive(Debug, Default)]
struct SchemaWorkloadState {
    ledger: SchemaLedger,
    /// The keys of the valid records that were sent, and of those that were acknowledged.
    valid: BTreeSet<u64>,
    acknowledged: BTreeSet<u64>,
    /// The number of successes of each of [`OPERATIONS`].
    completed: BTreeMap<&'static str, u64>,
}

/// The schema workload. Its operations ignore the errors that faults cause, and return only violations.
#[derive(Debug, Default)]
pub(super) struct SchemaWorkload(Mutex<SchemaWorkloadState>);

impl SchemaWorkload {
    pub(super) async fn set_up(client: &WorkloadClient) -> Result<()> {
        client
            .create_topic(NewTopic::new(TOPIC).partitions(1).config("value_schema_validation", "full"))
            .await
    }

    pub(super) async fn run(&self, client: &WorkloadClient) -> Result<()> {
        tokio::try_join!(
            biased;
            client.repeat(1_000, async || self.register(client).await),
            client.repeat(1_500, async || self.delete(client).await),
            client.repeat(800, async || self.get(client).await),
            client.repeat(2_000, async || self.list(client).await),
            // There is one writer per producer, because an invalid record rejects its whole batch.
            client.repeat(400, async || self.write(client).await),
        )
        .map(drop)
    }

    /// Checks progress, the registry of every broker and the stored records. Returns a summary for the trace.
    pub(super) async fn finish(&self, client: &WorkloadClient) -> Result<String> {
        let completed = std::mem::take(&mut self.lock().completed);
        run_until(self.run(client), || {
            let idle = OPERATIONS.into_iter().find(|name| !self.lock().completed.contains_key(name));
            idle.map_or(Ok(()), |name| bail!("no {name:?} operation succeeded"))
        })
        .await?;
        for address in &client.config.bootstrap {
            let connect = Arc::new(SingleBrokerConnector(address.clone()));
            let broker = Client::start(ClientConfig { connect, ..client.config.clone() })?;
            let before = self.lock().ledger.versions.clone();
            let listing = retry(async || Ok(broker.schemas().export().await?)).await?;
            self.lock().ledger.check_listing(&before, &listing).with_context(|| address.clone())?;
        }
        let stored = retry(async || read_keys(client).await).await?;
        self.lock().check_stored(&stored)?;
        Ok(format!("{completed:?}"))
    }

    fn lock(&self) -> MutexGuard<'_, SchemaWorkloadState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn register(&self, client: &WorkloadClient) -> Result<()> {
        // The ranges overlap, so that some schemas are registered twice, or in both subjects.
        let number = self.lock().ledger.versions.len() as u64 + client.random.range(0..3);
        let request =
            registration(pick(&client.random, &[TOPIC_SUBJECT, TOPIC_SUBJECT, OTHER_SUBJECT]), number);
        let Ok(version) = client.sdk.schemas().register_schema(request).await else { return Ok(()) };
        let field = format!("\"f{number}\"");
        ensure!(
            version.schema.as_ref().is_some_and(|schema| schema.text.contains(&field)),
            "the registration of a schema with field {field} returned {version:?}"
        );
        self.count("register");
        self.lock().ledger.record_version(&version)
    }

    fn count(&self, operation: &'static str) {
        *self.lock().completed.entry(operation).or_default() += 1;
    }

    async fn delete(&self, client: &WorkloadClient) -> Result<()> {
        let Some((key, known)) = self.pick_version(client, &[TOPIC_SUBJECT, OTHER_SUBJECT]) else {
            return Ok(());
        };
        let state = if known.confirmed == VersionState::Live {
            VersionState::SoftDeleted
        } else {
            VersionState::Removed
        };
        let request = self.lock().ledger.begin_deletion(&key, state);
        if client.sdk.schemas().delete_subject(request).await.is_ok() {
            self.count("delete");
            self.lock().ledger.confirm(&key, state);
        }
        Ok(())
    }

    /// Picks one of the newest versions of a subject, which a stale broker is most likely to lack.
    fn pick_version(&self, client: &WorkloadClient, subjects: &[&str]) -> Option<(VersionKey, KnownVersion)> {
        let (state, subject) = (self.lock(), pick(&client.random, subjects));
        let newest = state.ledger.versions.iter().rev();
        let mut existing =
            newest.filter(|(key, known)| key.0 == subject && known.confirmed != VersionState::Removed);
        existing.nth(pick(&client.random, &[0, 0, 1, 2])).map(|(key, known)| (key.clone(), *known))
    }

    async fn get(&self, client: &WorkloadClient) -> Result<()> {
        let Some((key, known)) = self.pick_version(client, &[TOPIC_SUBJECT, OTHER_SUBJECT]) else {
            return Ok(());
        };
        match client
            .sdk
            .schemas()
            .get_schema(pb::GetSchemaRequest { id: known.id, guid: String::new() })
            .await
        {
            Ok(schema) => {
                self.count("get");
                self.lock().ledger.record_schema(known.id, &schema.text)?;
            }
            Err(error) => ensure!(
                error.code() != ErrorCode::UnknownSchema
                    || self.lock().ledger.may_have_reached(&key, VersionState::Removed),
                "the schema of version {key:?} is lost: {error}"
            ),
        }
        Ok(())
    }

    async fn list(&self, client: &WorkloadClient) -> Result<()> {
        let before = self.lock().ledger.versions.clone();
        let Ok(listing) = client.sdk.schemas().export().await else { return Ok(()) };
        self.count("list");
        self.lock().ledger.check_listing(&before, &listing)
    }

    /// A record of a deleted version may have either outcome, because a stale broker validates against the
    /// schemas that it has.
    async fn write(&self, client: &WorkloadClient) -> Result<()> {
        let Some((version, known)) = self.pick_version(client, &[TOPIC_SUBJECT]) else { return Ok(()) };
        let frame = |id: u32, payload: u8| [&[0_u8][..], &id.to_be_bytes(), &[payload]].concat();
        let (is_valid, value) = match client.random.range(0..8) {
            0 => (false, b"unframed".to_vec()),
            1 => (false, frame(UNKNOWN_SCHEMA_ID, VALID_PAYLOAD)),
            2 => (false, frame(known.id, TRUNCATED_PAYLOAD)),
            _ => (true, frame(known.id, VALID_PAYLOAD)),
        };
        let key = client.random.u64();
        self.lock().valid.extend(is_valid.then_some(key));
        match client.write(ProducerRecord::new(TOPIC, value).key(encode_value(key, 0))).await {
            Ok(_) => {
                self.count("store");
                self.lock().acknowledged.insert(key);
            }
            Err(error) if error.api().code != ErrorCode::SchemaViolation => {}
            Err(error) if is_valid => ensure!(
                self.lock().ledger.may_have_reached(&version, VersionState::SoftDeleted),
                "a valid record of version {version:?} was rejected: {error}"
            ),
            Err(_) => self.count("reject"),
        }
        Ok(())
    }
}

impl SchemaWorkloadState {
    fn check_stored(&self, stored: &BTreeSet<u64>) -> Result<()> {
        if let Some(key) = stored.difference(&self.valid).next() {
            bail!("the invalid record {key} is stored");
        }
        if let Some(key) = self.acknowledged.difference(stored).next() {
            bail!("the acknowledged record {key} is lost");
        }
        Ok(())
    }
}

/// Returns the keys of all records. A tombstone, which is always valid, marks the end of the log.
async fn read_keys(client: &WorkloadClient) -> Result<BTreeSet<u64>> {
    let end = client
        .write(ProducerRecord::tombstone(TOPIC, "end"))
        .await?
        .offset
        .context("the receipt has no offset")?;
    let (mut consumer, mut keys) = (client.sdk.consumer(ConsumerConfig::default())?, BTreeSet::new());
    consumer.assign_topic(TOPIC).await?;
    consumer.seek_all(Position::Earliest);
    loop {
        for record in consumer.poll(Duration::from_secs(1)).await? {
            if record.offset >= end {
                return Ok(keys);
            }
            keys.extend(record.value.is_some().then(|| decode_value(record.key.as_deref())));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_or_lost_record_is_reported() {
        let state =
            SchemaWorkloadState { valid: [1, 2].into(), acknowledged: [1].into(), ..Default::default() };
        assert!(state.check_stored(&[1].into()).is_ok());
        assert!(state.check_stored(&[1, 3].into()).is_err());
        assert!(state.check_stored(&[2].into()).is_err());
    }
}
