//! The subset of the OTLP 1 protobuf messages needed to export spans, and the conversion of the broker's
//! spans to them.

use std::collections::BTreeMap;

use api::{CompletedSpan, SpanAttributes, SpanOperation};
use prost::{Enumeration, Message, Oneof};

use super::semantic_conventions;

/// `opentelemetry.proto.collector.trace.v1.ExportTraceServiceRequest`
#[derive(Clone, PartialEq, Message)]
pub(super) struct ExportRequest {
    #[prost(message, repeated, tag = "1")]
    resource_spans: Vec<ResourceSpans>,
}

/// `opentelemetry.proto.collector.trace.v1.ExportTraceServiceResponse`
#[derive(Clone, PartialEq, Message)]
pub(super) struct ExportResponse {
    #[prost(message, optional, tag = "1")]
    pub(super) partial_success: Option<PartialSuccess>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct PartialSuccess {
    #[prost(int64, tag = "1")]
    pub(super) rejected_spans: i64,
    /// The reason, or a warning if no span was rejected.
    #[prost(string, tag = "2")]
    pub(super) error_message: String,
}

#[derive(Clone, PartialEq, Message)]
struct ResourceSpans {
    #[prost(message, optional, tag = "1")]
    resource: Option<Resource>,
    #[prost(message, repeated, tag = "2")]
    scopes: Vec<ScopeSpans>,
}

#[derive(Clone, PartialEq, Message)]
struct Resource {
    #[prost(message, repeated, tag = "1")]
    attributes: Vec<KeyValue>,
}

#[derive(Clone, PartialEq, Message)]
struct ScopeSpans {
    #[prost(message, optional, tag = "1")]
    scope: Option<Scope>,
    #[prost(message, repeated, tag = "2")]
    spans: Vec<OtlpSpan>,
}

#[derive(Clone, PartialEq, Message)]
struct Scope {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, tag = "2")]
    version: String,
}

#[derive(Clone, PartialEq, Message)]
struct OtlpSpan {
    #[prost(bytes = "vec", tag = "1")]
    trace_id: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    span_id: Vec<u8>,
    #[prost(bytes = "vec", tag = "4")]
    parent_span_id: Vec<u8>,
    #[prost(string, tag = "5")]
    name: String,
    #[prost(enumeration = "SpanKind", tag = "6")]
    kind: i32,
    #[prost(fixed64, tag = "7")]
    start_time_unix_nano: u64,
    #[prost(fixed64, tag = "8")]
    end_time_unix_nano: u64,
    #[prost(message, repeated, tag = "9")]
    attributes: Vec<KeyValue>,
    #[prost(message, optional, tag = "15")]
    status: Option<Status>,
    #[prost(fixed32, tag = "16")]
    flags: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Enumeration)]
enum SpanKind {
    Unspecified = 0,
    Server = 2,
    Client = 3,
}

#[derive(Clone, PartialEq, Message)]
struct Status {
    #[prost(string, tag = "2")]
    message: String,
    /// The OTLP status code, where 2 means error.
    #[prost(int32, tag = "3")]
    code: i32,
}

#[derive(Clone, PartialEq, Message)]
struct KeyValue {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(message, optional, tag = "2")]
    value: Option<AnyValue>,
}

#[derive(Clone, PartialEq, Message)]
struct AnyValue {
    #[prost(oneof = "Value", tags = "1, 3")]
    value: Option<Value>,
}

#[derive(Clone, PartialEq, Oneof)]
enum Value {
    #[prost(string, tag = "1")]
    Text(String),
    #[prost(int64, tag = "3")]
    Number(i64),
}

const VERSION: &str = env!("CARGO_PKG_VERSION");

fn string_attribute(key: &str, value: impl Into<String>) -> KeyValue {
    KeyValue { key: key.to_owned(), value: Some(AnyValue { value: Some(Value::Text(value.into())) }) }
}

