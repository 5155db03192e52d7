//! Tests of trace propagation from a producer to a webhook endpoint, using a mock OpenTelemetry (OTLP)
//! collector.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::push::{Endpoint, spawn, subscribe, to};
use crate::support::rest::{call, http, send};
use crate::support::{PATIENCE, TestBroker, start_with};
use prost::Message;
use serde_json::json;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::time::timeout;

const TRACE: &str = "4bf92f3577b34da6a3ce929d0e0e4736";
const PRODUCER: &str = "00f067aa0ba902b7";

/// The span fields that the tests check, with the field numbers from
/// `opentelemetry/proto/trace/v1/trace.proto`.
#[derive(Clone, PartialEq, Message)]
struct Span {
    #[prost(bytes = "vec", tag = "1")]
    trace_id: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    span_id: Vec<u8>,
    #[prost(bytes = "vec", tag = "4")]
    parent_span_id: Vec<u8>,
    #[prost(string, tag = "5")]
    name: String,
    #[prost(fixed64, tag = "7")]
    start_time_unix_nano: u64,
    #[prost(fixed64, tag = "8")]
    end_time_unix_nano: u64,
    #[prost(message, repeated, tag = "9")]
    attributes: Vec<Attribute>,
}

#[derive(Clone, PartialEq, Message)]
struct Attribute {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(message, optional, tag = "2")]
    value: Option<Value>,
}

#[derive(Clone, PartialEq, Message)]
struct Value {
    #[prost(string, tag = "1")]
    text: String,
    #[prost(int64, tag = "3")]
    number: i64,
}

/// An OTLP export request. `resource_spans` (field 1) contains `scope_spans` (field 2), which contains
/// `spans` (field 2).
#[derive(Clone, PartialEq, Message)]
struct Request {
    #[prost(message, repeated, tag = "1")]
    resources: Vec<Resource>,
}

#[derive(Clone, PartialEq, Message)]
struct Resource {
    #[prost(message, repeated, tag = "2")]
    scopes: Vec<Scope>,
}

#[derive(Clone, PartialEq, Message)]
struct Scope {
    #[prost(message, repeated, tag = "2")]
    spans: Vec<Span>,
}

impl Span {
    fn ids(&self) -> [String; 3] {
        let hex = |bytes: &Vec<u8>| bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        [&self.trace_id, &self.parent_span_id, &self.span_id].map(hex)
    }

    fn told(&self) -> BTreeMap<&str, String> {
        let text = |value: &Value| match value.text.as_str() {
            "" => value.number.to_string(),
            text => text.to_owned(),
        };
        self.attributes.iter().map(|one| (one.key.as_str(), one.value.as_ref().map(text).unwrap())).collect()
    }
}

/// Runs a mock collector that forwards every span posted to `/v1/traces` until the test ends.
async fn collect(listener: TcpListener, tell: mpsc::Sender<Span>) {
    while let Ok((stream, _)) = listener.accept().await {
        let tell = tell.clone();
        spawn(async move {
            let mut stream = BufReader::new(stream);
            while let Some(request) = read(&mut stream).await {
                for span in request.resources.into_iter().flat_map(|it| it.scopes).flat_map(|it| it.spans) {
                    tell.send(span).await.unwrap();
                }
                stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n").await.unwrap();
            }
        });
    }
}

async fn read(stream: &mut BufReader<TcpStream>) -> Option<Request> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        if stream.read_line(&mut head).await.ok()? == 0 {
            return None;
        }
    }
    let head = head.to_ascii_lowercase();
    assert!(head.starts_with("post /v1/traces http/1.1"), "{head}");
    assert!(head.contains("content-type: application/x-protobuf"), "{head}");
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")).unwrap();
    let mut body = vec![0; length.parse().unwrap()];
    stream.read_exact(&mut body).await.ok()?;
    Some(Request::decode(&*body).unwrap())
}

async fn start(collector: &TcpListener) -> TestBroker {
    let mut config = crate::support::config();
    config.push.allow = vec!["127.0.0.1".to_owned()];
    config.telemetry.otlp_endpoint = format!("http://{}", collector.local_addr().unwrap());
    let broker = start_with(config).await;
    broker.topic("orders", 1).await;
    broker
}

