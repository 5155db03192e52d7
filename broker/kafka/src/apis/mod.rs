//! The supported Kafka APIs and request dispatch. The broker advertises exactly the APIs and versions in
//! `TABLE`.

mod add_offsets_to_txn;
mod add_partitions_to_txn;
mod alter_client_quotas;
mod alter_configs;
mod alter_partition_reassignments;
mod alter_replica_log_dirs;
mod alter_user_scram_credentials;
pub mod api_versions;
mod consumer_group_describe;
mod consumer_group_heartbeat;
mod create_acls;
mod create_partitions;
mod create_topics;
mod delete_acls;
mod delete_groups;
mod delete_records;
mod delete_topics;
mod describe_acls;
mod describe_client_quotas;
mod describe_cluster;
pub mod describe_configs;
mod describe_groups;
mod describe_log_dirs;
mod describe_producers;
mod describe_quorum;
mod describe_topic_partitions;
mod describe_transactions;
mod describe_user_scram_credentials;
mod elect_leaders;
mod end_txn;
pub mod fetch;
pub mod find_coordinator;
mod heartbeat;
mod init_producer_id;
mod join_group;
mod leave_group;
mod list_config_resources;
pub mod list_groups;
pub mod list_offsets;
mod list_partition_reassignments;
mod list_transactions;
pub mod metadata;
mod offset_commit;
mod offset_delete;
pub mod offset_fetch;
mod offset_for_leader_epoch;
mod produce;
mod response_encoding;
pub mod sasl_authenticate;
pub mod sasl_handshake;
mod share_acknowledge;
mod share_fetch;
mod share_group_describe;
mod share_group_heartbeat;
mod share_group_offsets;
mod sync_group;
mod txn_offset_commit;

use bytes::Bytes;
use futures::future::{BoxFuture, FutureExt as _, ready};

use crate::codec::{DecodeError, MessageVersion, Reader, WireField};
use crate::request_context::KafkaRequestContext;

use crate::request_header::{
    API_VERSIONS, RequestDecodeError, RequestHeader, SASL_AUTHENTICATE, SupportedApi,
};
use response_encoding::EncodeResponse;
pub(crate) use response_encoding::ResponseAction;

/// API key of `Produce`, the only API whose requests are pipelined on a connection.
pub(crate) const PRODUCE: i16 = 0;
const SASL_HANDSHAKE: i16 = 17;
const ALTER_USER_SCRAM_CREDENTIALS: i16 = 51;
/// The first flexible version of an API that has no flexible versions.
const NEVER: i16 = i16::MAX;

/// A supported API, its version range and its handler.
#[derive(Debug)]
pub(crate) struct ApiDispatchEntry {
    supported: SupportedApi,
    /// First flexible version, which uses varint lengths and tagged fields.
    first_flexible_version: i16,
    dispatch: fn(KafkaRequestContext, RequestHeader, Reader) -> Result<ResponseFuture, DecodeError>,
    #[cfg(any(test, feature = "fuzzing"))]
    check_round_trip: fn(Reader) -> Result<(), DecodeError>,
}

/// A future that handles a request and resolves to its encoded response.
pub(crate) type ResponseFuture = BoxFuture<'static, ResponseAction>;

macro_rules! table {
    ($($name:literal $key:literal, $oldest:literal..=$newest:literal, flexible $flexible:expr => $handler:path;)+) => {
        /// All supported APIs, ordered by API key.
        pub(crate) static TABLE: &[ApiDispatchEntry] = &[$(ApiDispatchEntry {
            supported: SupportedApi { name: $name, key: $key, min_version: $oldest, max_version: $newest },
            first_flexible_version: $flexible,
            dispatch: |call, header, reader| decode_and_handle(call, header, reader, $handler),
            #[cfg(any(test, feature = "fuzzing"))]
            check_round_trip: |reader| check_round_trip(reader, $handler),
        }),+];
    };
}

