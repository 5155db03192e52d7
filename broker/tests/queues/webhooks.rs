//! Tests of webhook subscriptions: the broker pushes queue records to HTTP endpoints that the tests run on
//! loopback.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::schema_registry::register;
use crate::support::cli::{run_err, run_ok};
use crate::support::rest::{http, send};
use crate::support::{TEST_TIMEOUT, TestBroker, start_with};
use api::{
    Acks, ProduceItem, ProducePayload, ProduceRequest, PushSettingsUpdate, PutQueueRequest, QueueDescription,
    QueueSettingsUpdate, RequestContext, UnencodedRecord,
};
use engine::runtime::{FatalShutdown, TaskScope};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

/// A webhook request as received by an endpoint.
#[derive(Debug, Clone)]
pub struct ReceivedWebhookRequest {
    received_at: Instant,
    headers: BTreeMap<String, String>,
    pub body: String,
}

impl ReceivedWebhookRequest {
    pub fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", String::as_str)
    }
}

/// A mock webhook endpoint on loopback.
pub struct MockWebhookEndpoint {
    pub url: String,
    requests: mpsc::Receiver<ReceivedWebhookRequest>,
}

type MockResponseFn = dyn Fn(&ReceivedWebhookRequest) -> &'static str + Send + Sync;

impl MockWebhookEndpoint {
    /// Starts an endpoint that responds to each request with the status and headers that `respond` returns,
    /// and no body.
    pub async fn start(
        respond: impl Fn(&ReceivedWebhookRequest) -> &'static str + Send + Sync + 'static,
    ) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/hook", listener.local_addr().unwrap());
        let (sender, requests) = mpsc::channel(10_000);
        let respond: Arc<MockResponseFn> = Arc::new(respond);
        spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                spawn(serve(stream, respond.clone(), sender.clone()));
            }
        });
        Self { url, requests }
    }

    pub async fn next(&mut self) -> ReceivedWebhookRequest {
        timeout(TEST_TIMEOUT, self.requests.recv())
            .await
            .expect("timed out waiting for a webhook request")
            .unwrap()
    }
}

pub fn spawn(task: impl Future<Output = ()> + Send + 'static) {
    TaskScope::root(FatalShutdown::new()).spawn("endpoint", task);
}

async fn serve(
    stream: TcpStream,
    respond: Arc<MockResponseFn>,
    sender: mpsc::Sender<ReceivedWebhookRequest>,
) {
    let mut stream = BufReader::new(stream);
    while let Some(request) = read_request(&mut stream).await {
        let response = match respond(&request) {
            // A complete response head is sent unchanged, and the body that it announces is never sent.
            complete if complete.ends_with("\r\n\r\n") => format!("HTTP/1.1 {complete}"),
            head => format!("HTTP/1.1 {head}\r\ncontent-length: 0\r\n\r\n"),
        };
        let _ = sender.send(request).await;
        if stream.write_all(response.as_bytes()).await.is_err() {
            break;
        }
    }
}

async fn read_request(stream: &mut BufReader<TcpStream>) -> Option<ReceivedWebhookRequest> {
    let mut headers = BTreeMap::new();
    loop {
        let mut line = String::new();
        if stream.read_line(&mut line).await.ok()? == 0 {
            return None;
        }
        match line.trim_end().split_once(": ") {
            Some((name, value)) => drop(headers.insert(name.to_owned(), value.to_owned())),
            None if line == "\r\n" => break,
            None => assert_eq!(line, "POST /hook HTTP/1.1\r\n"),
        }
    }
    let mut body = vec![0; headers.get("content-length")?.parse().ok()?];
    stream.read_exact(&mut body).await.ok()?;
    Some(ReceivedWebhookRequest {
        received_at: Instant::now(),
        headers,
        body: String::from_utf8(body).unwrap(),
    })
}

async fn start() -> TestBroker {
    let mut config = crate::support::config();
    config.push.allow = vec!["127.0.0.1".to_owned()];
    let broker = start_with(config).await;
    broker.topic("orders", 2).await;
    broker
}

fn context() -> RequestContext {
    RequestContext::anonymous("http", Instant::now() + TEST_TIMEOUT)
}

