//! Tests security on the Kafka frontend: SASL authentication, ACLs and quotas, and the admin APIs that manage
//! them.

use std::collections::BTreeMap;
use std::process::Command;
use std::time::Duration;

use api::{AclOperation, CreateTopicRequest, Quota, QuotaKind, ResourceKind};
use bytes::Buf as _;
use tokio::time::Instant;
use wire::error_code::ErrorCode;
use wire::pb;
use wire::pb::security_client::SecurityClient;
use wire::record::Compression;
use wire::scram;

use super::sample_requests::{TOPIC, generous_quota};
use super::{PASSWORD, allow_acl, broker_context, create_user, start};
use crate::kafka::fetch_sessions::SessionConsumer;
use crate::kafka::topic_admin::create_on_broker;
use crate::support::kafka::{
    METADATA, PRODUCE, RawKafkaClient, SASL_AUTHENTICATE, SASL_HANDSHAKE, batch, encode_string, produce_body,
    request,
};
use crate::support::{TestBroker, start_with};

/// Authenticates as the admin user with SASL/PLAIN. Returns the client and the error code.
pub(super) async fn log_in(broker: &TestBroker, password: &str) -> (RawKafkaClient, i16) {
    let mut client = RawKafkaClient::connect(broker).await;
    let mut response = client.call(SASL_HANDSHAKE, 1, &encode_string("PLAIN")).await;
    assert_eq!((response.get_i16(), response.get_i32()), (0, 4));
    let (error, _) = authenticate(&mut client, &format!("\0admin\0{password}")).await;
    (client, error)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_before_authentication_close_the_connection() {
    let broker = start().await;
    let mut unauthenticated = RawKafkaClient::connect(&broker).await;
    unauthenticated.send(&request(METADATA, 1, 1, &(-1_i32).to_be_bytes())).await;
    assert_eq!(unauthenticated.receive().await, None, "unauthenticated request should close the connection");
    let (mut rejected, error) = log_in(&broker, "a guess").await;
    assert_eq!((error, rejected.receive().await), (58, None));
    let (mut admin, error) = log_in(&broker, PASSWORD).await;
    assert_eq!(error, 0);
    assert!(!admin.call(METADATA, 1, &(-1_i32).to_be_bytes()).await.is_empty());
}

/// Clients from before 2018 use SaslHandshake v0, after which SASL tokens are sent without a request header.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sasl_handshake_v0_is_supported() {
    let broker = start().await;
    for (password, is_correct) in [("a guess", false), (PASSWORD, true)] {
        let mut client = RawKafkaClient::connect(&broker).await;
        assert_eq!(client.call(SASL_HANDSHAKE, 0, &encode_string("PLAIN")).await.get_i16(), 0);
        let token = format!("\0admin\0{password}");
        let token = [&i32::try_from(token.len()).unwrap().to_be_bytes()[..], token.as_bytes()].concat();
        client.send(&token).await;
        assert_eq!(client.receive_frame().await.is_some_and(|response| response.is_empty()), is_correct);
        if is_correct {
            assert!(!client.call(METADATA, 1, &(-1_i32).to_be_bytes()).await.is_empty());
        }
    }
}

/// A captured SCRAM exchange cannot be replayed on another connection.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn scram_exchange_cannot_be_replayed() {
    let broker = start().await;
    let login = scram::Login::new(scram::Hash::Sha256, "admin", PASSWORD, "nonce");
    let first = login.first();
    let mut sent = None;
    for expected in [0, 58] {
        let mut client = RawKafkaClient::connect(&broker).await;
        let mut response = client.call(SASL_HANDSHAKE, 1, &encode_string("SCRAM-SHA-256")).await;
        assert_eq!(response.get_i16(), 0);
        let (error, challenge) = authenticate(&mut client, &first).await;
        assert_eq!(error, 0);
        let last = sent.get_or_insert_with(|| login.last(&challenge).unwrap().0);
        assert_eq!(authenticate(&mut client, last).await.0, expected);
    }
    let (mechanism, last) = ("SCRAM-SHA-256".to_owned(), sent.unwrap());
    let mut grpc_client = SecurityClient::new(broker.channel().await);
    let rejection = grpc_client.login(pb::LoginRequest { mechanism, first, last }).await.unwrap_err();
    assert_eq!(rejection.code(), tonic::Code::Unauthenticated);
}

