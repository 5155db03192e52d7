//! Mapping from Altair errors to Kafka error codes.

use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

/// No error.
pub const NONE: i16 = 0;
pub const UNKNOWN_TOPIC_OR_PARTITION: i16 = 3;
pub(crate) const LEADER_NOT_AVAILABLE: i16 = 5;
pub(crate) const NOT_LEADER_OR_FOLLOWER: i16 = 6;
pub(crate) const COORDINATOR_NOT_AVAILABLE: i16 = 15;
pub const NOT_COORDINATOR: i16 = 16;
pub(crate) const INVALID_REQUIRED_ACKS: i16 = 21;
pub const GROUP_AUTHORIZATION_FAILED: i16 = 30;
pub const CLUSTER_AUTHORIZATION_FAILED: i16 = 31;
pub const UNSUPPORTED_SASL_MECHANISM: i16 = 33;
pub(crate) const ILLEGAL_SASL_STATE: i16 = 34;
pub(crate) const UNSUPPORTED_VERSION: i16 = 35;
pub(crate) const INVALID_REQUEST: i16 = 42;
pub(crate) const SASL_AUTHENTICATION_FAILED: i16 = 58;
pub const GROUP_ID_NOT_FOUND: i16 = 69;
pub(crate) const MEMBER_ID_REQUIRED: i16 = 79;
pub(crate) const GROUP_SUBSCRIBED_TO_TOPIC: i16 = 86;
pub(crate) const INVALID_RECORD: i16 = 87;
pub const UNKNOWN_TOPIC_ID: i16 = 100;
pub(crate) const STALE_MEMBER_EPOCH: i16 = 113;

/// Returns the default Kafka error code for an error. Clients react to the same code differently depending on
/// the request, so produce and fetch use [`produce_error_code`] and [`fetch_error_code`].
pub(crate) fn kafka_code(error: &ApiError) -> i16 {
    error.code.kafka_number()
}

/// Returns the error code for a failed write to a partition. A transient error that definitely wrote nothing
/// maps to a code that makes every client refresh its metadata and retry.
pub(crate) fn produce_error_code(error: &ApiError) -> i16 {
    match error.code {
        ErrorCode::NotEnoughReplicas => kafka_code(error),
        code if code.retriable() && code.definite() => NOT_LEADER_OR_FOLLOWER,
        _ => kafka_code(error),
    }
}

/// The partition error codes that the Java consumer handles. It treats any other code as fatal.
const CONSUMER_SAFE_CODES: [i16; 10] = [1, 2, 3, 6, 29, 56, 74, 75, 78, 100];

/// Returns the error code for a failed read from a partition. A transient error maps to a code that every
/// client retries, never to one that triggers an offset reset.
pub(crate) fn fetch_error_code(error: &ApiError) -> i16 {
    Some(kafka_code(error))
        .filter(|code| CONSUMER_SAFE_CODES.contains(code))
        .unwrap_or(NOT_LEADER_OR_FOLLOWER)
}

/// Returns the error code for a cluster-level request. A denial maps to `CLUSTER_AUTHORIZATION_FAILED`, which
/// admin tools tolerate.
pub(crate) fn cluster_error_code(error: &ApiError) -> i16 {
    if error.code == ErrorCode::Denied { CLUSTER_AUTHORIZATION_FAILED } else { kafka_code(error) }
}

/// Returns the error code for a group-level or member-level error. Most transient errors map to
/// `NOT_COORDINATOR`, which makes every client rediscover the coordinator and retry.
pub(crate) fn group_error_code(error: &ApiError) -> i16 {
    match coordinator_error_code(error) {
        // For some requests, clients do not expect this code and treat it as fatal.
        COORDINATOR_NOT_AVAILABLE => NOT_COORDINATOR,
        other => other,
    }
}

/// Returns the error code for group requests that any broker can handle: `FindCoordinator` and `ListGroups`.
pub(crate) fn coordinator_error_code(error: &ApiError) -> i16 {
    let has_specific_code = matches!(
        error.code,
        ErrorCode::InstanceIdInUse
            | ErrorCode::GroupNotEmpty
            | ErrorCode::NotCoordinator
            | ErrorCode::RebalanceInProgress
    );
    match error.code {
        ErrorCode::Denied | ErrorCode::LoginRequired | ErrorCode::LoginExpired => GROUP_AUTHORIZATION_FAILED,
        code if code.retriable() && !has_specific_code => COORDINATOR_NOT_AVAILABLE,
        _ => kafka_code(error),
    }
}

