//! Tests of trace propagation from a producer to a webhook endpoint, using a mock OpenTelemetry (OTLP)
//! collector.

use std::collections::BTreeMap;
use std::time::Duration;

use super::webhooks::{MockWebhookEndpoint, push_to, spawn, subscribe};
use crate::support::rest::{call, http, send};
use crate::support::{TEST_TIMEOUT, TestBroker, start_with};
use prost::Message;
use serde_json::json;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::time::timeout;

const TRACE_ID: &str = "4bf92f3577b34da6a3ce929d0e0e4736";
const PRODUCER_SPAN_ID: &str = "00f067aa0ba902b7";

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
    value: Option<AttributeValue>,
}

#[derive(Clone, PartialEq, Message)]
struct AttributeValue {
    #[prost(string, tag = "1")]
    text: String,
    #[prost(int64, tag = "3")]
    number: i64,
}

/// An OTLP export request. `resource_spans` (field 1) contains `scope_spans` (field 2), which contains
/// `spans` (field 2).
#[derive(Clone, PartialEq, Message)]
struct ExportRequest {
    #[prost(message, repeated, tag = "1")]
    resources: Vec<ResourceSpans>,
}

#[derive(Clone, PartialEq, Message)]
struct ResourceSpans {
    #[prost(message, repeated, tag = "2")]
    scopes: Vec<ScopeSpans>,
}

#[derive(Clone, PartialEq, Message)]
struct ScopeSpans {
    #[prost(message, repeated, tag = "2")]
    spans: Vec<Span>,
}

impl Span {
    fn ids(&self) -> [String; 3] {
        let hex = |bytes: &Vec<u8>| bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        [&self.trace_id, &self.parent_span_id, &self.span_id].map(hex)
    }

    fn attribute_map(&self) -> BTreeMap<&str, String> {
        let text = |value: &AttributeValue| match value.text.as_str() {
            "" => value.number.to_string(),
            text => text.to_owned(),
        };
        self.attributes
            .iter()
            .map(|attr| (attr.key.as_str(), attr.value.as_ref().map(text).unwrap()))
            .collect()
    }
}

/// Runs a mock collector that forwards every span posted to `/v1/traces` until the test ends.
async fn run_collector(listener: TcpListener, sender: mpsc::Sender<Span>) {
    while let Ok((stream, _)) = listener.accept().await {
        let sender = sender.clone();
        spawn(async move {
            let mut stream = BufReader::new(stream);
            while let Some(request) = read_request(&mut stream).await {
                for span in
                    request.resources.into_iter().flat_map(|entry| entry.scopes).flat_map(|entry| entry.spans)
                {
                    sender.send(span).await.unwrap();
                }
                stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n").await.unwrap();
            }
        });
    }
}

