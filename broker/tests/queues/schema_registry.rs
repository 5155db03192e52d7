//! Tests of Confluent's Schema Registry API against in-process brokers.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use futures::future::join_all;
use serde_json::{Value, json};

use crate::support::rest::{call, cluster, get, http, send};
use crate::support::start;

pub(crate) const PROTO: &str =
    "syntax = \"proto3\";\npackage shop;\nmessage Order { int64 id = 1; string note = 2; }\n";

/// The request body for an Avro record whose fields are `long`s. A field that ends with `?` has a default.
pub(crate) fn avro(fields: &[&str]) -> Value {
    let field = |name: &&str| match name.strip_suffix('?') {
        Some(name) => json!({"name": name, "type": "long", "default": 0}),
        None => json!({"name": name, "type": "long"}),
    };
    let fields: Vec<Value> = fields.iter().map(field).collect();
    json!({"schema": json!({"type": "record", "name": "Order", "fields": fields}).to_string()})
}

/// Sends a request that must succeed.
pub(crate) async fn ok(address: SocketAddr, request_line: &str, body: Value) -> Value {
    let (status, response) = send(address, request_line, body).await;
    assert_eq!(status, 200, "{request_line}: {response}");
    response
}

/// Sends a request that must fail, and returns Confluent's error code.
pub(crate) async fn error_code(address: SocketAddr, request_line: &str, body: Value) -> u64 {
    let (status, response) = send(address, request_line, body).await;
    let code = response["error_code"].as_u64().unwrap_or_else(|| panic!("{request_line}: {response}"));
    assert!(
        code.to_string().starts_with(&status.to_string()) && response["message"].is_string(),
        "{response}"
    );
    code
}

/// Registers a schema and returns its id.
pub(crate) async fn register(address: SocketAddr, subject: &str, body: Value) -> u32 {
    let registered = ok(address, &format!("POST /subjects/{subject}/versions?normalize=False"), body).await;
    u32::try_from(registered["id"].as_u64().unwrap()).unwrap()
}