fn int_attribute(key: &str, value: impl TryInto<i64>) -> KeyValue {
    let value = Value::Number(value.try_into().unwrap_or(i64::MAX));
    KeyValue { key: key.to_owned(), value: Some(AnyValue { value: Some(value) }) }
}

/// Builds an export request for a broker's spans. The attributes in `resource` override the broker's
/// defaults.
pub(super) fn build_export_request(
    resource: &BTreeMap<String, String>,
    broker: u32,
    spans: &[CompletedSpan],
) -> ExportRequest {
    let broker = broker.to_string();
    let mut attributes = BTreeMap::from([
        (semantic_conventions::SERVICE, "altair"),
        (semantic_conventions::SERVICE_VERSION, VERSION),
        (semantic_conventions::SERVICE_INSTANCE, broker.as_str()),
    ]);
    attributes.extend(resource.iter().map(|(key, value)| (key.as_str(), value.as_str())));
    let attributes = attributes.into_iter().map(|(key, value)| string_attribute(key, value)).collect();
    let scope = Scope { name: "altair".to_owned(), version: VERSION.to_owned() };
    let spans = spans.iter().map(to_span_message).collect();
    let scopes = vec![ScopeSpans { scope: Some(scope), spans }];
    ExportRequest { resource_spans: vec![ResourceSpans { resource: Some(Resource { attributes }), scopes }] }
}

fn to_span_message(span: &CompletedSpan) -> OtlpSpan {
    let CompletedSpan { parent, id, start_ns: began_ns, duration: took, attributes: facts } = span;
    let duration_ns = u64::try_from(took.as_nanos()).unwrap_or(u64::MAX);
    // Map the broker's operation to its operation name, OpenTelemetry operation type and span kind.
    let (operation_name, operation_type, kind) = match facts.operation {
        SpanOperation::Write => ("write", "send", SpanKind::Server),
        SpanOperation::Push => ("push", "process", SpanKind::Client),
        SpanOperation::Deliver => ("deliver", "receive", SpanKind::Server),
    };
    let status =
        (!facts.error_type.is_empty()).then(|| Status { message: facts.error_type.clone(), code: 2 });
    let mut attributes = vec![
        string_attribute(semantic_conventions::SYSTEM, "altair"),
        string_attribute(semantic_conventions::OPERATION, operation_name),
        string_attribute(semantic_conventions::OPERATION_TYPE, operation_type),
    ];
    attributes.extend(span_attributes(facts));
    OtlpSpan {
        trace_id: parent.trace_id.to_be_bytes().to_vec(),
        span_id: id.to_be_bytes().to_vec(),
        parent_span_id: parent.parent_id.to_be_bytes().to_vec(),
        name: format!("{operation_name} {}", facts.topic).trim_end().to_owned(),
        kind: i32::from(kind),
        start_time_unix_nano: *began_ns,
        end_time_unix_nano: began_ns.saturating_add(duration_ns),
        attributes,
        status,
        flags: u32::from(parent.flags),
    }
}

fn span_attributes(facts: &SpanAttributes) -> Vec<KeyValue> {
    let SpanAttributes { topic, position: place, records, queue, status, error_type: fault, operation: _ } =
        facts;
    let mut attributes = vec![int_attribute(semantic_conventions::MESSAGE_COUNT, *records)];
    for (name, value) in [
        (semantic_conventions::TOPIC, topic),
        (semantic_conventions::GROUP, queue),
        (semantic_conventions::ERROR_TYPE, fault),
    ] {
        if !value.is_empty() {
            attributes.push(string_attribute(name, value));
        }
    }
    if let Some((partition, offset)) = place {
        attributes.push(string_attribute(semantic_conventions::PARTITION, partition.to_string()));
        attributes.extend(offset.map(|offset| {
            string_attribute(semantic_conventions::MESSAGE_ID, format!("{topic}/{partition}@{offset}"))
        }));
    }
    if *status > 0 {
        attributes.push(int_attribute(semantic_conventions::HTTP_STATUS_CODE, *status));
    }
    attributes
}
