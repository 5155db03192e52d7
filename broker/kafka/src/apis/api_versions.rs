//! `ApiVersions`: reports the supported APIs, versions and features.

use std::ops::RangeFrom;
use std::sync::atomic::Ordering;

use crate::advertised_brokers::{encode_cluster_id, node_id};
use crate::error_code_mapping::{INVALID_REQUEST, NONE, UNSUPPORTED_VERSION};
use crate::request_context::KafkaRequestContext;
use crate::request_header::SupportedApi;

messages! {
    struct Request {
        client_software_name: String = 3..;
        client_software_version: String = 3..;
        cluster_id: Option<String> = 5..;
        node_id: i32 = 5.. => -1;
    }

    struct Response {
        error_code: i16 = ..;
        api_keys: Vec<ApiVersion> = ..;
        throttle_time_ms: i32 = 1..;
    }
    tags {
        0 supported_features: Vec<SupportedFeature> = SUPPORTED_FEATURES_VERSIONS;
        1 finalized_features_epoch: i64 = 3.. => -1;
        2 finalized_features: Vec<FinalizedFeature> = 3..;
    }

    struct SupportedFeature {
        name: String = ..;
        min_version: i16 = ..;
        max_version: i16 = ..;
    }

    struct FinalizedFeature {
        name: String = ..;
        max_version_level: i16 = ..;
        min_version_level: i16 = ..;
    }

    struct ApiVersion {
        api_key: i16 = ..;
        min_version: i16 = ..;
        max_version: i16 = ..;
    }
}

/// API key of `Produce`, which is advertised from version 0. librdkafka before 2.6 disables compression
/// unless the broker advertises that version, although it never uses it.
const PRODUCE_API_KEY: i16 = 0;
/// The versions whose responses include the supported features. Java clients before 3.9 use older versions,
/// and fail on a feature whose minimum version is 0.
const SUPPORTED_FEATURES_VERSIONS: RangeFrom<i16> = 4..;
/// The `transaction.version` in which every transaction has its own producer epoch (KIP-890).
const TRANSACTION_VERSION: i16 = 2;
/// The `share.version` that enables share groups (KIP-932).
const SHARE_VERSION: i16 = 1;
/// The `group.version` that enables the consumer group protocol (KIP-848).
const GROUP_VERSION: i16 = 1;
const REBOOTSTRAP_REQUIRED: i16 = 129;
/// Prefixes of the software names that librdkafka sends, on every connection.
const LIBRDKAFKA_NAMES: [&str; 2] = ["librdkafka", "confluent-kafka"];

pub(super) async fn handle(call: KafkaRequestContext, request: Request) -> Response {
    if let Err(error_code) = check_expected_broker(&call, &request) {
        return Response { error_code, ..Default::default() };
    }
    let is_librdkafka = LIBRDKAFKA_NAMES.iter().any(|name| request.client_software_name.starts_with(name));
    call.session.is_librdkafka.store(is_librdkafka, Ordering::Relaxed);
    let api_keys = call.settings.apis.iter().map(to_api_version).collect();
    let response = Response { error_code: NONE, api_keys, ..Default::default() };
    let Some(level) = call.api.transactions.level_with_transactions() else { return response };
    let share = call.api.queues.supports_share_groups().then_some(("share.version", SHARE_VERSION));
    let features = [("group.version", GROUP_VERSION), ("transaction.version", TRANSACTION_VERSION)]
        .into_iter()
        .chain(share);
    let (supported_features, finalized_features) = features
        .map(|(name, version)| {
            let supported = SupportedFeature { name: name.to_owned(), min_version: 0, max_version: version };
            (
                supported,
                FinalizedFeature {
                    name: name.to_owned(),
                    max_version_level: version,
                    min_version_level: version,
                },
            )
        })
        .unzip();
    Response { supported_features, finalized_features_epoch: level.into(), finalized_features, ..response }
}

/// Sends a client back to its bootstrap servers if it expected another broker at this address (KIP-1242).
fn check_expected_broker(call: &KafkaRequestContext, request: &Request) -> Result<(), i16> {
    let (cluster, broker) = call.api.access.identity();
    match (&request.cluster_id, request.node_id) {
        (None, -1) => Ok(()),
        (None, _) | (_, -1) => Err(INVALID_REQUEST),
        (Some(expected), node) if *expected == encode_cluster_id(cluster) && node == node_id(broker) => {
            Ok(())
        }
        _ => Err(REBOOTSTRAP_REQUIRED),
    }
}

/// Builds the response to an unsupported version of `ApiVersions`. It is encoded as version 0, and the client
/// retries with a supported version.
pub(super) fn unsupported_version_response(api: &SupportedApi) -> Response {
    Response { error_code: UNSUPPORTED_VERSION, api_keys: vec![to_api_version(api)], ..Default::default() }
}

fn to_api_version(api: &SupportedApi) -> ApiVersion {
    let min_version = if api.key == PRODUCE_API_KEY { 0 } else { api.min_version };
    ApiVersion { api_key: api.key, min_version, max_version: api.max_version }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::codec::{MessageVersion, Reader, WireField as _, Writer};

    #[test]
    fn supported_features_are_omitted_before_version_4() {
        let feature =
            SupportedFeature { name: "transaction.version".to_owned(), min_version: 0, max_version: 2 };
        let response = Response { supported_features: vec![feature], ..Default::default() };
        let feature_count = |number| {
            let version = || MessageVersion { number, is_flexible: true };
            let mut writer = Writer::new(version());
            response.write(&mut writer);
            let encoded = Bytes::from(writer.into_chunks().concat());
            Response::read(&mut Reader::new(encoded, version()))
                .map(|decoded| decoded.supported_features.len())
        };
        assert_eq!((feature_count(3), feature_count(4)), (Ok(0), Ok(1)));
    }
}
