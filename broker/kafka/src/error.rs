//! Mapping from Altair errors to Kafka error codes.

use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

/// No error.
pub(crate) const NONE: i16 = 0;
pub(crate) const UNKNOWN_TOPIC_OR_PARTITION: i16 = 3;
pub(crate) const LEADER_NOT_AVAILABLE: i16 = 5;
pub(crate) const NOT_LEADER_OR_FOLLOWER: i16 = 6;
pub(crate) const COORDINATOR_NOT_AVAILABLE: i16 = 15;
pub(crate) const NOT_COORDINATOR: i16 = 16;
pub(crate) const INVALID_REQUIRED_ACKS: i16 = 21;
pub(crate) const GROUP_AUTHORIZATION_FAILED: i16 = 30;
pub(crate) const CLUSTER_AUTHORIZATION_FAILED: i16 = 31;
pub(crate) const UNSUPPORTED_SASL_MECHANISM: i16 = 33;
pub(crate) const ILLEGAL_SASL_STATE: i16 = 34;
pub(crate) const UNSUPPORTED_VERSION: i16 = 35;
pub(crate) const INVALID_REQUEST: i16 = 42;
pub(crate) const SASL_AUTHENTICATION_FAILED: i16 = 58;
pub(crate) const GROUP_ID_NOT_FOUND: i16 = 69;
pub(crate) const MEMBER_ID_REQUIRED: i16 = 79;
pub(crate) const GROUP_SUBSCRIBED_TO_TOPIC: i16 = 86;
pub(crate) const INVALID_RECORD: i16 = 87;
pub(crate) const UNKNOWN_TOPIC_ID: i16 = 100;
pub(crate) const STALE_MEMBER_EPOCH: i16 = 113;

/// Returns the default Kafka error code for an error. Clients react to the same code differently depending on
/// the request, so produce and fetch use [`produce_error_code`] and [`fetch_error_code`].
pub(crate) fn number(error: &ApiError) -> i16 {
    error.code.kafka_number()
}

/// Returns the error code for a failed write to a partition. A transient error that definitely wrote nothing
/// maps to a code that makes every client refresh its metadata and retry.
pub(crate) fn of_written(error: &ApiError) -> i16 {
    match error.code {
        ErrorCode::NotEnoughReplicas => number(error),
        code if code.retriable() && code.definite() => NOT_LEADER_OR_FOLLOWER,
        _ => number(error),
    }
}

/// The partition error codes that the Java consumer handles. It treats any other code as fatal.
const READABLE: [i16; 10] = [1, 2, 3, 6, 29, 56, 74, 75, 78, 100];

/// Returns the error code for a failed read from a partition. A transient error maps to a code that every
/// client retries, never to one that triggers an offset reset.
pub(crate) fn of_read(error: &ApiError) -> i16 {
    Some(number(error)).filter(|number| READABLE.contains(number)).unwrap_or(NOT_LEADER_OR_FOLLOWER)
}

/// Returns the error code for a cluster-level request. A denial maps to `CLUSTER_AUTHORIZATION_FAILED`, which
/// admin tools tolerate.
pub(crate) fn of_cluster(error: &ApiError) -> i16 {
    if error.code == ErrorCode::Denied { CLUSTER_AUTHORIZATION_FAILED } else { number(error) }
}

/// Returns the error code for a group-level or member-level error. Most transient errors map to
/// `NOT_COORDINATOR`, which makes every client rediscover the coordinator and retry.
pub(crate) fn of_groups(error: &ApiError) -> i16 {
    match of_coordinators(error) {
        // For some requests, clients do not expect this code and treat it as fatal.
        COORDINATOR_NOT_AVAILABLE => NOT_COORDINATOR,
        other => other,
    }
}

/// Returns the error code for group requests that any broker can handle: `FindCoordinator` and `ListGroups`.
pub(crate) fn of_coordinators(error: &ApiError) -> i16 {
    let is_known = matches!(
        error.code,
        ErrorCode::InstanceIdInUse
            | ErrorCode::GroupNotEmpty
            | ErrorCode::NotCoordinator
            | ErrorCode::RebalanceInProgress
    );
    match error.code {
        ErrorCode::Denied | ErrorCode::LoginRequired | ErrorCode::LoginExpired => GROUP_AUTHORIZATION_FAILED,
        code if code.retriable() && !is_known => COORDINATOR_NOT_AVAILABLE,
        _ => number(error),
    }
}

/// Returns the error code for an offset commit. `STALE_MEMBER_EPOCH` makes a member with an outdated
/// assignment retry with its current epoch.
pub(crate) fn of_commits(error: &ApiError) -> i16 {
    match error.code {
        ErrorCode::FencedMemberEpoch | ErrorCode::StaleGeneration | ErrorCode::NotOwner => STALE_MEMBER_EPOCH,
        _ => of_groups(error),
    }
}

/// Returns the error code for the result of a group request, or `NONE` on success.
pub(crate) fn of_result(result: &Result<(), ApiError>) -> i16 {
    result.as_ref().map_or_else(of_groups, |()| NONE)
}

/// Returns the default error code and the message for a result, or `NONE` on success.
pub(crate) fn of_change<T>(changed: &Result<T, ApiError>) -> (i16, Option<String>) {
    changed.as_ref().map_or_else(|error| (number(error), text(error)), |_| (NONE, None))
}

/// The `error_code` and `error_message` fields of a response. The code is `NONE` on success.
pub(crate) type Told = (i16, Option<String>);

/// Returns the error code and message for the result of a cluster-level admin request, such as user
/// management.
pub(crate) fn of_administration<T>(result: &Result<T, ApiError>) -> Told {
    result.as_ref().map_or_else(|error| (of_cluster(error), text(error)), |_| (NONE, None))
}

/// Formats an error and its hint as the `error_message` of a response.
pub(crate) fn text(error: &ApiError) -> Option<String> {
    let advice = if error.hint.is_empty() { String::new() } else { format!("; try: {}", error.hint) };
    Some(format!("{error:#}{advice}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_passes_never_ends_a_client() {
        // After these codes, every client refreshes its metadata or backs off, and then retries.
        const AGAIN: [i16; 4] = [6, 7, 19, 56];
        // A broker never returns `ConnectionLost`.
        let told = ErrorCode::ALL.iter().copied().filter(|code| *code != ErrorCode::ConnectionLost);
        for code in told.filter(|code| code.retriable()) {
            let error = ApiError::new(code, "");
            assert!(AGAIN.contains(&of_written(&error)), "{code:?} maps to {}", of_written(&error));
            assert!(READABLE.contains(&of_read(&error)) && of_read(&error) != 1, "{code:?}");
            // These codes make the client rediscover the coordinator or rejoin, or they need operator action.
            // An expired session closes the connection instead.
            let of_groups = of_groups(&error);
            assert!(
                [16, 27, 68, 111].contains(&of_groups) || code == ErrorCode::LoginExpired,
                "{code:?} maps to {of_groups}"
            );
        }
    }
}
