//! Tests of `altair cli schema`, and of schemas in backups.

use serde_json::{Value, json};

use super::schema_registry::{PROTO, avro, ok, register};
use super::schema_validation::{VALID, wait_for_values};
use crate::support::cli::{run_err, run_json, run_ok};
use crate::support::rest::{get, http, send};
use crate::support::{TestBroker, start};

#[tokio::test(flavor = "multi_thread")]
async fn schema_files_are_registered_checked_and_deleted() {
    let (broker, dir) = (start().await, tempfile::tempdir().unwrap());
    let file = |name: &str, text: &str| {
        std::fs::write(dir.path().join(name), format!("\u{feff}{}", text.replace('\n', "\r\n"))).unwrap();
        dir.path().join(name).display().to_string()
    };
    let order = file("order.proto", PROTO);
    let registered = run_json(&broker, &format!("schema register order --file {order}")).await;
    assert_eq!((&registered["id"], &registered["version"]), (&json!(1), &json!(1)));
    assert_eq!(run_ok(&broker, "schema get --id 1").await, PROTO);
    let cart =
        file("cart.txt", "syntax = \"proto3\";\nimport \"o.proto\";\nmessage Cart { shop.Order order = 1; }");
    assert_eq!(run_err(&broker, &format!("schema register cart --file {cart}")).await.0, 2);
    run_ok(
        &broker,
        &format!("schema register cart --file {cart} --type protobuf --reference o.proto=order:1"),
    )
    .await;

    let changed = file("changed.proto", &PROTO.replace("int64", "double"));
    assert_eq!(run_err(&broker, &format!("schema check order --file {changed}")).await.0, 4);
    assert!(
        run_err(&broker, &format!("schema register order --file {changed}")).await.1.contains("ALT-2202")
    );
    assert_eq!(run_json(&broker, "schema config order --compatibility none").await["compatibility"], "NONE");
    run_ok(&broker, &format!("schema check order --file {changed}")).await;
    assert_eq!(run_json(&broker, "schema config order --reset").await["overridden"], json!([]));

    assert_eq!(run_err(&broker, "schema delete order --yes").await.0, 4, "cart references it");
    assert_eq!(run_err(&broker, "schema delete cart").await.0, 2, "deleting needs a confirmation");
    run_ok(&broker, "schema delete cart --version 1 --yes").await;
    assert_eq!(run_ok(&broker, "schema list -o name").await, "order\n");
    assert_eq!(run_json(&broker, "schema get cart --deleted").await["references"][0]["subject"], "order");
    run_ok(&broker, "schema delete cart --version 1 --permanent --yes").await;
    assert_eq!(run_err(&broker, "schema get --id 2").await.0, 3);
    broker.stop().await;
}

/// Fills a registry with a gap in its ids, a soft-deleted version, a level, and a reference to a higher id.
async fn fill_registry(broker: &TestBroker) {
    let address = http(broker);
    register(address, "orders-value", avro(&["amount"])).await;
    register(address, "orders-value", avro(&["amount", "count?"])).await;
    ok(address, "DELETE /subjects/orders-value/versions/2", json!({})).await;
    ok(address, "PUT /config/orders-value", json!({"compatibility": "FULL"})).await;
    ok(address, "PUT /mode?force=true", json!({"mode": "IMPORT"})).await;
    register(
        address,
        "shop%2Forder",
        json!({"schemaType": "PROTOBUF", "schema": PROTO, "id": 90, "version": 4}),
    )
    .await;
    let text = "syntax = \"proto3\";\nimport \"o.proto\";\nmessage Cart { shop.Order order = 1; }";
    let references = json!([{"name": "o.proto", "subject": "shop/order", "version": 4}]);
    register(
        address,
        "cart",
        json!({"schemaType": "PROTOBUF", "schema": text, "references": references, "id": 50}),
    )
    .await;
    ok(address, "DELETE /mode", json!({})).await;
}