/// Checks the responses to GET requests.
async fn assert_gets(address: SocketAddr, expected: &[(&str, Value)]) {
    for (path, expected) in expected {
        let (_, response) = get(address, path).await;
        assert_eq!(response.get("error_code").unwrap_or(&response), expected, "{path}: {response}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn schemas_are_registered_looked_up_and_listed() {
    let broker = start().await;
    let address = http(&broker);
    let (first, mut second) = (avro(&["id"]), avro(&["id", "count?"]));
    (second["references"], second["ruleSet"], second["unknown"]) = (Value::Null, Value::Null, json!(1));
    second["metadata"] = json!({"tags": {}, "sensitive": []});
    ok(address, "PUT /config", json!({"defaultRuleSet": {"domainRules": []}})).await;
    let scope = get(address, "/v1/metadata/id").await.1["scope"].take();
    assert_eq!(scope["clusters"]["kafka-cluster"].as_str().map(str::len), Some(22), "{scope}");
    let ids = [
        register(address, "a%2Fb", first.clone()).await,
        register(address, "a%2Fb", second).await,
        register(address, "a%2Fb", first.clone()).await,
        register(
            address,
            "other",
            json!({"schema": format!("\u{feff} {}\r\n", first["schema"].as_str().unwrap())}),
        )
        .await,
    ];
    assert_eq!(ids, [1, 2, 1, 1]);
    let found = ok(address, "POST /subjects/a%2Fb?deleted=False", first.clone()).await;
    let expected = json!({
        "subject": "a/b", "version": 1, "id": 1, "guid": found["guid"], "schemaType": "AVRO", "references": [],
        "schema": first["schema"],
    });
    assert_eq!(found, expected);
    assert_eq!(get(address, &format!("/schemas/guids/{}", found["guid"].as_str().unwrap())).await.1["id"], 1);
    assert_eq!(get(address, "/subjects/a%2Fb/versions/-1").await.1["id"], 2);
    let text: Value = serde_json::from_str(first["schema"].as_str().unwrap()).unwrap();
    let gets = [
        ("/subjects?limit=-1&offset=0&unknown=1", json!(["a/b", "other"])),
        ("/subjects?subjectPrefix=o", json!(["other"])),
        ("/subjects/:.:a%2Fb/versions", json!([1, 2])),
        ("/subjects/a%2Fb/versions/1", expected.clone()),
        ("/subjects/a%2Fb/versions/1/schema", text.clone()),
        ("/schemas/ids/1/schema", text),
        ("/schemas/ids/1/subjects", json!(["a/b", "other"])),
        ("/schemas/ids/2/versions", json!([{"subject": "a/b", "version": 2}])),
        ("/schemas?limit=1", json!([expected])),
        ("/contexts", json!(["."])),
        ("/subjects/none/versions", json!(40401)),
        ("/subjects/other/versions/2", json!(40402)),
        ("/schemas/ids/3", json!(40403)),
        ("/schemas/ids/-1", json!(40403)),
        ("/subjects/other/versions/0", json!(42202)),
        ("/subjects/:.eu:other/versions", json!(42208)),
        ("/associations/resources/-/orders?resourceType=topic", json!([])),
        ("/subjects/other/metadata", json!(404)),
    ];
    assert_gets(address, &gets).await;
    assert_eq!(get(address, "/schemas?latestOnly=true").await.1.as_array().unwrap().len(), 2);
    assert_eq!(error_code(address, "POST /subjects/other", avro(&["x"])).await, 40403);
    assert!(broker.get("/metrics").await.1.contains("\naltair_schemas 2\n"));
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_requests_get_errors_in_confluents_format_and_store_nothing() {
    let broker = start().await;
    let address = http(&broker);
    let reference = json!([{"name": "x", "subject": "s", "version": 1}]);
    for (body, code) in [
        (json!({}), 42201),
        (json!({"schema": "{"}), 42201),
        (json!({"schema": "\"string\"", "schemaType": "XML"}), 42201),
        (json!({"schema": "\"string\"", "references": reference}), 42201),
        (json!({"schema": "\"string\"", "ruleSet": {"domainRules": [{"type": "ENCRYPT"}]}}), 42201),
        (json!({"schema": r#"{"$ref":"file:///schema.json"}"#, "schemaType": "JSON"}), 42201),
        (json!({"schema": "\"string\"", "id": 5}), 42205),
        (json!({"schema": format!("\"string\"{}", " ".repeat(1 << 20))}), 42209),
        (json!({"schema": 7}), 400),
    ] {
        assert_eq!(error_code(address, "POST /subjects/s/versions", body).await, code);
    }
    assert_eq!(error_code(address, "PUT /subjects", json!({})).await, 405);
    assert_eq!(error_code(address, "PUT /config", json!({"compatibility": "SOME"})).await, 42203);
    assert_eq!(error_code(address, "PUT /mode", json!({"mode": "SOME"})).await, 42204);
    let headers = "origin: http://other.example\r\ncontent-type: application/json\r\n";
    let (status, head, body) =
        call(address, "POST /subjects/s/versions", headers, &avro(&[]).to_string()).await;
    assert!(
        status == 403 && body.contains("40301") && head.contains("vnd.schemaregistry.v1+json"),
        "{head}{body}"
    );
    assert_gets(address, &[("/subjects?deleted=true", json!([]))]).await;
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn compatibility_level_selects_the_versions_and_directions_to_check() {
    let broker = start().await;
    let address = http(&broker);
    let check = async |schema: &[&str], version: &str| {
        let request_line = format!("POST /compatibility/subjects/s/versions{version}?verbose=True");
        let result = ok(address, &request_line, avro(schema)).await;
        assert_eq!(result["is_compatible"], result["messages"] == json!([]), "{result}");
        result["is_compatible"] == true
    };
    assert!(check(&["a"], "/latest").await, "an unknown subject accepts any schema");
    assert_eq!(error_code(address, "POST /compatibility/subjects/s/versions/3", avro(&["a"])).await, 40402);
    register(address, "s", avro(&["a"])).await;
    register(address, "s", avro(&["a?", "b?"])).await;
    let (status, rejection) = send(address, "POST /subjects/s/versions", avro(&["missing"])).await;
    assert!(status == 409 && rejection["error_code"] == 40901, "{rejection}");
    assert!(rejection["message"].as_str().unwrap().contains("missing"), "{rejection}");
    let inherited = json!({"compatibilityLevel": "BACKWARD"});
    assert_gets(address, &[("/config/s", json!(40408)), ("/config/s?defaultToGlobal=true", inherited)]).await;
    // The candidates need `b`, lack `a`, and need `c`.
    for (level, expected) in [
        ("NONE", [true, true, true]),
        ("BACKWARD", [true, true, false]),
        ("BACKWARD_TRANSITIVE", [false, true, false]),
        ("FORWARD", [true, true, true]),
        ("FORWARD_TRANSITIVE", [true, false, true]),
        ("FULL", [true, true, false]),
        ("FULL_TRANSITIVE", [false, false, false]),
    ] {
        let body = json!({"compatibility": level});
        assert_eq!(ok(address, "PUT /config/s", body.clone()).await, body);
        let actual = [check(&["a", "b"], "").await, check(&["b?"], "").await, check(&["a", "c"], "").await];
        assert_eq!(actual, expected, "{level}");
    }
    assert_eq!([check(&["a", "b"], "/latest").await, check(&["a", "b"], "/1").await], [true, false]);
    let removed = ok(address, "DELETE /config/s", json!({})).await;
    assert_eq!(removed, json!({"compatibilityLevel": "FULL_TRANSITIVE"}));
    ok(address, "PUT /config/s", json!({"normalize": true})).await;
    ok(address, "PUT /config/s", json!({"validateFields": false})).await;
    let flags = json!({"compatibilityLevel": "BACKWARD", "normalize": true, "validateFields": false});
    assert_gets(address, &[("/config/s", flags)]).await;
    ok(address, "DELETE /config/s", json!({})).await;
    assert_gets(address, &[("/config/s", json!(40408)), ("/mode/s", json!(40409))]).await;
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn protobuf_text_and_descriptor_share_an_id_and_references_resolve() {
    let broker = start().await;
    let address = http(&broker);
    let id = register(address, "text", json!({"schemaType": "PROTOBUF", "schema": PROTO})).await;
    let descriptor = get(address, &format!("/schemas/ids/{id}?format=serialized")).await.1["schema"].clone();
    assert!(!descriptor.as_str().unwrap().contains(' '), "{descriptor}");
    assert_eq!(
        register(address, "base64", json!({"schemaType": "PROTOBUF", "schema": descriptor})).await,
        id
    );
    let text =
        "syntax = \"proto3\";\nimport \"order.proto\";\nmessage Cart { repeated shop.Order orders = 1; }";
    let references = json!([{"name": "order.proto", "subject": "text", "version": -1}]);
    let cart = register(
        address,
        "cart",
        json!({"schemaType": "PROTOBUF", "schema": text, "references": references}),
    )
    .await;
    let stored = get(address, &format!("/schemas/ids/{cart}?format=serialized")).await.1;
    assert_eq!(stored["references"], json!([{"name": "order.proto", "subject": "text", "version": 1}]));
    assert_gets(address, &[("/subjects/text/versions/1/referencedby", json!([cart]))]).await;
    assert_eq!(error_code(address, "DELETE /subjects/text", json!({})).await, 42206);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn deletion_and_import_mode_follow_confluents_rules() {
    let broker = start().await;
    let address = http(&broker);
    ok(address, "PUT /mode/s", json!({"mode": "IMPORT"})).await;
    for (id, version, field) in [(40, 3, "a"), (40, 3, "a"), (17, 5, "b")] {
        let mut body = avro(&[field]);
        (body["id"], body["version"]) = (json!(id), json!(version));
        assert_eq!(register(address, "s", body).await, id);
    }
    assert_eq!(register(address, "new", avro(&["c"])).await, 41);
    assert_eq!(error_code(address, "PUT /mode", json!({"mode": "IMPORT"})).await, 42205);
    assert_eq!(error_code(address, "DELETE /subjects/s?permanent=true", json!({})).await, 40405);
    assert_eq!(ok(address, "DELETE /subjects/s/versions/latest", json!({})).await, 5);
    assert_eq!(ok(address, "DELETE /subjects/s", json!({})).await, json!([3]));
    let gets = [
        ("/subjects", json!(["new"])),
        ("/subjects?deletedOnly=true", json!(["s"])),
        ("/subjects/s/versions?deleted=true", json!([3, 5])),
        ("/subjects/s/versions/3", json!(40401)),
        ("/mode/s", json!(40409)),
    ];
    assert_gets(address, &gets).await;
    assert_eq!(get(address, "/schemas/ids/40").await.0, 200);
    assert_eq!(ok(address, "DELETE /subjects/s?permanent=true", json!({})).await, json!([3, 5]));
    assert_gets(address, &[("/schemas/ids/40", json!(40403)), ("/subjects?deleted=true", json!(["new"]))])
        .await;
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn concurrent_registrations_at_all_brokers_get_one_id_per_schema_and_stay_compatible() {
    let brokers = cluster(3).await;
    let addresses: Vec<SocketAddr> = brokers.iter().map(http).collect();
    ok(addresses[0], "PUT /config/s", json!({"compatibility": "NONE"})).await;
    let clients = (0..100).map(async |client: usize| {
        let mut ids = BTreeSet::new();
        for number in (0..10).map(|step| (client + step) % 10) {
            ids.insert((number, register(addresses[client % 3], "s", avro(&[&format!("f{number}")])).await));
        }
        ids
    });
    let assigned: BTreeSet<(usize, u32)> = join_all(clients).await.into_iter().flatten().collect();
    assert_eq!(assigned.len(), 10, "{assigned:?}");
    assert_eq!(assigned.iter().map(|(_, id)| *id).collect::<BTreeSet<_>>(), (1..=10).collect());
    for address in &addresses {
        assert_gets(*address, &[("/subjects/s/versions", json!(Vec::from_iter(1..=10)))]).await;
    }
    // Each of these schemas is incompatible with the others, so only one registration per subject may succeed.
    for round in 0..5 {
        let request_line = format!("POST /subjects/race{round}/versions");
        let racing = addresses
            .iter()
            .zip(["a", "b", "c"])
            .map(|(address, field)| send(*address, &request_line, avro(&[field])));
        let mut statuses: Vec<u16> = join_all(racing).await.into_iter().map(|(status, _)| status).collect();
        statuses.sort_unstable();
        assert_eq!(statuses, [200, 409, 409]);
    }
    join_all(brokers.into_iter().map(|broker| broker.stop())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn avro_schema_with_references_is_found_by_its_resolved_form() {
    let broker = start().await;
    let address = http(&broker);
    let cart =
        |ty: Value| json!({"type": "record", "name": "Cart", "fields": [{"name": "order", "type": ty}]});
    let expanded = |field| cart(serde_json::from_str(avro(&[field])["schema"].as_str().unwrap()).unwrap());
    register(address, "order", avro(&["id"])).await;
    let references = json!([{"name": "Order", "subject": "order", "version": 1}]);
    register(address, "cart", json!({"schema": cart(json!("Order")).to_string(), "references": references}))
        .await;
    let [same, other] = ["id", "other"].map(|field| json!({"schema": expanded(field).to_string()}));
    assert_eq!(ok(address, "POST /subjects/cart", same.clone()).await["id"], 2);
    assert_eq!(register(address, "cart", same).await, 2);
    assert_eq!(error_code(address, "POST /subjects/cart", other).await, 40403);
    let gets = [
        ("/subjects/cart/versions", json!([1])),
        ("/schemas/ids/2/schema?format=resolved", expanded("id")),
        ("/subjects/cart/versions/1/schema?format=resolved", expanded("id")),
    ];
    assert_gets(address, &gets).await;
    broker.stop().await;
}
