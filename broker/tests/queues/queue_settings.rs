//! Sends every queue and webhook setting through every interface that carries settings, and compares what the
//! broker stores. A new setting needs a value in [`every_setting`] and a row in [`setting_rows`].

use std::time::Duration;

use client::{Client, ClientConfig, NewQueue};
use engine::group::Subscription;
use engine::queue::{
    Backoff, PushSettings, QueueMode, QueueOrigin, QueueSettings, QueueStartPosition, Secret,
    WebhookConnectionOptions,
};
use serde_json::{Value, json};
use wire::delivery_rate::DeliveryRate;
use wire::ids::GroupId;
use wire::topic_pattern::TopicPattern;

use crate::support::cli::{run, run_json, run_ok};
use crate::support::process::{BrokerProcess, serve_command, spawn_broker};
use crate::support::rest::{get, http, send, start_endpoint};
use crate::support::{TestBroker, config, poll_until, start_with};

/// Builds a struct from all of its fields, and asserts that each differs from its default. `state` lists the
/// fields that the cluster sets.
macro_rules! non_default {
    ($type:ident { $($field:ident: $value:expr,)* } $(state { $($state:ident),* })?) => {{
        let value = $type { $($field: $value,)* $($($state: $type::default().$state,)*)? };
        $(assert_differs(stringify!($field), &value.$field, &$type::default().$field);)*
        value
    }};
}

fn assert_differs<T: PartialEq>(field: &str, value: &T, default: &T) {
    assert!(value != default, "{field} has its default value, which would hide its loss");
}

fn every_setting(url: &str) -> QueueSettings {
    let terms = non_default! {
        WebhookConnectionOptions { max_in_flight: 6, connect_timeout_ms: 2_000, probe_every_ms: 40_000, }
    };
    let push = non_default! {
        PushSettings {
            url: url.to_owned(),
            headers: [("x-team".to_owned(), Secret("billing".to_owned()))].into(),
            batch: 4,
            rate: 5,
            timeout_ms: 9_000,
            terms: terms.clone(),
            decode: true,
        }
        state { secrets }
    };
    non_default! {
        QueueSettings {
            topics: Subscription {
                topics: ["orders".to_owned()].into(),
                patterns: [TopicPattern::parse("eu.*").unwrap()].into(),
            },
            mode: QueueMode::KeyedQueue,
            start: QueueStartPosition::Latest,
            lease_ms: 7_000,
            max_attempts: 3,
            backoff: non_default! { Backoff { first_ms: 8_000, max_ms: 50_000, } },
            ttl_ms: Some(3_600_000),
            dead_letters: Some("dead".to_owned()),
            discard: true,
            filter: Some("key=7".to_owned()),
            push: Some(push),
            rate: DeliveryRate::parse("100/m").unwrap(),
            log_topic: Some("log".to_owned()),
        }
        state { next_group, next_group_by_topic, paused, auto_created, origin, inherits_topic_read, set_by }
    }
}

/// The REST field, its value and the CLI flag of each setting that is optional and can be updated.
fn setting_rows(is_webhook: bool) -> Vec<(&'static str, Value, &'static str)> {
    let mut rows = if is_webhook {
        vec![
            ("dead_letter_topic", json!("dead"), "--dlq dead"),
            ("headers", json!({"x-team": "billing"}), "--header x-team:billing"),
            ("batch", json!(4), "--batch 4"),
            ("rate", json!(5), "--rate 5"),
            ("timeout_ms", json!(9_000), "--request-timeout 9s"),
            ("max_in_flight", json!(6), "--max-in-flight 6"),
            ("connect_timeout_ms", json!(2_000), "--connect-timeout 2s"),
            ("probe_every_ms", json!(40_000), "--probe-every 40s"),
            ("decode", json!(true), "--decode"),
            ("log_topic", json!("log"), "--log-topic log"),
        ]
    } else {
        vec![
            ("discard", json!(true), "--discard"),
            ("lease_ms", json!(7_000), "--lease 7s"),
            ("rate", json!("100/m"), "--rate 100/m"),
        ]
    };
    rows.extend([
        ("max_attempts", json!(3), "--max-attempts 3"),
        ("backoff_initial_ms", json!(8_000), "--backoff 8s..50s"),
        ("backoff_max_ms", json!(50_000), "--backoff 8s..50s"),
        ("ttl_ms", json!(3_600_000), "--ttl 1h"),
        ("filter", json!("key=7"), "--filter key=7"),
    ]);
    rows
}

/// A queue or a webhook, named `q`. Some settings exclude each other, so only the two together have them all.
struct QueueCase {
    expected: QueueSettings,
    rows: Vec<(&'static str, Value, &'static str)>,
    path: &'static str,
    command: &'static str,
    /// The REST fields that are not in `rows`.
    create_body: Value,
    /// The CLI command with the flags that are not in `rows`.
    create_command: String,
}

