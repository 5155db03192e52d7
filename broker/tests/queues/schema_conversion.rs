//! Tests that REST, the WebSocket and the CLI encode JSON with a schema, and decode records to JSON.

use futures::{SinkExt as _, StreamExt as _};
use serde_json::{Value, json};
use tokio_tungstenite::tungstenite::Message;

use super::schema_registry::{PROTO, avro, ok, register};
use crate::support::cli::{run, run_json, run_ok};
use crate::support::rest::{call, get, http, send};
use crate::support::{TEST_TIMEOUT, TestBroker, start};

/// Starts a broker with the compacted topic `orders`. The ids of its value and key schemas are 1 and 2.
async fn start_with_schemas() -> TestBroker {
    let broker = start().await;
    run_ok(
        &broker,
        "topic create orders --partitions 1 --config cleanup_policy=compact --config key_index=true",
    )
    .await;
    register(http(&broker), "orders-value", avro(&["id", "count?"])).await;
    register(http(&broker), "orders-key", json!({"schema": "\"string\""})).await;
    broker
}

fn field(messages: &Value, name: &str) -> Value {
    messages.as_array().unwrap().iter().map(|message| message[name].clone()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn rest_encodes_json_and_every_read_decodes_it() {
    let broker = start_with_schemas().await;
    let address = http(&broker);
    register(address, "proto", json!({"schemaType": "PROTOBUF", "schema": PROTO})).await;
    register(address, "json", json!({"schemaType": "JSON", "schema": "{\"type\":\"object\"}"})).await;
    let guid = get(address, "/schemas/ids/1").await.1["guid"].as_str().unwrap().replace('-', "");
    let guid: Vec<u8> =
        [1].into_iter().chain(u128::from_str_radix(&guid, 16).unwrap().to_be_bytes()).collect();
    let guid = base64::Engine::encode(&base64::prelude::BASE64_STANDARD, guid);
    run_ok(&broker, "topic create orders.dlq --partitions 1").await;
    run_ok(&broker, "group create billing --topic orders --mode queue --dlq orders.dlq").await;
    let messages = json!([
        {"value": {"id": 7}, "schema": "orders-value", "key": "milk", "key_schema": "orders-key"},
        {"value": {"note": "tea"}, "schema": "proto", "schema_message": "Order", "key": "plain"},
        {"value": {"id": 9}, "schema": "json", "key": "json", "headers": [{"key": "__value_schema_id", "value_base64": guid}]},
        {"value": "\u{2}\u{4}", "key": "guid", "headers": [{"key": "__value_schema_id", "value_base64": guid}]},
        {"value": null, "schema": "orders-value", "key": "deleted"},
        {"value": "\0\0\0\0\u{63}unknown id", "key": "unknown"},
        {"value": "\0\0\0\0\u{1}\u{2}\u{2}trailing bytes", "key": "trailing"},
    ]);
    ok(address, "POST /api/v1/messages/batch", json!({"topic": "orders", "messages": messages})).await;
    let decoded =
        json!([{"id": 7, "count": 0}, {"note": "tea"}, {"id": 9}, {"id": 1, "count": 2}, null, null, null]);

    let page = get(address, "/api/v1/topics/orders/messages?decode=true").await.1["messages"].take();
    assert_eq!(field(&page, "value_json"), decoded);
    assert_eq!(field(&page, "value_schema_id"), json!([1, 3, 4, 1, null, null, null]));
    assert_eq!((&page[0]["key_json"], &page[0]["key_schema_id"]), (&json!("milk"), &json!(2)));
    assert_eq!((&page[0]["value"], &page[4]["value"]), (&json!("\0\0\0\0\u{1}\u{e}\0"), &Value::Null));
    let plain = get(address, "/api/v1/topics/orders/messages").await.1.to_string();
    assert!(!plain.contains("_json"), "{plain}");

    for (path, offsets) in [
        ("messages?decode=true&filter=value.id%20%3D%207", json!([0])),
        ("search?decode=true&text=count", json!([3, 0])),
        ("search?text=count", json!([])),
    ] {
        let found = get(address, &format!("/api/v1/topics/orders/{path}")).await.1;
        assert_eq!(field(&found["messages"], "offset"), offsets, "{path}");
    }
    for accept in ["application/x-ndjson", "text/event-stream"] {
        let request = "GET /api/v1/topics/orders/messages?decode=true&from=0&limit=1";
        let (.., stream) = call(address, request, &format!("accept: {accept}\r\n"), "").await;
        assert!(stream.contains(r#""value_json":{"count":0,"id":7}"#), "{stream}");
    }
    assert_eq!(
        get(address, "/api/v1/topics/orders/keys/plain?decode=true").await.1["value_json"],
        decoded[1]
    );

    let receive = json!({"max": 7, "wait": "20s"});
    let received =
        ok(address, "POST /api/v1/queues/billing/receive?decode=true", receive).await["messages"].take();
    assert_eq!(field(&received, "value_json"), decoded);
    run_ok(&broker, &format!("queue reject billing {}", received[0]["lease"].as_str().unwrap())).await;
    let dead_letter = async {
        loop {
            let page = get(address, "/api/v1/dlq/orders.dlq?decode=true").await.1;
            if let Some(letter) = page["letters"].get(0) {
                return letter["value_json"].clone();
            }
        }
    };
    assert_eq!(tokio::time::timeout(TEST_TIMEOUT, dead_letter).await.unwrap(), decoded[0]);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rest_rejects_a_batch_with_json_that_cannot_be_encoded() {
    let broker = start_with_schemas().await;
    let address = http(&broker);
    for (message, status, expected) in [
        (json!({"value": {"id": "7"}, "schema": "orders-value"}), 400, "field `id`: expected long"),
        (json!({"value": 1, "key": 1, "key_schema": "orders-key"}), 400, "the key does not match schema 2"),
        (json!({"value": {}, "schema": "missing"}), 404, "unknown_schema"),
        (json!({"value_base64": "", "schema": "orders-value"}), 400, "cannot encode base64"),
        (json!({"value": 1, "schema_message": "Order"}), 400, "without schema"),
        (json!({"value": 1, "key": {"id": 1}}), 400, "the key is not a string"),
    ] {
        let batch = json!({"topic": "orders", "messages": [{"value": "valid", "key": "a"}, message]});
        let (found, problem) = send(address, "POST /api/v1/messages/batch", batch).await;
        assert!(found == status && problem.to_string().contains(expected), "{found} {problem}");
        assert!(problem["pointer"].as_str().unwrap().starts_with("/messages/1"), "{problem}");
    }
    assert_eq!(get(address, "/api/v1/topics/orders/messages").await.1["messages"], json!([]));
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_websocket_encodes_and_decodes() {
    let broker = start_with_schemas().await;
    let url = format!("ws://{}/ws/v1/consume?topic=orders&from=earliest&decode=true", http(&broker));
    let stream = tokio::net::TcpStream::connect(http(&broker)).await.unwrap();
    let (mut socket, _) = tokio_tungstenite::client_async(url, stream).await.unwrap();
    for (id, value) in [json!({"id": 1}), json!({}), json!({"id": 3})].into_iter().enumerate() {
        let request = json!({"id": id, "produce": {"topic": "orders", "key": id.to_string(), "schema": "orders-value", "value": value}});
        socket.send(Message::text(request.to_string())).await.unwrap();
    }
    let (mut delivered, mut rejected) = (Vec::new(), Vec::new());
    while delivered.len() < 2 || rejected.is_empty() {
        let frame = tokio::time::timeout(TEST_TIMEOUT, socket.next()).await.unwrap().unwrap().unwrap();
        let frame: Value = serde_json::from_slice(&frame.into_data()).unwrap_or_default();
        delivered.extend(frame["message"]["value_json"]["id"].as_u64());
        rejected.extend(frame.get("error").map(|_| frame["id"].clone()));
        assert!(rejected.len() <= 1, "{frame}");
    }
    assert_eq!((delivered, rejected), (vec![1, 3], vec![json!(1)]));
    drop(socket);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_cli_encodes_and_decodes() {
    let broker = start_with_schemas().await;
    let produce = "produce orders --schema orders-value --key-schema orders-key";
    run_ok(&broker, &format!("{produce} --key 7 {{\"id\":1}}")).await;
    run_ok(&broker, &format!("{produce} --key tea --if-absent {{\"id\":2}}")).await;
    let lines = "milk:{\"id\":3}\nmilk:{\"id\":null}\nmilk:{\"id\":5}\n";
    let stopped = run(&broker, &format!("{produce} --key-separator :"), lines).await;
    let error = String::from_utf8_lossy(&stopped.stderr);
    assert!(
        !stopped.status.success() && error.contains("record 2") && error.contains("field `id`"),
        "{error}"
    );
    run_ok(&broker, "produce orders plain --key plain").await;

    let values = "{\"count\":0,\"id\":1}\n{\"count\":0,\"id\":2}\n{\"count\":0,\"id\":3}\nplain\n";
    assert_eq!(run_ok(&broker, "consume orders --from earliest --decode").await, values);
    assert_eq!(run_ok(&broker, "consume orders --group readers --decode").await, values);
    assert_eq!(run_ok(&broker, "consume orders --from earliest -n 1").await, "\0\0\0\0\u{1}\u{2}\0\n");
    assert_eq!(
        run_ok(&broker, "get orders milk --key-schema orders-key --decode").await,
        "{\"count\":0,\"id\":3}\n"
    );

    let document = run_ok(&broker, "consume orders --from earliest -n 1 --decode -o json").await;
    let record: Value = serde_json::from_str(&document).unwrap();
    assert_eq!((&record["key_json"], &record["value_schema_id"]), (&json!("7"), &json!(1)));
    assert!(run(&broker, "produce orders --format json", &document).await.status.success());
    assert_eq!(run_ok(&broker, "consume orders --from -1 --decode").await, "{\"count\":0,\"id\":1}\n");
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cli_decodes_leased_dead_lettered_and_traced_records() {
    let broker = start_with_schemas().await;
    broker.topic("dead", 1).await;
    run_ok(&broker, "group create billing --topic orders --mode queue --dlq dead").await;
    run_ok(&broker, r#"produce orders --key k --schema orders-value {"id":7}"#).await;
    let leased = run_json(&broker, "queue receive billing --lease 1h --wait 1m --decode").await;
    assert_eq!(leased["value_json"]["id"], 7);
    run_ok(&broker, &format!("queue reject billing {}", leased["lease"].as_str().unwrap())).await;
    for command in ["dlq inspect dead", "message trace orders/0@0"] {
        assert!(run_ok(&broker, &format!("{command} -o table --decode")).await.contains(r#""id":7"#));
        assert!(!run_ok(&broker, &format!("{command} -o json")).await.contains("value_json"));
    }
    let record = &run_json(&broker, "dlq inspect dead --decode").await["letters"][0]["record"];
    assert_eq!((&record["value"], &record["value_json"]), (&leased["value"], &leased["value_json"]));
    broker.stop().await;
}