/// Subscribes an endpoint to the topic `orders`, with a short retry backoff.
pub async fn subscribe(
    broker: &TestBroker,
    name: &str,
    push: PushSettingsUpdate,
) -> Result<QueueDescription, ApiError> {
    create(broker, name, queue_settings(push)).await
}

fn queue_settings(push: PushSettingsUpdate) -> QueueSettingsUpdate {
    QueueSettingsUpdate {
        topics: vec!["orders".to_owned()],
        initial_backoff: Some(Duration::from_millis(50)),
        max_backoff: Some(Duration::from_millis(100)),
        push: Some(push),
        ..QueueSettingsUpdate::default()
    }
}

async fn create(
    broker: &TestBroker,
    name: &str,
    settings: QueueSettingsUpdate,
) -> Result<QueueDescription, ApiError> {
    let request = PutQueueRequest { name: name.to_owned(), update: settings, dry_run: false };
    broker.node.api().queues.create_queue(&context(), request).await
}

pub fn push_to(url: &str) -> PushSettingsUpdate {
    PushSettingsUpdate { url: Some(url.to_owned()), ..PushSettingsUpdate::default() }
}

async fn produce(broker: &TestBroker, values: impl Iterator<Item = String>) {
    let record = |value: String| UnencodedRecord {
        key: Some("customer 7".into()),
        value: Some(value.into()),
        ..UnencodedRecord::default()
    };
    let payload = ProducePayload::Records(values.map(record).collect());
    let items = vec![ProduceItem { topic: "orders".to_owned(), partition: None, payload }];
    let request = ProduceRequest { acks: Acks::All, items, idempotency_key: None };
    for outcome in broker.node.api().produce.produce(&context(), request).await.unwrap() {
        outcome.result.unwrap();
    }
}

