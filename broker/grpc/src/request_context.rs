//! Builds the `RequestContext` of a gRPC request: principal, client address, deadline and trace context.

use std::fmt;
use std::net::SocketAddr;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use tonic::Request;
use tonic::metadata::MetadataMap;

use super::deadline::deadline;
use api::{PartitionRoutingScope, Principal, RequestContext, TRACEPARENT, TRACESTATE};
use engine::group::NAME_BYTES_MAX;

/// The client's address, attached to every request as an extension.
#[derive(Debug, Clone, Copy)]
pub(super) struct ClientAddress(pub(super) SocketAddr);

impl fmt::Display for ClientAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Omit the ephemeral port, which is of no use to someone reading the output later.
        self.0.ip().fmt(f)
    }
}

/// Name of the gRPC listener.
pub(super) const LISTENER: &str = "grpc";
static LISTENER_NAME: LazyLock<Arc<str>> = LazyLock::new(|| LISTENER.into());

/// Builds the context of a request. Its deadline is `timeout` from now, or the client's `grpc-timeout` if
/// that is shorter.
pub(super) fn request_context<T>(request: &Request<T>, timeout: Duration) -> RequestContext {
    let metadata = request.metadata();
    RequestContext {
        principal: request.extensions().get::<Principal>().cloned().unwrap_or_default(),
        client_id: client_id(metadata_str(metadata, "user-agent")).into(),
        host: request.extensions().get::<ClientAddress>().map(|address| address.0.ip()),
        listener: LISTENER_NAME.clone(),
        deadline: deadline(metadata, timeout),
        trace: metadata_str(metadata, TRACEPARENT).parse().ok(),
        trace_state: trace_state(metadata).into(),
        // The SDK routes requests to partition leaders itself.
        routing_scope: PartitionRoutingScope::Broker,
        is_unordered: false,
        throttle_delay: None,
        required_owner: metadata
            .get("altair-if-owner")
            .map(|owner| owner.to_str().unwrap_or_default().into()),
        response_memory: request.extensions().get().cloned(),
    }
}

/// Extracts the client ID from a user agent. The SDK sends its `client_id` there, and tonic appends its own
/// name.
pub(super) fn client_id(user_agent: &str) -> &str {
    let name = user_agent.split_once(" tonic/").map_or(user_agent, |(name, _)| name);
    if name.len() > NAME_BYTES_MAX { "" } else { name }
}

/// Returns the idempotency key, if the client sent one. A value that is not ASCII text becomes an empty key,
/// which is rejected later.
pub(super) fn idempotency_key(metadata: &MetadataMap) -> Option<String> {
    let key = metadata.get("idempotency-key")?;
    Some(key.to_str().unwrap_or_default().to_owned())
}

/// All `tracestate` fields of a call, combined into one list.
fn trace_state(metadata: &MetadataMap) -> String {
    let fields = metadata.get_all(TRACESTATE).iter().filter_map(|field| field.to_str().ok());
    fields.filter(|field| !field.is_empty()).collect::<Vec<_>>().join(",")
}

fn metadata_str<'a>(metadata: &'a MetadataMap, key: &str) -> &'a str {
    metadata.get(key).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    #[test]
    fn context_contains_client_id_address_trace_and_deadline() {
        let trace = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
        let mut request = Request::new(());
        let headers =
            [("user-agent", "billing tonic/0.14.2"), ("traceparent", trace), ("grpc-timeout", "1S")];
        for (name, value) in headers {
            request.metadata_mut().insert(name, value.parse().expect("valid metadata value"));
        }
        request.extensions_mut().insert(ClientAddress(([10, 0, 0, 7], 4711).into()));
        let before = Instant::now();
        let context = request_context(&request, Duration::from_secs(30));
        assert_eq!(&*context.client_id, "billing");
        assert_eq!(context.host, Some([10, 0, 0, 7].into()));
        assert_eq!(context.trace.map(|trace| trace.to_string()).as_deref(), Some(trace));
        assert!(context.deadline > before && context.deadline < before + Duration::from_secs(2));
    }

    #[test]
    fn missing_or_invalid_metadata_is_ignored() {
        let mut request = Request::new(());
        let empty = request_context(&request, Duration::from_secs(1));
        assert_eq!((&*empty.client_id, empty.host, empty.trace), ("", None, None));
        let long = "x".repeat(NAME_BYTES_MAX + 1);
        for (name, value) in [("user-agent", long.as_str()), ("traceparent", "00-12")] {
            request.metadata_mut().insert(name, value.parse().expect("valid metadata value"));
        }
        let invalid = request_context(&request, Duration::from_secs(1));
        assert_eq!((&*invalid.client_id, invalid.trace), ("", None));
    }
}
