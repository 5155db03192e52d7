//! Exports the broker's spans for traced records to an OpenTelemetry collector, using OTLP over HTTP with
//! protobuf encoding.

mod otlp;
mod semantic_conventions;

use std::collections::BTreeMap;
use std::time::Duration;

use api::{Backoff, CompletedSpan, SpanRecorder};
use engine::runtime::{Clock, Env};
use http::{HeaderMap, HeaderName, HeaderValue, header};
use percent_encoding::percent_decode_str;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::registry::Registry;
use prost::Message as _;
use push::parse_retry_after;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use wire::collect_map::CollectMap;

use crate::config::TelemetryConfig;
use crate::http_client::{HttpClient, HttpClientError, REQUEST_TIMEOUT, is_http_url, redact};

/// Maximum number of spans queued for export. This is about one second of a busy broker's spans, or a few
/// MiB.
const MAX_QUEUED_SPANS: usize = 10_000;
/// Maximum number of spans in one export request.
const MAX_BATCH_SPANS: usize = 1_000;
/// Time to wait for more spans before a batch is sent.
const BATCH_DELAY: Duration = Duration::from_millis(500);
/// Backoff between retries of a failed export.
const RETRY_BACKOFF: Backoff = Backoff { first_ms: 1_000, max_ms: 30_000 };
/// Timeout for the final export when the broker shuts down.
const FINAL_FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// Maximum length of a message from the collector in the log.
const MESSAGE_CHARS_MAX: usize = 500;
/// The HTTP statuses that OTLP allows to retry.
const RETRYABLE_STATUSES: [u16; 4] = [429, 502, 503, 504];
/// Exporter options that cannot be changed, each with the value that describes this exporter.
const FIXED_OPTIONS: [(&str, &str); 5] = [
    ("PROTOCOL", "http/protobuf"),
    ("COMPRESSION", "none"),
    ("CERTIFICATE", ""),
    ("CLIENT_CERTIFICATE", ""),
    ("CLIENT_KEY", ""),
];

/// The collector's endpoint and the options for exporting to it.
#[derive(Debug, PartialEq, Eq)]
struct CollectorConfig {
    address: String,
    /// Headers sent with each request, such as an API key.
    headers: HeaderMap,
    /// Resource attributes from the environment.
    resource: BTreeMap<String, String>,
    /// Timeout of one request.
    timeout: Duration,
    /// Environment variables that are set and have no effect.
    ignored: Vec<String>,
}

/// Counters of exported and dropped spans. Cheap to clone.
#[derive(Debug, Clone, Default)]
struct SpanExportMetrics {
    sent: Counter,
    dropped: Counter,
}

/// Starts the span exporter if the configuration or the environment specifies a collector, and returns the
/// handle for recording spans. The exporter runs until its task scope is cancelled.
pub(crate) fn start(
    config: &TelemetryConfig,
    broker: u32,
    env: &Env,
    registry: &mut Registry,
) -> SpanRecorder {
    let metrics = SpanExportMetrics::default();
    registry.register("altair_spans_sent", "Trace spans accepted by the collector", metrics.sent.clone());
    registry.register(
        "altair_spans_dropped",
        "Trace spans rejected by the collector, or dropped because the export queue was full",
        metrics.dropped.clone(),
    );
    let Some(collector) = CollectorConfig::resolve(config, |name| std::env::var(name).ok()) else {
        return SpanRecorder::default();
    };
    let client = match HttpClient::for_url(&collector.address) {
        Ok(client) => client,
        Err(error) => {
            tracing::warn!(%error, "trace export is disabled: failed to create the HTTP client");
            return SpanRecorder::default();
        }
    };
    tracing::info!(address = redact(&collector.address), "exporting sampled traces to the collector");
    for variable in &collector.ignored {
        tracing::warn!(%variable, "ignoring environment variable: its value is not supported by the trace exporter");
    }
    let (spans, receiver) =
        SpanRecorder::new(env.random.clone(), env.clock.clone(), MAX_QUEUED_SPANS, metrics.dropped.clone());
    let (batch, last_error, clock) = (Vec::new(), String::new(), env.clock.clone());
    let mut exporter =
        SpanExporter { collector, broker, clock, client, metrics, receiver, batch, last_error };
    let tasks = env.tasks.child("traces");
    let stop = tasks.token();
    tasks.spawn("traces", async move {
        tokio::select! {
            () = stop.cancelled() => {}
            () = exporter.run() => {}
        }
        drop(timeout(FINAL_FLUSH_TIMEOUT, exporter.send()).await);
    });
    spans
}