impl QueueCase {
    fn queue() -> Self {
        Self {
            expected: QueueSettings {
                push: None,
                dead_letters: None,
                log_topic: None,
                ..every_setting("unused")
            },
            rows: setting_rows(false),
            path: "/api/v1/queues",
            command: "group",
            create_body: json!({
                "name": "q", "topics": ["orders", "eu.*"], "mode": "keyed-queue", "from": "latest",
            }),
            create_command: "group create q --topic orders,eu.* --mode keyed-queue --from latest".to_owned(),
        }
    }

    async fn webhook() -> Self {
        let url = format!("http://{}/hook", start_endpoint().await);
        // A webhook starts at the end by default, and does not use the lease setting.
        let (start, lease_ms) = (QueueStartPosition::Earliest, QueueSettings::default().lease_ms);
        Self {
            expected: QueueSettings { start, lease_ms, discard: false, rate: None, ..every_setting(&url) },
            rows: setting_rows(true),
            path: "/api/v1/subscriptions",
            command: "sub",
            create_body: json!({
                "name": "q", "topics": ["orders", "eu.*"], "order_by": "key", "from": "earliest", "url": url,
            }),
            create_command: format!(
                "sub create q --topic orders,eu.* --order-by key --from earliest --url {url}"
            ),
        }
    }

    async fn both() -> [Self; 2] {
        [Self::queue(), Self::webhook().await]
    }

    fn add_fields(&self, mut body: Value) -> Value {
        for (field, value, _) in &self.rows {
            body[*field] = value.clone();
        }
        body
    }

    fn flags(&self) -> Vec<&'static str> {
        let mut flags: Vec<_> = self.rows.iter().map(|row| row.2).collect();
        flags.dedup();
        flags
    }

    async fn create(&self, broker: &TestBroker, name: &str) -> Value {
        let mut body = self.add_fields(self.create_body.clone());
        body["name"] = json!(name);
        let (status, response) = send(http(broker), &format!("POST {}", self.path), body).await;
        assert_eq!(status, 201, "{response}");
        response
    }

    async fn delete(&self, broker: &TestBroker) {
        run_ok(broker, &format!("{} delete q --yes", self.command)).await;
    }

    #[track_caller]
    fn assert_stored(&self, broker: &TestBroker) {
        assert_eq!(stored(broker, "q").unwrap(), self.expected);
    }

    #[track_caller]
    fn assert_described(&self, queue: &Value) {
        for (field, value, _) in &self.rows {
            let expected = if *field == "headers" { json!(["x-team"]) } else { value.clone() };
            let found = queue["endpoint"].get(*field).or(queue["settings"].get(*field));
            assert_eq!(found, Some(&expected), "{field}: {queue}");
        }
    }
}

async fn start_empty() -> TestBroker {
    let mut config = config();
    config.push.allow = vec!["127.0.0.1".to_owned()];
    Box::pin(start_with(config)).await
}

async fn start_with_topics() -> TestBroker {
    let broker = start_empty().await;
    run_ok(&broker, "topic create orders dead log --partitions 1").await;
    broker
}

/// Returns the settings of a queue without the state that differs between clusters.
fn stored(broker: &TestBroker, name: &str) -> Option<QueueSettings> {
    let settings = broker.node.metadata().image().queues.get(&GroupId(name.to_owned()))?.settings.clone();
    let push = settings.push.map(|push| PushSettings { secrets: Vec::new(), ..push });
    Some(QueueSettings { next_group: 0, paused: None, origin: QueueOrigin::default(), push, ..settings })
}

/// Removes what backups and mirrors omit: headers may be secrets, and the copied progress replaces `start`.
fn copied_part(settings: QueueSettings) -> QueueSettings {
    let push = settings.push.map(|push| PushSettings { headers: [].into(), ..push });
    QueueSettings { start: QueueStartPosition::default(), push, ..settings }
}

fn read_source(path: &str) -> String {
    std::fs::read_to_string(format!("{}/../{path}", env!("CARGO_MANIFEST_DIR"))).unwrap()
}

fn has_word(text: &str, word: &str) -> bool {
    text.split(|c: char| !c.is_alphanumeric() && !"_-".contains(c)).any(|found| found == word)
}

