//! Tests security on the Kafka frontend: SASL authentication, ACLs and quotas, and the admin APIs that manage
//! them.

use std::collections::BTreeMap;
use std::process::Command;
use std::time::Duration;

use api::{CreateTopicRequest, Quota, QuotaKind, ResourceKind, Right};
use bytes::Buf as _;
use tokio::time::Instant;
use wire::error_code::ErrorCode;
use wire::pb;
use wire::pb::security_client::SecurityClient;
use wire::record::Compression;
use wire::scram;

use super::ask::{TOPIC, quota};
use super::support::kafka::{
    Client, METADATA, PRODUCE, SASL_AUTHENTICATE, SASL_HANDSHAKE, batch, produce, request, text,
};
use super::support::{TestBroker, start_with};
use super::{PASSWORD, by_broker, rule, start, user};

/// Authenticates as the admin user with SASL/PLAIN. Returns the client and the error code.
async fn log_in(broker: &TestBroker, password: &str) -> (Client, i16) {
    let mut client = Client::of(broker).await;
    let mut answer = client.ask(SASL_HANDSHAKE, 1, &text("PLAIN")).await;
    assert_eq!((answer.get_i16(), answer.get_i32()), (0, 4));
    let (error, _) = authenticate(&mut client, &format!("\0admin\0{password}")).await;
    (client, error)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_has_to_log_in_does_so_first() {
    let broker = start().await;
    let mut stranger = Client::of(&broker).await;
    stranger.say(&request(METADATA, 1, 1, &(-1_i32).to_be_bytes())).await;
    assert_eq!(stranger.hear().await, None, "unauthenticated request should close the connection");
    let (mut wrong, error) = log_in(&broker, "a guess").await;
    assert_eq!((error, wrong.hear().await), (58, None));
    let (mut admin, error) = log_in(&broker, PASSWORD).await;
    assert_eq!(error, 0);
    assert!(!admin.ask(METADATA, 1, &(-1_i32).to_be_bytes()).await.is_empty());
}

/// Clients from before 2018 use SaslHandshake v0, after which SASL tokens are sent without a request header.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_clients_log_in_too() {
    let broker = start().await;
    for (password, is_right) in [("a guess", false), (PASSWORD, true)] {
        let mut client = Client::of(&broker).await;
        assert_eq!(client.ask(SASL_HANDSHAKE, 0, &text("PLAIN")).await.get_i16(), 0);
        let said = format!("\0admin\0{password}");
        let said = [&i32::try_from(said.len()).unwrap().to_be_bytes()[..], said.as_bytes()].concat();
        client.say(&said).await;
        assert_eq!(client.hear_bytes().await.is_some_and(|answer| answer.is_empty()), is_right);
        if is_right {
            assert!(!client.ask(METADATA, 1, &(-1_i32).to_be_bytes()).await.is_empty());
        }
    }
}

/// A captured SCRAM exchange cannot be replayed on another connection.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_login_by_scram_is_good_for_its_own_connection() {
    let broker = start().await;
    let login = scram::Login::new(scram::Hash::Sha256, "admin", PASSWORD, "nonce");
    let first = login.first();
    let mut sent = None;
    for expected in [0, 58] {
        let mut client = Client::of(&broker).await;
        let mut answer = client.ask(SASL_HANDSHAKE, 1, &text("SCRAM-SHA-256")).await;
        assert_eq!(answer.get_i16(), 0);
        let (error, challenge) = authenticate(&mut client, &first).await;
        assert_eq!(error, 0);
        let last = sent.get_or_insert_with(|| login.last(&challenge).unwrap().0);
        assert_eq!(authenticate(&mut client, last).await.0, expected);
    }
    let (mechanism, last) = ("SCRAM-SHA-256".to_owned(), sent.unwrap());
    let mut other_door = SecurityClient::new(broker.channel().await);
    let refused = other_door.login(pb::LoginRequest { mechanism, first, last }).await.unwrap_err();
    assert_eq!(refused.code(), tonic::Code::Unauthenticated);
}

