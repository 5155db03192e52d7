//! Tests that encoding and decoding respect the ACLs on subjects.

use std::sync::Arc;

use api::{AclOperation, ResourceKind};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::{Value, json};
use wire::error_code::ErrorCode;
use wire::ids::Offset;
use wire::record::OwnedRecord;

use super::{PASSWORD, allow_acl, broker_context, create_user, start};
use crate::support::rest::{call, http};

#[tokio::test(flavor = "multi_thread")]
async fn only_readable_subjects_are_used_to_encode_and_decode() {
    let broker = start().await;
    let api = broker.node.api();
    create_user(api, "shop", PASSWORD).await;
    let acls = [AclOperation::Read, AclOperation::Write]
        .map(|right| allow_acl("shop", right, ResourceKind::Topic, "orders"));
    api.access.alter_acls(&broker_context(), acls.into(), true).await.unwrap();
    let request = async |user: &str, request_line: &str, body: Value| {
        let credentials = BASE64_STANDARD.encode(format!("{user}:{PASSWORD}"));
        let headers = format!("authorization: Basic {credentials}\r\ncontent-type: application/json\r\n");
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let (status, _, response) = call(http(&broker), request_line, &headers, &body).await;
        (status, serde_json::from_str::<Value>(&response).unwrap())
    };
    request("admin", "POST /api/v1/topics", json!({"name": "orders", "partitions": 1})).await;
    for (subject, schema, status) in [("orders-value", "\"int\"", 200), ("secret", "\"long\"", 403)] {
        request("admin", &format!("POST /subjects/{subject}/versions"), json!({"schema": schema})).await;
        let record = json!({"topic": "orders", "schema": subject, "value": 7});
        assert_eq!(request("admin", "POST /api/v1/messages", record.clone()).await.0, 200);
        assert_eq!(request("shop", "POST /api/v1/messages", record).await.0, status);
    }
    for (user, expected) in [("admin", json!([7, 7, 7])), ("shop", json!([7, 7, null]))] {
        let (_, page) = request(user, "GET /api/v1/topics/orders/messages?decode=true", Value::Null).await;
        let decoded: Value =
            page["messages"].as_array().unwrap().iter().map(|m| m["value_json"].clone()).collect();
        assert_eq!(decoded, expected, "{user}");
    }
    // A webhook uses only the subjects of the record's topic.
    let records = [1, 2].map(|id| {
        let value = Some(vec![0, 0, 0, 0, id, 14].into());
        let record =
            OwnedRecord { offset: Offset(0), timestamp_ms: 0, key: None, value, headers: Vec::new() };
        ("orders".to_owned(), Arc::new(record))
    });
    let decoded = api.schemas.decode_for_webhook(records.into()).await.unwrap();
    assert!(decoded[0].value.is_some() && decoded[1].value.is_none(), "{decoded:?}");

    // The JSON of one request is limited to 16 MiB. This key is a string of 1 MiB.
    request("admin", "POST /subjects/orders-key/versions", json!({"schema": "\"string\""})).await;
    let key = Some([vec![0_u8, 0, 0, 0, 3, 0x80, 0x80, 0x80, 1], vec![b'a'; 1 << 20]].concat().into());
    let record = OwnedRecord { offset: Offset(0), timestamp_ms: 0, key, value: None, headers: Vec::new() };
    let record = ("orders".to_owned(), Arc::new(record));
    for (count, expected) in [(1, Ok((1_usize << 20) + 2)), (16, Err(ErrorCode::RecordTooLarge))] {
        let decoded = api.schemas.decode_for_webhook(vec![record.clone(); count]).await;
        assert_eq!(decoded.map(|records| records[0].json_bytes()).map_err(|error| error.code), expected);
    }
    broker.stop().await;
}