#[test]
fn stored_form_has_every_setting() {
    let settings = every_setting("topic:copy");
    assert_eq!(serde_json::from_value::<QueueSettings>(json!(settings)).unwrap(), settings);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rest_creates_updates_and_returns_every_setting() {
    let broker = start_with_topics().await;
    for case in QueueCase::both().await {
        case.assert_described(&case.create(&broker, "q").await);
        case.assert_stored(&broker);
        case.delete(&broker).await;

        run_ok(&broker, &case.create_command).await;
        let (defaults, patch) = (stored(&broker, "q"), format!("PATCH {}/q", case.path));
        for body in [case.add_fields(json!({})), json!({})] {
            case.assert_described(&send(http(&broker), &patch, body).await.1);
            case.assert_stored(&broker);
        }
        let nulls: Value = case.rows.iter().map(|row| (row.0, Value::Null)).collect();
        let (_, response) = send(http(&broker), &patch, nulls).await;
        assert_eq!(stored(&broker, "q"), defaults, "null restores the default: {response}");
        case.delete(&broker).await;
    }
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rest_accepts_the_names_of_resource_files() {
    let broker = start_with_topics().await;
    for case in QueueCase::both().await {
        let (mut body, post) = (case.add_fields(case.create_body.clone()), format!("POST {}", case.path));
        for (field, alias) in [
            ("from", "start"),
            ("backoff_initial_ms", "initial_backoff_ms"),
            ("backoff_max_ms", "max_backoff_ms"),
        ] {
            body[alias] = body[field].clone();
            let (status, response) = send(http(&broker), &post, body.clone()).await;
            assert!(status == 400 && response.to_string().contains("set the same value"), "{response}");
            body.as_object_mut().unwrap().remove(field);
        }
        case.assert_described(&send(http(&broker), &post, body).await.1);
        case.assert_stored(&broker);
        case.delete(&broker).await;
    }
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cli_creates_updates_and_describes_every_setting() {
    let broker = start_with_topics().await;
    for case in QueueCase::both().await {
        let describe = format!("{} describe q", case.command);
        run_ok(&broker, &format!("{} {}", case.create_command, case.flags().join(" "))).await;
        case.assert_stored(&broker);
        case.assert_described(&run_json(&broker, &describe).await);
        let help = run_ok(&broker, &format!("{describe} -o help")).await;
        for (field, ..) in &case.rows {
            assert!(has_word(&help, field), "`{describe} -o help` lacks {field}");
        }
        case.delete(&broker).await;

        run_ok(&broker, &case.create_command).await;
        for flag in case.flags() {
            let before = run_ok(&broker, &describe).await;
            run_ok(&broker, &format!("{} update q {flag}", case.command)).await;
            assert_ne!(run_ok(&broker, &describe).await, before, "`{describe}` does not show {flag}");
        }
        case.assert_stored(&broker);
        case.delete(&broker).await;
    }
    broker.stop().await;
}

/// The builder has no webhook settings. Applications pass those in the raw request, as the CLI does.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sdk_builder_sets_every_queue_setting() {
    let (broker, seconds) = (start_with_topics().await, Duration::from_secs);
    let queue = NewQueue::new("q")
        .topic("orders")
        .topic("eu.*")
        .keyed()
        .from_latest()
        .lease(seconds(7))
        .discard(3)
        .backoff(seconds(8)..=seconds(50))
        .ttl(seconds(3_600))
        .filter("key=7")
        .rate("100/m");
    let client =
        Client::connect(ClientConfig::new([broker.node.addresses().grpc.to_string()])).await.unwrap();
    client.queues().put_queue(queue).await.unwrap();
    drop(client);
    QueueCase::queue().assert_stored(&broker);
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backup_restores_every_setting() {
    for case in QueueCase::both().await {
        let (source, target) = (start_with_topics().await, start_empty().await);
        case.create(&source, "q").await;
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().display();
        run_ok(&source, &format!("backup create b --to {path}")).await;
        run_ok(&target, &format!("backup restore b --from {path}")).await;
        assert_eq!(stored(&target, "q").map(copied_part), Some(copied_part(case.expected)));
        source.stop().await;
        target.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mirror_copies_every_setting() {
    for case in QueueCase::both().await {
        let (source, target) = (start_with_topics().await, start_empty().await);
        // A mirror skips a queue that seems unchanged, so each setting changes in a queue of its own.
        let fields: Vec<&str> = case.rows.iter().map(|row| row.0).collect();
        let differs =
            |name: &&str| stored(&source, name).map(copied_part) != stored(&target, name).map(copied_part);
        let differing = || fields.iter().copied().filter(differs).collect::<Vec<_>>();
        for field in &fields {
            case.create(&source, field).await;
        }
        let from = source.node.addresses().grpc;
        run_ok(&target, &format!("mirror create m --topic orders --topic dead --topic log --from {from}"))
            .await;
        poll_until(async || differing(), Vec::is_empty).await;
        for &field in &fields {
            let mut body = json!({field: null});
            // A limit on attempts requires one of these two.
            if ["discard", "dead_letter_topic"].contains(&field) {
                body["max_attempts"] = Value::Null;
            }
            let (status, response) = send(http(&source), &format!("PATCH {}/{field}", case.path), body).await;
            assert_eq!(status, 200, "{response}");
        }
        poll_until(async || differing(), Vec::is_empty).await;
        target.stop().await;
        source.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn apply_restores_every_exported_setting() {
    let (broker, manual) = (start_with_topics().await, read_source("docs/resource-files.md"));
    for case in QueueCase::both().await {
        case.create(&broker, "q").await;
        let mut file = run_json(&broker, "export").await;
        let entry = &mut file[case.path.trim_start_matches("/api/v1/")][0];
        for key in entry.as_object().unwrap().keys() {
            assert!(manual.contains(&format!("`{key}`")), "docs/resource-files.md lacks {key}");
        }
        // An export has only the names of headers.
        if let Some(value) = entry.pointer_mut("/headers/x-team") {
            *value = json!("billing");
        }
        for exists in [false, true] {
            case.delete(&broker).await;
            if exists {
                run_ok(&broker, &case.create_command).await;
            }
            let output = run(&broker, "apply -f - --yes", &file.to_string()).await;
            assert!(output.status.success(), "{output:?}");
            case.assert_stored(&broker);
        }
        case.delete(&broker).await;
    }
    broker.stop().await;
}

#[test]
fn console_has_every_setting() {
    let read = |name: &str| read_source(&format!("broker/http/assets/{name}.js"));
    let (types, form) = (read("api"), read("queue-settings"));
    for (field, ..) in setting_rows(false) {
        assert!(has_word(&read("queues"), field), "queues.js does not show {field}");
    }
    for (field, _, flag) in [setting_rows(false), setting_rows(true)].concat() {
        assert!(has_word(&types, field), "api.js lacks {field}");
        // Headers have their own form field, and the console does not edit `discard`.
        if !["headers", "discard"].contains(&field) {
            let flag = flag.split(' ').next().unwrap();
            assert!(has_word(&form, field) && has_word(&form, flag), "queue-settings.js lacks {field}");
        }
    }
}

#[test]
fn guides_describe_every_setting() {
    let guides = read_source("docs/queues.md") + &read_source("docs/webhooks.md");
    for (_, _, flag) in [setting_rows(false), setting_rows(true)].concat() {
        let flag = flag.split(' ').next().unwrap();
        assert!(has_word(&guides, flag), "queues.md and webhooks.md lack {flag}");
    }
}

/// Returns the released feature level that added a setting, if any.
fn released_level(command: &str, field: &str) -> Option<u32> {
    match field {
        "rate" if command != "sub" => Some(16),
        "dead_letter_topic" | "headers" | "batch" | "rate" | "timeout_ms" | "lease_ms" | "max_attempts"
        | "backoff_initial_ms" | "backoff_max_ms" | "ttl_ms" | "filter" => Some(10),
        "max_in_flight" | "connect_timeout_ms" | "probe_every_ms" => Some(11),
        "discard" => Some(12),
        "decode" => Some(13),
        "log_topic" => Some(16),
        _ => None,
    }
}

/// An older broker would drop a setting that it does not know.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_setting_is_rejected_below_its_feature_level() {
    for level in [10, 15, engine::metadata::feature_level::NEWEST - 1] {
        let data = tempfile::tempdir().unwrap();
        let mut command = serve_command(data.path());
        command.env("ALTAIR_FEATURE_LEVEL", level.to_string()).args(["--set", "push.allow=127.0.0.1"]);
        let (child, _log, started) = spawn_broker(&mut command);
        let _process = BrokerProcess(child);
        let started: Value = serde_json::from_str(&started).unwrap();
        let address = started["http"].as_str().unwrap().parse().unwrap();
        poll_until(async || get(address, "/health/ready").await.0, |status| *status == 200).await;
        for name in ["dead", "log"] {
            assert_eq!(send(address, "POST /api/v1/topics", json!({ "name": name })).await.0, 201);
        }
        for case in QueueCase::both().await {
            for (field, value, _) in &case.rows {
                let mut body = case.create_body.clone();
                body["name"] = json!(format!("{}-{field}", case.command));
                body[*field] = value.clone();
                if *field == "max_attempts" {
                    body["dead_letter_topic"] = json!("dead");
                }
                let (status, response) = send(address, &format!("POST {}", case.path), body).await;
                let is_supported = released_level(case.command, field).is_some_and(|added| added <= level);
                assert_eq!(
                    status,
                    if is_supported { 201 } else { 501 },
                    "{field} at level {level}: {response}"
                );
            }
        }
    }
}
