//! `altair cli backup` against a broker: what comes back is what was there.

use api::{
    Acks, BeginProducerRequest, Identity, ProduceItem, ProducePayload, ProduceRequest, RequestContext,
    TransactionOutcome,
};
use serde_json::Value;
use tokio::time::Instant;
use wire::ids::{Offset, PartitionIndex, TopicPartition};
use wire::pb;
use wire::record::{Compression, RecordBatchBuilder, set_transaction};

use super::commands::{fine, run};
use crate::support::{PATIENCE, TestBroker, start};

/// Offsets and values of a topic with one partition.
async fn records(broker: &TestBroker, topic: &str) -> Vec<(u64, String)> {
    let lines = fine(broker, &format!("consume {topic} --from earliest -o json")).await;
    let records = lines.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    records
        .map(|record| (record["offset"].as_u64().unwrap(), record["value"].as_str().unwrap().to_owned()))
        .collect()
}

fn context() -> RequestContext {
    RequestContext::anonymous("test", Instant::now() + PATIENCE)
}

fn partition(topic: &str) -> TopicPartition {
    TopicPartition { topic: topic.to_owned(), partition: PartitionIndex(0) }
}

/// A transactional producer that keeps its epoch across transactions, as Kafka's clients do.
struct Producer<'a> {
    broker: &'a TestBroker,
    id: (String, Identity),
    sequences: std::collections::BTreeMap<String, u32>,
}

impl<'a> Producer<'a> {
    async fn new(broker: &'a TestBroker, id: &str) -> Self {
        let request = BeginProducerRequest { id: id.to_owned(), known: None, timeout_ms: 600_000 };
        let by = broker.node.api().begin_producer(&context(), request).await.unwrap();
        Self { broker, id: (id.to_owned(), by), sequences: std::collections::BTreeMap::new() }
    }

    async fn send(&mut self, topic: &str, value: &str) {
        let (api, by) = (self.broker.node.api(), self.id.1);
        assert_eq!(
            api.join_transaction(&context(), self.id.clone(), vec![partition(topic)]).await,
            Ok(vec![])
        );
        let mut builder = RecordBatchBuilder::new(Compression::None);
        builder.push(api.now_ms(), Some(value.as_bytes()), Some(value.as_bytes()), &[]);
        let mut batch = Vec::from(builder.build().unwrap());
        let sequence = self.sequences.entry(topic.to_owned()).or_default();
        set_transaction(&mut batch, by.id, by.epoch, *sequence);
        *sequence += 1;
        let payload = ProducePayload::Batches(batch.into());
        let items =
            vec![ProduceItem { topic: topic.to_owned(), partition: Some(PartitionIndex(0)), payload }];
        let request = ProduceRequest { acks: Acks::All, items, idempotency_key: None };
        api.produce(&context(), request).await.unwrap().pop().unwrap().result.unwrap();
    }

    async fn end(&self, outcome: TransactionOutcome) {
        let api = self.broker.node.api();
        api.end_transaction(&context(), self.id.clone(), (outcome, false)).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn partitions_that_end_with_a_transaction_keep_their_offsets() {
    use TransactionOutcome::{Abort, Commit};
    let (broker, place) = (start().await, tempfile::tempdir().unwrap());
    let cases = [
        ("commit", vec![Some(Abort), Some(Commit)], vec![2]),
        ("abort", vec![Some(Commit), Some(Abort)], vec![0]),
        ("only-aborted", vec![Some(Abort)], vec![]),
        ("open", vec![Some(Commit), None], vec![0]),
    ];
    for (topic, outcomes, _) in &cases {
        broker.topic(topic, 1).await;
        let mut producer = Producer::new(&broker, topic).await;
        for outcome in outcomes {
            producer.send(topic, "v").await;
            if let Some(outcome) = outcome {
                producer.end(*outcome).await;
            }
        }
    }
    let place = place.path().display();
    for _ in 0..2 {
        fine(&broker, &format!("backup create n --to {place}")).await;
    }
    fine(&broker, &format!("backup verify n --from {place}")).await;
    for (topic, _, offsets) in cases {
        fine(&broker, &format!("backup restore n --from {place} --topic {topic} --as {topic}2")).await;
        let restored = records(&broker, &format!("{topic}2")).await;
        assert_eq!(restored.iter().map(|(offset, _)| *offset).collect::<Vec<_>>(), offsets, "{topic}");
    }
    for plain in [false, true] {
        let item = pb::PartitionFetch { topic: "abort".to_owned(), offset: 1, ..Default::default() };
        let request = pb::FetchRequest { partitions: vec![item], plain, ..Default::default() };
        let fetched = broker.broker().await.fetch(request).await.unwrap().into_inner().partitions.remove(0);
        assert_eq!(fetched.next_offset, Some(4), "a client without `gaps` can skip the markers");
    }
    broker.stop().await;
}

/// Goal: a partition that begins within a batch, as after a client of Kafka deleted records, comes back as it was. A trial under another
/// name gives no group a place that nobody will ever move.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_topic_comes_back_as_it_was_and_a_trial_changes_no_group() {
    let (broker, place) = (start().await, tempfile::tempdir().unwrap());
    broker.topic("bills", 1).await;
    assert!(run(&broker, "produce bills", "0\n1\n2\n3\n4\n5\n").await.status.success());
    fine(&broker, "consume bills --group billing").await;
    broker.node.api().delete_records(&context(), partition("bills"), Some(Offset(4))).await.unwrap();
    let was = [(4, "4".to_owned()), (5, "5".to_owned())];
    assert_eq!(records(&broker, "bills").await, was);

    let place = place.path().display();
    fine(&broker, &format!("backup create n --to {place}")).await;
    let restore = format!("backup restore n --from {place} --topic bills");
    fine(&broker, &format!("{restore} --as tried")).await;
    assert_eq!(records(&broker, "tried").await, was);
    assert_eq!(fine(&broker, "group lag billing --partitions -o name").await, "bills/0\n");
    fine(&broker, &format!("{restore} --as moved --groups")).await;
    assert!(fine(&broker, "group lag billing --partitions -o name").await.contains("moved/0\n"));

    fine(&broker, "topic delete bills --yes").await;
    fine(&broker, &restore).await;
    assert_eq!(records(&broker, "bills").await, was);
    fine(&broker, "produce bills 6").await;
    assert_eq!(fine(&broker, "consume bills --group billing").await.trim(), "6");
    broker.stop().await;
}
