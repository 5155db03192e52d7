//! What Kafka's clients may send about groups.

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

/// Names of protocols that a member may offer.
const PROTOCOLS_MAX: usize = 100;

/// Whether every broker knows groups of Kafka's clients.
pub(super) async fn level(api: &ConsumerGroups, deadline: Instant) -> Result<(), ApiError> {
    api.knows_level(level::KAFKA_GROUPS, "the cluster does not support Kafka consumer groups yet", deadline)
        .await
}

/// The id of a member, as this broker gave it. Any other text was never given to anybody.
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

/// A member without a protocol has nothing in common with anybody.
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
