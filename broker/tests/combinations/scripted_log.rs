//! A test partition built by a script of steps, together with a model of its expected records.

use std::collections::BTreeMap;

use api::{
    Acks, InitTransactionalProducerRequest, ProduceItem, ProducePayload, ProduceRequest, ProducerIdentity,
    TransactionOutcome,
};
use serde_json::{Value, json};
use wire::ids::{Offset, PartitionIndex, TopicPartition};
use wire::pb;
use wire::record::{Compression, RecordBatchBuilder, set_transaction};

use crate::support::rest::{self, http};
use crate::support::{TestBroker, context, poll_until};

/// Timestamp of offset 0. It is earlier than the wall-clock timestamps of transaction markers.
const FIRST_TIMESTAMP_MS: i64 = 1_700_000_000_000;

/// One operation on a log. Each character of a string is the key of one record; the records form one batch.
#[derive(Debug, Clone, Copy)]
pub enum LogScriptStep {
    Put(&'static str),
    Tombstone(&'static str),
    Commit(&'static str),
    Abort(&'static str),
    /// Writes records in a transaction that stays open.
    Open(&'static str),
    Compact,
    /// Lets retention remove everything that was written so far.
    Expire,
    /// Kafka's DeleteRecords.
    DeleteBefore(u64),
    /// Moves everything that was written so far to remote storage. Later records stay local.
    Tier,
    /// Adds a second partition, which stays empty.
    AddPartition,
    /// Writes the keys with librdkafka's idempotent producer, its default partitioner and the given compression.
    Librdkafka(&'static str, &'static str),
}

/// The record fields that every reader can report.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ExpectedLogRecord {
    pub offset: u64,
    pub key: String,
    pub value: Option<String>,
}

impl ExpectedLogRecord {
    pub fn from_bytes(offset: u64, key: Option<&[u8]>, value: Option<&[u8]>) -> Self {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        Self { offset, key: key.map(text).unwrap_or_default(), value: value.map(text) }
    }

    pub fn from_json(record: &Value) -> Self {
        let bytes = |field: &str| record[field].as_str().map(str::as_bytes);
        Self::from_bytes(
            record["offset"].as_u64().expect("the record should have an offset"),
            bytes("key"),
            bytes("value"),
        )
    }
}

/// Partition 0 of a topic, and its expected contents.
#[derive(Clone)]
pub struct ScriptedPartition<'a> {
    pub broker: &'a TestBroker,
    pub topic: String,
    /// Log start offset.
    pub start: u64,
    /// Local start offset, if the topic is tiered.
    pub local_start: Option<u64>,
    /// Log end offset.
    pub end: u64,
    /// Non-transactional and committed records that neither compaction nor truncation has removed.
    records: Vec<ExpectedLogRecord>,
    /// The producer and first offset of the open transaction.
    open_transaction: Option<(ProducerIdentity, u64)>,
    /// The timestamps that librdkafka chose, by offset.
    producer_timestamps: BTreeMap<u64, i64>,
    pub partition_count: u32,
}

impl<'a> ScriptedPartition<'a> {
    pub async fn build(broker: &'a TestBroker, topic: &str, steps: &[LogScriptStep]) -> Self {
        broker.topic(topic, 1).await;
        let mut log = Self {
            broker,
            topic: topic.to_owned(),
            start: 0,
            local_start: None,
            end: 0,
            records: Vec::new(),
            open_transaction: None,
            producer_timestamps: BTreeMap::new(),
            partition_count: 1,
        };
        for step in steps {
            log.apply(*step).await;
        }
        log
    }

    /// The model: the records that a `read_committed` consumer sees.
    pub fn visible(&self) -> Vec<ExpectedLogRecord> {
        let last_stable_offset = self.open_transaction.map_or(self.end, |(_, first)| first);
        self.records.iter().filter(|record| record.offset < last_stable_offset).cloned().collect()
    }

    /// The visible records, plus those that are hidden only because they follow an open transaction.
    pub fn committed(&self) -> Vec<ExpectedLogRecord> {
        self.records.clone()
    }

    /// A record that librdkafka did not write is one second later than the previous offset.
    pub fn timestamp_ms(&self, offset: u64) -> i64 {
        let base = self.producer_timestamps.range(..=offset).next_back();
        let (base_offset, base_ms) = base.unwrap_or((&0, &FIRST_TIMESTAMP_MS));
        base_ms + 1_000 * (offset - base_offset).cast_signed()
    }

    pub fn has_open_transaction(&self) -> bool {
        self.open_transaction.is_some()
    }

    /// Aborts the open transaction, if any, and appends a sentinel record. Once a reader has received the
    /// sentinel, any record that it would wrongly deliver has also arrived.
    pub async fn finish(&mut self) {
        self.end_transaction(TransactionOutcome::Abort).await;
        self.apply(LogScriptStep::Put("z")).await;
    }

    /// Sends a REST request that must succeed. `request_line` is a method and a path relative to `/api/v1`.
    pub async fn send(&self, request_line: &str, body: Value) -> Value {
        let (status, response) =
            rest::send(http(self.broker), &request_line.replacen(' ', " /api/v1/", 1), body).await;
        assert!(status < 300, "{request_line}: {response}");
        response
    }

    pub async fn get(&self, path: &str) -> Value {
        let (status, response) = rest::get(http(self.broker), &format!("/api/v1/{path}")).await;
        assert_eq!(status, 200, "{path}: {response}");
        response
    }

    /// Runs an `altair cli` command that must succeed, and returns its output.
    pub async fn cli(&self, args: &str) -> String {
        let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_altair"));
        command.args(["cli", "--addr", &self.broker.node.addresses().grpc.to_string()]).args(args.split(' '));
        let output = tokio::task::spawn_blocking(move || command.output()).await.unwrap().unwrap();
        assert!(output.status.success(), "{args}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    }

    /// All records of a topic, read through REST.
    pub async fn read(&self, topic: &str) -> Vec<ExpectedLogRecord> {
        let page = self.get(&format!("topics/{topic}/messages?from=earliest")).await;
        page["messages"].as_array().unwrap().iter().map(ExpectedLogRecord::from_json).collect()
    }

    pub async fn list_offset(&self, position: pb::partition_offset_query::At) -> u64 {
        let query = pb::PartitionOffsetQuery { topic: self.topic.clone(), partition: 0, at: Some(position) };
        let request = pb::ListOffsetsRequest { partitions: vec![query], linearizable: true };
        let response = self.broker.broker().await.list_offsets(request).await.unwrap();
        let result = response.into_inner().partitions.remove(0);
        assert_eq!(result.error, None);
        result.offset
    }

    async fn apply(&mut self, step: LogScriptStep) {
        let api = self.broker.node.api();
        match step {
            LogScriptStep::Put(keys) | LogScriptStep::Tombstone(keys) => {
                let written = self.append(keys, matches!(step, LogScriptStep::Put(_)), None).await;
                self.records.extend(written);
            }
            LogScriptStep::Commit(keys) => {
                let written = self.begin_transaction(keys).await;
                self.records.extend(written);
                self.end_transaction(TransactionOutcome::Commit).await;
            }
            LogScriptStep::Abort(keys) => {
                self.begin_transaction(keys).await;
                self.end_transaction(TransactionOutcome::Abort).await;
            }
            LogScriptStep::Open(keys) => drop(self.begin_transaction(keys).await),
            LogScriptStep::Compact => {
                self.configure(json!({ "cleanup_policy": "compact" })).await;
                api.compact_topic(&context(), self.topic.clone(), Vec::new()).await.unwrap();
                let all = self.records.clone();
                self.records
                    .retain(|old| !all.iter().any(|new| new.key == old.key && new.offset > old.offset));
                poll_until(async || self.read(&self.topic).await, |read| *read == self.visible()).await;
            }
            LogScriptStep::Expire => {
                self.configure(json!({ "retention_ms": "1s" })).await;
                self.wait_for_log_start(self.end).await;
                self.configure(json!({ "retention_ms": "7d" })).await;
            }
            LogScriptStep::DeleteBefore(offset) => {
                api.records.delete_records(&context(), self.partition(), Some(Offset(offset))).await.unwrap();
                self.wait_for_log_start(offset).await;
            }
            LogScriptStep::Tier => self.move_to_remote_storage().await,
            LogScriptStep::AddPartition => {
                self.partition_count += 1;
                self.send(
                    &format!("PATCH topics/{}", self.topic),
                    json!({ "partitions": self.partition_count }),
                )
                .await;
            }
            LogScriptStep::Librdkafka(keys, compression) => {
                self.append_with_librdkafka(keys, compression).await
            }
        }
    }

    async fn append_with_librdkafka(&mut self, keys: &str, compression: &str) {
        let mut lines = Vec::new();
        for key in keys.chars() {
            // librdkafka compresses a batch only if that makes it smaller.
            let value = format!("v{}", self.end).repeat(50);
            lines.push(format!("{key}:{value}\n"));
            self.records.push(ExpectedLogRecord { offset: self.end, key: key.into(), value: Some(value) });
            self.end += 1;
        }
        let input = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&input, lines.concat()).unwrap();
        let address = self.broker.node.address_of("kafka").unwrap().to_string();
        let mut kcat = std::process::Command::new("kcat");
        kcat.args(["-P", "-b", &address, "-t", &self.topic, "-K:", "-z", compression]);
        kcat.args(["-X", "enable.idempotence=true", "-H", "origin=kcat", "-l"]).arg(input.path());
        let output = tokio::task::spawn_blocking(move || kcat.output()).await.unwrap().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        let page = self.get(&format!("topics/{}/messages?from=earliest", self.topic)).await;
        for record in page["messages"].as_array().unwrap() {
            assert_eq!(record["partition"], 0, "{record}");
            let timestamp_ms = record["timestamp_ms"].as_i64().unwrap();
            self.producer_timestamps.insert(record["offset"].as_u64().unwrap(), timestamp_ms);
        }
    }

    fn partition(&self) -> TopicPartition {
        TopicPartition { topic: self.topic.clone(), partition: PartitionIndex(0) }
    }

    pub async fn configure(&self, config: Value) -> Value {
        self.send(&format!("PATCH topics/{}", self.topic), json!({ "config": config })).await
    }

    pub async fn wait_for_log_start(&mut self, start: u64) {
        let earliest = pb::partition_offset_query::At::Earliest(true);
        poll_until(async || self.list_offset(earliest).await, |offset| *offset == start).await;
        self.start = start;
        self.records.retain(|record| record.offset >= start);
    }

    async fn begin_transaction(&mut self, keys: &str) -> Vec<ExpectedLogRecord> {
        let api = self.broker.node.api();
        let request = InitTransactionalProducerRequest {
            id: self.topic.clone(),
            current_producer: None,
            timeout_ms: 600_000,
        };
        let producer = api.transactions.init_transactional_producer(&context(), request).await.unwrap();
        let transaction = (self.topic.clone(), producer);
        let rejected = api
            .transactions
            .add_partitions_to_transaction(&context(), transaction, vec![self.partition()])
            .await
            .unwrap();
        assert!(rejected.is_empty(), "{rejected:?}");
        self.open_transaction = Some((producer, self.end));
        self.append(keys, true, Some(producer)).await
    }

    /// Ends the open transaction, if any, and waits for its marker.
    async fn end_transaction(&mut self, outcome: TransactionOutcome) {
        let Some((producer, _)) = self.open_transaction.take() else { return };
        let api = self.broker.node.api();
        api.transactions
            .end_transaction(&context(), (self.topic.clone(), producer), outcome, false)
            .await
            .unwrap();
        self.end += 1;
        let latest = pb::partition_offset_query::At::Latest(true);
        poll_until(async || self.list_offset(latest).await, |offset| *offset == self.end).await;
    }

    async fn append(
        &mut self,
        keys: &str,
        with_values: bool,
        transaction: Option<ProducerIdentity>,
    ) -> Vec<ExpectedLogRecord> {
        let mut builder = RecordBatchBuilder::new(Compression::None);
        let mut written = Vec::new();
        for key in keys.chars() {
            let value = with_values.then(|| format!("v{}", self.end));
            let record = ExpectedLogRecord { offset: self.end, key: key.to_string(), value };
            let value = record.value.as_deref().map(str::as_bytes);
            builder.push(self.timestamp_ms(self.end), Some(record.key.as_bytes()), value, &[]);
            written.push(record);
            self.end += 1;
        }
        let mut batch = Vec::from(builder.build().unwrap());
        if let Some(producer) = transaction {
            set_transaction(&mut batch, producer.id, producer.epoch, 0);
        }
        let payload = ProducePayload::Batches(batch.into());
        let item = ProduceItem { topic: self.topic.clone(), partition: Some(PartitionIndex(0)), payload };
        let request = ProduceRequest { acks: Acks::All, items: vec![item], idempotency_key: None };
        self.broker
            .node
            .api()
            .produce
            .produce(&context(), request)
            .await
            .unwrap()
            .pop()
            .unwrap()
            .result
            .unwrap();
        written
    }
}
