//! Altair's errors as Kafka's clients know them.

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

/// The number of an error. Clients do different things with the same number, so requests for records have their own in [`of_written`] and
/// [`of_read`].
pub(crate) fn number(error: &ApiError) -> i16 {
    error.code.kafka_number()
}

/// The number of an error of a partition that somebody writes to. What passes, and left nothing behind, has a number after which every client
/// looks for the leader and sends again.
pub(crate) fn of_written(error: &ApiError) -> i16 {
    match error.code {
        ErrorCode::NotEnoughReplicas => number(error),
        code if code.retriable() && code.definite() => NOT_LEADER_OR_FOLLOWER,
        _ => number(error),
    }
}

/// What Java's consumer knows for a partition; any other number ends it.
const READABLE: [i16; 10] = [1, 2, 3, 6, 29, 56, 74, 75, 78, 100];

/// The number of an error of a partition that somebody reads. What passes has a number after which every client asks again, and never one by
/// which a consumer would begin elsewhere.
pub(crate) fn of_read(error: &ApiError) -> i16 {
    Some(number(error)).filter(|number| READABLE.contains(number)).unwrap_or(NOT_LEADER_OR_FOLLOWER)
}

/// The number of an error about the whole cluster: tools do without what they may not know of that.
pub(crate) fn of_cluster(error: &ApiError) -> i16 {
    if error.code == ErrorCode::Denied { CLUSTER_AUTHORIZATION_FAILED } else { number(error) }
}

/// The number of an error of a whole group, or of a member. After what another attempt may mend, all clients look for the coordinator once
/// more.
pub(crate) fn of_groups(error: &ApiError) -> i16 {
    match of_coordinators(error) {
        // Some requests do not know it, and take it for the end.
        COORDINATOR_NOT_AVAILABLE => NOT_COORDINATOR,
        other => other,
    }
}

/// The number of an error of a question that any broker answers: who coordinates, and what groups there are.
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

/// The number of an error of a commit. A member that was told something else since commits again with what it knows then.
pub(crate) fn of_commits(error: &ApiError) -> i16 {
    match error.code {
        ErrorCode::FencedMemberEpoch | ErrorCode::StaleGeneration | ErrorCode::NotOwner => STALE_MEMBER_EPOCH,
        _ => of_groups(error),
    }
}

/// The number of what came of a request about a group.
pub(crate) fn of_result(result: &Result<(), ApiError>) -> i16 {
    result.as_ref().map_or_else(of_groups, |()| NONE)
}

/// The number and the text of what came of a change.
pub(crate) fn of_change<T>(changed: &Result<T, ApiError>) -> (i16, Option<String>) {
    changed.as_ref().map_or_else(|error| (number(error), text(error)), |_| (NONE, None))
}

/// The number and the text of an error, or of none.
pub(crate) type Told = (i16, Option<String>);

/// What is told of a request about the whole cluster, such as its users.
pub(crate) fn of_administration<T>(result: &Result<T, ApiError>) -> Told {
    result.as_ref().map_or_else(|error| (of_cluster(error), text(error)), |_| (NONE, None))
}

/// What the client can show to a person.
pub(crate) fn text(error: &ApiError) -> Option<String> {
    let advice = if error.hint.is_empty() { String::new() } else { format!("; try: {}", error.hint) };
    Some(format!("{error:#}{advice}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_passes_never_ends_a_client() {
        // After these every client looks for the leader or waits, and sends again.
        const AGAIN: [i16; 4] = [6, 7, 19, 56];
        // No broker says that a connection broke.
        let told = ErrorCode::ALL.iter().copied().filter(|code| *code != ErrorCode::ConnectionLost);
        for code in told.filter(|code| code.retriable()) {
            let error = ApiError::new(code, "");
            assert!(AGAIN.contains(&of_written(&error)), "{code:?} maps to {}", of_written(&error));
            assert!(READABLE.contains(&of_read(&error)) && of_read(&error) != 1, "{code:?}");
            // Look for the coordinator, join again, or what only people can mend. Whose login ends is cut off.
            let of_groups = of_groups(&error);
            assert!(
                [16, 27, 68, 111].contains(&of_groups) || code == ErrorCode::LoginExpired,
                "{code:?} maps to {of_groups}"
            );
        }
    }
}
