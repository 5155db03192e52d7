//! The requests that a mirror sends to Kafka: their versions, their framing, and the errors in their responses.

use std::ops::RangeInclusive;

use bytes::Bytes;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use kafka_server::apis::{
    api_versions, describe_configs, fetch, find_coordinator, list_groups, list_offsets, metadata,
    offset_fetch, sasl_authenticate, sasl_handshake,
};
use kafka_server::codec::{DecodeError, MessageVersion, Reader, WireField, Writer, total_len};
use kafka_server::error_code_mapping::{
    CLUSTER_AUTHORIZATION_FAILED, GROUP_AUTHORIZATION_FAILED, NONE, UNKNOWN_TOPIC_ID,
};

/// The `client.id` under which Kafka logs and throttles a mirror.
const CLIENT_ID: &str = "altair-mirror";
/// Maximum total number of array elements in a response. It allows the metadata of over 100,000 partitions.
const RESPONSE_ELEMENTS_MAX: usize = 1_000_000;
/// Maximum number of characters of a text from Kafka that an error message quotes.
const QUOTED_CHARS_MAX: usize = 200;
const TOPIC_AUTHORIZATION_FAILED: i16 = 29;

/// A request with the API that it belongs to.
pub(super) trait ClientRequest: WireField + Sync {
    type Response: WireField + Send;
    const NAME: &'static str;
    const KEY: i16;
    /// The versions that a mirror can use. Kafka 1.1 and later support at least one of them.
    const VERSIONS: RangeInclusive<i16>;
    const FIRST_FLEXIBLE_VERSION: i16;
}

macro_rules! client_requests {
    ($($name:literal $key:literal, $versions:expr, flexible $flexible:expr => $module:ident;)+) => {
        $(impl ClientRequest for $module::Request {
            type Response = $module::Response;
            const NAME: &'static str = $name;
            const KEY: i16 = $key;
            const VERSIONS: RangeInclusive<i16> = $versions;
            const FIRST_FLEXIBLE_VERSION: i16 = $flexible;
        })+

        /// Decodes `frame` as the response to every request, in the version that `selector` picks.
        #[cfg(any(test, feature = "fuzzing"))]
        pub(super) fn decode_as_every_response(selector: u8, frame: &Bytes) {
            $(if let Some(version) = ($versions).cycle().nth(selector.into()) {
                // A decode error is a valid outcome for arbitrary input.
                let _ = decode_response::<$module::Request>(frame.clone(), version);
            })+
        }
    };
}

client_requests! {
    "Fetch" 1, 5..=17, flexible 12 => fetch;
    "ListOffsets" 2, 2..=7, flexible 6 => list_offsets;
    "Metadata" 3, 4..=12, flexible 9 => metadata;
    "OffsetFetch" 9, 2..=8, flexible 6 => offset_fetch;
    "FindCoordinator" 10, 0..=3, flexible 3 => find_coordinator;
    "ListGroups" 16, 0..=4, flexible 3 => list_groups;
    "SaslHandshake" 17, 1..=1, flexible i16::MAX => sasl_handshake;
    "ApiVersions" 18, 0..=0, flexible 3 => api_versions;
    "DescribeConfigs" 32, 1..=4, flexible 4 => describe_configs;
    "SaslAuthenticate" 36, 0..=2, flexible 2 => sasl_authenticate;
}

fn message_version<Q: ClientRequest>(number: i16) -> MessageVersion {
    MessageVersion { number, is_flexible: number >= Q::FIRST_FLEXIBLE_VERSION }
}

/// Encodes a request with its length prefix and header.
pub(super) fn encode_request<Q: ClientRequest>(request: &Q, version: i16, correlation_id: i32) -> Vec<u8> {
    // The client ID has a fixed-width length even in flexible versions.
    let mut header = Writer::new(MessageVersion { number: version, is_flexible: false });
    Q::KEY.write(&mut header);
    version.write(&mut header);
    correlation_id.write(&mut header);
    CLIENT_ID.to_owned().write(&mut header);
    let mut body = Writer::new(message_version::<Q>(version));
    body.write_tagged_fields(Vec::new());
    request.write(&mut body);
    let mut chunks = [header.into_chunks(), body.into_chunks()].concat();
    let length = u32::try_from(total_len(&chunks)).unwrap_or(u32::MAX);
    chunks.insert(0, Bytes::copy_from_slice(&length.to_be_bytes()));
    chunks.concat()
}

/// Decodes a response without its length prefix. Returns its correlation ID and its body.
pub(super) fn decode_response<Q: ClientRequest>(
    frame: Bytes,
    version: i16,
) -> Result<(i32, Q::Response), DecodeError> {
    let mut reader =
        Reader::new(frame, message_version::<Q>(version)).with_element_budget(RESPONSE_ELEMENTS_MAX);
    let correlation_id = i32::read(&mut reader)?;
    for _ in 0..reader.read_tag_count()? {
        reader.read_tagged_field()?;
    }
    Ok((correlation_id, Q::Response::read(&mut reader)?))
}

/// Converts the error code in a response. `action` completes the phrase "failed to". A code without a
/// specific meaning for a mirror becomes a retriable error.
pub(super) fn check_error_code(code: i16, action: impl FnOnce() -> String) -> Result<(), ApiError> {
    let (error_code, cause, advice) = match code {
        NONE => return Ok(()),
        TOPIC_AUTHORIZATION_FAILED => (
            ErrorCode::Denied,
            "TOPIC_AUTHORIZATION_FAILED",
            "grant the source user Read and DescribeConfigs on the topic in Kafka",
        ),
        GROUP_AUTHORIZATION_FAILED | CLUSTER_AUTHORIZATION_FAILED => (
            ErrorCode::Denied,
            "authorization failed",
            "grant the source user Describe on all groups in Kafka",
        ),
        3 | UNKNOWN_TOPIC_ID => (ErrorCode::Unavailable, "the broker does not know the topic", ""),
        5 | 6 | 9 | 74 | 75 | 78 => (ErrorCode::NotLeader, "the partition's leader is changing", ""),
        14..=16 => (ErrorCode::Unavailable, "the group coordinator is changing", ""),
        88 => (ErrorCode::OffsetUndecided, "an open transaction has pending offsets", ""),
        _ => (ErrorCode::Unavailable, "the broker reported an error", "check the logs of the Kafka brokers"),
    };
    let message = format!("failed to {} in Kafka: {cause} (Kafka error {code})", action());
    Err(ApiError::new(error_code, message).reason(advice))
}

/// Shortens and escapes a text from Kafka, so that it is safe in a message.
pub(super) fn quote(text: &str) -> String {
    format!("{:?}", text.chars().take(QUOTED_CHARS_MAX).collect::<String>())
}
