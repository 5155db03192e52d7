//! Tests of the SDK's typed codecs against a broker.

use bytes::Bytes;
use client::codec::{Avro, Codec, Json, Protobuf};
use client::{Client, ClientConfig, ClientError, ConsumedRecord, ErrorCode, ProducerConfig, ProducerRecord};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::schema_registry::register;
use crate::support::cli::run_ok;
use crate::support::rest::{get, http, send};
use crate::support::{TestBroker, start};

const ORDER_V1: &str = r#"{"type": "record", "name": "Order", "fields": [
    {"name": "id", "type": "int"},
    {"name": "note", "type": ["null", "string"]},
    {"name": "dropped", "type": "string"},
    {"name": "created", "type": {"type": "long", "logicalType": "timestamp-millis"}}]}"#;

const ORDER_V2: &str = r#"{"type": "record", "name": "Order", "fields": [
    {"name": "created", "type": "long"},
    {"name": "id", "type": "long"},
    {"name": "remark", "aliases": ["note"], "type": ["string", "null"]},
    {"name": "state", "type": {"type": "enum", "name": "State", "symbols": ["New", "Paid"]}, "default": "Paid"},
    {"name": "coupon", "type": ["null", "string"], "default": null}]}"#;

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct OldOrder {
    id: i32,
    note: Option<String>,
    dropped: String,
    created: i64,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Order {
    id: i64,
    remark: Option<String>,
    created: i64,
    state: State,
    coupon: Option<String>,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum State {
    New,
    Paid,
}

async fn connect(broker: &TestBroker) -> Client {
    Client::connect(ClientConfig::new([broker.node.addresses().grpc.to_string()])).await.unwrap()
}

fn record(value: impl Into<Bytes>) -> ConsumedRecord {
    let (topic, value) = ("orders".into(), Some(value.into()));
    ConsumedRecord { topic, partition: 0, offset: 0, timestamp_ms: 0, key: None, value, headers: Vec::new() }
}

#[track_caller]
fn assert_fails<T: std::fmt::Debug>(result: Result<T, ClientError>, code: ErrorCode, text: &str) {
    let error = result.unwrap_err();
    assert!(error.code() == code && error.to_string().contains(text), "{error}");
}

/// Writes a value to a new topic that validates payloads, and returns what the broker decodes.
async fn decoded_by_broker(broker: &TestBroker, client: &Client, value: Bytes) -> Value {
    run_ok(broker, "topic create orders --partitions 1 --config value_schema_validation=full").await;
    let producer = client.producer(ProducerConfig::default()).unwrap();
    producer.send(ProducerRecord::new("orders", value)).await.unwrap().await.unwrap();
    get(http(broker), "/api/v1/topics/orders/messages?decode=true").await.1["messages"][0]["value_json"]
        .take()
}

#[tokio::test(flavor = "multi_thread")]
async fn avro_reads_older_versions_and_caches_schemas() {
    let broker = start().await;
    let client = connect(&broker).await;
    let old = client.codec::<OldOrder>(Avro::new(ORDER_V1).unwrap()).subject("orders-value");
    let new = client.codec::<Order>(Avro::new(ORDER_V2).unwrap());
    let written = old
        .encode(&OldOrder { id: 7, note: Some("a".into()), dropped: "b".into(), created: 1 })
        .await
        .unwrap();
    assert_eq!(written, b"\0\0\0\0\x01\x0e\x02\x02a\x02b\x02"[..]);
    let expected = json!({"id": 7, "note": "a", "dropped": "b", "created": 1});
    assert_eq!(decoded_by_broker(&broker, &client, written.clone()).await, expected);
    let order = Order { id: 7, remark: Some("a".into()), created: 1, state: State::Paid, coupon: None };
    assert_eq!(new.decode(&record(written.clone())).await.unwrap(), order);

    assert_fails(new.encode(&order).await, ErrorCode::InvalidConfig, "subject");
    let new = new.subject("orders-value");
    assert_fails(new.clone().auto_register(false).encode(&order).await, ErrorCode::UnknownSchema, "");
    let current = new.encode(&order).await.unwrap();
    assert_eq!(new.decode(&record(current.clone())).await.unwrap(), order);
    assert_fails(old.decode(&record(current.clone())).await, ErrorCode::SchemaViolation, "field `note`");
    let text = client.codec::<String>(Avro::new("\"string\"").unwrap()).subject("orders-value");
    assert_fails(text.encode(&String::new()).await, ErrorCode::IncompatibleSchema, "");

    let guid = get(http(&broker), "/schemas/ids/1").await.1["guid"].as_str().unwrap().replace('-', "");
    let header = [&[1][..], &u128::from_str_radix(&guid, 16).unwrap().to_be_bytes()].concat();
    let headers = vec![("__key_schema_id".to_owned(), header.into())];
    let keyed = ConsumedRecord { key: Some(written.slice(5..)), value: None, headers, ..record("") };
    assert_eq!(new.decode_key(&keyed).await.unwrap(), order);
    assert_fails(new.decode(&keyed).await, ErrorCode::SchemaViolation, "null");
    assert_fails(new.decode(&record("plain")).await, ErrorCode::SchemaViolation, "no schema id");
    assert_fails(new.decode(&record("\0\0\0\0\x63")).await, ErrorCode::UnknownSchema, "");
    let huge = &b"\0\0\0\0\x01\x0e\x02\xfe\xff\xff\xff\xff\x7f"[..];
    assert_fails(new.decode(&record(huge)).await, ErrorCode::SchemaViolation, "");
    assert_fails(Avro::new("{}"), ErrorCode::InvalidSchema, "");

    broker.stop().await;
    assert_eq!(new.encode(&order).await.unwrap(), current);
    assert_eq!(new.clone().decode(&record(written)).await.unwrap(), order);
}

#[tokio::test(flavor = "multi_thread")]
async fn avro_resolves_references_and_picks_union_branches_by_name() {
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum Event {
        Opened { id: i32 },
        Closed { id: i32 },
    }
    let broker = start().await;
    let event = |name| json!({"type": "record", "name": name, "fields": [{"name": "id", "type": "int"}]});
    let mut references = Vec::new();
    for name in ["Opened", "Closed"] {
        register(http(&broker), name, json!({"schema": event(name).to_string()})).await;
        references.push(json!({"name": name, "subject": name, "version": 1}));
    }
    register(http(&broker), "events", json!({"schema": r#"["Closed", "Opened"]"#, "references": references}))
        .await;
    let reader = Avro::new(&json!([event("Opened"), event("Closed")]).to_string()).unwrap();
    let events = connect(&broker).await.codec::<Event>(reader);
    assert_eq!(events.decode(&record("\0\0\0\0\x03\0\x02")).await.unwrap(), Event::Closed { id: 1 });
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn protobuf_registers_imports_and_checks_the_message() {
    #[derive(PartialEq, prost::Message)]
    struct Item {
        #[prost(int32, tag = "1")]
        count: i32,
    }
    let proto = r#"syntax = "proto3"; package shop; import "money.proto"; import "google/protobuf/empty.proto";
        message Order { map<string, Money> fees = 1; message Item { int32 count = 1; } }"#;
    let money = r#"syntax = "proto3"; package shop; message Money { int64 cents = 1; }"#;
    let broker = start().await;
    let client = connect(&broker).await;
    let first = Protobuf::new(proto).unwrap().import("money.proto", money).unwrap();
    let items = client.codec::<Item>(first.clone().message("Order.Item").unwrap()).subject("orders-value");
    let written = items.encode(&Item { count: 3 }).await.unwrap();
    assert_eq!(written, b"\0\0\0\0\x02\x04\0\0\x08\x03"[..]);
    assert_eq!(get(http(&broker), "/subjects").await.1, json!(["money.proto", "orders-value"]));
    assert_eq!(decoded_by_broker(&broker, &client, written.clone()).await, json!({"count": 3}));
    assert_eq!(items.decode(&record(written)).await.unwrap(), Item { count: 3 });
    let miscounted = record("\0\0\0\0\x02\x04\0\x02\x08\x03");
    assert_fails(items.decode(&miscounted).await, ErrorCode::SchemaViolation, "indexes");

    // An older mirror or backup drops `text_indexes` from the schema that it copies.
    let request = wire::pb::GetSchemaRequest { id: 2, ..Default::default() };
    let served = client.schemas().get_schema(request).await.unwrap();
    let schema = Some(wire::pb::Schema { text_indexes: false, ..served });
    let request = wire::pb::RegisterSchemaRequest { subject: "copy".into(), schema };
    assert_eq!(client.schemas().register_schema(request).await.unwrap().schema.unwrap().id, 2);

    // A client that counts the entry type gets another id, whose text declares that type.
    let mut schema = Codec::<Item>::schema(&first).unwrap().schema;
    schema.text_indexes = false;
    let request = wire::pb::RegisterSchemaRequest { subject: "orders-value".into(), schema: Some(schema) };
    let compiled = client.schemas().register_schema(request).await.unwrap().schema.unwrap();
    assert_eq!(items.decode(&record("\0\0\0\0\x03\x04\0\x02\x08\x03")).await.unwrap(), Item { count: 3 });
    let (item, mut payload) = (first.clone().message("Order.Item").unwrap(), Vec::new());
    let encoder = Codec::<Item>::for_registered(&item, &compiled).unwrap().unwrap();
    encoder.encode(&Item { count: 3 }, &mut payload).unwrap();
    assert_eq!(payload, b"\x04\0\x02\x08\x03");
    let references = json!([{"name": "money.proto", "subject": "money.proto", "version": 1}]);
    let body = json!({"schemaType": "PROTOBUF", "schema": compiled.text, "references": references});
    for (normalize, id) in [(false, 3), (true, 2)] {
        let lookup = format!("POST /subjects/orders-value?normalize={normalize}");
        assert_eq!(send(http(&broker), &lookup, body.clone()).await.1["id"], id);
    }

    let order = client.codec::<()>(first.clone()).subject("orders-value").encode(&()).await.unwrap();
    assert_eq!(order, b"\0\0\0\0\x02\0"[..]);
    assert_fails(items.decode(&record(order)).await, ErrorCode::SchemaViolation, "Order, not Order.Item");
    assert_fails(first.message("Refund"), ErrorCode::InvalidSchema, "Refund");
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn json_works_with_and_without_a_schema() {
    let broker = start().await;
    let client = connect(&broker).await;
    let (plain, value) = (client.codec::<Value>(Json), json!({"id": 7}));
    assert_eq!(plain.encode(&value).await.unwrap(), r#"{"id":7}"#);
    assert_eq!(get(http(&broker), "/subjects").await.1, json!([]));
    let framed = client.codec::<Value>(Json::with_schema(r#"{"required": ["id"]}"#)).subject("orders-value");
    let written = framed.encode(&value).await.unwrap();
    assert_eq!(decoded_by_broker(&broker, &client, written.clone()).await, value);
    for (codec, bytes) in
        [(&plain, r#"{"id":7}"#.into()), (&plain, written.clone()), (&framed, written.clone())]
    {
        assert_eq!(codec.decode(&record(bytes)).await.unwrap(), value);
    }
    let avro = client.codec::<i32>(Avro::new("\"int\"").unwrap());
    assert_fails(avro.decode(&record(written)).await, ErrorCode::SchemaViolation, "JSON, not AVRO");
    broker.stop().await;
}
