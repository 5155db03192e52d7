//! Tests which changes of ACLs and users a broker accepts, and how it reports a deny ACL.

use api::{AclOperation, AclRule, ResourceKind};
use serde_json::json;

use super::user_transfer::{CliSession, start_with_admin};
use super::{allow_acl, broker_context, create_user, secure_config, wait_for_admin};
use crate::support::rest::{call, http};

/// Exit codes of the CLI.
const CONFLICT: i32 = 4;
const DENIED: i32 = 5;
const LOCKOUT: &str = "from its own caller";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn administrator_cannot_lock_itself_out() {
    let (broker, admin, token) = start_with_admin().await;
    create_user(broker.node.api(), "root", "secret").await;
    admin.run("acl add --principal root --allow alter --cluster");
    admin.run("acl add --principal role:locked --deny all --cluster --host 127.0.0.1");
    admin.run("acl add --principal * --deny alter --cluster --host 10.0.0.0/8");
    for change in [
        "acl add --principal * --deny alter --cluster --host 127.0.0.0/8",
        "acl add --principal role:admin --deny all --cluster",
        "user update admin --role admin --role locked",
        "user update admin --role ops",
        "user delete admin --yes",
    ] {
        admin.check(change, CONFLICT, LOCKOUT);
    }
    let headers = format!("authorization: Bearer {token}\r\ncontent-type: application/json\r\n");
    let acl = json!({
        "principal": "*", "permission": "alter", "resource": "cluster", "allow": false, "host": "127.0.0.1",
    });
    let (status, _, body) = call(http(&broker), "POST /api/v1/acls", &headers, &acl.to_string()).await;
    assert!(status == 409 && body.contains(LOCKOUT), "{body}");

    let root = CliSession::with_password(&broker, "root", "secret");
    root.check("acl remove --principal root --allow alter --cluster", CONFLICT, LOCKOUT);
    root.run("user delete admin --yes");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acl_can_name_the_users_and_roles_of_other_systems() {
    let (broker, admin, _) = start_with_admin().await;
    let access = &broker.node.api().access;
    let add = |principal: &str| {
        let acl = allow_acl(principal, AclOperation::Read, ResourceKind::Topic, "orders");
        access.alter_acls(&broker_context(), vec![acl], true)
    };
    let longest = format!("role:{}", "\"".repeat(1_024));
    for principal in
        ["role:/ops/eu", "role:acme:platform", "https://id.example/7", "CN=carol,OU=a b,O=x", &longest]
    {
        add(principal).await.unwrap();
    }
    for principal in ["User:ann", "Group:ops", "role:", "role:*", "", "a\n", &format!("{longest}x")] {
        assert_eq!(add(principal).await.unwrap_err().message, "invalid user or role name", "{principal}");
    }

    admin.run(r"acl add --principal a=,role:b\,c --principal role:CN=d\,e,O=x --allow read --topic lists");
    let acls = access.list_acls(&broker_context()).unwrap().into_iter().map(|(_, acl)| acl);
    let principals: Vec<_> = acls.filter(|acl| acl.name == "lists").map(|acl| acl.principal).collect();
    assert_eq!(principals, ["a=", r"role:CN=d\,e,O=x", "role:b,c"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn denial_names_the_deny_acl() {
    let (broker, admin, _) = start_with_admin().await;
    admin.run("topic create shop.pay --partitions 1");
    let acl = AclRule { allow: false, ..allow_acl("*", AclOperation::All, ResourceKind::Topic, "shop.pay") };
    let added = broker.node.api().access.alter_acls(&broker_context(), vec![acl], true).await.unwrap();
    let remove = format!("acl remove {}", added[0].0);
    for command in [
        "topic describe shop.pay",
        "produce shop.pay x",
        "group create q --topic shop.* --mode queue --discard",
    ] {
        let error = admin.check(command, DENIED, "deny * to all topic shop.pay");
        assert!(error.contains(&remove) && !error.contains("acl add"), "{error}");
    }
    admin.run(&remove);
    admin.run("topic describe shop.pay");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn administrator_keeps_its_last_token_unless_another_can_log_in() {
    let (broker, admin, _) = start_with_admin().await;
    admin.run("user create ci --role admin --no-password");
    let ci = CliSession::with_token(&broker, &admin.run("token create ci -o value"));
    let keys = broker.node.api().access.list_api_keys(&broker_context()).unwrap();
    let delete = format!("token delete --yes {}", keys.iter().find(|key| key.user == "ci").unwrap().id);
    ci.run("acl add --principal admin --deny alter --cluster --host 127.0.0.0/8");
    ci.check(&delete, CONFLICT, LOCKOUT);
    ci.run("acl remove --principal admin --deny alter --cluster --host 127.0.0.0/8");
    ci.run(&delete);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acl_for_all_users_covers_clients_without_credentials_only_on_request() {
    for (allow_anonymous, expected) in [(false, 401), (true, 200)] {
        let mut config = secure_config();
        config.security.allow_anonymous = allow_anonymous;
        let broker = crate::support::start_with(config).await;
        wait_for_admin(&broker).await;
        let admin = CliSession::with_password(&broker, "admin", super::PASSWORD);
        admin.run("topic create pay --partitions 1");
        admin.run("acl add --principal * --allow read --topic pay");
        for request in ["GET /api/v1/topics/pay", "GET /api/v1/topics"] {
            assert_eq!(call(http(&broker), request, "", "").await.0, expected, "{request}");
        }
    }
}