async fn contents(broker: &TestBroker) -> [(u16, Value); 2] {
    [get(http(broker), "/schemas?deleted=true").await, get(http(broker), "/config/orders-value").await]
}

#[tokio::test(flavor = "multi_thread")]
async fn import_keeps_ids_can_be_repeated_and_stops_at_a_conflict() {
    let (source, target, other) = tokio::join!(start(), start(), start());
    fill_registry(&source).await;
    register(http(&source), "gone", avro(&["gone"])).await;
    for query in ["", "?permanent=true"] {
        ok(http(&source), &format!("DELETE /subjects/gone{query}"), json!({})).await;
    }
    let import = format!("schema import --from http://{}/", http(&source));
    for (flags, imported) in [(" --dry-run", 4), ("", 4), ("", 0)] {
        assert_eq!(run_json(&target, &format!("{import}{flags}")).await["imported"], imported);
    }
    assert_eq!(contents(&target).await, contents(&source).await);
    assert_eq!(register(http(&target), "new", avro(&["new"])).await, 92);
    assert_eq!(get(http(&target), "/config/cart").await.0, 404, "the source has the same rules");

    register(http(&other), "mine", avro(&["mine"])).await;
    register(http(&other), "cart", avro(&["mine"])).await;
    let (_, conflicts) = run_err(&other, &format!("{import} --dry-run")).await;
    assert!(
        conflicts.contains("id 1 belongs") && conflicts.contains("already has schema id 1"),
        "{conflicts}"
    );
    let (code, error) = run_err(&other, &import).await;
    assert!(code == 4 && error.contains("schema id 1 belongs to a different schema"), "{error}");
    assert_eq!(get(http(&other), "/schemas/ids/1").await.1["schema"], avro(&["mine"])["schema"]);
    assert_eq!(run_err(&other, &format!("{import}api")).await.0, 2, "the URL is not a registry");
    tokio::join!(source.stop(), target.stop(), other.stop());
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_imports_the_schemas_first_and_does_not_validate_old_records() {
    let (source, target, other) = tokio::join!(start(), start(), start());
    let dir = tempfile::tempdir().unwrap();
    let location = dir.path().display();
    run_ok(&source, "topic create orders --partitions 1").await;
    for value in ["written before validation", VALID] {
        send(http(&source), "POST /api/v1/messages", json!({"topic": "orders", "value": value})).await;
    }
    run_ok(&source, "topic update orders -c value_schema_validation=full").await;
    register(http(&source), "orders-value", avro(&["amount"])).await;
    run_ok(&source, &format!("backup create b --to {location}")).await;
    fill_registry(&source).await;
    run_ok(&source, &format!("backup create b --to {location} --keep 1ms")).await;
    let files: Vec<_> =
        std::fs::read_dir(dir.path().join("b/schemas")).unwrap().map(Result::unwrap).collect();
    assert_eq!(files.len(), 1, "the registry of the pruned run must be deleted");

    let restore = format!("backup restore b --from {location}");
    run_ok(&target, &restore).await;
    assert_eq!(contents(&target).await, contents(&source).await);
    assert_eq!(
        wait_for_values(&target, "orders", 2).await,
        [json!("written before validation"), json!(VALID)]
    );
    for (value, status) in [(VALID, 200), ("plain", 400)] {
        let message = json!({"topic": "orders", "value": value});
        assert_eq!(send(http(&target), "POST /api/v1/messages", message).await.0, status);
    }

    register(http(&other), "mine", avro(&["mine"])).await;
    assert!(run_err(&other, &restore).await.1.contains("ALT-2204"));
    assert_eq!(run_err(&other, "topic describe orders").await.0, 3, "a conflict must stop the restore early");
    run_ok(&other, &format!("{restore} --no-schemas")).await;

    std::fs::write(files[0].path(), "{}").unwrap();
    assert_eq!(run_err(&source, &format!("backup verify b --from {location}")).await.0, 10);
    tokio::join!(source.stop(), target.stop(), other.stop());
}