impl CollectorConfig {
    /// Resolves the collector from the configuration, falling back to the standard `OTEL_*` environment
    /// variables. Returns `None` if there is no valid endpoint or export is disabled.
    fn resolve(config: &TelemetryConfig, env_var: impl Fn(&str) -> Option<String>) -> Option<Self> {
        let non_empty_var =
            |name: &str| env_var(name).map(|text| text.trim().to_owned()).filter(|text| !text.is_empty());
        let is_off = non_empty_var("OTEL_SDK_DISABLED").is_some_and(|text| text.eq_ignore_ascii_case("true"))
            || non_empty_var("OTEL_TRACES_EXPORTER").is_some_and(|text| text == "none");
        if is_off && config.otlp_endpoint.trim().is_empty() {
            return None;
        }
        let base = Some(config.otlp_endpoint.trim().to_owned()).filter(|address| !address.is_empty());
        let traces_endpoint = non_empty_var("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT").filter(|_| base.is_none());
        let with_traces_path = |base: String| format!("{}/v1/traces", base.trim_end_matches('/'));
        let address = traces_endpoint.or_else(|| {
            base.or_else(|| non_empty_var("OTEL_EXPORTER_OTLP_ENDPOINT")).map(with_traces_path)
        })?;
        if !is_http_url(&address) {
            tracing::warn!(
                "trace export is disabled: the OTLP endpoint in the environment is not a URL such as \
                     http://127.0.0.1:4318"
            );
            return None;
        }
        let mut headers = HeaderMap::new();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/x-protobuf"));
        // The variable for traces takes precedence over the general one.
        let option = |suffix: &str| {
            let names =
                [format!("OTEL_EXPORTER_OTLP_TRACES_{suffix}"), format!("OTEL_EXPORTER_OTLP_{suffix}")];
            names.into_iter().find_map(|name| non_empty_var(&name).map(|value| (name, value)))
        };
        for (name, value) in parse_pairs(&option("HEADERS").unwrap_or_default().1) {
            if let (Ok(name), Ok(mut value)) = (HeaderName::try_from(name), HeaderValue::try_from(value)) {
                value.set_sensitive(true);
                headers.insert(name, value);
            }
        }
        let mut resource: BTreeMap<String, String> =
            parse_pairs(&non_empty_var("OTEL_RESOURCE_ATTRIBUTES").unwrap_or_default())
                .map(|(key, value)| (key.to_owned(), String::from_utf8_lossy(&value).into_owned()))
                .collect_map();
        resource.extend(
            non_empty_var("OTEL_SERVICE_NAME")
                .map(|service| (semantic_conventions::SERVICE.to_owned(), service)),
        );
        let ignored = FIXED_OPTIONS.into_iter().filter_map(|(suffix, fixed)| {
            option(suffix).filter(|(_, value)| !value.eq_ignore_ascii_case(fixed)).map(|(name, _)| name)
        });
        let (mut ignored, mut timeout) = (ignored.collect::<Vec<_>>(), REQUEST_TIMEOUT);
        if let Some((name, value)) = option("TIMEOUT") {
            match value.parse::<u32>() {
                Ok(timeout_ms @ 1..) => timeout = Duration::from_millis(timeout_ms.into()),
                _ => ignored.push(name),
            }
        }
        Some(Self { address, headers, resource, timeout, ignored })
    }
}

/// Parses `key=value,key=value` with percent-encoded values.
fn parse_pairs(list: &str) -> impl Iterator<Item = (&str, Vec<u8>)> {
    let pairs = list.split(',').filter_map(|pair| pair.split_once('='));
    pairs
        .map(|(key, value)| (key.trim(), percent_decode_str(value.trim()).collect()))
        .filter(|(key, _)| !key.is_empty())
}

struct SpanExporter {
    collector: CollectorConfig,
    broker: u32,
    clock: Clock,
    client: HttpClient,
    metrics: SpanExportMetrics,
    receiver: mpsc::Receiver<CompletedSpan>,
    /// The spans for the next request.
    batch: Vec<CompletedSpan>,
    /// The error of the previous export, used to avoid logging it repeatedly. Empty if there was none.
    last_error: String,
}

