//! Tests of access control and auditing in the schema registry.

use api::{AclOperation, AclRule, Api, CreateApiKeyRequest, PutUserRequest, ResourceKind};
use serde_json::{Value, json};

use super::audit_log::{read_audit_log, wait_for_entry};
use super::{allow_acl, broker_context, start};
use crate::support::rest::{call, http};

/// Creates a user with these ACLs and returns its `Authorization` header.
async fn authorization(api: &Api, user: &str, acls: Vec<AclRule>) -> String {
    let context = broker_context();
    if !acls.is_empty() {
        api.access
            .put_user(&context, PutUserRequest { name: user.to_owned(), ..Default::default() })
            .await
            .unwrap();
        api.access.alter_acls(&context, acls, true).await.unwrap();
    }
    let request = CreateApiKeyRequest { user: user.to_owned(), ..CreateApiKeyRequest::default() };
    let (_, token) = api.access.create_api_key(&context, request).await.unwrap();
    format!("authorization: Bearer {}\r\n", token.0)
}

#[tokio::test(flavor = "multi_thread")]
async fn users_see_and_change_only_their_subjects_and_ids() {
    use AclOperation::{Alter, Read, Write};
    use ResourceKind::{Subject, Topic};
    let broker = start().await;
    let api = broker.node.api();
    let admin = authorization(api, "admin", Vec::new()).await;
    let writer = authorization(api, "writer", vec![allow_acl("writer", Write, Topic, "orders")]).await;
    let deny_key = AclRule { allow: false, ..allow_acl("reader", Read, Subject, "orders-key") };
    let reader =
        authorization(api, "reader", vec![allow_acl("reader", Read, Topic, "orders"), deny_key]).await;
    let prefixed = |permission| AclRule { prefix: true, ..allow_acl("shop", permission, Subject, "shop.") };
    let shop = authorization(api, "shop", vec![prefixed(Write), prefixed(Alter)]).await;
    let (anonymous, none) = (String::new(), Value::Null);
    let schema = |name: &str| json!({"schema": format!("\"{name}\"")});
    let borrowing =
        json!({"schema": "\"int\"", "references": [{"name": "n", "subject": "secret", "version": 1}]});
    let steps = [
        (&admin, "POST /subjects/secret/versions", schema("string"), json!(1)),
        (&writer, "POST /subjects/orders-value/versions", schema("long"), json!(2)),
        (&writer, "POST /subjects/orders-value/versions", schema("long"), json!(2)),
        (&writer, "POST /subjects/orders-key/versions", schema("bytes"), json!(3)),
        (&shop, "POST /subjects/shop.a/versions", schema("long"), json!(2)),
        (&writer, "POST /subjects/orders-value", schema("long"), json!(2)),
        (&reader, "GET /schemas/ids/2", none.clone(), json!(2)),
        (&reader, "GET /schemas/ids/2/subjects", none.clone(), json!(["orders-value"])),
        (&shop, "GET /subjects", none.clone(), json!(["shop.a"])),
        (&shop, "PUT /config/shop.a", json!({"compatibility": "NONE"}), json!({"compatibility": "NONE"})),
        (&shop, "GET /schemas?subjectPrefix=se", none.clone(), json!([])),
        (&reader, "GET /schemas/ids/1", none.clone(), json!(40403)),
        (&reader, "GET /schemas/ids/3", none.clone(), json!(40403)),
        (&reader, "GET /subjects/secret/versions/1", none.clone(), json!(40301)),
        (&reader, "GET /subjects/absent/versions/1", none.clone(), json!(40301)),
        (&reader, "POST /subjects/orders-value/versions", schema("double"), json!(40301)),
        (&writer, "DELETE /subjects/orders-value", none.clone(), json!(40301)),
        (&shop, "POST /subjects/shop.b/versions", borrowing, json!(40301)),
        (&shop, "PUT /config", json!({"compatibility": "NONE"}), json!(40301)),
        (&shop, "PUT /mode/shop.b", json!({"mode": "IMPORT"}), json!(40301)),
        (&anonymous, "GET /subjects", none.clone(), json!(40101)),
        (&anonymous, "GET /schemas/ids/2", none.clone(), json!(40101)),
        (&admin, "DELETE /subjects/secret", none, json!([1])),
    ];
    for (authorization, request_line, body, expected) in steps {
        let (_, _, response) = call(http(&broker), request_line, authorization, &body.to_string()).await;
        let response: Value = serde_json::from_str(&response).unwrap();
        let outcome = response.get("error_code").or(response.get("id")).unwrap_or(&response);
        assert_eq!(*outcome, expected, "{request_line}: {response}");
    }
    wait_for_entry(api, |entry| entry["operation"] == "delete_subject" && entry["outcome"] == "done").await;
    let entries = read_audit_log(api).await;
    let is_registration =
        |entry: &&Value| entry["operation"] == "register_schema" && entry["outcome"] == "done";
    let ids: Vec<&Value> =
        entries.iter().filter(is_registration).map(|entry| &entry["after"]["latest_id"]).collect();
    assert_eq!(ids, [1, 2, 3, 2], "a registration that changes nothing must not be audited");
    broker.stop().await;
}