/// Polls the description of a queue until `condition` holds.
async fn wait_for(
    broker: &TestBroker,
    name: &str,
    condition: impl Fn(&QueueDescription) -> bool,
) -> QueueDescription {
    let deadline = Instant::now() + TEST_TIMEOUT;
    loop {
        let description = broker.node.api().queues.describe_queue(&context(), name.to_owned()).await.unwrap();
        if condition(&description) {
            return description;
        }
        assert!(Instant::now() < deadline, "{description:#?}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

fn pending_records(description: &QueueDescription) -> u64 {
    description
        .partitions
        .iter()
        .map(|partition| partition.result.as_ref().map_or(1, |state| state.backlog))
        .sum()
}

/// Each record is retried with the same webhook id until the endpoint accepts it, and is not sent again
/// afterwards.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn record_is_retried_until_endpoint_accepts_it() {
    let broker = start().await;
    let mut endpoint = MockWebhookEndpoint::start(|request| match request.header("altair-attempt") {
        "1" => "500 Internal Server Error",
        "2" => "302 Found\r\nlocation: http://127.0.0.1:1/",
        _ => "200 OK",
    })
    .await;
    subscribe(&broker, "billing", push_to(&endpoint.url)).await.unwrap();
    // One more failing record would open the circuit breaker, after which only probes are sent, with
    // increasing backoff.
    produce(&broker, (0..4).map(|number| format!(r#"{{"number":{number}}}"#))).await;
    let mut ids: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for _ in 0..12 {
        let request = endpoint.next().await;
        assert_eq!(
            (request.header("altair-topic"), request.header("altair-key")),
            ("orders", "customer%207")
        );
        assert_eq!(request.header("content-type"), "application/json");
        assert!(request.header("webhook-signature").starts_with("v1,"));
        ids.entry(request.body.clone()).or_default().insert(request.header("webhook-id").to_owned());
    }
    assert_eq!(ids.len(), 4);
    assert!(ids.values().all(|ids| ids.len() == 1), "{ids:?}");
    let description = wait_for(&broker, "billing", |queue| pending_records(queue) == 0).await;
    let report = description.endpoint.unwrap();
    assert_eq!((report.delivered, report.failed), (4, 8));
    assert!(report.attempts.iter().any(|attempt| attempt.status == 200 && attempt.error.is_empty()));
    assert!(endpoint.requests.try_recv().is_err(), "acknowledged records should not be sent again");
    let metrics = broker.get("/metrics").await.1;
    assert!(metrics.contains(r#"altair_push_attempts_total{result="done"} 4"#), "{metrics}");
    broker.stop().await;
}

/// An endpoint that is down does not slow down other subscriptions, receives few requests, and receives all
/// records once it recovers.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unreachable_endpoint_does_not_block_other_subscriptions() {
    let broker = start().await;
    let mut healthy = MockWebhookEndpoint::start(|_| "204 No Content").await;
    let dead = test_support::free_address();
    subscribe(&broker, "dead", push_to(&format!("http://{dead}/hook"))).await.unwrap();
    subscribe(&broker, "well", push_to(&healthy.url)).await.unwrap();
    produce(&broker, (0..20).map(|number| number.to_string())).await;
    let description =
        wait_for(&broker, "dead", |queue| queue.endpoint.as_ref().is_some_and(|state| state.is_circuit_open))
            .await;
    assert!(description.endpoint.unwrap().attempts[0].error.contains("failed to connect"));
    for _ in 0..20 {
        healthy.next().await;
    }
    let started = Instant::now();
    produce(&broker, (20..220).map(|number| number.to_string())).await;
    for _ in 20..220 {
        healthy.next().await;
    }
    assert!(started.elapsed() < Duration::from_secs(5), "{:?}", started.elapsed());
    let failed = wait_for(&broker, "dead", |_| true).await.endpoint.unwrap().failed;
    assert!(failed < 40, "{failed} requests to an endpoint that is down");
    let listener = TcpListener::bind(dead).await.unwrap();
    let (sender, mut requests) = mpsc::channel(1_000);
    spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            spawn(serve(stream, Arc::new(|_: &ReceivedWebhookRequest| "200 OK"), sender.clone()));
        }
    });
    let mut seen = BTreeSet::new();
    while seen.len() < 220 {
        let request = timeout(TEST_TIMEOUT, requests.recv())
            .await
            .expect("timed out waiting for the remaining records")
            .unwrap();
        assert!(seen.insert(request.body.clone()), "record {} was delivered twice", request.body);
    }
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retry_after_delays_delivery_and_410_pauses_subscription() {
    let broker = start().await;
    let mut busy = MockWebhookEndpoint::start(|request| match request.header("altair-attempt") {
        "1" => "503 Service Unavailable\r\nretry-after: 2",
        _ => "200 OK",
    })
    .await;
    subscribe(&broker, "busy", push_to(&busy.url)).await.unwrap();
    let mut gone = MockWebhookEndpoint::start(|_| "410 Gone").await;
    subscribe(&broker, "gone", push_to(&gone.url)).await.unwrap();
    let slow = MockWebhookEndpoint::start(|_| "429 Too Many Requests\r\nretry-after: 600").await;
    subscribe(&broker, "slow", push_to(&slow.url)).await.unwrap();
    produce(&broker, std::iter::once("one".to_owned())).await;
    wait_for(&broker, "slow", |queue| queue.endpoint.as_ref().is_some_and(|state| state.pause_ms > 500_000))
        .await;
    let (first, second) = (busy.next().await, busy.next().await);
    assert!(
        second.received_at - first.received_at >= Duration::from_millis(1_900),
        "{:?}",
        second.received_at - first.received_at
    );
    gone.next().await;
    let paused = wait_for(&broker, "gone", |queue| queue.queue.settings.paused.is_some()).await;
    assert!(paused.queue.settings.paused.as_ref().unwrap().reason.contains("410"));
    produce(&broker, std::iter::once("two".to_owned())).await;
    assert_eq!(busy.next().await.body, "two");
    assert!(gone.requests.try_recv().is_err(), "nothing should be sent while the subscription is paused");
    broker.stop().await;
}

/// A response is classified by its status even if its body is incomplete, and only failures caused by the
/// record count as attempts. `max_attempts` is 1, so a single counted failure dead-letters the record.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unusual_responses_are_classified_by_status() {
    let broker = start().await;
    broker.topic("orders.dlq", 1).await;
    // The endpoint counts requests itself, because the attempt number also increases when a leased record is
    // not sent because of a backoff.
    let counts = Mutex::new(BTreeMap::<String, usize>::new());
    let mut endpoint = MockWebhookEndpoint::start(move |request| {
        let mut counts = counts.lock().unwrap();
        let times = counts.entry(request.body.clone()).or_default();
        *times += 1;
        match (request.body.as_str(), *times) {
            ("no end", _) => "200 OK\r\n\r\n",
            ("cut", _) => "201 Created\r\ncontent-length: 60\r\n\r\n",
            ("busy", 1 | 2) => "429 Too Many Requests",
            ("away", 1) => "503 Service Unavailable\r\nretry-after: 1",
            ("poison", _) => "503 Service Unavailable",
            ("large", _) => "431 Request Header Fields Too Large",
            _ => "204 No Content",
        }
    })
    .await;
    let dead_letters = Some("orders.dlq".to_owned());
    // A response that never ends takes this long to time out.
    let push = PushSettingsUpdate { timeout: Some(Duration::from_secs(3)), ..push_to(&endpoint.url) };
    let settings = QueueSettingsUpdate { max_attempts: Some(1), dead_letters, ..queue_settings(push) };
    create(&broker, "odd", settings).await.unwrap();
    let expected = [("away", 2), ("busy", 3), ("cut", 1), ("large", 1), ("no end", 1), ("poison", 1)];
    produce(&broker, expected.iter().map(|(value, _)| (*value).to_owned())).await;
    let mut seen: BTreeMap<String, usize> = BTreeMap::new();
    for _ in 0..expected.iter().map(|(_, times)| times).sum() {
        *seen.entry(endpoint.next().await.body).or_default() += 1;
    }
    assert_eq!(seen, expected.map(|(value, times)| (value.to_owned(), times)).into());
    wait_for(&broker, "odd", |queue| pending_records(queue) == 0).await;
    assert!(endpoint.requests.try_recv().is_err(), "no record should be redelivered");
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_are_batched_into_one_request() {
    let broker = start().await;
    let mut endpoint = MockWebhookEndpoint::start(|_| "200 OK").await;
    subscribe(&broker, "billing", PushSettingsUpdate { batch: Some(100), ..push_to(&endpoint.url) })
        .await
        .unwrap();
    produce(&broker, (0..150).map(|number| number.to_string())).await;
    let (mut values, mut request_count) = (BTreeSet::new(), 0);
    while values.len() < 150 {
        let request = endpoint.next().await;
        let records: Vec<serde_json::Value> = serde_json::from_str(&request.body).unwrap();
        assert_eq!(request.header("altair-records"), records.len().to_string());
        values.extend(records.iter().map(|record| record["value"].as_str().unwrap().to_owned()));
        request_count += 1;
    }
    assert!(request_count < 20, "{request_count}");
    broker.stop().await;
}

/// Records with the same key are batched instead of sent one per request, and arrive in order, even after a
/// failure.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_with_same_key_are_batched_in_order() {
    let broker = start().await;
    produce(&broker, (0..150).map(|number| number.to_string())).await;
    let fail_next = Arc::new(AtomicBool::new(false));
    let should_fail = fail_next.clone();
    let respond = move |_: &ReceivedWebhookRequest| {
        if should_fail.swap(false, Relaxed) { "503 Busy" } else { "200 OK" }
    };
    let mut endpoint = MockWebhookEndpoint::start(respond).await;
    let push = PushSettingsUpdate { batch: Some(100), ..push_to(&endpoint.url) };
    let (mode, start) = (Some("keyed-queue".to_owned()), Some("earliest".to_owned()));
    create(&broker, "billing", QueueSettingsUpdate { mode, start, ..queue_settings(push) }).await.unwrap();
    let mut read = async |count: usize| {
        let (mut values, mut request_count) = (Vec::new(), 0);
        while values.len() < count {
            let records: Vec<serde_json::Value> = serde_json::from_str(&endpoint.next().await.body).unwrap();
            values.extend(
                records.iter().map(|record| record["value"].as_str().unwrap().parse::<usize>().unwrap()),
            );
            request_count += 1;
        }
        (values, request_count)
    };
    let (values, request_count) = read(150).await;
    assert_eq!(values, (0..150).collect::<Vec<_>>());
    assert!(request_count < 20, "{request_count}");
    fail_next.store(true, Relaxed);
    produce(&broker, (150..160).map(|number| number.to_string())).await;
    let (rejected, _) = read(1).await;
    assert_eq!(rejected, (150..150 + rejected.len()).collect::<Vec<_>>());
    assert_eq!(read(10).await.0, (150..160).collect::<Vec<_>>());
    broker.stop().await;
}

/// A subscription to an address outside the allowlist is rejected before any request is sent to it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn addresses_outside_allowlist_are_rejected() {
    let broker = start().await;
    let listener = TcpListener::bind("127.0.0.2:0").await.unwrap();
    let private = format!("http://{}/", listener.local_addr().unwrap());
    for url in
        [private.as_str(), "http://2130706433/", "https://a:b@127.0.0.1/", "ftp://127.0.0.1/", "nonsense"]
    {
        let error = subscribe(&broker, "billing", push_to(url)).await.unwrap_err();
        assert_eq!(error.code, ErrorCode::InvalidEndpoint, "{url}: {error}");
    }
    assert!(timeout(Duration::from_millis(100), listener.accept()).await.is_err());
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn test_endpoint_sends_test_request() {
    let broker = start().await;
    let mut endpoint = MockWebhookEndpoint::start(|_| "418 I'm a teapot").await;
    subscribe(&broker, "billing", push_to(&endpoint.url)).await.unwrap();
    let attempt = broker.node.api().queues.test_endpoint(&context(), "billing".to_owned()).await.unwrap();
    assert_eq!((attempt.status, attempt.error.contains("418")), (418, true), "{attempt:?}");
    let request = endpoint.next().await;
    assert_eq!(
        (request.header("altair-headers"), request.header("webhook-id")),
        ("altair-test=true", attempt.id.as_str())
    );
    broker.stop().await;
}

/// An idle subscription reports when its endpoint goes down and when it recovers, without sending a record or
/// counting an attempt.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_endpoint_is_probed() {
    let broker = start().await;
    let address = test_support::free_address();
    let interval = Some(Duration::from_secs(1));
    let push = PushSettingsUpdate { probe_every: interval, ..push_to(&format!("http://{address}/hook")) };
    subscribe(&broker, "idle", push).await.unwrap();
    let down_since =
        |queue: &QueueDescription| queue.endpoint.as_ref().and_then(|state| state.unreachable_since_ms);
    let report = wait_for(&broker, "idle", |queue| down_since(queue).is_some()).await.endpoint.unwrap();
    assert_eq!((report.last_fault.as_str(), report.window, report.failed), ("refused", 1, 0));
    assert!(report.attempts.is_empty() && !report.is_circuit_open);
    let restarted = TcpListener::bind(address).await.unwrap();
    let (mut stream, _) =
        timeout(TEST_TIMEOUT, restarted.accept()).await.expect("timed out waiting for a probe").unwrap();
    assert_eq!(stream.read(&mut [0]).await.unwrap(), 0, "a probe should not send any data");
    wait_for(&broker, "idle", |queue| down_since(queue).is_none()).await;
    broker.stop().await;
}

/// Neither the subscription's nor the broker's limit on in-flight requests is exceeded, and all records are
/// still delivered.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn in_flight_requests_respect_configured_limits() {
    let mut config = crate::support::config();
    config.push.allow = vec!["127.0.0.1".to_owned()];
    config.push.max_in_flight = 3;
    let broker = start_with(config).await;
    broker.topic("orders", 2).await;
    let (subscription_gauge, broker_gauge) =
        (Arc::new(ConcurrencyGauge::default()), Arc::new(ConcurrencyGauge::default()));
    let mut endpoints = Vec::new();
    for (name, max_in_flight) in [("bound", Some(1)), ("free", None), ("other", None)] {
        let gauges = (max_in_flight.map(|_| subscription_gauge.clone()), broker_gauge.clone());
        let (url, requests) = slow_endpoint(gauges).await;
        subscribe(&broker, name, PushSettingsUpdate { max_in_flight, ..push_to(&url) }).await.unwrap();
        endpoints.push(requests);
    }
    produce(&broker, (0..40).map(|number| number.to_string())).await;
    for requests in &mut endpoints {
        for _ in 0..40 {
            timeout(TEST_TIMEOUT, requests.recv()).await.expect("timed out waiting for all records").unwrap();
        }
    }
    assert_eq!((subscription_gauge.peak(), broker_gauge.peak()), (1, 3));
    broker.stop().await;
}

/// Tracks the current and the peak number of concurrent requests.
#[derive(Default)]
struct ConcurrencyGauge(Mutex<(usize, usize)>);

impl ConcurrencyGauge {
    fn enter(&self) {
        let mut counts = self.0.lock().unwrap();
        counts.0 += 1;
        counts.1 = counts.1.max(counts.0);
    }

    fn leave(&self) {
        self.0.lock().unwrap().0 -= 1;
    }

    fn peak(&self) -> usize {
        self.0.lock().unwrap().1
    }
}

/// Starts an endpoint that delays each response briefly and counts its concurrent requests in `gauges`.
async fn slow_endpoint(
    gauges: (Option<Arc<ConcurrencyGauge>>, Arc<ConcurrencyGauge>),
) -> (String, mpsc::Receiver<ReceivedWebhookRequest>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/hook", listener.local_addr().unwrap());
    let (sender, requests) = mpsc::channel(1_000);
    spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let (gauges, sender) = (gauges.clone(), sender.clone());
            spawn(async move {
                let mut stream = BufReader::new(stream);
                while let Some(request) = read_request(&mut stream).await {
                    let gauges = gauges.0.iter().chain([&gauges.1]);
                    gauges.clone().for_each(|gauge| gauge.enter());
                    tokio::time::sleep(Duration::from_millis(10)).await;
                    gauges.for_each(|gauge| gauge.leave());
                    sender.send(request).await.unwrap();
                    stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n").await.unwrap();
                }
            });
        }
    });
    (url, requests)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_without_a_body_have_a_content_length() {
    let broker = start().await;
    let mut endpoint = MockWebhookEndpoint::start(|_| "204 No Content").await;
    subscribe(&broker, "billing", push_to(&endpoint.url)).await.unwrap();
    for value in [serde_json::Value::Null, "".into()] {
        let message = serde_json::json!({"topic": "orders", "key": "k", "value": value});
        let address = broker.node.addresses().http;
        assert_eq!(crate::support::rest::send(address, "POST /api/v1/messages", message).await.0, 200);
        assert_eq!(endpoint.next().await.header("content-length"), "0");
    }
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_with_a_schema_are_binary_unless_the_subscription_decodes() {
    const FRAMED: &str = "\0\0\0\0\u{1}\u{4}";
    const BINARY: &str = "application/octet-stream";
    let (broker, mut endpoint) = (start().await, MockWebhookEndpoint::start(|_| "200 OK").await);
    register(http(&broker), "amount", serde_json::json!({"schema": "\"long\""})).await;
    let url = endpoint.url.clone();
    run_ok(&broker, &format!("sub create raw --topic orders --url {url} --from earliest")).await;
    run_ok(&broker, &format!("sub create json --topic orders --url {url} --from earliest --decode")).await;
    let batched = serde_json::json!({
        "name": "batch", "topics": ["orders"], "url": url, "from": "earliest", "batch": 5, "decode": true,
    });
    assert_eq!(
        send(http(&broker), "POST /api/v1/subscriptions", batched).await.1["endpoint"]["decode"],
        true
    );
    // The second value has an unknown schema, and the third does not match its schema.
    for value in [FRAMED, "\0\0\0\0\u{7}\u{4}", "\0\0\0\0\u{1}"] {
        produce(&broker, [value.to_owned()].into_iter()).await;
        for _ in 0..3 {
            let request = endpoint.next().await;
            let received =
                (request.header("content-type"), request.header("altair-schema-id"), &*request.body);
            match request.header("altair-queue") {
                "batch" => assert_eq!(request.body.contains(r#""value_json":2"#), value == FRAMED),
                "json" if value == FRAMED => assert_eq!(received, ("application/json", "1", "2")),
                _ => assert_eq!(received, (BINARY, "", value)),
            }
        }
    }
    broker.topic("copy", 1).await;
    assert!(run_err(&broker, "sub update json --to copy").await.1.contains("cannot decode"));
    run_ok(&broker, "sub update json --to copy --no-decode").await;
    broker.stop().await;
}
