//! Tests that every write path validates records against the schema registry.

use api::{
    Acks, InitTransactionalProducerRequest, ProduceItem, ProducePayload, ProduceRequest, RequestContext,
};
use bytes::Bytes;
use client::{Client, ClientConfig, ClientError, Condition, ProducerConfig, ProducerRecord};
use serde_json::{Value, json};
use tokio::time::Instant;
use wire::error_code::ErrorCode;
use wire::ids::{PartitionIndex, TopicPartition};
use wire::record::{Compression, RecordBatchBuilder, set_transaction};

use super::schema_registry::{avro, ok, register};
use crate::support::cli::{run_err, run_json, run_ok};
use crate::support::kafka::{RawKafkaClient, batch};
use crate::support::rest::{get, http, send};
use crate::support::{TEST_TIMEOUT, TestBroker, poll_until, start};

/// Values for the Avro schema with id 1, which has one `long`. All bytes are ASCII.
pub(crate) const VALID: &str = "\0\0\0\0\x01\x0e";
const TRUNCATED: &str = "\0\0\0\0\x01";
const FOREIGN_ID: &str = "\0\0\0\0\x63\x0e";
const UNFRAMED: &str = r#"{"amount":7}"#;
const KAFKA_INVALID_RECORD: i16 = 87;

/// Starts a broker with the topic `orders`, whose values are validated against schema 1.
async fn start_validating(mode: &str) -> TestBroker {
    let broker = start().await;
    run_ok(&broker, &format!("topic create orders --partitions 1 -c value_schema_validation={mode}")).await;
    assert_eq!(register(http(&broker), "orders-value", avro(&["amount"])).await, 1);
    broker
}

/// Polls `path` until the list `field` of its response has `count` entries, and returns them.
async fn wait_for_list(broker: &TestBroker, path: &str, field: &str, count: usize) -> Vec<Value> {
    let has_count =
        |response: &Value| response[field].as_array().is_some_and(|entries| entries.len() == count);
    poll_until(async || get(http(broker), path).await.1, has_count).await[field].as_array().unwrap().clone()
}

pub(crate) async fn wait_for_values(broker: &TestBroker, topic: &str, count: usize) -> Vec<Value> {
    let path = format!("/api/v1/topics/{topic}/messages?from=earliest");
    wait_for_list(broker, &path, "messages", count)
        .await
        .into_iter()
        .map(|record| record["value"].clone())
        .collect()
}

async fn produce(broker: &TestBroker, message: Value) -> (u16, Value) {
    send(http(broker), "POST /api/v1/messages", message).await
}

