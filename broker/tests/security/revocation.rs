//! Tests that a revocation never widens access and reports what remains, and that misplaced secrets are not repeated.

use std::collections::BTreeSet;
use std::net::TcpListener;

use api::AclOperation::{All, Read};
use api::ResourceKind::{Cluster, Group, Subject, Topic};
use api::{
    AccessLayer, AclOperation, AclRule, AuthMethod, AuthenticatedUser, CreateApiKeyRequest, Principal,
    PutUserRequest, RequestContext, ResourceKind,
};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use engine::runtime::Random;
use wire::error_code::ErrorCode;
use wire::pb;
use wire::pb::security_client::SecurityClient;
use wire::scram::{Hash, Verifier};

use super::audit_log::{read_audit_log, wait_for_entry};
use super::kafka::{log_in, log_in_with_scram};
use super::user_transfer::{CliSession, start_with_admin};
use super::{PASSWORD, allow_acl, broker_context, context_for, secure_config, start, wait_for_admin};
use crate::support::rest::{call, http};
use crate::support::{TestBroker, poll_until, start_with};

const USER: &str = "ann";
const RESOURCES: [(ResourceKind, &str); 4] =
    [(Topic, "pay"), (Topic, "p"), (Subject, "pay-value"), (Cluster, "cluster")];

#[derive(Debug, Clone, Copy)]
enum Revocation {
    User,
    Role,
    Password,
    Token,
    AllowAcl,
}

fn login(name: &str, auth_method: AuthMethod, principals: &[&str]) -> RequestContext {
    let roles = principals.iter().map(|principal| (*principal).to_owned()).collect();
    context_for(Principal::User(
        AuthenticatedUser { name: name.to_owned(), auth_method, expires_ms: None, roles }.into(),
    ))
}

fn permissions(access: &AccessLayer, login: &RequestContext) -> BTreeSet<(AclOperation, &'static str)> {
    let requests = RESOURCES
        .into_iter()
        .flat_map(|resource| AclOperation::NATIVE.map(|operation| (operation, resource)));
    let allowed =
        requests.filter(|&(operation, (kind, name))| access.has_permission(login, (operation, kind), name));
    allowed.map(|(operation, (_, name))| (operation, name)).collect()
}

fn pick<T: Copy>(random: &Random, choices: &[T]) -> T {
    choices[usize::try_from(random.range(0..choices.len() as u64)).unwrap()]
}

fn random_acl(random: &Random) -> AclRule {
    let principal = pick(random, &[USER, "CN=ann", "role:a", "role:b", "*"]);
    let (kind, name) = pick(random, &RESOURCES);
    let operation = pick(random, &[&AclOperation::NATIVE[..], &[All, All, Read]].concat());
    let name = if kind == Cluster { "*" } else { pick(random, &[name, name, "*"]) };
    // Denying all users would lock out the administrator.
    let allow = principal == "*" || pick(random, &[true, false]);
    AclRule { allow, prefix: name == "p", ..allow_acl(principal, operation, kind, name) }
}

async fn put_user(access: &AccessLayer, roles: &[&str], exists: bool) {
    let roles = roles.iter().map(|role| (*role).to_owned()).collect();
    let request = PutUserRequest { name: USER.into(), password: None, roles, exists };
    access.put_user(&broker_context(), request).await.unwrap();
}

