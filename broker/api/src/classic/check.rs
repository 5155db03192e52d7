//! Validation of group requests from Kafka clients.

use engine::group::GroupError;
use engine::group::classic::ClassicProtocol;
use engine::metadata::{ClassicIdentity, level};
use tokio::time::Instant;
use uuid::Uuid;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::MemberId;

use crate::classic::requests::{ClassicMemberIdentity, JoinClassicRequest};
use crate::groups::{ConsumerGroups, SESSION_TIMEOUT_MS, optional_name};

/// Maximum number of protocols that a member may offer.
const PROTOCOLS_MAX: usize = 100;

/// Fails unless the cluster's feature level supports Kafka consumer groups.
pub(super) async fn level(api: &ConsumerGroups, deadline: Instant) -> Result<(), ApiError> {
    api.knows_level(level::KAFKA_GROUPS, "the cluster does not support Kafka consumer groups yet", deadline)
        .await
}

/// Parses a member ID issued by the coordinator. Any other string is reported as an unknown member.
pub(super) fn member(text: &str) -> Result<MemberId, ApiError> {
    let id = Uuid::try_parse(text).ok().filter(|id| !id.is_nil()).map(MemberId);
    id.ok_or_else(|| ApiError::new(ErrorCode::UnknownMember, "the group has no member with this ID"))
}

pub(super) fn identity(said: &ClassicMemberIdentity) -> Result<ClassicIdentity, ApiError> {
    let instance = optional_name("group.instance.id", said.instance.clone())?;
    Ok(ClassicIdentity { member: member(&said.id)?, instance, generation: said.generation })
}

pub(super) fn session_timeout(asked_ms: i32) -> Result<u32, ApiError> {
    let fits = u32::try_from(asked_ms).ok().filter(|ms| SESSION_TIMEOUT_MS.contains(ms));
    fits.ok_or_else(|| {
        let (least, most) = (SESSION_TIMEOUT_MS.start(), SESSION_TIMEOUT_MS.end());
        let message = format!("invalid session timeout {asked_ms} ms: must be between {least} and {most} ms");
        ApiError::new(ErrorCode::InvalidSessionTimeout, message)
    })
}

/// Validates the offered protocols and takes them out of the request. A member that offers none is
/// incompatible with every group.
pub(super) fn protocols(request: &mut JoinClassicRequest) -> Result<Vec<ClassicProtocol>, ApiError> {
    let count = request.protocols.len();
    if request.protocol_type.is_empty() || count == 0 {
        return Err(GroupError::OtherProtocol { spoken: String::new() }.into());
    }
    if count > PROTOCOLS_MAX {
        let message = format!("the member offers {count} protocols, at most {PROTOCOLS_MAX} are allowed");
        return Err(ApiError::new(ErrorCode::GroupLimit, message));
    }
    Ok(std::mem::take(&mut request.protocols))
}