async fn read_request(stream: &mut BufReader<TcpStream>) -> Option<ExportRequest> {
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
    Some(ExportRequest::decode(&*body).unwrap())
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
async fn produce(broker: &TestBroker, flags: &str) {
    let trace = format!("traceparent: 00-{TRACE_ID}-{PRODUCER_SPAN_ID}-{flags}\r\ntracestate: shop=7\r\n");
    let body = json!({"topic": "orders", "value": flags}).to_string();
    let headers = format!("content-type: application/json\r\n{trace}");
    let (status, _, response) = call(http(broker), "POST /api/v1/messages", &headers, &body).await;
    assert_eq!(status, 200, "{response}");
}

/// A single trace follows a record from the produce request to both the webhook endpoint and a queue worker.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn trace_follows_record_from_producer_to_endpoint() {
    let collector = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let broker = start(&collector).await;
    let (sender, mut exported) = mpsc::channel(100);
    spawn(run_collector(collector, sender));
    let mut endpoint = MockWebhookEndpoint::start(|_| "204 No Content").await;
    subscribe(&broker, "billing", push_to(&endpoint.url)).await.unwrap();
    let queue = json!({"name": "packing", "topics": ["orders"]});
    assert_eq!(send(http(&broker), "POST /api/v1/queues", queue).await.0, 201);

    produce(&broker, "00").await;
    let unsampled = endpoint.next().await;
    assert_eq!(unsampled.header("traceparent"), format!("00-{TRACE_ID}-{PRODUCER_SPAN_ID}-00"));
    produce(&broker, "01").await;
    let sampled = endpoint.next().await;
    let request = json!({"max": 2, "wait": "5s"});
    let received = send(http(&broker), "POST /api/v1/queues/packing/receive", request).await.1;
    assert_eq!(received["messages"].as_array().unwrap().len(), 2, "{received}");

    let mut spans = BTreeMap::new();
    for _ in 0..3 {
        let span =
            timeout(TEST_TIMEOUT, exported.recv()).await.expect("timed out waiting for three spans").unwrap();
        let [trace, parent, _] = span.ids();
        assert_eq!((trace.as_str(), parent.as_str()), (TRACE_ID, PRODUCER_SPAN_ID), "{span:?}");
        assert!(span.start_time_unix_nano <= span.end_time_unix_nano);
        spans.insert(span.name.clone(), span);
    }
    let names: Vec<&str> = spans.keys().map(String::as_str).collect();
    assert_eq!(names, ["deliver orders", "push orders", "write orders"]);
    let [_, _, push] = spans["push orders"].ids();
    assert_eq!(
        sampled.header("traceparent"),
        format!("00-{TRACE_ID}-{push}-01"),
        "the endpoint's spans should be children of the push span"
    );
    assert_eq!(sampled.header("tracestate"), "shop=7");
    let push_attributes = spans["push orders"].attribute_map();
    assert_eq!(push_attributes["messaging.message.id"], "orders/0@1");
    assert_eq!(push_attributes["messaging.consumer.group.name"], "billing");
    assert_eq!(push_attributes["http.response.status_code"], "204");
    assert!(exported.try_recv().is_err(), "an unsampled trace should export no spans");
    broker.stop().await;
}

/// Producing continues while the collector is down, and the buffered spans are exported once it is back.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unreachable_collector_does_not_block_writes() {
    let collector = TcpListener::bind(test_support::free_address()).await.unwrap();
    let address = collector.local_addr().unwrap();
    let broker = start(&collector).await;
    drop(collector);
    let writing = async {
        for _ in 0..100 {
            produce(&broker, "01").await;
        }
    };
    timeout(Duration::from_secs(20), writing).await.expect("writes should not block on the collector");
    let (sender, mut exported) = mpsc::channel(200);
    spawn(run_collector(TcpListener::bind(address).await.unwrap(), sender));
    for _ in 0..100 {
        timeout(TEST_TIMEOUT, exported.recv())
            .await
            .expect("timed out waiting for the buffered spans")
            .unwrap();
    }
    let stopping = timeout(TEST_TIMEOUT, broker.stop());
    stopping.await.expect("timed out waiting for the broker to stop");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn atomic_write_exports_span() {
    let collector = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let broker = start(&collector).await;
    let (sender, mut spans) = mpsc::channel(10);
    spawn(run_collector(collector, sender));
    let headers =
        format!("content-type: application/json\r\ntraceparent: 00-{TRACE_ID}-{PRODUCER_SPAN_ID}-01\r\n");
    let body = json!({"topic": "orders", "atomic": true, "messages": [{"value": "a"}]}).to_string();
    assert_eq!(call(http(&broker), "POST /api/v1/messages/batch", &headers, &body).await.0, 200);
    let span = timeout(TEST_TIMEOUT, spans.recv()).await.expect("timed out waiting for a span").unwrap();
    assert_eq!((span.name.as_str(), span.ids()[1].as_str()), ("write orders", PRODUCER_SPAN_ID));
    broker.stop().await;
}