/// Creates a user and random ACLs, and revokes one thing after another until the user is gone.
async fn check_revocations(access: &AccessLayer, has_issuer: bool, seed: u64) {
    let (random, admin) = (Random::from_seed(seed), broker_context());
    let mut acls = Vec::from_iter((0..8).map(|_| random_acl(&random)));
    // Removing a role that allows nothing is not a revocation.
    let grants = ["role:a", "role:b"].map(|role| allow_acl(role, Read, Group, "g"));
    access.alter_acls(&admin, [&acls[..], &grants].concat(), true).await.unwrap();
    let mut roles = vec!["a", "b"];
    roles.truncate(pick(&random, &[0, 1, 2, 2]));
    put_user(access, &roles, false).await;
    let set_password =
        |verifier| access.alter_scram_credentials(&admin, USER.into(), [(Hash::Sha256, verifier)].into());
    set_password(Some(Verifier::new(Hash::Sha256, "x", vec![0; 16], 1))).await.unwrap();
    let request = CreateApiKeyRequest { user: USER.into(), ..Default::default() };
    let (key, token) = access.create_api_key(&admin, request).await.unwrap();
    let mut logins =
        vec![login(USER, AuthMethod::ApiKey(key.id), &[]), login(USER, AuthMethod::Certificate, &["CN=ann"])];
    logins.extend(has_issuer.then(|| login(USER, AuthMethod::OidcToken, &["role:b"])));
    // Once the name is free, its access token may do what one with any other name could do before.
    let other_login = login("other", AuthMethod::OidcToken, &["role:b"]);
    let baselines = [&logins[0], &logins[1], &other_login];

    let mut steps = vec![Revocation::Role, Revocation::Password, Revocation::Token, Revocation::AllowAcl];
    steps.sort_by_cached_key(|_| random.u64());
    steps.push(Revocation::User);
    for step in steps.into_iter().skip(pick(&random, &[0, 0, 2, 4])) {
        let before = baselines.map(|login| permissions(access, login));
        match step {
            Revocation::User => access.delete_user(&admin, USER.into()).await.unwrap(),
            Revocation::Role => put_user(access, roles.get(1..).unwrap_or_default(), true).await,
            Revocation::Password => set_password(None).await.unwrap(),
            Revocation::Token => access.delete_api_key(&admin, token.0.clone()).await.unwrap(),
            Revocation::AllowAcl => {
                let Some(acl) = acls.iter().find(|acl| acl.allow) else { continue };
                access.alter_acls(&admin, vec![acl.clone()], false).await.unwrap();
            }
        }
        for (login, before) in logins.iter().zip(before) {
            let gained = &permissions(access, login) - &before;
            assert!(
                gained.is_empty(),
                "seed {seed}: {step:?} gave {gained:?} to {:?}: {acls:#?}",
                login.principal
            );
        }
        if access.list_users(&admin).unwrap().iter().all(|user| user.name != USER) {
            break;
        }
    }
    assert!(access.check_credentials(&logins[0]).is_err(), "seed {seed}: the API token is still valid");
    acls.extend(access.list_acls(&admin).unwrap().into_iter().map(|(_, acl)| acl).filter(|acl| !acl.allow));
    access.alter_acls(&admin, acls, false).await.unwrap();
}