#[tokio::test(flavor = "multi_thread")]
async fn rest_errors_name_the_record_and_the_field() {
    let broker = start_validating("full").await;
    for (value, problem) in
        [(TRUNCATED, "amount"), (FOREIGN_ID, "schema id 99"), (UNFRAMED, "no valid schema id")]
    {
        for delay in [Value::Null, json!("1h")] {
            let (status, error) =
                produce(&broker, json!({"topic": "orders", "value": value, "delay": delay})).await;
            assert!(status == 400 && error["code"] == "ALT-3014", "{error}");
            assert!(error["detail"].as_str().unwrap().contains(problem), "{error}");
        }
    }
    let messages =
        json!([{"value": VALID}, {"value": VALID, "partition": 0}, {"value": TRUNCATED, "partition": 0}]);
    let request = |atomic| json!({"topic": "orders", "messages": messages, "atomic": atomic});
    let (_, rejection) = send(http(&broker), "POST /api/v1/messages/batch", request(true)).await;
    assert_eq!(rejection["code"], "ALT-3014", "{rejection}");
    let (_, results) = send(http(&broker), "POST /api/v1/messages/batch", request(false)).await;
    assert!(results.to_string().contains("the value of record 2 "), "{results}");
    assert_eq!(produce(&broker, json!({"topic": "orders", "key": "k", "value": null})).await.0, 200);
    assert_eq!(wait_for_values(&broker, "orders", 2).await, [json!(VALID), Value::Null]);

    run_ok(&broker, "topic update orders -c value_schema_validation=id -c key_schema_validation=id").await;
    assert_eq!(produce(&broker, json!({"topic": "orders", "value": TRUNCATED})).await.0, 200);
    let null_header = json!([{"key": "__value_schema_id", "value": null}]);
    assert_eq!(
        produce(&broker, json!({"topic": "orders", "value": VALID, "headers": null_header})).await.0,
        200
    );
    let (_, error) = produce(&broker, json!({"topic": "orders", "key": VALID, "value": VALID})).await;
    assert!(error["detail"].as_str().unwrap().contains("subject \"orders-key\""), "{error}");
    ok(http(&broker), "DELETE /subjects/orders-value", json!({})).await;
    assert_eq!(produce(&broker, json!({"topic": "orders", "value": VALID})).await.0, 400);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn kafka_batches_are_validated_also_compressed_and_in_transactions() {
    let broker = start_validating("full").await;
    let mut kafka = RawKafkaClient::connect(&broker).await;
    for compression in [Compression::None, Compression::Gzip, Compression::Lz4, Compression::Zstd] {
        for invalid in [TRUNCATED, FOREIGN_ID, UNFRAMED] {
            let records = batch(&[VALID, invalid, VALID], compression);
            assert_eq!(kafka.produce("orders", 0, -1, &records).await.0, KAFKA_INVALID_RECORD);
        }
    }
    assert_eq!(kafka.produce("orders", 0, -1, &batch(&[VALID, VALID], Compression::Zstd)).await, (0, 0));

    let guid = get(http(&broker), "/schemas/ids/1").await.1["guid"].as_str().unwrap().to_owned();
    for (guid, expected) in
        [(api::parse_guid(&guid).unwrap().into_bytes(), 0), ([7; 16], KAFKA_INVALID_RECORD)]
    {
        let (mut builder, header) = (RecordBatchBuilder::new(Compression::None), [&[1], &guid[..]].concat());
        builder.push(1, None, Some(b"\x0e"), &[("__value_schema_id", &header)]);
        assert_eq!(kafka.produce("orders", 0, -1, &builder.build().unwrap()).await.0, expected);
    }

    let (api, context) =
        (broker.node.api(), RequestContext::anonymous("test", Instant::now() + TEST_TIMEOUT));
    let request =
        InitTransactionalProducerRequest { id: "t".to_owned(), current_producer: None, timeout_ms: 60_000 };
    let producer = api.transactions.init_transactional_producer(&context, request).await.unwrap();
    let (topic, partition) = ("orders".to_owned(), PartitionIndex(0));
    let partitions = vec![TopicPartition { topic: topic.clone(), partition }];
    api.transactions
        .add_partitions_to_transaction(&context, ("t".to_owned(), producer), partitions)
        .await
        .unwrap();
    let mut records = batch(&[VALID, TRUNCATED], Compression::Lz4);
    set_transaction(&mut records, producer.id, producer.epoch, 0);
    let items = vec![ProduceItem {
        topic,
        partition: Some(partition),
        payload: ProducePayload::Batches(records.into()),
    }];
    let outcomes =
        api.produce.produce(&context, ProduceRequest { acks: Acks::All, items, idempotency_key: None }).await;
    let error = outcomes.unwrap().remove(0).result.unwrap_err();
    assert!(error.code == ErrorCode::SchemaViolation && error.message.contains("record 1 "), "{error}");
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn sdk_writes_are_validated_and_the_producer_continues() {
    let broker = start_validating("id").await;
    run_ok(&broker, "topic update orders --cleanup compact -c key_index=true --yes").await;
    let client =
        Client::connect(ClientConfig::new([broker.node.addresses().grpc.to_string()])).await.unwrap();
    let producer = client.producer(ProducerConfig::default()).unwrap();
    let record =
        |value: &'static str| ProducerRecord::new("orders", Bytes::from_static(value.as_bytes())).key("k");
    let violation = Some(ErrorCode::SchemaViolation);
    for (value, expected) in [(VALID, None), (FOREIGN_ID, violation), (VALID, None)] {
        let delivered = producer.send(record(value)).await.unwrap().await;
        assert_eq!(delivered.err().map(|error| error.api().code), expected);
    }
    let mut transaction = producer.begin();
    transaction.send(record(VALID)).unwrap();
    transaction.send(record(UNFRAMED)).unwrap();
    assert_eq!(transaction.commit().await.err().as_ref().map(ClientError::code), violation);
    let conditional = client.put_if(record(FOREIGN_ID), Condition::Offset(1)).await;
    assert_eq!(conditional.err().as_ref().map(ClientError::code), violation);
    assert_eq!(client.put_if(record(VALID), Condition::Offset(1)).await.unwrap().offset, 2);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn delayed_record_is_not_validated_again_when_it_is_due() {
    let broker = start_validating("none").await;
    // The topic rejects the due record for its size until validation is enabled, which fixes the order of events.
    let value = "x".repeat(2_000);
    let mut written = 0;
    loop {
        let delay = format!("{}s", 1 << written);
        assert_eq!(produce(&broker, json!({"topic": "orders", "value": value, "delay": delay})).await.0, 200);
        run_ok(&broker, "topic update orders -c max_batch_bytes=1KiB").await;
        let (_, page) = get(http(&broker), "/api/v1/topics/orders/messages?from=earliest").await;
        if page["messages"].as_array().unwrap().len() == written {
            break;
        }
        // The record was due before the size limit applied, so it proves nothing.
        written += 1;
        run_ok(&broker, "topic update orders --reset max_batch_bytes").await;
    }
    run_ok(&broker, "topic update orders -c value_schema_validation=full --reset max_batch_bytes").await;
    assert_eq!(wait_for_values(&broker, "orders", written + 1).await, vec![json!(value); written + 1]);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn records_that_a_route_and_its_dead_letter_topic_reject_are_kept_and_redriven() {
    let broker = start_validating("full").await;
    run_ok(&broker, "topic create in --partitions 1").await;
    run_ok(&broker, "topic create dead --partitions 1 -c value_schema_validation=id").await;
    register(http(&broker), "dead-value", avro(&["amount"])).await;
    run_ok(&broker, "sub create copy --topic in --to orders --from earliest --max-attempts 1 --dlq dead")
        .await;
    for value in [TRUNCATED, UNFRAMED, VALID] {
        assert_eq!(produce(&broker, json!({"topic": "in", "value": value})).await.0, 200);
    }
    assert_eq!(wait_for_values(&broker, "orders", 1).await, [json!(VALID)]);
    let stored = wait_for_values(&broker, "dead", 2).await;
    assert!(stored.contains(&json!(TRUNCATED)) && stored.contains(&Value::Null), "{stored:?}");
    let letters = run_json(&broker, "dlq inspect dead").await.to_string();
    for expected in ["ALT-3014", r#"{\"amount\":7}"#, r#"for topic \"dead\""#] {
        assert!(letters.contains(expected), "{expected}: {letters}");
    }

    run_ok(&broker, "sub pause copy").await;
    run_ok(&broker, "topic update in -c value_schema_validation=id").await;
    assert!(run_err(&broker, "dlq redrive dead --yes").await.1.contains("ALT-3014"));
    run_ok(&broker, "topic update in --reset value_schema_validation").await;
    run_ok(&broker, "dlq redrive dead --yes").await;
    assert!(wait_for_values(&broker, "in", 5).await[3..].contains(&json!(UNFRAMED)));
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn subject_name_strategy_selects_the_subject() {
    let broker = start_validating("id").await;
    let proto = "syntax = \"proto3\"; package shop; message Paid {} message Refunded {}";
    for (subject, body) in [
        ("orders-Order", avro(&["second"])),
        ("Note", json!({"schemaType": "JSON", "schema": r#"{"title":"Note"}"#})),
        ("orders-shop.Paid", json!({"schemaType": "PROTOBUF", "schema": proto})),
        ("shop.Refunded", json!({"schemaType": "PROTOBUF", "schema": proto})),
    ] {
        register(http(&broker), subject, body).await;
    }
    let (order, note) = ("\0\0\0\0\x02\x0e", "\0\0\0\0\x03{}");
    let (paid, refunded) = ("\0\0\0\0\x04\0", "\0\0\0\0\x04\x02\x02");
    let mut kafka = RawKafkaClient::connect(&broker).await;
    for (change, accepted) in [
        ("-c value_subject_name_strategy=topic_record", [paid, order]),
        ("-c value_subject_name_strategy=RecordNameStrategy", [refunded, note]),
        ("--reset value_subject_name_strategy", [VALID, VALID]),
    ] {
        run_ok(&broker, &format!("topic update orders {change}")).await;
        // An older mirror cannot copy a topic whose metadata has a setting that the mirror does not know.
        let request = wire::pb::GetMetadataRequest { topics: vec!["orders".into()] };
        let metadata = broker.broker().await.get_metadata(request).await.unwrap().into_inner();
        let listed = ["key_index", "key_subject_name_strategy", "value_subject_name_strategy"]
            .map(|key| metadata.topics[0].config.contains_key(key));
        assert_eq!(listed, [true, false, change.starts_with("-c")]);
        for value in [VALID, FOREIGN_ID, order, note, paid, refunded] {
            let records = batch(&[accepted[0], value], Compression::None);
            let expected = if accepted.contains(&value) { 0 } else { KAFKA_INVALID_RECORD };
            assert_eq!(kafka.produce("orders", 0, -1, &records).await.0, expected, "{change}: {value:?}");
        }
    }
    broker.stop().await;
}