/// Authenticates with SCRAM-SHA-256. Returns the client and the error code.
async fn log_in_by_scram(broker: &TestBroker, user: &str, password: &str) -> (Client, i16) {
    let mut client = Client::of(broker).await;
    assert_eq!(client.ask(SASL_HANDSHAKE, 1, &text("SCRAM-SHA-256")).await.get_i16(), 0);
    let login = scram::Login::new(scram::Hash::Sha256, user, password, "nonce");
    let (_, challenge) = authenticate(&mut client, &login.first()).await;
    let (error, _) = authenticate(&mut client, &login.last(&challenge).unwrap().0).await;
    (client, error)
}

/// Sends one SaslAuthenticate request. Returns the error code and the broker's SASL token.
async fn authenticate(client: &mut Client, said: &str) -> (i16, String) {
    let body = [&i32::try_from(said.len()).unwrap().to_be_bytes()[..], said.as_bytes()].concat();
    let mut answer = client.ask(SASL_AUTHENTICATE, 0, &body).await;
    let error = answer.get_i16();
    // The error message is null on success.
    if answer.get_i16() >= 0 {
        return (error, String::new());
    }
    let length = usize::try_from(answer.get_i32()).unwrap();
    (error, String::from_utf8(answer.split_to(length).to_vec()).unwrap())
}

