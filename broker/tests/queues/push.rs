//! Tests of webhook subscriptions: the broker pushes queue records to HTTP endpoints that the tests run on
//! loopback.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::support::{PATIENCE, TestBroker, start_with};
use api::{
    Acks, PlainRecord, ProduceItem, ProducePayload, ProduceRequest, PushWishes, PutQueueRequest,
    QueueDescription, QueueWishes, RequestContext,
};
use engine::runtime::{Fatal, Tasks};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

/// A webhook request as received by an endpoint.
#[derive(Debug, Clone)]
pub struct Hook {
    at: Instant,
    headers: BTreeMap<String, String>,
    body: String,
}

impl Hook {
    pub fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", String::as_str)
    }
}

/// A mock webhook endpoint on loopback.
pub struct Endpoint {
    pub url: String,
    hooks: mpsc::Receiver<Hook>,
}

type Answer = dyn Fn(&Hook) -> &'static str + Send + Sync;

impl Endpoint {
    /// Starts an endpoint that responds to each request with the status and headers that `respond` returns,
    /// and no body.
    pub async fn open(answer: impl Fn(&Hook) -> &'static str + Send + Sync + 'static) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/hook", listener.local_addr().unwrap());
        let (tell, hooks) = mpsc::channel(10_000);
        let answer: Arc<Answer> = Arc::new(answer);
        spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                spawn(serve(stream, answer.clone(), tell.clone()));
            }
        });
        Self { url, hooks }
    }

    pub async fn next(&mut self) -> Hook {
        timeout(PATIENCE, self.hooks.recv()).await.expect("timed out waiting for a webhook request").unwrap()
    }
}

pub fn spawn(task: impl Future<Output = ()> + Send + 'static) {
    Tasks::root(Fatal::new()).spawn("endpoint", 0, task);
}

async fn serve(stream: TcpStream, answer: Arc<Answer>, tell: mpsc::Sender<Hook>) {
    let mut stream = BufReader::new(stream);
    while let Some(hook) = read(&mut stream).await {
        let answer = match answer(&hook) {
            // A complete response head is sent unchanged, and the body that it announces is never sent.
            whole if whole.ends_with("\r\n\r\n") => format!("HTTP/1.1 {whole}"),
            head => format!("HTTP/1.1 {head}\r\ncontent-length: 0\r\n\r\n"),
        };
        let _ = tell.send(hook).await;
        if stream.write_all(answer.as_bytes()).await.is_err() {
            break;
        }
    }
}

async fn read(stream: &mut BufReader<TcpStream>) -> Option<Hook> {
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
    Some(Hook { at: Instant::now(), headers, body: String::from_utf8(body).unwrap() })
}

async fn start() -> TestBroker {
    let mut config = crate::support::config();
    config.push.allow = vec!["127.0.0.1".to_owned()];
    let broker = start_with(config).await;
    broker.topic("orders", 2).await;
    broker
}

fn asker() -> RequestContext {
    RequestContext::anonymous("http", Instant::now() + PATIENCE)
}

/// Subscribes an endpoint to the topic `orders`, with a short retry backoff.
pub async fn subscribe(
    broker: &TestBroker,
    name: &str,
    push: PushWishes,
) -> Result<QueueDescription, ApiError> {
    create(broker, name, wishes(push)).await
}

fn wishes(push: PushWishes) -> QueueWishes {
    QueueWishes {
        topics: vec!["orders".to_owned()],
        backoff_first: Some(Duration::from_millis(50)),
        backoff_most: Some(Duration::from_millis(100)),
        push: Some(push),
        ..QueueWishes::default()
    }
}

async fn create(broker: &TestBroker, name: &str, wishes: QueueWishes) -> Result<QueueDescription, ApiError> {
    let request = PutQueueRequest { name: name.to_owned(), wishes, dry_run: false };
    broker.node.api().create_queue(&asker(), request).await
}

pub fn to(url: &str) -> PushWishes {
    PushWishes { url: Some(url.to_owned()), ..PushWishes::default() }
}

