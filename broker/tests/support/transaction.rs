//! A transactional producer helper that calls the broker's internal API.

use api::{
    Acks, Api, InitTransactionalProducerRequest, KafkaCommitRequest, PartitionCommit, ProduceItem,
    ProducePayload, ProduceRequest, ProducerIdentity, RequestContext,
};
use wire::ids::{Offset, PartitionIndex, TopicPartition};
use wire::record::{Compression, RecordBatchBuilder, set_transaction};

/// Opens a transaction under a new transactional id and writes one record to partition 0 of the topic.
pub async fn open_transaction(
    api: &Api,
    context: &RequestContext,
    id: &str,
    topic: &str,
) -> ProducerIdentity {
    open_keyed_transaction(api, context, id, topic, None).await
}

/// Like [`open_transaction`], with a record key. The record's value is the transactional id.
pub async fn open_keyed_transaction(
    api: &Api,
    context: &RequestContext,
    id: &str,
    topic: &str,
    key: Option<&str>,
) -> ProducerIdentity {
    let request =
        InitTransactionalProducerRequest { id: id.to_owned(), current_producer: None, timeout_ms: 600_000 };
    let producer = api
        .transactions
        .init_transactional_producer(context, request)
        .await
        .expect("failed to initialize the producer");
    let partition = TopicPartition { topic: topic.to_owned(), partition: PartitionIndex(0) };
    api.transactions
        .add_partitions_to_transaction(context, (id.to_owned(), producer), vec![partition.clone()])
        .await
        .expect("failed to add the partition to the transaction");
    let mut builder = RecordBatchBuilder::new(Compression::None);
    builder.push(api.access.now_ms(), key.map(str::as_bytes), Some(id.as_bytes()), &[]);
    let mut batch = Vec::from(builder.build().expect("failed to build the batch"));
    set_transaction(&mut batch, producer.id, producer.epoch, 0);
    let payload = ProducePayload::Batches(batch.into());
    let items = vec![ProduceItem { topic: partition.topic, partition: Some(partition.partition), payload }];
    let request = ProduceRequest { acks: Acks::All, items, idempotency_key: None };
    api.produce
        .produce(context, request)
        .await
        .expect("the produce request was rejected")
        .pop()
        .expect("the response should have one result")
        .result
        .expect("failed to write the record");
    producer
}

/// Opens a transaction that holds only the group's offset 0 in partition 0 of the topic.
pub async fn open_offset_transaction(
    api: &Api,
    context: &RequestContext,
    group: &str,
    topic: &str,
) -> (String, ProducerIdentity) {
    let request = InitTransactionalProducerRequest {
        id: group.to_owned(),
        current_producer: None,
        timeout_ms: 600_000,
    };
    let producer =
        (group.to_owned(), api.transactions.init_transactional_producer(context, request).await.unwrap());
    api.transactions.add_partitions_to_transaction(context, producer.clone(), Vec::new()).await.unwrap();
    let topic_partition = TopicPartition { topic: topic.to_owned(), partition: PartitionIndex(0) };
    let commit =
        PartitionCommit { topic_partition, offset: Offset(0), leader_epoch: None, metadata: String::new() };
    let request = KafkaCommitRequest { group: group.to_owned(), offsets: vec![commit], ..Default::default() };
    assert_eq!(
        api.transactions.commit_in_transaction(context, producer.clone(), request).await,
        Ok(Vec::new())
    );
    producer
}
