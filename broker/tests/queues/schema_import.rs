//! Tests the import of a registry that holds schemas which Altair would reject as new ones.

use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;

use super::schema_registry::{avro, error_code, ok, register};
use crate::support::cli::{run, run_ok};
use crate::support::rest::{get, http, send};
use crate::support::{TestBroker, start};

const INVALID_AVRO: &str =
    r#"{"type":"record","name":"my-shop.R","fields":[{"name":"größe","type":"long","default":null}]}"#;
const OPAQUE_PROTO: &str =
    "syntax = \"proto3\";\nenum A { UNKNOWN = 0; }\nenum B { UNKNOWN = 0; }\nmessage M {}";

fn proto(text: &str) -> Value {
    json!({"schemaType": "PROTOBUF", "schema": text})
}

/// The only version of each subject. The ids count from 1.
fn source_versions() -> [(&'static str, Value); 6] {
    let uses = |subject| json!([{"name": "my-shop.R", "subject": subject, "version": -1}]);
    [
        ("avro-value", json!({"schema": INVALID_AVRO, "ruleSet": {}})),
        ("proto-value", proto(OPAQUE_PROTO)),
        ("user", json!({"schema": r#"["my-shop.R"]"#, "references": uses("avro-value")})),
        ("rules", json!({"schema": INVALID_AVRO, "ruleSet": {"domainRules": [{"type": "ENCRYPT"}]}})),
        ("dangling", json!({"schema": r#"["my-shop.R"]"#, "references": uses("rules")})),
        ("tagged", json!({"schema": "\"int\"", "metadata": {"properties": {"owner": "shop"}}})),
    ]
}

async fn serve_source(listener: TcpListener) {
    loop {
        let mut lines = BufReader::new(listener.accept().await.unwrap().0).lines();
        let Ok(Some(request)) = lines.next_line().await else { continue };
        while lines.next_line().await.unwrap().is_some_and(|line| !line.is_empty()) {}
        let path = request.split([' ', '?']).nth(1).unwrap().replace("%2D", "-");
        let body = match path.split('/').collect::<Vec<_>>()[1..] {
            ["subjects"] => json!(source_versions().map(|(subject, _)| subject)),
            ["subjects", _, "versions"] => json!([1]),
            ["subjects", name, ..] => {
                let (id, (_, mut version)) =
                    (1..).zip(source_versions()).find(|(_, found)| found.0 == name).unwrap();
                version["id"] = json!(id);
                version
            }
            ["schemas", ..] => json!({"maxId": 20}),
            _ => json!({}),
        };
        let response = format!("HTTP/1.1 200 OK\r\nconnection: close\r\n\r\n{body}");
        lines.get_mut().write_all(response.as_bytes()).await.unwrap();
    }
}

async fn import(broker: &TestBroker, flags: &str) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let command = format!("schema import --from http://{} -o json{flags}", listener.local_addr().unwrap());
    let output = tokio::select! {
        output = run(broker, &command, "") => output,
        () = serve_source(listener) => unreachable!(),
    };
    assert!(!output.status.success(), "a partial import must not report success");
    let report: Value = serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"));
    let counts = ["skipped", "warnings"].map(|list| report[list].as_array().unwrap().len());
    assert!(report["imported"] == 4 && counts == [2, 4], "{report:#}");
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_schemas_are_imported_restored_found_and_evolved() {
    let ((first, broker), dir) = (tokio::join!(start(), start()), tempfile::tempdir().unwrap());
    import(&first, " --dry-run").await;
    import(&first, "").await;
    for topic in ["avro", "proto"] {
        run_ok(&first, &format!("topic create {topic} --partitions 1 -c value_schema_validation=full")).await;
    }
    run_ok(&first, &format!("backup create b --to {}", dir.path().display())).await;
    run_ok(&broker, &format!("backup restore b --from {}", dir.path().display())).await;

    let address = http(&broker);
    for (id, (subject, body)) in (1..=3).zip(source_versions()) {
        assert_eq!(
            ok(address, &format!("POST /subjects/{subject}"), body.clone()).await["schema"],
            body["schema"]
        );
        assert_eq!(register(address, subject, body).await, id);
    }
    assert_eq!(register(address, "new", avro(&["new"])).await, 21);
    assert_eq!(get(address, "/config/proto-value").await.1["compatibilityPolicy"], "CONFLUENT");

    ok(address, "POST /api/v1/messages", json!({"topic": "avro", "value": "\0\0\0\0\x01\x0e"})).await;
    assert!(run_ok(&broker, "consume avro --from earliest -n 1 --decode").await.contains(r#"{"größe":7}"#));
    let message = json!({"topic": "proto", "value": "\0\0\0\0\x02\0"});
    assert_eq!(send(address, "POST /api/v1/messages", message.clone()).await.1["code"], "ALT-3014");
    run_ok(&broker, "topic update proto -c value_schema_validation=id").await;
    ok(address, "POST /api/v1/messages", message).await;
    run_ok(&broker, "consume proto --from earliest -n 1 --decode").await;

    let with_type = |name| json!({"schema": INVALID_AVRO.replace("long", name)});
    let evolved = proto(&OPAQUE_PROTO.replace("{}", "{ A a = 1; }"));
    for (subject, body, code) in [
        ("avro-value", with_type("int"), 40901),
        ("other", with_type("double"), 42201),
        ("proto-value", evolved.clone(), 40901),
        ("proto-value", proto("message {"), 42201),
    ] {
        assert_eq!(error_code(address, &format!("POST /subjects/{subject}/versions"), body).await, code);
    }
    register(address, "avro-value", with_type("double")).await;
    ok(address, "PUT /config/proto-value", json!({"compatibility": "NONE"})).await;
    register(address, "proto-value", evolved).await;
    tokio::join!(first.stop(), broker.stop());
}