table! {
    "Produce" 0, 3..=13, flexible 9 => produce::handle;
    "Fetch" 1, 4..=18, flexible 12 => fetch::handle;
    "ListOffsets" 2, 0..=11, flexible 6 => list_offsets::handle;
    "Metadata" 3, 0..=13, flexible 9 => metadata::handle;
    "OffsetCommit" 8, 0..=10, flexible 8 => offset_commit::handle;
    "OffsetFetch" 9, 0..=10, flexible 6 => offset_fetch::handle;
    "FindCoordinator" 10, 0..=6, flexible 3 => find_coordinator::handle;
    "JoinGroup" 11, 0..=9, flexible 6 => join_group::handle;
    "Heartbeat" 12, 0..=4, flexible 4 => heartbeat::handle;
    "LeaveGroup" 13, 0..=5, flexible 4 => leave_group::handle;
    "SyncGroup" 14, 0..=5, flexible 4 => sync_group::handle;
    "DescribeGroups" 15, 0..=6, flexible 5 => describe_groups::handle;
    "ListGroups" 16, 0..=5, flexible 3 => list_groups::handle;
    "SaslHandshake" 17, 0..=1, flexible NEVER => sasl_handshake::handle;
    "ApiVersions" 18, 0..=5, flexible 3 => api_versions::handle;
    "CreateTopics" 19, 0..=7, flexible 5 => create_topics::handle;
    "DeleteTopics" 20, 0..=6, flexible 4 => delete_topics::handle;
    "DeleteRecords" 21, 0..=2, flexible 2 => delete_records::handle;
    "InitProducerId" 22, 0..=5, flexible 2 => init_producer_id::handle;
    "OffsetForLeaderEpoch" 23, 0..=4, flexible 4 => offset_for_leader_epoch::handle;
    "AddPartitionsToTxn" 24, 0..=3, flexible 3 => add_partitions_to_txn::handle;
    "AddOffsetsToTxn" 25, 0..=4, flexible 3 => add_offsets_to_txn::handle;
    "EndTxn" 26, 0..=5, flexible 3 => end_txn::handle;
    "TxnOffsetCommit" 28, 0..=6, flexible 3 => txn_offset_commit::handle;
    "DescribeAcls" 29, 0..=3, flexible 2 => describe_acls::handle;
    "CreateAcls" 30, 0..=3, flexible 2 => create_acls::handle;
    "DeleteAcls" 31, 0..=3, flexible 2 => delete_acls::handle;
    "DescribeConfigs" 32, 0..=4, flexible 4 => describe_configs::handle;
    "AlterConfigs" 33, 0..=2, flexible 2 => alter_configs::handle_replace;
    "AlterReplicaLogDirs" 34, 0..=2, flexible 2 => alter_replica_log_dirs::handle;
    "DescribeLogDirs" 35, 0..=5, flexible 2 => describe_log_dirs::handle;
    "SaslAuthenticate" 36, 0..=2, flexible 2 => sasl_authenticate::handle;
    "CreatePartitions" 37, 0..=3, flexible 2 => create_partitions::handle;
    "DeleteGroups" 42, 0..=3, flexible 2 => delete_groups::handle;
    "ElectLeaders" 43, 0..=2, flexible 2 => elect_leaders::handle;
    "IncrementalAlterConfigs" 44, 0..=1, flexible 1 => alter_configs::handle_incremental;
    "AlterPartitionReassignments" 45, 0..=1, flexible 0 => alter_partition_reassignments::handle;
    "ListPartitionReassignments" 46, 0..=0, flexible 0 => list_partition_reassignments::handle;
    "OffsetDelete" 47, 0..=0, flexible NEVER => offset_delete::handle;
    "DescribeClientQuotas" 48, 0..=1, flexible 1 => describe_client_quotas::handle;
    "AlterClientQuotas" 49, 0..=1, flexible 1 => alter_client_quotas::handle;
    "DescribeUserScramCredentials" 50, 0..=0, flexible 0 => describe_user_scram_credentials::handle;
    "AlterUserScramCredentials" 51, 0..=0, flexible 0 => alter_user_scram_credentials::handle;
    "DescribeQuorum" 55, 0..=2, flexible 0 => describe_quorum::handle;
    "DescribeCluster" 60, 0..=2, flexible 0 => describe_cluster::handle;
    "DescribeProducers" 61, 0..=0, flexible 0 => describe_producers::handle;
    "DescribeTransactions" 65, 0..=0, flexible 0 => describe_transactions::handle;
    "ListTransactions" 66, 0..=2, flexible 0 => list_transactions::handle;
    "ConsumerGroupHeartbeat" 68, 0..=1, flexible 0 => consumer_group_heartbeat::handle;
    "ConsumerGroupDescribe" 69, 0..=1, flexible 0 => consumer_group_describe::handle;
    "ListConfigResources" 74, 0..=1, flexible 0 => list_config_resources::handle;
    "DescribeTopicPartitions" 75, 0..=0, flexible 0 => describe_topic_partitions::handle;
    "ShareGroupHeartbeat" 76, 1..=1, flexible 0 => share_group_heartbeat::handle;
    "ShareGroupDescribe" 77, 1..=1, flexible 0 => share_group_describe::handle;
    "ShareFetch" 78, 1..=2, flexible 0 => share_fetch::handle;
    "ShareAcknowledge" 79, 1..=2, flexible 0 => share_acknowledge::handle;
    "DescribeShareGroupOffsets" 90, 0..=1, flexible 0 => share_group_offsets::handle_describe;
    "AlterShareGroupOffsets" 91, 0..=0, flexible 0 => share_group_offsets::handle_alter;
    "DeleteShareGroupOffsets" 92, 0..=0, flexible 0 => share_group_offsets::handle_delete;
}