/// Authenticates with SCRAM-SHA-256. Returns the client and the error code.
pub(super) async fn log_in_with_scram(
    broker: &TestBroker,
    user: &str,
    password: &str,
) -> (RawKafkaClient, i16) {
    let mut client = RawKafkaClient::connect(broker).await;
    assert_eq!(client.call(SASL_HANDSHAKE, 1, &encode_string("SCRAM-SHA-256")).await.get_i16(), 0);
    let login = scram::Login::new(scram::Hash::Sha256, user, password, "nonce");
    let (_, challenge) = authenticate(&mut client, &login.first()).await;
    let (error, _) = authenticate(&mut client, &login.last(&challenge).unwrap().0).await;
    (client, error)
}

/// Sends one SaslAuthenticate request. Returns the error code and the broker's SASL token.
async fn authenticate(client: &mut RawKafkaClient, token: &str) -> (i16, String) {
    let body = [&i32::try_from(token.len()).unwrap().to_be_bytes()[..], token.as_bytes()].concat();
    let mut response = client.call(SASL_AUTHENTICATE, 0, &body).await;
    let error = response.get_i16();
    // The error message is null on success.
    if response.get_i16() >= 0 {
        return (error, String::new());
    }
    let length = usize::try_from(response.get_i32()).unwrap();
    (error, String::from_utf8(response.split_to(length).to_vec()).unwrap())
}