/// Returns the error code and message for a share group request. As in Kafka, a group of another type is not
/// found.
pub(crate) fn share_group_error(error: &ApiError) -> CodeAndMessage {
    let code =
        if error.code == ErrorCode::GroupModeDiffers { GROUP_ID_NOT_FOUND } else { group_error_code(error) };
    (code, client_message(error))
}

/// Returns the error code and message for a request on a group's configs.
pub(crate) fn group_config_code_and_message<T>(result: &Result<T, ApiError>) -> CodeAndMessage {
    let Err(error) = result else { return (NONE, None) };
    let code = match error.code {
        ErrorCode::Denied | ErrorCode::LoginRequired => GROUP_AUTHORIZATION_FAILED,
        ErrorCode::GroupModeDiffers => GROUP_ID_NOT_FOUND,
        ErrorCode::InvalidGroupId => INVALID_REQUEST,
        ErrorCode::InvalidRequest | ErrorCode::NoDeadLetterTopic => ErrorCode::InvalidConfig.kafka_number(),
        _ => kafka_code(error),
    };
    (code, client_message(error))
}

/// Corrects the error code of a group request. If the caller has the permission on the group, a denial is for a
/// subscribed topic or the dead-letter topic.
pub(crate) fn attribute_denial(code: i16, is_group_allowed: bool) -> i16 {
    if code == GROUP_AUTHORIZATION_FAILED && is_group_allowed {
        ErrorCode::Denied.kafka_number()
    } else {
        code
    }
}

/// Returns the error code for an offset commit. `STALE_MEMBER_EPOCH` makes a member with an outdated
/// assignment retry with its current epoch.
pub(crate) fn commit_error_code(error: &ApiError) -> i16 {
    match error.code {
        ErrorCode::FencedMemberEpoch | ErrorCode::StaleGeneration | ErrorCode::NotOwner => STALE_MEMBER_EPOCH,
        _ => group_error_code(error),
    }
}

/// Returns the error code for the result of a group request, or `NONE` on success.
pub(crate) fn group_result_code(result: &Result<(), ApiError>) -> i16 {
    result.as_ref().map_or_else(group_error_code, |()| NONE)
}

/// Returns the default error code and the message for a result, or `NONE` on success.
pub(crate) fn code_and_message<T>(result: &Result<T, ApiError>) -> (i16, Option<String>) {
    result.as_ref().map_or_else(|error| (kafka_code(error), client_message(error)), |_| (NONE, None))
}

/// The `error_code` and `error_message` fields of a response. The code is `NONE` on success.
pub(crate) type CodeAndMessage = (i16, Option<String>);

/// Returns the error code and message for the result of a cluster-level admin request, such as user
/// management.
pub(crate) fn admin_code_and_message<T>(result: &Result<T, ApiError>) -> CodeAndMessage {
    result.as_ref().map_or_else(|error| (cluster_error_code(error), client_message(error)), |_| (NONE, None))
}

/// Formats an error and its hint as the `error_message` of a response.
pub(crate) fn client_message(error: &ApiError) -> Option<String> {
    let hint = if error.hint.is_empty() { String::new() } else { format!("; try: {}", error.hint) };
    Some(format!("{error:#}{hint}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transient_errors_are_never_fatal_for_clients() {
        // After these codes, every client refreshes its metadata or backs off, and then retries.
        const RETRIABLE_PRODUCE_CODES: [i16; 4] = [6, 7, 19, 56];
        // A broker never returns `ConnectionLost`.
        let broker_codes = ErrorCode::ALL.iter().copied().filter(|code| *code != ErrorCode::ConnectionLost);
        for code in broker_codes.filter(|code| code.retriable()) {
            let error = ApiError::new(code, "");
            assert!(
                RETRIABLE_PRODUCE_CODES.contains(&produce_error_code(&error)),
                "{code:?} maps to {}",
                produce_error_code(&error)
            );
            assert!(
                CONSUMER_SAFE_CODES.contains(&fetch_error_code(&error)) && fetch_error_code(&error) != 1,
                "{code:?}"
            );
            // These codes make the client rediscover the coordinator or rejoin, or they need operator action.
            // An expired session closes the connection instead.
            let group_code = group_error_code(&error);
            assert!(
                [16, 27, 68, 111].contains(&group_code) || code == ErrorCode::LoginExpired,
                "{code:?} maps to {group_code}"
            );
        }
    }
}