async fn write(broker: &TestBroker, values: impl Iterator<Item = String>) {
    let record = |value: String| PlainRecord {
        key: Some("customer 7".into()),
        value: Some(value.into()),
        ..PlainRecord::default()
    };
    let payload = ProducePayload::Records(values.map(record).collect());
    let items = vec![ProduceItem { topic: "orders".to_owned(), partition: None, payload }];
    let request = ProduceRequest { acks: Acks::All, items, idempotency_key: None };
    for outcome in broker.node.api().produce(&asker(), request).await.unwrap() {
        outcome.result.unwrap();
    }
}

/// Polls the description of a queue until `condition` holds.
async fn until(
    broker: &TestBroker,
    name: &str,
    is_fine: impl Fn(&QueueDescription) -> bool,
) -> QueueDescription {
    let deadline = Instant::now() + PATIENCE;
    loop {
        let description = broker.node.api().describe_queue(&asker(), name.to_owned()).await.unwrap();
        if is_fine(&description) {
            return description;
        }
        assert!(Instant::now() < deadline, "{description:#?}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

fn open_records(description: &QueueDescription) -> u64 {
    description.partitions.iter().map(|partition| partition.result.as_ref().map_or(1, |it| it.open)).sum()
}

/// Each record is retried with the same webhook id until the endpoint accepts it, and is not sent again
/// afterwards.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_record_is_sent_until_it_is_done() {
    let broker = start().await;
    let mut endpoint = Endpoint::open(|hook| match hook.header("altair-attempt") {
        "1" => "500 Internal Server Error",
        "2" => "302 Found\r\nlocation: http://127.0.0.1:1/",
        _ => "200 OK",
    })
    .await;
    subscribe(&broker, "billing", to(&endpoint.url)).await.unwrap();
    // One more failing record would open the circuit breaker, after which only probes are sent, with
    // increasing backoff.
    write(&broker, (0..4).map(|number| format!(r#"{{"number":{number}}}"#))).await;
    let mut ids: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for _ in 0..12 {
        let hook = endpoint.next().await;
        assert_eq!((hook.header("altair-topic"), hook.header("altair-key")), ("orders", "customer%207"));
        assert_eq!(hook.header("content-type"), "application/json");
        assert!(hook.header("webhook-signature").starts_with("v1,"));
        ids.entry(hook.body.clone()).or_default().insert(hook.header("webhook-id").to_owned());
    }
    assert_eq!(ids.len(), 4);
    assert!(ids.values().all(|ids| ids.len() == 1), "{ids:?}");
    let description = until(&broker, "billing", |queue| open_records(queue) == 0).await;
    let report = description.endpoint.unwrap();
    assert_eq!((report.delivered, report.failed), (4, 8));
    assert!(report.attempts.iter().any(|attempt| attempt.status == 200 && attempt.error.is_empty()));
    assert!(endpoint.hooks.try_recv().is_err(), "acknowledged records should not be sent again");
    let metrics = broker.get("/metrics").await.1;
    assert!(metrics.contains(r#"altair_push_attempts_total{result="done"} 4"#), "{metrics}");
    broker.stop().await;
}

/// An endpoint that is down does not slow down other subscriptions, receives few requests, and receives all
/// records once it recovers.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dead_endpoint_holds_up_no_other() {
    let broker = start().await;
    let mut well = Endpoint::open(|_| "204 No Content").await;
    let dead = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap();
    subscribe(&broker, "dead", to(&format!("http://{dead}/hook"))).await.unwrap();
    subscribe(&broker, "well", to(&well.url)).await.unwrap();
    write(&broker, (0..20).map(|number| number.to_string())).await;
    let description =
        until(&broker, "dead", |queue| queue.endpoint.as_ref().is_some_and(|it| it.is_open)).await;
    assert!(description.endpoint.unwrap().attempts[0].error.contains("no connection"));
    for _ in 0..20 {
        well.next().await;
    }
    let began = Instant::now();
    write(&broker, (20..220).map(|number| number.to_string())).await;
    for _ in 20..220 {
        well.next().await;
    }
    assert!(began.elapsed() < Duration::from_secs(5), "{:?}", began.elapsed());
    let failed = until(&broker, "dead", |_| true).await.endpoint.unwrap().failed;
    assert!(failed < 40, "{failed} requests to an endpoint that is down");
    let back = TcpListener::bind(dead).await.unwrap();
    let (tell, mut hooks) = mpsc::channel(1_000);
    spawn(async move {
        while let Ok((stream, _)) = back.accept().await {
            spawn(serve(stream, Arc::new(|_: &Hook| "200 OK"), tell.clone()));
        }
    });
    let mut seen = BTreeSet::new();
    while seen.len() < 220 {
        let hook = timeout(PATIENCE, hooks.recv())
            .await
            .expect("timed out waiting for the remaining records")
            .unwrap();
        assert!(seen.insert(hook.body.clone()), "record {} was delivered twice", hook.body);
    }
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_endpoint_is_heard_when_it_wants_a_pause_or_no_more() {
    let broker = start().await;
    let mut busy = Endpoint::open(|hook| match hook.header("altair-attempt") {
        "1" => "503 Service Unavailable\r\nretry-after: 2",
        _ => "200 OK",
    })
    .await;
    subscribe(&broker, "busy", to(&busy.url)).await.unwrap();
    let mut gone = Endpoint::open(|_| "410 Gone").await;
    subscribe(&broker, "gone", to(&gone.url)).await.unwrap();
    let slow = Endpoint::open(|_| "429 Too Many Requests\r\nretry-after: 600").await;
    subscribe(&broker, "slow", to(&slow.url)).await.unwrap();
    write(&broker, std::iter::once("one".to_owned())).await;
    until(&broker, "slow", |queue| queue.endpoint.as_ref().is_some_and(|it| it.pause_ms > 500_000)).await;
    let (first, second) = (busy.next().await, busy.next().await);
    assert!(second.at - first.at >= Duration::from_millis(1_900), "{:?}", second.at - first.at);
    gone.next().await;
    let paused = until(&broker, "gone", |queue| queue.queue.settings.paused.is_some()).await;
    assert!(paused.queue.settings.paused.as_ref().unwrap().reason.contains("410"));
    write(&broker, std::iter::once("two".to_owned())).await;
    assert_eq!(busy.next().await.body, "two");
    assert!(gone.hooks.try_recv().is_err(), "nothing should be sent while the subscription is paused");
    broker.stop().await;
}

/// A response is classified by its status even if its body is incomplete, and only failures caused by the
/// record count as attempts. `max_attempts` is 1, so a single counted failure dead-letters the record.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn odd_answers_are_taken_at_their_word() {
    let broker = start().await;
    broker.topic("orders.dlq", 1).await;
    // The endpoint counts requests itself, because the attempt number also increases when a leased record is
    // not sent because of a backoff.
    let came = Mutex::new(BTreeMap::<String, usize>::new());
    let mut endpoint = Endpoint::open(move |hook| {
        let mut came = came.lock().unwrap();
        let times = came.entry(hook.body.clone()).or_default();
        *times += 1;
        match (hook.body.as_str(), *times) {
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
    let push = PushWishes { timeout: Some(Duration::from_secs(3)), ..to(&endpoint.url) };
    let once = QueueWishes { max_attempts: Some(1), dead_letters, ..wishes(push) };
    create(&broker, "odd", once).await.unwrap();
    let expected = [("away", 2), ("busy", 3), ("cut", 1), ("large", 1), ("no end", 1), ("poison", 1)];
    write(&broker, expected.iter().map(|(value, _)| (*value).to_owned())).await;
    let mut seen: BTreeMap<String, usize> = BTreeMap::new();
    for _ in 0..expected.iter().map(|(_, times)| times).sum() {
        *seen.entry(endpoint.next().await.body).or_default() += 1;
    }
    assert_eq!(seen, expected.map(|(value, times)| (value.to_owned(), times)).into());
    until(&broker, "odd", |queue| open_records(queue) == 0).await;
    assert!(endpoint.hooks.try_recv().is_err(), "no record should be redelivered");
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn several_records_go_in_one_request() {
    let broker = start().await;
    let mut endpoint = Endpoint::open(|_| "200 OK").await;
    subscribe(&broker, "billing", PushWishes { batch: Some(100), ..to(&endpoint.url) }).await.unwrap();
    write(&broker, (0..150).map(|number| number.to_string())).await;
    let (mut values, mut requests) = (BTreeSet::new(), 0);
    while values.len() < 150 {
        let hook = endpoint.next().await;
        let records: Vec<serde_json::Value> = serde_json::from_str(&hook.body).unwrap();
        assert_eq!(hook.header("altair-records"), records.len().to_string());
        values.extend(records.iter().map(|record| record["value"].as_str().unwrap().to_owned()));
        requests += 1;
    }
    assert!(requests < 20, "{requests}");
    broker.stop().await;
}

/// Records with the same key are batched instead of sent one per request, and arrive in order, even after a
/// failure.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_of_a_key_go_together_and_in_order() {
    let broker = start().await;
    write(&broker, (0..150).map(|number| number.to_string())).await;
    let fails = Arc::new(AtomicBool::new(false));
    let is_failure = fails.clone();
    let answer = move |_: &Hook| if is_failure.swap(false, Relaxed) { "503 Busy" } else { "200 OK" };
    let mut endpoint = Endpoint::open(answer).await;
    let push = PushWishes { batch: Some(100), ..to(&endpoint.url) };
    let (mode, start) = (Some("keyed-queue".to_owned()), Some("earliest".to_owned()));
    create(&broker, "billing", QueueWishes { mode, start, ..wishes(push) }).await.unwrap();
    let mut read = async |count: usize| {
        let (mut values, mut requests) = (Vec::new(), 0);
        while values.len() < count {
            let records: Vec<serde_json::Value> = serde_json::from_str(&endpoint.next().await.body).unwrap();
            values.extend(
                records.iter().map(|record| record["value"].as_str().unwrap().parse::<usize>().unwrap()),
            );
            requests += 1;
        }
        (values, requests)
    };
    let (values, requests) = read(150).await;
    assert_eq!(values, (0..150).collect::<Vec<_>>());
    assert!(requests < 20, "{requests}");
    fails.store(true, Relaxed);
    write(&broker, (150..160).map(|number| number.to_string())).await;
    let (refused, _) = read(1).await;
    assert_eq!(refused, (150..150 + refused.len()).collect::<Vec<_>>());
    assert_eq!(read(10).await.0, (150..160).collect::<Vec<_>>());
    broker.stop().await;
}

/// A subscription to an address outside the allowlist is rejected before any request is sent to it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn addresses_that_are_not_named_are_refused() {
    let broker = start().await;
    let listener = TcpListener::bind("127.0.0.2:0").await.unwrap();
    let private = format!("http://{}/", listener.local_addr().unwrap());
    for url in
        [private.as_str(), "http://2130706433/", "https://a:b@127.0.0.1/", "ftp://127.0.0.1/", "nonsense"]
    {
        let error = subscribe(&broker, "billing", to(url)).await.unwrap_err();
        assert_eq!(error.code, ErrorCode::InvalidEndpoint, "{url}: {error}");
    }
    assert!(timeout(Duration::from_millis(100), listener.accept()).await.is_err());
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_owner_can_try_an_endpoint() {
    let broker = start().await;
    let mut endpoint = Endpoint::open(|_| "418 I'm a teapot").await;
    subscribe(&broker, "billing", to(&endpoint.url)).await.unwrap();
    let attempt = broker.node.api().test_endpoint(&asker(), "billing".to_owned()).await.unwrap();
    assert_eq!((attempt.status, attempt.error.contains("418")), (418, true), "{attempt:?}");
    let hook = endpoint.next().await;
    assert_eq!(
        (hook.header("altair-headers"), hook.header("webhook-id")),
        ("altair-test=true", attempt.id.as_str())
    );
    broker.stop().await;
}

/// An idle subscription reports when its endpoint goes down and when it recovers, without sending a record or
/// counting an attempt.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_endpoint_that_gets_nothing_is_probed() {
    let broker = start().await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let place = listener.local_addr().unwrap();
    drop(listener);
    let often = Some(Duration::from_secs(1));
    let push = PushWishes { probe_every: often, ..to(&format!("http://{place}/hook")) };
    subscribe(&broker, "idle", push).await.unwrap();
    let is_away = |queue: &QueueDescription| queue.endpoint.as_ref().and_then(|it| it.silent_since_ms);
    let report = until(&broker, "idle", |queue| is_away(queue).is_some()).await.endpoint.unwrap();
    assert_eq!((report.last_fault.as_str(), report.window, report.failed), ("refused", 1, 0));
    assert!(report.attempts.is_empty() && !report.is_open);
    let back = TcpListener::bind(place).await.unwrap();
    let (mut stream, _) =
        timeout(PATIENCE, back.accept()).await.expect("timed out waiting for a probe").unwrap();
    assert_eq!(stream.read(&mut [0]).await.unwrap(), 0, "a probe should not send any data");
    until(&broker, "idle", |queue| is_away(queue).is_none()).await;
    broker.stop().await;
}

/// Neither the subscription's nor the broker's limit on in-flight requests is exceeded, and all records are
/// still delivered.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_at_a_time_have_the_bounds_that_were_set() {
    let mut config = crate::support::config();
    config.push.allow = vec!["127.0.0.1".to_owned()];
    config.push.max_in_flight = 3;
    let broker = start_with(config).await;
    broker.topic("orders", 2).await;
    let (most_of_one, most_of_all) = (Arc::new(Crowd::default()), Arc::new(Crowd::default()));
    let mut endpoints = Vec::new();
    for (name, max_in_flight) in [("bound", Some(1)), ("free", None), ("other", None)] {
        let crowds = (max_in_flight.map(|_| most_of_one.clone()), most_of_all.clone());
        let (url, hooks) = slow_endpoint(crowds).await;
        subscribe(&broker, name, PushWishes { max_in_flight, ..to(&url) }).await.unwrap();
        endpoints.push(hooks);
    }
    write(&broker, (0..40).map(|number| number.to_string())).await;
    for hooks in &mut endpoints {
        for _ in 0..40 {
            timeout(PATIENCE, hooks.recv()).await.expect("timed out waiting for all records").unwrap();
        }
    }
    assert_eq!((most_of_one.most(), most_of_all.most()), (1, 3));
    broker.stop().await;
}

/// Tracks the current and the peak number of concurrent requests.
#[derive(Default)]
struct Crowd(Mutex<(usize, usize)>);

impl Crowd {
    fn enter(&self) {
        let mut counts = self.0.lock().unwrap();
        counts.0 += 1;
        counts.1 = counts.1.max(counts.0);
    }

    fn leave(&self) {
        self.0.lock().unwrap().0 -= 1;
    }

    fn most(&self) -> usize {
        self.0.lock().unwrap().1
    }
}

/// Starts an endpoint that delays each response briefly and counts its concurrent requests in `gauges`.
async fn slow_endpoint(crowds: (Option<Arc<Crowd>>, Arc<Crowd>)) -> (String, mpsc::Receiver<Hook>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/hook", listener.local_addr().unwrap());
    let (tell, hooks) = mpsc::channel(1_000);
    spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let (crowds, tell) = (crowds.clone(), tell.clone());
            spawn(async move {
                let mut stream = BufReader::new(stream);
                while let Some(hook) = read(&mut stream).await {
                    let crowds = crowds.0.iter().chain([&crowds.1]);
                    crowds.clone().for_each(|crowd| crowd.enter());
                    tokio::time::sleep(Duration::from_millis(10)).await;
                    crowds.for_each(|crowd| crowd.leave());
                    tell.send(hook).await.unwrap();
                    stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n").await.unwrap();
                }
            });
        }
    });
    (url, hooks)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_without_a_body_have_a_content_length() {
    let broker = start().await;
    let mut endpoint = Endpoint::open(|_| "204 No Content").await;
    subscribe(&broker, "billing", to(&endpoint.url)).await.unwrap();
    for value in [serde_json::Value::Null, "".into()] {
        let message = serde_json::json!({"topic": "orders", "key": "k", "value": value});
        let address = broker.node.addresses().http;
        assert_eq!(crate::support::rest::send(address, "POST /api/v1/messages", message).await.0, 200);
        assert_eq!(endpoint.next().await.header("content-length"), "0");
    }
    broker.stop().await;
}
