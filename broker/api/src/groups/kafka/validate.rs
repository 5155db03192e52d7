//! Validation of group requests from Kafka clients.

use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD_NO_PAD, URL_SAFE_NO_PAD};
use engine::group::GroupError;
use engine::group::classic::SupportedProtocol;
use engine::metadata::{ClassicMemberKey, feature_level};
use tokio::time::Instant;
use uuid::Uuid;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::MemberId;

use crate::groups::kafka::classic_protocol_types::{ClassicMemberIdentity, JoinClassicRequest};
use crate::groups::kafka::member_id_format::parse_uuid;
use crate::groups::{ConsumerGroupLayer, SESSION_TIMEOUT_RANGE_MS, validate_optional_name};

/// Maximum number of protocols that a member may offer.
const PROTOCOLS_MAX: usize = 100;

/// Fails unless the cluster's feature level supports Kafka consumer groups.
pub(super) async fn require_kafka_groups(
    api: &ConsumerGroupLayer,
    deadline: Instant,
) -> Result<(), ApiError> {
    api.access
        .require_feature_level(
            feature_level::KAFKA_GROUPS,
            "Kafka consumer groups are not available until the cluster upgrade is finalized",
            deadline,
        )
        .await
}

/// Converts a client-chosen member ID to a `MemberId`. Kafka clients encode 16 random bytes as 22 base64
/// characters. Any other string that is not a UUID is hashed.
pub(super) fn member_id(client_member_id: &str) -> MemberId {
    let decoded =
        URL_SAFE_NO_PAD.decode(client_member_id).or_else(|_| STANDARD_NO_PAD.decode(client_member_id)).ok();
    let id = decoded
        .and_then(|bytes| Uuid::from_slice(&bytes).ok())
        .or_else(|| Uuid::try_parse(client_member_id).ok());
    let hashed = || {
        let hash = digest(&SHA256, client_member_id.as_bytes());
        hash.as_ref().first_chunk().map(|bytes| Uuid::from_bytes(*bytes)).unwrap_or_default()
    };
    MemberId(id.unwrap_or_else(hashed))
}

/// Like [`member_id`], but also recognizes the IDs that the coordinator issues to members of the classic protocol.
pub(super) fn classic_member_id(text: &str) -> MemberId {
    parse_uuid(text).map_or_else(|| member_id(text), MemberId)
}

/// Parses a member ID issued by the coordinator. Any other string is reported as an unknown member.
pub(super) fn parse_member_id(text: &str) -> Result<MemberId, ApiError> {
    let id = parse_uuid(text).filter(|id| !id.is_nil()).map(MemberId);
    id.ok_or_else(|| ApiError::new(ErrorCode::UnknownMember, "the group has no member with this ID"))
}

pub(super) fn parse_identity(claimed: &ClassicMemberIdentity) -> Result<ClassicMemberKey, ApiError> {
    let instance = validate_optional_name("group.instance.id", claimed.instance.clone())?;
    Ok(ClassicMemberKey { member: classic_member_id(&claimed.id), instance, generation: claimed.generation })
}

pub(super) fn session_timeout(requested_ms: i32) -> Result<u32, ApiError> {
    let valid = u32::try_from(requested_ms).ok().filter(|ms| SESSION_TIMEOUT_RANGE_MS.contains(ms));
    valid.ok_or_else(|| {
        let (min, max) = (SESSION_TIMEOUT_RANGE_MS.start(), SESSION_TIMEOUT_RANGE_MS.end());
        let message =
            format!("invalid session timeout {requested_ms} ms: must be between {min} and {max} ms");
        ApiError::new(ErrorCode::InvalidSessionTimeout, message)
    })
}

/// Validates the offered protocols and takes them out of the request. A member that offers none is
/// incompatible with every group.
pub(super) fn take_protocols(request: &mut JoinClassicRequest) -> Result<Vec<SupportedProtocol>, ApiError> {
    let count = request.protocols.len();
    if request.protocol_type.is_empty() || count == 0 {
        return Err(GroupError::InconsistentProtocol { protocol_type: String::new() }.into());
    }
    if count > PROTOCOLS_MAX {
        let message = format!("the member offers {count} protocols, at most {PROTOCOLS_MAX} are allowed");
        return Err(ApiError::new(ErrorCode::GroupLimit, message));
    }
    Ok(std::mem::take(&mut request.protocols))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_id_decodes_uuids_and_hashes_other_strings() {
        let id = Uuid::from_u128(0x0102_0304_0506_0708_090a_0b0c_0d0e_0fff);
        assert_eq!(member_id(&URL_SAFE_NO_PAD.encode(id.as_bytes())), MemberId(id));
        assert_eq!(member_id(&STANDARD_NO_PAD.encode(id.as_bytes())), MemberId(id));
        assert_eq!(member_id(&id.to_string()), MemberId(id));
        let (first, second) = (member_id("consumer-1"), member_id("consumer-2"));
        assert!(first != second && first == member_id("consumer-1") && !first.0.is_nil());
        assert_ne!(member_id(&format!("thread-1-{id}")), member_id(&format!("thread-2-{id}")));
    }
}