impl SpanExporter {
    async fn run(&mut self) {
        while self.receiver.recv_many(&mut self.batch, MAX_BATCH_SPANS).await > 0 {
            sleep(BATCH_DELAY).await;
            let mut attempts = 0;
            // During retries, new spans accumulate in the queue and are dropped when it is full.
            while let Some(delay) = self.send().await {
                attempts += 1;
                sleep(
                    delay
                        .max(Duration::from_millis(RETRY_BACKOFF.delay_ms(attempts, u64::from(self.broker)))),
                )
                .await;
            }
        }
    }

    /// Exports the pending spans. If the batch must be retried, returns the minimum delay before the retry.
    async fn send(&mut self) -> Option<Duration> {
        while self.batch.len() < MAX_BATCH_SPANS
            && let Ok(span) = self.receiver.try_recv()
        {
            self.batch.push(span);
        }
        if self.batch.is_empty() {
            return None;
        }
        let CollectorConfig { address, headers, resource, timeout, .. } = &self.collector;
        let body = otlp::build_export_request(resource, self.broker, &self.batch).encode_to_vec();
        let sent = self.client.post(address, headers, body.into(), *timeout).await;
        let count = u64::try_from(self.batch.len()).unwrap_or(u64::MAX);
        let (rejected, problem) = match &sent {
            Ok(response) => parse_rejections(response),
            Err(error) => (count, error.to_string()),
        };
        if !problem.is_empty() && problem != self.last_error {
            tracing::warn!(error = problem, "trace export failed or returned a warning");
        }
        self.last_error = problem;
        let delay = sent.err().and_then(|error| retry_delay(&error, self.clock.now_ms()));
        if delay.is_none() {
            self.metrics.sent.inc_by(count.saturating_sub(rejected));
            self.metrics.dropped.inc_by(rejected.min(count));
            self.batch.clear();
        }
        delay
    }
}

/// Returns the number of spans that a successful response rejects, and the collector's message (empty if there is nothing to report).
fn parse_rejections(response: &[u8]) -> (u64, String) {
    let partial = otlp::ExportResponse::decode(response).ok().and_then(|response| response.partial_success);
    let otlp::PartialSuccess { rejected_spans, error_message } = partial.unwrap_or_default();
    let message: String = error_message.chars().take(MESSAGE_CHARS_MAX).collect();
    match u64::try_from(rejected_spans) {
        Ok(rejected @ 1..) => (rejected, format!("the collector rejected spans: {message}")),
        _ => (0, message),
    }
}