impl RequestHeader {
    /// Parses a request header.
    ///
    /// # Errors
    /// [`RequestDecodeError`] if the header is malformed, or the API or its version is not supported.
    pub(crate) fn read(bytes: &Bytes) -> Result<Self, RequestDecodeError> {
        Self::read_with(bytes, |key| find_api(key).map(|api| (api.supported, api.first_flexible_version)))
    }
}

fn find_api(key: i16) -> Option<&'static ApiDispatchEntry> {
    TABLE.iter().find(|api| api.supported.key == key)
}

/// Returns the APIs and versions advertised to clients.
pub(crate) fn supported_apis() -> impl Iterator<Item = &'static SupportedApi> {
    TABLE.iter().map(|api| &api.supported)
}

/// Returns true if the API is allowed before the client has authenticated.
pub(crate) fn is_allowed_unauthenticated(key: i16) -> bool {
    matches!(key, SASL_HANDSHAKE | API_VERSIONS | SASL_AUTHENTICATE)
}

/// Returns true if the response is sent even if the session ended while the request was in flight: a producer
/// must get its acknowledgement, and a user who changes their own password must get the result.
pub(crate) fn responds_after_session_ends(key: i16) -> bool {
    is_allowed_unauthenticated(key) || matches!(key, PRODUCE | ALTER_USER_SCRAM_CREDENTIALS)
}

/// Decodes a request and returns the future that handles it. The future does nothing until it is polled.
///
/// # Errors
/// [`RequestDecodeError`] if the request cannot be decoded. Nothing has been executed in that case.
pub(crate) fn dispatch_request(
    call: KafkaRequestContext,
    header: RequestHeader,
    bytes: &Bytes,
) -> Result<ResponseFuture, RequestDecodeError> {
    if header.is_raw_sasl_token() {
        return Ok(sasl_authenticate::handle_raw_token(call, bytes.clone()).boxed());
    }
    let api = find_api(header.key).ok_or(RequestDecodeError::UnknownApiKey(header.key))?;
    if !api.supported.supports(header.version) {
        return Ok(ready(
            api_versions::unsupported_version_response(&api.supported)
                .encode_response(&header, MessageVersion { number: 0, is_flexible: false }),
        )
        .boxed());
    }
    let version =
        MessageVersion { number: header.version, is_flexible: header.version >= api.first_flexible_version };
    let reader = Reader::new(bytes.slice(header.length..), version);
    Ok((api.dispatch)(call, header, reader)?)
}

fn decode_and_handle<Q, A, F>(
    call: KafkaRequestContext,
    header: RequestHeader,
    mut reader: Reader,
    handler: impl FnOnce(KafkaRequestContext, Q) -> F + Send + 'static,
) -> Result<ResponseFuture, DecodeError>
where
    Q: WireField + Send + 'static,
    A: EncodeResponse,
    F: Future<Output = A> + Send,
{
    let (request, version) = (Q::read(&mut reader)?, reader.message_version());
    Ok(async move { handler(call, request).await.encode_response(&header, version) }.boxed())
}

/// Decodes a request, re-encodes it, and asserts that decoding the result yields the same request.
#[cfg(any(test, feature = "fuzzing"))]
fn check_round_trip<Q: WireField + PartialEq + std::fmt::Debug, F>(
    mut reader: Reader,
    _: impl FnOnce(KafkaRequestContext, Q) -> F,
) -> Result<(), DecodeError> {
    let (request, version) = (Q::read(&mut reader)?, reader.message_version());
    let mut writer = crate::codec::Writer::new(version);
    request.write(&mut writer);
    let encoded = Bytes::from(writer.into_chunks().concat());
    let decoded = Q::read(&mut Reader::new(encoded, version));
    // NaN is not equal to itself.
    assert!(
        decoded.as_ref() == Ok(&request) || format!("{request:?}").contains("NaN"),
        "{request:?} round-tripped to {decoded:?}"
    );
    Ok(())
}

/// Decodes `frame` as a request and checks that it round-trips, without executing it.
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) fn fuzz_request(frame: &Bytes) {
    let Ok(header) = RequestHeader::read(frame) else { return };
    let Some(api) = find_api(header.key).filter(|api| api.supported.supports(header.version)) else {
        return;
    };
    let version =
        MessageVersion { number: header.version, is_flexible: header.version >= api.first_flexible_version };
    // A decode error is a valid outcome for arbitrary input.
    let _ = (api.check_round_trip)(Reader::new(frame.slice(header.length..), version));
}

#[cfg(test)]
mod tests;