/// The issuer never responds, because these tests create their logins directly.
async fn start_with_issuer() -> (TestBroker, TcpListener) {
    let (mut config, issuer) = (secure_config(), TcpListener::bind("127.0.0.1:0").unwrap());
    config.oidc.issuer = format!("http://{}", issuer.local_addr().unwrap());
    let broker = start_with(config).await;
    wait_for_admin(&broker).await;
    (broker, issuer)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_revocation_widens_access() {
    let (plain, (with_issuer, _issuer)) = tokio::join!(start(), start_with_issuer());
    for seed in 0..100 {
        let has_issuer = seed % 3 == 0;
        let broker = if has_issuer { &with_issuer } else { &plain };
        check_revocations(&broker.node.api().access, has_issuer, seed).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn access_token_loses_its_name_to_a_new_user_until_that_is_deleted() {
    let (broker, _issuer) = start_with_issuer().await;
    let (access, token) = (&broker.node.api().access, login(USER, AuthMethod::OidcToken, &[]));
    access.check_credentials(&token).unwrap();
    put_user(access, &["admin"], false).await;
    assert_eq!(access.list_users(&token).unwrap_err().code, ErrorCode::LoginExpired);
    access.delete_user(&broker_context(), USER.into()).await.unwrap();
    let warnings = access.list_remaining_access(&broker_context(), USER).unwrap();
    assert!(warnings.concat().contains("identity provider"), "{warnings:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn revocations_report_what_remains() {
    let (broker, admin, admin_token) = start_with_admin().await;
    admin.run("user create ann --no-password --role temps,blocked");
    admin.run("acl add --principal ann,*,role:temps --allow read --topic pay,news");
    admin.run("acl add --principal role:temps --deny read --topic pay");
    admin.run("acl add --principal role:blocked --deny read --topic news");
    admin.check("user update ann --role temps", 0, "no longer applies to ann");
    admin.check("user update ann --role=", 0, "still applies to ann");
    admin.check("acl remove --principal ann --allow read --topic news", 0, "allow * to read topic news");

    let [leaked, kept] = [(); 2].map(|()| admin.run("token create ann -o value"));
    let (ann, kept_id) = (CliSession::with_token(&broker, &kept), kept.split('_').nth(2).unwrap());
    let output = ann.check(&format!("token delete {leaked} --yes"), 0, &format!("stay valid: {kept_id}"));
    assert!(!output.contains(&leaked) && !output.contains("deny"), "{output}");
    assert_eq!(ann.run("token list -q"), kept_id);
    let headers = format!("authorization: Bearer {admin_token}\r\ncontent-type: application/json\r\n");
    let (_, head, _) =
        call(http(&broker), "PATCH /api/v1/users/ann", &headers, r#"{"password":"new"}"#).await;
    assert!(head.contains(kept_id), "{head}");
    admin.check("user delete ann --yes", 0, "deny ann to read topic pay");
    let entry = wait_for_entry(broker.node.api(), |entry| {
        entry["names"][0] == "user/ann" && entry["after"].is_null()
    })
    .await;
    assert!(entry["before"].is_object(), "{entry}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn user_does_not_inherit_a_deny_acl_that_is_pruned_with_the_role() {
    let ((_broker, admin, _), dir) = (start_with_admin().await, tempfile::tempdir().unwrap());
    let apply = |role: &str, acl: &str| {
        let file = dir.path().join("resources.yaml");
        let text = format!(
            "owner: team\nusers: [{{name: ann, roles: [{role}]}}]\n\
             acls: [{{principal: ann, topic: pay, allow: [read]}}, {acl}]"
        );
        std::fs::write(&file, text).unwrap();
        admin.run(&format!("apply -f {} --prune --yes", file.display()));
    };
    apply("temps", "{principal: 'role:temps', topic: pay, allow: [write], deny: [read]}");
    assert!(admin.run("acl list").contains("deny"));
    apply("", "");
    assert!(!admin.run("acl list").contains("deny"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mirrored_deletion_also_handles_the_acls_of_the_standby() {
    let ((_source_broker, source, token), (broker, standby, _)) =
        tokio::join!(start_with_admin(), start_with_admin());
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, token).unwrap();
    source.run("topic create t --partitions 1");
    source.run("user create ann --no-password --role temps");
    source.run("acl add --principal role:temps --deny read --topic pay");
    standby.run("acl add --principal ann --allow write --topic pay");
    standby.run("acl add --principal CN=ann --allow read --topic pay");
    let from = format!("--from {} --source-token-file {}", source.address, file.path().display());
    standby.run(&format!("mirror create m --users --topic t {from}"));
    let access = &broker.node.api().access;
    let count_users = async || access.list_users(&broker_context()).unwrap().len();
    poll_until(count_users, |count| *count == 2).await;
    source.run("user delete ann --yes");
    poll_until(count_users, |count| *count == 1).await;
    let remaining = permissions(access, &login(USER, AuthMethod::Certificate, &["CN=ann"]));
    assert_eq!(remaining, [(AclOperation::Describe, "pay")].into());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn secret_in_place_of_a_name_reaches_no_error_or_audit_entry() {
    const DESCRIBE_USER_SCRAM_CREDENTIALS: i16 = 50;
    let (broker, admin, token) = start_with_admin().await;
    // Errors shorten long names, so look for the start of the secret.
    let secret = &token.splitn(4, '_').last().unwrap()[..16];
    let mut outputs = vec![
        admin.check(&format!("topic delete {token} --yes"), 3, "[redacted]"),
        admin.check(
            &format!("acl add --principal {token} --deny all --cluster"),
            2,
            "cannot contain a token",
        ),
        admin.check(&token, 2, "[redacted]"),
    ];
    let mut request = tonic::Request::new(pb::DeleteUserRequest { name: token.clone() });
    request.metadata_mut().insert("authorization", format!("Bearer {token}").parse().unwrap());
    let status = SecurityClient::new(broker.channel().await).delete_user(request).await.unwrap_err();
    outputs.push(format!("{status:?}"));
    let bearer = format!("authorization: Bearer {token}\r\n");
    for route in ["DELETE /api/v1/users/", "GET /api/v1/topics/", "GET /api/v1/", "DELETE /subjects/"] {
        outputs.push(call(http(&broker), &format!("{route}{token}"), &bearer, "").await.2);
    }
    // A Kafka response repeats the requested name once, so that the client can match it with its request.
    let body = [&[0, 2, u8::try_from(token.len() + 1).unwrap()][..], token.as_bytes(), &[0, 0]].concat();
    let response = log_in(&broker, PASSWORD).await.0.call(DESCRIBE_USER_SCRAM_CREDENTIALS, 0, &body).await;
    outputs.push(String::from_utf8_lossy(&response).replacen(&token, "", 1));

    // Without its prefix, the secret is as unrecognizable as a password.
    let basic = format!("authorization: Basic {}\r\n", STANDARD.encode(format!("{secret}:admin")));
    outputs.push(call(http(&broker), "GET /api/v1/topics", &basic, "").await.2);
    CliSession::with_password(&broker, secret, "admin").check("user whoami", 5, "ALT-1102");
    assert_ne!(log_in_with_scram(&broker, secret, "admin").await.1, 0);

    let caller = login("admin", AuthMethod::Certificate, &[]);
    let error = broker.node.api().access.delete_api_key(&caller, secret.to_owned()).await.unwrap_err();
    outputs.push(error.to_string());

    // Entries are written in order.
    admin.run("user create last --no-password");
    wait_for_entry(broker.node.api(), |entry| entry["names"][0] == "user/last").await;
    let audit = serde_json::to_string(&read_audit_log(broker.node.api()).await).unwrap();
    assert!(audit.contains("[redacted]") && audit.contains("(unknown)"), "{audit}");
    for output in outputs.iter().chain([&audit]) {
        assert!(!output.contains(secret), "{output}");
    }
}