/// Debian's kcat repeats its own nonce in the final SCRAM message, as older librdkafka versions do.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kcat_logs_in_without_sending_its_password() {
    if Command::new("kcat").arg("-V").output().is_err() {
        return eprintln!("skipped: kcat is not installed");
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
        let told = tokio::task::spawn_blocking(move || kcat.output().unwrap()).await.unwrap();
        let (out, wrong) = (String::from_utf8_lossy(&told.stdout), String::from_utf8_lossy(&told.stderr));
        assert!(told.status.success() && out.contains("1 brokers"), "{mechanism}: {out}{wrong}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_is_over_a_quota_waits_and_keeps_the_order() {
    let broker = start_with(super::support::config()).await;
    let api = broker.node.api();
    broker.topic(TOPIC, 1).await;
    let limits = Quota { produced: Some(500), fetched: Some(1_000), ..quota(QuotaKind::Topic, TOPIC) };
    api.set_quota(&by_broker(), limits).await.unwrap();
    let mut client = Client::of(&broker).await;
    let records = batch(&["a text of some length, so that few of them are enough"], Compression::None);
    let written = |correlation| request(PRODUCE, 3, correlation, &produce(TOPIC, 0, -1, &records));
    client.say(&(0..12).flat_map(written).collect::<Vec<u8>>()).await;
    for at in 0..12_i64 {
        let (_, mut answer) = client.hear().await.expect("should get a response");
        answer.advance(4 + 2 + TOPIC.len() + 4 + 4);
        assert_eq!((answer.get_i16(), answer.get_i64()), (0, at));
    }
    let began = Instant::now();
    let mut bytes = 0;
    for _ in 0..2 {
        let (error, records) = client.fetch(TOPIC, 0).await;
        assert_eq!(error, 0, "many clients treat a quota error as fatal");
        assert!(records.len() > 1_000, "{} bytes", records.len());
        bytes += records.len();
    }
    let owed = Duration::from_millis(u64::try_from(bytes - 1_000).unwrap());
    assert!(began.elapsed() >= owed, "fetched {bytes} bytes in only {:?}", began.elapsed());
}

/// Encodes an array with a 32-bit length, as non-flexible API versions do.
fn list(elements: &[&[u8]]) -> Vec<u8> {
    [&u32::try_from(elements.len()).unwrap().to_be_bytes()[..], &elements.concat()].concat()
}

/// Encodes a compact string or byte array, as flexible API versions do.
fn short(text: &[u8]) -> Vec<u8> {
    [&[u8::try_from(text.len() + 1).unwrap()], text].concat()
}

/// Error code 0 followed by a null error message.
const FINE: [u8; 4] = [0, 0, 0xff, 0xff];
const NO_THROTTLE: [u8; 4] = [0; 4];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kafkas_tools_find_the_acls_that_they_made_and_these_hold() {
    const DESCRIBE: i16 = 29;
    const CREATE: i16 = 30;
    const DELETE: i16 = 31;
    let broker = start().await;
    let topic = CreateTopicRequest { name: TOPIC.into(), partitions: 1, ..Default::default() };
    broker.node.api().create_topic(&by_broker(), topic).await.unwrap();
    user(broker.node.api(), "anna", "pencil").await;
    let (mut admin, _) = log_in(&broker, PASSWORD).await;
    let (mut anna, error) = log_in_by_scram(&broker, "anna", "pencil").await;
    assert_eq!(error, 0);
    let records = batch(&["a"], Compression::None);
    assert_eq!(anna.produce(TOPIC, 0, -1, &records).await.0, 29);

    // This ACL lets anna write to `orders`. A filter that matches exactly this ACL has the same encoding.
    let entry = [&text("User:anna")[..], &text("*"), &[4, 3]].concat();
    let acl = |pattern| [&[2][..], &text(TOPIC), &[pattern], &entry].concat();
    let (good, any) = (acl(3), acl(1));
    let told = admin.ask(CREATE, 1, &list(&[&good, &any, &good])).await;
    let begin = [&NO_THROTTLE[..], &[0, 0, 0, 3], &FINE, &[0, 42]].concat();
    assert!(told.starts_with(&begin) && told.ends_with(&FINE), "{told:?}");
    let written = anna.produce(TOPIC, 0, -1, &records).await;
    assert_eq!(written, (0, 0));
    assert_eq!(anna.ask(DESCRIBE, 1, &good).await[4..6], [0, 31], "only administrators may describe ACLs");

    let resource = [&[2][..], &text(TOPIC), &[3], &list(&[&entry])].concat();
    let shown = [&NO_THROTTLE[..], &FINE, &list(&[&resource])].concat();
    assert_eq!(admin.ask(DESCRIBE, 1, &good).await, shown);
    for found in [vec![[&FINE[..], &good].concat()], Vec::new()] {
        let found: Vec<&[u8]> = found.iter().map(Vec::as_slice).collect();
        let gone = [&NO_THROTTLE[..], &list(&[&[&FINE[..], &list(&found)].concat()])].concat();
        assert_eq!(admin.ask(DELETE, 1, &list(&[&good])).await, gone);
    }
    assert_eq!(anna.produce(TOPIC, 0, -1, &records).await.0, 29);

    let open = start_with(super::support::config()).await;
    let told = Client::of(&open).await.ask(DESCRIBE, 1, &good).await;
    assert_eq!(told[4..6], [0, 54], "expected SECURITY_DISABLED");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kafkas_tools_change_the_limits_that_they_know() {
    const DESCRIBE: i16 = 48;
    const ALTER: i16 = 49;
    let broker = start().await;
    let api = broker.node.api();
    api.set_quota(&by_broker(), quota(QuotaKind::User, "anna")).await.unwrap();
    let (mut admin, _) = log_in(&broker, PASSWORD).await;
    let entity = list(&[&[text("user"), text("anna")].concat()]);
    let limit = |key: &str, value: f64| [&text(key)[..], &value.to_be_bytes()].concat();
    let change = |key, value, remove| {
        let op = [&limit(key, value)[..], &[remove]].concat();
        [list(&[&[&entity[..], &list(&[&op])].concat()]), vec![0]].concat()
    };
    let wanted = [list(&[&[&text("user")[..], &[0], &text("anna")].concat()]), vec![1]].concat();
    let shown = |entries: &[&[u8]]| [&NO_THROTTLE[..], &FINE, &list(entries)].concat();
    assert_eq!(
        admin.ask(DESCRIBE, 0, &wanted).await,
        shown(&[]),
        "quota types that Kafka lacks should be omitted"
    );

    let done = [&NO_THROTTLE[..], &list(&[&[&FINE[..], &entity].concat()])].concat();
    assert_eq!(admin.ask(ALTER, 0, &change("producer_byte_rate", 5e6, 0)).await, done);
    let entry = [&entity[..], &list(&[&limit("producer_byte_rate", 5e6)])].concat();
    assert_eq!(admin.ask(DESCRIBE, 0, &wanted).await, shown(&[&entry]));
    for (key, value) in
        [("request_percentage", 5.0), ("producer_byte_rate", 0.5), ("producer_byte_rate", 0.0)]
    {
        assert_eq!(admin.ask(ALTER, 0, &change(key, value, 0)).await[8..10], [0, 42], "{key} {value}");
    }
    // Kafka's tools remove every quota key, whether or not it is set.
    for key in ["producer_byte_rate", "consumer_byte_rate", "request_percentage"] {
        assert_eq!(admin.ask(ALTER, 0, &change(key, 0.0, 1)).await, done);
    }
    assert_eq!(api.list_quotas(&by_broker()).unwrap(), [quota(QuotaKind::User, "anna")]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kafkas_tools_make_users_who_can_log_in() {
    const DESCRIBE: i16 = 50;
    const ALTER: i16 = 51;
    /// The password `pencil`, salted with `salt` using 4,096 iterations of PBKDF2-HMAC-SHA-256.
    const SALTED: [u8; 32] = [
        0x09, 0x97, 0x56, 0x4f, 0x29, 0x29, 0x23, 0x27, 0x13, 0x12, 0x69, 0x80, 0x37, 0xb6, 0xb0, 0xa0, 0x6a,
        0x8b, 0xe7, 0xfb, 0xd9, 0x12, 0x48, 0x08, 0x47, 0xc5, 0xa1, 0xac, 0xe4, 0xb8, 0xd1, 0xc7,
    ];
    let broker = start().await;
    let (mut admin, _) = log_in(&broker, PASSWORD).await;
    let anna = short(b"anna");
    let upsert = |mechanism, salted: &[u8]| {
        let (iterations, salt, salted) = (4_096_u32.to_be_bytes(), short(b"salt"), short(salted));
        [&[0, 1, 2][..], &anna, &[mechanism], &iterations, &salt, &salted, &[0, 0]].concat()
    };
    let delete = [&[0, 2][..], &anna, &[1, 0, 1, 0]].concat();
    let told = |error| [&[0][..], &NO_THROTTLE, &[2], &anna, &[0, error]].concat();
    let asked = [&[0, 2][..], &anna, &[0, 0]].concat();

    assert!(admin.ask(ALTER, 0, &upsert(3, &SALTED)).await.starts_with(&told(33)), "unknown mechanism");
    assert!(admin.ask(ALTER, 0, &upsert(2, &SALTED)).await.starts_with(&told(93)), "wrong hash length");
    assert!(admin.ask(ALTER, 0, &delete).await.starts_with(&told(91)));
    assert!(admin.ask(ALTER, 0, &upsert(1, &SALTED)).await.starts_with(&told(0)));
    let (mut client, error) = log_in_by_scram(&broker, "anna", "pencil").await;
    assert_eq!((error, log_in_by_scram(&broker, "anna", "pen").await.1), (0, 58));
    let shown =
        [&[0; 7][..], &[0, 2], &anna, &[0, 0, 0, 2, 1], &4_096_u32.to_be_bytes(), &[0, 0, 0]].concat();
    assert_eq!(admin.ask(DESCRIBE, 0, &asked).await, shown);

    // A Kubernetes operator upserts the same password every few minutes, which must not close connections.
    assert!(admin.ask(ALTER, 0, &upsert(1, &SALTED)).await.starts_with(&told(0)));
    assert!(!client.ask(METADATA, 1, &(-1_i32).to_be_bytes()).await.is_empty());
    assert!(admin.ask(ALTER, 0, &delete).await.starts_with(&told(0)));
    assert_eq!(log_in_by_scram(&broker, "anna", "pencil").await.1, 58);
    let users = broker.node.api().list_users(&by_broker()).unwrap();
    assert!(users.iter().all(|user| user.name != "anna"), "{users:?}");

    // The last credential of a user cannot be deleted while an ACL refers to that user.
    let api = broker.node.api();
    let own = rule("admin", Right::Alter, ResourceKind::Cluster, "*");
    api.change_rules(&by_broker(), vec![own], true).await.unwrap();
    let all = BTreeMap::from([(scram::Hash::Sha256, None), (scram::Hash::Sha512, None)]);
    let refused = api.put_salted(&by_broker(), "admin".to_owned(), all).await.unwrap_err();
    assert_eq!((refused.code, log_in(&broker, PASSWORD).await.1), (ErrorCode::Conflict, 0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_changed_credential_closes_connections_and_an_added_one_does_not() {
    const HEARTBEAT: i16 = 12;
    let broker = start().await;
    let api = broker.node.api();
    let put = async |hash, salt: &[u8]| {
        let verifier = scram::Verifier::new(hash, "pencil", salt.to_vec(), 4_096);
        let passwords = BTreeMap::from([(hash, Some(verifier))]);
        api.put_salted(&by_broker(), "anna".to_owned(), passwords).await.unwrap();
    };
    put(scram::Hash::Sha256, b"salt").await;
    api.change_rules(&by_broker(), vec![rule("anna", Right::Read, ResourceKind::Group, "g")], true)
        .await
        .unwrap();
    let (mut anna, _) = log_in_by_scram(&broker, "anna", "pencil").await;
    let heartbeat = [&text("g")[..], &[0; 4], &text("member")].concat();
    let before = anna.ask(HEARTBEAT, 0, &heartbeat).await;
    assert_ne!(before[..], [0, 30]);
    put(scram::Hash::Sha512, b"salt").await;
    assert_eq!(anna.ask(HEARTBEAT, 0, &heartbeat).await, before);

    put(scram::Hash::Sha256, b"pepper").await;
    anna.say(&request(HEARTBEAT, 0, 1, &heartbeat)).await;
    assert_eq!(anna.hear().await, None, "an authorization error would end the consumer");
    let (mut anna, _) = log_in_by_scram(&broker, "anna", "pencil").await;
    assert_eq!(anna.ask(HEARTBEAT, 0, &heartbeat).await, before);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn config_acls_on_the_cluster_show_broker_settings_and_nothing_else() {
    const DESCRIBE_ACLS: i16 = 29;
    const CREATE_ACLS: i16 = 30;
    const DESCRIBE_CONFIGS: i16 = 32;
    let broker = start().await;
    let api = broker.node.api();
    let (mut admin, _) = log_in(&broker, PASSWORD).await;
    let describe = [list(&[&[&[4][..], &text("1"), &[0xff; 4]].concat()]), vec![0]].concat();
    // DescribeConfigs and AlterConfigs.
    for (name, operation) in [("ui", 10), ("tuner", 11)] {
        user(api, name, "pencil").await;
        let (mut client, _) = log_in_by_scram(&broker, name, "pencil").await;
        assert_eq!(client.ask(DESCRIBE_CONFIGS, 1, &describe).await[8..10], [0, 31]);
        let acl = |kind: u8, resource: &str| {
            [&[kind][..], &text(resource), &[3], &text(&format!("User:{name}")), &text("*"), &[operation, 3]]
                .concat()
        };
        let (cluster, group) = (acl(4, "kafka-cluster"), acl(3, "g"));
        let created = admin.ask(CREATE_ACLS, 1, &list(&[&cluster, &group])).await;
        assert_eq!(created, [&NO_THROTTLE[..], &list(&[&FINE, &FINE])].concat());
        assert_eq!(client.ask(DESCRIBE_CONFIGS, 1, &describe).await[8..10], [0, 0]);
        assert_eq!(client.ask(DESCRIBE_ACLS, 1, &cluster).await[4..6], [0, 31]);
        let context = super::by(super::named(name));
        let log = api.inspect_broker(&context, wire::ids::BrokerId(1)).await;
        assert_eq!(log.unwrap_err().code, ErrorCode::Denied);
        assert_eq!(api.own_rights(&context, ResourceKind::Group, "g").unwrap(), []);
    }
}