/// Debian's kcat repeats its own nonce in the final SCRAM message, as older librdkafka versions do.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kcat_authenticates_with_scram() {
    if Command::new("kcat").arg("-V").output().is_err() {
        return test_support::skip("kcat is not installed");
    }
    let broker = start().await;
    let address = broker.node.address_of("kafka").unwrap().to_string();
    for mechanism in ["SCRAM-SHA-256", "SCRAM-SHA-512"] {
        let mut kcat = Command::new("kcat");
        kcat.args(["-L", "-m", "30", "-b", &address, "-X", "security.protocol=SASL_PLAINTEXT"]);
        for setting in [format!("sasl.mechanism={mechanism}"), "sasl.username=admin".to_owned()] {
            kcat.args(["-X", &setting]);
        }
        kcat.args(["-X", &format!("sasl.password={PASSWORD}")]);
        let output = tokio::task::spawn_blocking(move || kcat.output().unwrap()).await.unwrap();
        let (stdout, stderr) =
            (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
        assert!(output.status.success() && stdout.contains("1 brokers"), "{mechanism}: {stdout}{stderr}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_over_quota_is_throttled_and_order_is_preserved() {
    let broker = start_with(crate::support::config()).await;
    let api = broker.node.api();
    broker.topic(TOPIC, 1).await;
    let limits =
        Quota { produced: Some(500), fetched: Some(1_000), ..generous_quota(QuotaKind::Topic, TOPIC) };
    api.access.set_quota(&broker_context(), limits.into()).await.unwrap();
    let mut client = RawKafkaClient::connect(&broker).await;
    let records = batch(&["a text of some length, so that few of them are enough"], Compression::None);
    let encode_request =
        |correlation| request(PRODUCE, 3, correlation, &produce_body(TOPIC, 0, -1, &records));
    client.send(&(0..12).flat_map(encode_request).collect::<Vec<u8>>()).await;
    for offset in 0..12_i64 {
        let (_, mut response) = client.receive().await.expect("should get a response");
        response.advance(4 + 2 + TOPIC.len() + 4 + 4);
        assert_eq!((response.get_i16(), response.get_i64()), (0, offset));
    }
    let started = Instant::now();
    let mut bytes = 0;
    for _ in 0..2 {
        let (error, records) = client.fetch(TOPIC, 0).await;
        assert_eq!(error, 0, "many clients treat a quota error as fatal");
        assert!(records.len() > 1_000, "{} bytes", records.len());
        bytes += records.len();
    }
    let min_delay = Duration::from_millis(u64::try_from(bytes - 1_000).unwrap());
    assert!(started.elapsed() >= min_delay, "fetched {bytes} bytes in only {:?}", started.elapsed());
}

/// Encodes an array with a 32-bit length, as non-flexible API versions do.
pub(super) fn array(elements: &[&[u8]]) -> Vec<u8> {
    [&u32::try_from(elements.len()).unwrap().to_be_bytes()[..], &elements.concat()].concat()
}

/// Encodes a compact string or byte array, as flexible API versions do.
fn compact_bytes(text: &[u8]) -> Vec<u8> {
    [&[u8::try_from(text.len() + 1).unwrap()], text].concat()
}

/// Error code 0 followed by a null error message.
const NO_ERROR: [u8; 4] = [0, 0, 0xff, 0xff];
const NO_THROTTLE: [u8; 4] = [0; 4];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acls_created_through_kafka_api_are_listed_and_enforced() {
    const DESCRIBE: i16 = 29;
    const CREATE: i16 = 30;
    const DELETE: i16 = 31;
    let broker = start().await;
    let topic = CreateTopicRequest { name: TOPIC.into(), partitions: 1, ..Default::default() };
    broker.node.api().topics.create_topic(&broker_context(), topic).await.unwrap();
    create_user(broker.node.api(), "anna", "pencil").await;
    let (mut admin, _) = log_in(&broker, PASSWORD).await;
    let (mut anna, error) = log_in_with_scram(&broker, "anna", "pencil").await;
    assert_eq!(error, 0);
    let records = batch(&["a"], Compression::None);
    assert_eq!(anna.produce(TOPIC, 0, -1, &records).await.0, 29);

    // This ACL lets anna write to `orders`. A filter that matches exactly this ACL has the same encoding.
    let entry = [&encode_string("User:anna")[..], &encode_string("*"), &[4, 3]].concat();
    let acl = |pattern| [&[2][..], &encode_string(TOPIC), &[pattern], &entry].concat();
    let (literal_acl, any_pattern_acl) = (acl(3), acl(1));
    let response = admin.call(CREATE, 1, &array(&[&literal_acl, &any_pattern_acl, &literal_acl])).await;
    let prefix = [&NO_THROTTLE[..], &[0, 0, 0, 3], &NO_ERROR, &[0, 42]].concat();
    assert!(response.starts_with(&prefix) && response.ends_with(&NO_ERROR), "{response:?}");
    let written = anna.produce(TOPIC, 0, -1, &records).await;
    assert_eq!(written, (0, 0));
    assert_eq!(
        anna.call(DESCRIBE, 1, &literal_acl).await[4..6],
        [0, 31],
        "only administrators may describe ACLs"
    );

    let resource = [&[2][..], &encode_string(TOPIC), &[3], &array(&[&entry])].concat();
    let described = [&NO_THROTTLE[..], &NO_ERROR, &array(&[&resource])].concat();
    assert_eq!(admin.call(DESCRIBE, 1, &literal_acl).await, described);
    for matched in [vec![[&NO_ERROR[..], &literal_acl].concat()], Vec::new()] {
        let matched: Vec<&[u8]> = matched.iter().map(Vec::as_slice).collect();
        let deleted = [&NO_THROTTLE[..], &array(&[&[&NO_ERROR[..], &array(&matched)].concat()])].concat();
        assert_eq!(admin.call(DELETE, 1, &array(&[&literal_acl])).await, deleted);
    }
    assert_eq!(anna.produce(TOPIC, 0, -1, &records).await.0, 29);

    // This ACL denies every user at the caller's address to alter the cluster.
    let entry = [&encode_string("User:*")[..], &encode_string("127.0.0.1"), &[7, 2]].concat();
    let lockout = [&[4][..], &encode_string("kafka-cluster"), &[3], &entry].concat();
    let response = admin.call(CREATE, 1, &array(&[&lockout])).await;
    assert!(String::from_utf8_lossy(&response).contains("from its own caller"), "{response:?}");

    let insecure = start_with(crate::support::config()).await;
    let response = RawKafkaClient::connect(&insecure).await.call(DESCRIBE, 1, &literal_acl).await;
    assert_eq!(response[4..6], [0, 54], "expected SECURITY_DISABLED");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_quota_api_changes_only_kafka_quota_types() {
    const DESCRIBE: i16 = 48;
    const ALTER: i16 = 49;
    let broker = start().await;
    let api = broker.node.api();
    api.access.set_quota(&broker_context(), generous_quota(QuotaKind::User, "anna").into()).await.unwrap();
    let (mut admin, _) = log_in(&broker, PASSWORD).await;
    let entity = array(&[&[encode_string("user"), encode_string("anna")].concat()]);
    let limit = |key: &str, value: f64| [&encode_string(key)[..], &value.to_be_bytes()].concat();
    let change = |key, value, remove| {
        let op = [&limit(key, value)[..], &[remove]].concat();
        [array(&[&[&entity[..], &array(&[&op])].concat()]), vec![0]].concat()
    };
    let describe_request =
        [array(&[&[&encode_string("user")[..], &[0], &encode_string("anna")].concat()]), vec![1]].concat();
    let described = |entries: &[&[u8]]| [&NO_THROTTLE[..], &NO_ERROR, &array(entries)].concat();
    assert_eq!(
        admin.call(DESCRIBE, 0, &describe_request).await,
        described(&[]),
        "quota types that Kafka lacks should be omitted"
    );

    let altered = [&NO_THROTTLE[..], &array(&[&[&NO_ERROR[..], &entity].concat()])].concat();
    assert_eq!(admin.call(ALTER, 0, &change("producer_byte_rate", 5e6, 0)).await, altered);
    let entry = [&entity[..], &array(&[&limit("producer_byte_rate", 5e6)])].concat();
    assert_eq!(admin.call(DESCRIBE, 0, &describe_request).await, described(&[&entry]));
    for (key, value) in
        [("controller_mutation_rate", 5.0), ("producer_byte_rate", 0.5), ("producer_byte_rate", 0.0)]
    {
        assert_eq!(admin.call(ALTER, 0, &change(key, value, 0)).await[8..10], [0, 42], "{key} {value}");
    }
    // Kafka's tools remove every quota key, whether or not it is set.
    for key in ["producer_byte_rate", "consumer_byte_rate", "request_percentage"] {
        assert_eq!(admin.call(ALTER, 0, &change(key, 0.0, 1)).await, altered);
    }
    assert_eq!(api.access.list_quotas(&broker_context()).unwrap(), [generous_quota(QuotaKind::User, "anna")]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn users_created_through_scram_api_can_authenticate() {
    const DESCRIBE: i16 = 50;
    const ALTER: i16 = 51;
    /// The password `pencil`, salted with `salt` using 4,096 iterations of PBKDF2-HMAC-SHA-256.
    const SALTED_PASSWORD: [u8; 32] = [
        0x09, 0x97, 0x56, 0x4f, 0x29, 0x29, 0x23, 0x27, 0x13, 0x12, 0x69, 0x80, 0x37, 0xb6, 0xb0, 0xa0, 0x6a,
        0x8b, 0xe7, 0xfb, 0xd9, 0x12, 0x48, 0x08, 0x47, 0xc5, 0xa1, 0xac, 0xe4, 0xb8, 0xd1, 0xc7,
    ];
    let broker = start().await;
    let (mut admin, _) = log_in(&broker, PASSWORD).await;
    let anna = compact_bytes(b"anna");
    let upsert = |mechanism, salted: &[u8]| {
        let (iterations, salt, salted) =
            (4_096_u32.to_be_bytes(), compact_bytes(b"salt"), compact_bytes(salted));
        [&[0, 1, 2][..], &anna, &[mechanism], &iterations, &salt, &salted, &[0, 0]].concat()
    };
    let delete = [&[0, 2][..], &anna, &[1, 0, 1, 0]].concat();
    let response_prefix = |error| [&[0][..], &NO_THROTTLE, &[2], &anna, &[0, error]].concat();
    let describe_request = [&[0, 2][..], &anna, &[0, 0]].concat();

    assert!(
        admin.call(ALTER, 0, &upsert(3, &SALTED_PASSWORD)).await.starts_with(&response_prefix(33)),
        "unknown mechanism"
    );
    assert!(
        admin.call(ALTER, 0, &upsert(2, &SALTED_PASSWORD)).await.starts_with(&response_prefix(93)),
        "wrong hash length"
    );
    assert!(admin.call(ALTER, 0, &delete).await.starts_with(&response_prefix(91)));
    assert!(admin.call(ALTER, 0, &upsert(1, &SALTED_PASSWORD)).await.starts_with(&response_prefix(0)));
    let (mut client, error) = log_in_with_scram(&broker, "anna", "pencil").await;
    assert_eq!((error, log_in_with_scram(&broker, "anna", "pen").await.1), (0, 58));
    let described =
        [&[0; 7][..], &[0, 2], &anna, &[0, 0, 0, 2, 1], &4_096_u32.to_be_bytes(), &[0, 0, 0]].concat();
    assert_eq!(admin.call(DESCRIBE, 0, &describe_request).await, described);

    // A Kubernetes operator upserts the same password every few minutes, which must not close connections.
    assert!(admin.call(ALTER, 0, &upsert(1, &SALTED_PASSWORD)).await.starts_with(&response_prefix(0)));
    assert!(!client.call(METADATA, 1, &(-1_i32).to_be_bytes()).await.is_empty());
    assert!(admin.call(ALTER, 0, &delete).await.starts_with(&response_prefix(0)));
    assert_eq!(log_in_with_scram(&broker, "anna", "pencil").await.1, 58);
    let users = broker.node.api().access.list_users(&broker_context()).unwrap();
    assert!(users.iter().all(|user| user.name != "anna"), "{users:?}");

    // The last credential of a user cannot be deleted while an ACL refers to that user.
    let api = broker.node.api();
    let admin_acl = allow_acl("admin", AclOperation::Alter, ResourceKind::Cluster, "*");
    api.access.alter_acls(&broker_context(), vec![admin_acl], true).await.unwrap();
    let remove_all = BTreeMap::from([(scram::Hash::Sha256, None), (scram::Hash::Sha512, None)]);
    let rejection = api
        .access
        .alter_scram_credentials(&broker_context(), "admin".to_owned(), remove_all)
        .await
        .unwrap_err();
    assert_eq!((rejection.code, log_in(&broker, PASSWORD).await.1), (ErrorCode::Conflict, 0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn changing_credential_closes_connections_but_adding_one_does_not() {
    const HEARTBEAT: i16 = 12;
    let broker = start().await;
    let api = broker.node.api();
    let put = async |hash, salt: &[u8]| {
        let verifier = scram::Verifier::new(hash, "pencil", salt.to_vec(), 4_096);
        let passwords = BTreeMap::from([(hash, Some(verifier))]);
        api.access.alter_scram_credentials(&broker_context(), "anna".to_owned(), passwords).await.unwrap();
    };
    put(scram::Hash::Sha256, b"salt").await;
    api.access
        .alter_acls(
            &broker_context(),
            vec![allow_acl("anna", AclOperation::Read, ResourceKind::Group, "g")],
            true,
        )
        .await
        .unwrap();
    let (mut anna, _) = log_in_with_scram(&broker, "anna", "pencil").await;
    let heartbeat = [&encode_string("g")[..], &[0; 4], &encode_string("member")].concat();
    let before = anna.call(HEARTBEAT, 0, &heartbeat).await;
    assert_ne!(before[..], [0, 30]);
    put(scram::Hash::Sha512, b"salt").await;
    assert_eq!(anna.call(HEARTBEAT, 0, &heartbeat).await, before);

    put(scram::Hash::Sha256, b"pepper").await;
    anna.send(&request(HEARTBEAT, 0, 1, &heartbeat)).await;
    assert_eq!(anna.receive().await, None, "an authorization error would end the consumer");
    let (mut anna, _) = log_in_with_scram(&broker, "anna", "pencil").await;
    assert_eq!(anna.call(HEARTBEAT, 0, &heartbeat).await, before);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn config_acls_on_the_cluster_show_broker_settings_and_nothing_else() {
    const DESCRIBE_ACLS: i16 = 29;
    const CREATE_ACLS: i16 = 30;
    const DESCRIBE_CONFIGS: i16 = 32;
    let broker = start().await;
    let api = broker.node.api();
    let (mut admin, _) = log_in(&broker, PASSWORD).await;
    let describe = [array(&[&[&[4][..], &encode_string("1"), &[0xff; 4]].concat()]), vec![0]].concat();
    // DescribeConfigs and AlterConfigs.
    for (name, operation) in [("ui", 10), ("tuner", 11)] {
        create_user(api, name, "pencil").await;
        let (mut client, _) = log_in_with_scram(&broker, name, "pencil").await;
        assert_eq!(client.call(DESCRIBE_CONFIGS, 1, &describe).await[8..10], [0, 31]);
        let acl = |kind: u8, resource: &str| {
            [
                &[kind][..],
                &encode_string(resource),
                &[3],
                &encode_string(&format!("User:{name}")),
                &encode_string("*"),
                &[operation, 3],
            ]
            .concat()
        };
        let (cluster, group) = (acl(4, "kafka-cluster"), acl(3, "g"));
        let created = admin.call(CREATE_ACLS, 1, &array(&[&cluster, &group])).await;
        assert_eq!(created, [&NO_THROTTLE[..], &array(&[&NO_ERROR, &NO_ERROR])].concat());
        assert_eq!(client.call(DESCRIBE_CONFIGS, 1, &describe).await[8..10], [0, 0]);
        assert_eq!(client.call(DESCRIBE_ACLS, 1, &cluster).await[4..6], [0, 31]);
        let context = super::context_for(super::cert_principal(name));
        let log = api.inspect_broker(&context, wire::ids::BrokerId(1)).await;
        assert_eq!(log.unwrap_err().code, ErrorCode::Denied);
        assert_eq!(api.access.list_own_permissions(&context, ResourceKind::Group, "g").unwrap(), []);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn built_in_acls_cannot_be_removed() {
    const DELETE_ACLS: i16 = 31;
    let broker = start().await;
    let access = &broker.node.api().access;
    let built_in = access.list_acls(&broker_context()).unwrap();
    assert!(!built_in.is_empty());
    let extra = allow_acl("role:admin", AclOperation::All, ResourceKind::Topic, TOPIC);
    access.alter_acls(&broker_context(), vec![extra.clone()], true).await.unwrap();
    for (_, rule) in &built_in {
        let removal = access.alter_acls(&broker_context(), vec![extra.clone(), rule.clone()], false).await;
        assert_eq!(removal.unwrap_err().code, ErrorCode::Conflict, "{rule}");
    }
    assert_eq!(access.list_acls(&broker_context()).unwrap().len(), built_in.len() + 1);

    let (mut admin, _) = log_in(&broker, PASSWORD).await;
    let every_acl_of_topic = [&[2][..], &encode_string(TOPIC), &[2], &[0xff; 4], &[1, 1]].concat();
    assert_eq!(admin.call(DELETE_ACLS, 1, &array(&[&every_acl_of_topic])).await[8..12], NO_ERROR);
    assert_eq!(access.list_acls(&broker_context()).unwrap(), built_in);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn authorized_operations_follow_the_acls_and_are_not_audited() {
    const DESCRIBE_GROUPS: i16 = 15;
    let broker = start().await;
    let api = broker.node.api();
    create_user(api, "anna", "pencil").await;
    let allow = |operation, kind, name| allow_acl("anna", operation, kind, name);
    let acls = vec![
        allow(AclOperation::All, ResourceKind::Topic, TOPIC),
        api::AclRule { allow: false, ..allow(AclOperation::Alter, ResourceKind::Topic, TOPIC) },
        allow(AclOperation::Read, ResourceKind::Group, "g"),
    ];
    api.access.alter_acls(&broker_context(), acls, true).await.unwrap();
    let (mut anna, _) = log_in_with_scram(&broker, "anna", "pencil").await;
    let bits = |codes: &[u8]| codes.iter().map(|code| 1_i32 << *code).sum::<i32>().to_be_bytes();

    // The response ends with the operations on the topic and on the cluster.
    let metadata = [array(&[&encode_string(TOPIC)]), vec![0, 1, 1]].concat();
    let on_topic = bits(&[3, 4, 5, 6, 8, 10]);
    let response = anna.call(METADATA, 8, &metadata).await;
    assert!(response.ends_with(&[on_topic, bits(&[])].concat()), "{response:?}");
    let acls = vec![allow(AclOperation::Describe, ResourceKind::Cluster, "*")];
    api.access.alter_acls(&broker_context(), acls, true).await.unwrap();
    let response = anna.call(METADATA, 8, &metadata).await;
    assert!(response.ends_with(&[on_topic, bits(&[8])].concat()), "{response:?}");
    for (group, expected) in [("g", bits(&[3, 8])), ("forbidden", i32::MIN.to_be_bytes())] {
        let response =
            anna.call(DESCRIBE_GROUPS, 3, &[array(&[&encode_string(group)]), vec![1]].concat()).await;
        assert!(response.ends_with(&expected), "{response:?}");
    }

    let first_denial =
        super::audit_log::wait_for_entry(api, |entry| entry.to_string().contains("refused")).await;
    assert!(first_denial.to_string().contains("forbidden"), "{first_denial}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acl_changes_apply_to_the_idle_partitions_of_a_fetch_session() {
    const CREATE: i16 = 30;
    const DELETE: i16 = 31;
    let broker = start().await;
    let wait = Some(crate::support::TEST_TIMEOUT);
    let topic = CreateTopicRequest { name: TOPIC.into(), partitions: 1, wait, ..Default::default() };
    broker.node.api().topics.create_topic(&broker_context(), topic).await.unwrap();
    create_user(broker.node.api(), "anna", "pencil").await;
    let (mut admin, _) = log_in(&broker, PASSWORD).await;
    let mut anna = SessionConsumer::new(log_in_with_scram(&broker, "anna", "pencil").await.0);
    assert_eq!(anna.fetch(&[(0, 0)]).await[0].error_code, 29);
    // This ACL lets anna read `orders`.
    let acl =
        [&[2][..], &encode_string(TOPIC), &[3], &encode_string("User:anna"), &encode_string("*"), &[3, 3]]
            .concat();
    for (change, error) in [(CREATE, 0), (DELETE, 29), (CREATE, 0)] {
        admin.call(change, 1, &array(&[&acl])).await;
        assert_eq!(anna.fetch(&[]).await[0].error_code, error);
        assert_eq!(anna.fetch(&[]).await.is_empty(), error == 0, "only errors are repeated");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn denial_precedes_errors_about_replica_assignments_and_topic_ids() {
    const OFFSET_COMMIT: i16 = 8;
    const TOPIC_AUTHORIZATION_FAILED: i16 = 29;
    let broker = start().await;
    let (api, wait) = (broker.node.api(), Some(crate::support::TEST_TIMEOUT));
    let topic = CreateTopicRequest { name: TOPIC.into(), partitions: 1, wait, ..Default::default() };
    let id = api.topics.create_topic(&broker_context(), topic).await.unwrap().topic.id.unwrap();
    create_user(api, "anna", "pencil").await;
    // This ACL lets anna read the group `g`.
    let acl =
        [&[3][..], &encode_string("g"), &[3], &encode_string("User:anna"), &encode_string("*"), &[3, 3]];
    log_in(&broker, PASSWORD).await.0.call(30, 1, &array(&[&acl.concat()])).await;
    let (mut anna, _) = log_in_with_scram(&broker, "anna", "pencil").await;
    assert_eq!(create_on_broker(&mut anna, 7).await, TOPIC_AUTHORIZATION_FAILED);

    // In a flexible version, lengths are one higher, and the header and every struct end with a tag buffer.
    let (group, no_member) = ([0, 2, b'g'], [0xff, 0xff, 0xff, 0xff, 1, 0]);
    let partition = [&[0; 4 + 8 + 4][..], &[1, 0]].concat();
    let commit = [&group[..], &no_member, &[2], id.0.as_bytes(), &[2], &partition, &[0, 0]].concat();
    let response = anna.call(OFFSET_COMMIT, 10, &commit).await;
    assert_eq!(response.slice(response.len() - 5..).get_i16(), TOPIC_AUTHORIZATION_FAILED);
}