/// Produces a message with the given W3C trace flags (`01` means sampled).
async fn write(broker: &TestBroker, flags: &str) {
    let trace = format!("traceparent: 00-{TRACE}-{PRODUCER}-{flags}\r\ntracestate: shop=7\r\n");
    let body = json!({"topic": "orders", "value": flags}).to_string();
    let headers = format!("content-type: application/json\r\n{trace}");
    let (status, _, answer) = call(http(broker), "POST /api/v1/messages", &headers, &body).await;
    assert_eq!(status, 200, "{answer}");
}

/// A single trace follows a record from the produce request to both the webhook endpoint and a queue worker.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_record_is_followed_from_its_producer_to_its_endpoint() {
    let collector = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let broker = start(&collector).await;
    let (tell, mut told) = mpsc::channel(100);
    spawn(collect(collector, tell));
    let mut endpoint = Endpoint::open(|_| "204 No Content").await;
    subscribe(&broker, "billing", to(&endpoint.url)).await.unwrap();
    let queue = json!({"name": "packing", "topics": ["orders"]});
    assert_eq!(send(http(&broker), "POST /api/v1/queues", queue).await.0, 201);

    write(&broker, "00").await;
    let silent = endpoint.next().await;
    assert_eq!(silent.header("traceparent"), format!("00-{TRACE}-{PRODUCER}-00"));
    write(&broker, "01").await;
    let hook = endpoint.next().await;
    let wanted = json!({"max": 2, "wait": "5s"});
    let taken = send(http(&broker), "POST /api/v1/queues/packing/receive", wanted).await.1;
    assert_eq!(taken["messages"].as_array().unwrap().len(), 2, "{taken}");

    let mut spans = BTreeMap::new();
    for _ in 0..3 {
        let span = timeout(PATIENCE, told.recv()).await.expect("timed out waiting for three spans").unwrap();
        let [trace, parent, _] = span.ids();
        assert_eq!((trace.as_str(), parent.as_str()), (TRACE, PRODUCER), "{span:?}");
        assert!(span.start_time_unix_nano <= span.end_time_unix_nano);
        spans.insert(span.name.clone(), span);
    }
    let names: Vec<&str> = spans.keys().map(String::as_str).collect();
    assert_eq!(names, ["hand out orders", "push orders", "write orders"]);
    let [_, _, push] = spans["push orders"].ids();
    assert_eq!(
        hook.header("traceparent"),
        format!("00-{TRACE}-{push}-01"),
        "the endpoint's spans should be children of the push span"
    );
    assert_eq!(hook.header("tracestate"), "shop=7");
    let told_of_push = spans["push orders"].told();
    assert_eq!(told_of_push["messaging.message.id"], "orders/0@1");
    assert_eq!(told_of_push["messaging.consumer.group.name"], "billing");
    assert_eq!(told_of_push["http.response.status_code"], "204");
    assert!(told.try_recv().is_err(), "an unsampled trace should export no spans");
    broker.stop().await;
}

/// Producing continues while the collector is down, and the buffered spans are exported once it is back.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dead_collector_harms_nothing() {
    let collector = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let place = collector.local_addr().unwrap();
    let broker = start(&collector).await;
    drop(collector);
    let writing = async {
        for _ in 0..100 {
            write(&broker, "01").await;
        }
    };
    timeout(Duration::from_secs(20), writing).await.expect("writes should not block on the collector");
    let (tell, mut told) = mpsc::channel(200);
    spawn(collect(TcpListener::bind(place).await.unwrap(), tell));
    for _ in 0..100 {
        timeout(PATIENCE, told.recv()).await.expect("timed out waiting for the buffered spans").unwrap();
    }
    let stopping = timeout(PATIENCE, broker.stop());
    stopping.await.expect("timed out waiting for the broker to stop");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_atomic_write_has_a_span() {
    let collector = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let broker = start(&collector).await;
    let (sender, mut spans) = mpsc::channel(10);
    spawn(collect(collector, sender));
    let headers = format!("content-type: application/json\r\ntraceparent: 00-{TRACE}-{PRODUCER}-01\r\n");
    let body = json!({"topic": "orders", "atomic": true, "messages": [{"value": "a"}]}).to_string();
    assert_eq!(call(http(&broker), "POST /api/v1/messages/batch", &headers, &body).await.0, 200);
    let span = timeout(PATIENCE, spans.recv()).await.expect("timed out waiting for a span").unwrap();
    assert_eq!((span.name.as_str(), span.ids()[1].as_str()), ("write orders", PRODUCER));
    broker.stop().await;
}