/// Returns the minimum delay before a retry, or `None` if the request must not be retried.
fn retry_delay(error: &HttpClientError, now_ms: i64) -> Option<Duration> {
    match error {
        HttpClientError::ErrorStatus { status, retry_after: header, .. }
            if RETRYABLE_STATUSES.contains(&status.as_u16()) =>
        {
            Some(header.as_deref().and_then(|header| parse_retry_after(header, now_ms)).unwrap_or_default())
        }
        HttpClientError::Timeout { .. } | HttpClientError::Unreachable { .. } => Some(Duration::ZERO),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;

    fn resolve_collector(endpoint: &str, variables: &[(&str, &str)]) -> Option<CollectorConfig> {
        let config = TelemetryConfig { otlp_endpoint: endpoint.to_owned(), ..TelemetryConfig::default() };
        let lookup = |name: &str| variables.iter().find(|(known, _)| *known == name);
        CollectorConfig::resolve(&config, |name| lookup(name).map(|(_, value)| (*value).to_owned()))
    }

    #[test]
    fn collector_is_resolved_from_config_or_otel_variables() {
        const BASE_ENDPOINT: &str = "OTEL_EXPORTER_OTLP_ENDPOINT";
        const TRACES_ENDPOINT: &str = "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT";
        assert_eq!(resolve_collector("", &[]), None);
        for (endpoint, variables, address) in [
            (
                "http://a:4318",
                &[(BASE_ENDPOINT, "http://b"), (TRACES_ENDPOINT, "http://c")][..],
                "http://a:4318/v1/traces",
            ),
            ("", &[(BASE_ENDPOINT, "http://b/otlp/")], "http://b/otlp/v1/traces"),
            ("", &[(BASE_ENDPOINT, "http://b"), (TRACES_ENDPOINT, "https://c/all")], "https://c/all"),
        ] {
            assert_eq!(resolve_collector(endpoint, variables).unwrap().address, address);
        }
        assert_eq!(resolve_collector("", &[(BASE_ENDPOINT, "localhost:4317")]), None, "not a URL");
        for off in [("OTEL_SDK_DISABLED", "true"), ("OTEL_TRACES_EXPORTER", "none")] {
            assert_eq!(resolve_collector("", &[(BASE_ENDPOINT, "http://b"), off]), None);
            assert!(
                resolve_collector("http://a", &[off]).is_some(),
                "the broker's configuration takes precedence"
            );
        }
        let variables =
            [(BASE_ENDPOINT, "http://b"), ("OTEL_EXPORTER_OTLP_HEADERS", "x-key=a%20b, bad name=1,x-two=2")];
        let headers = resolve_collector("", &variables).unwrap().headers;
        assert_eq!(
            (headers.len(), &headers["x-key"], &headers["x-two"]),
            (3, &HeaderValue::from_static("a b"), &HeaderValue::from_static("2"))
        );
    }

    #[test]
    fn standard_variables_are_applied_or_reported() {
        let variables = [
            ("OTEL_RESOURCE_ATTRIBUTES", "service.name=other, team=a%20b"),
            ("OTEL_SERVICE_NAME", "orders"),
            ("OTEL_EXPORTER_OTLP_TIMEOUT", "2500"),
            ("OTEL_EXPORTER_OTLP_COMPRESSION", "gzip"),
            ("OTEL_EXPORTER_OTLP_PROTOCOL", "grpc"),
            ("OTEL_EXPORTER_OTLP_TRACES_PROTOCOL", "http/protobuf"),
            ("OTEL_EXPORTER_OTLP_TRACES_CERTIFICATE", "ca.crt"),
        ];
        let collector = resolve_collector("http://a", &variables).unwrap();
        assert_eq!(collector.timeout, Duration::from_millis(2_500));
        assert_eq!(
            collector.ignored,
            ["OTEL_EXPORTER_OTLP_COMPRESSION", "OTEL_EXPORTER_OTLP_TRACES_CERTIFICATE"]
        );
        let request = format!("{:?}", otlp::build_export_request(&collector.resource, 1, &[]));
        assert!(
            ["team", "a b", "orders", "service.version"].iter().all(|text| request.contains(text)),
            "{request}"
        );
        assert!(!request.contains("other"), "{request}");
    }

    /// Exports three spans to a collector that sends this response. Returns the retry delay and the exporter.
    async fn export_with_response(head: &str, body: &[u8]) -> (Option<Duration>, SpanExporter) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let collector =
            resolve_collector(&format!("http://user:s3cret@{}", listener.local_addr().unwrap()), &[])
                .unwrap();
        let parent = api::TraceParent { trace_id: 1, parent_id: 1, flags: 1 };
        let span = CompletedSpan {
            parent,
            id: 2,
            start_ns: 0,
            duration: Duration::ZERO,
            attributes: Default::default(),
        };
        let mut exporter = SpanExporter {
            client: HttpClient::for_url(&collector.address).unwrap(),
            collector,
            broker: 1,
            clock: Clock::system(),
            metrics: SpanExportMetrics::default(),
            receiver: mpsc::channel(1).1,
            batch: vec![span; 3],
            last_error: String::new(),
        };
        let respond = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            stream.read_u8().await.unwrap();
            let head = format!("HTTP/1.1 {head}\r\ncontent-length: {}\r\n\r\n", body.len());
            stream.write_all(&[head.as_bytes(), body].concat()).await.unwrap();
            // Kept open until the exporter has read the response.
            stream
        };
        let (delay, _stream) = tokio::join!(exporter.send(), respond);
        (delay, exporter)
    }

    #[tokio::test]
    async fn responses_are_handled_as_otlp_specifies() {
        // `partial_success { rejected_spans: 2, error_message: "old" }`
        let partial = b"\x0a\x07\x08\x02\x12\x03old";
        for (head, body, delay_s, counts, logged) in [
            ("200 OK", &b""[..], None, (3, 0), ""),
            ("200 OK", &partial[..], None, (1, 2), "rejected spans: old"),
            ("500 Error", &b""[..], None, (0, 3), "500"),
            ("503 Unavailable", &b""[..], Some(0), (0, 0), "503"),
            ("429 Too Many\r\nretry-after: 20", &b""[..], Some(20), (0, 0), "429"),
        ] {
            let (delay, SpanExporter { metrics, batch, last_error, .. }) =
                export_with_response(head, body).await;
            assert_eq!(delay, delay_s.map(Duration::from_secs), "{head}");
            assert_eq!((metrics.sent.get(), metrics.dropped.get()), counts, "{head}");
            assert_eq!(batch.is_empty(), delay.is_none(), "{head}");
            assert!(last_error.contains(logged) && !last_error.contains("s3cret"), "{last_error}");
        }
    }
}
