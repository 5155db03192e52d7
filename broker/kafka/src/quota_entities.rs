//! Conversion between Kafka quota entities and keys and Altair quotas.

use api::{Quota, QuotaKind, QuotaMetric, WILDCARD};
use engine::security::{USER_CLIENT_SEPARATOR, user_client_name};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

messages! {
    struct QuotaEntity {
        entity_type: String = ..;
        entity_name: Option<String> = ..;
    }
}

const USER: &str = "user";
const CLIENT_ID: &str = "client-id";
/// The Kafka quota keys that have an Altair equivalent, each with the rate that a value of 1 stands for.
pub(crate) const QUOTA_KEYS: [(&str, QuotaMetric, f64); 3] = [
    ("producer_byte_rate", QuotaMetric::Produced, 1.0),
    ("consumer_byte_rate", QuotaMetric::Fetched, 1.0),
    ("request_percentage", QuotaMetric::RequestTime, 10_000.0),
];

impl QuotaEntity {
    /// Returns the entity that a quota applies to, or `None` if Kafka has no such entity type. A component
    /// without a name is the default for all users or clients that have no quota of their own.
    pub(crate) fn from_quota(quota: &Quota) -> Option<Vec<Self>> {
        let component = |entity_type: &str, name: &str| Self {
            entity_type: entity_type.to_owned(),
            entity_name: (name != WILDCARD).then(|| name.to_owned()),
        };
        match quota.kind {
            QuotaKind::User => Some(vec![component(USER, &quota.name)]),
            QuotaKind::Client => Some(vec![component(CLIENT_ID, &quota.name)]),
            QuotaKind::UserClient => {
                let (user, client_id) = quota.name.split_once(USER_CLIENT_SEPARATOR)?;
                Some(vec![component(CLIENT_ID, client_id), component(USER, user)])
            }
            QuotaKind::Topic => None,
        }
    }
}

/// Converts a Kafka quota entity to the kind and name of an Altair quota.
///
/// # Errors
/// `InvalidRequest` unless the entity is a user, a client ID or one of each, and no name is `*`.
pub(crate) fn parse_quota_entity(entity: &[QuotaEntity]) -> Result<(QuotaKind, String), ApiError> {
    let invalid_request =
        |message: &str, hint: &str| Err(ApiError::new(ErrorCode::InvalidRequest, message).hint(hint));
    if entity.iter().any(|component| component.entity_name.as_deref() == Some(WILDCARD)) {
        return invalid_request("* is not a valid entity name", "omit the name to set the default quota");
    }
    let mut components: Vec<_> = entity
        .iter()
        .map(|part| (part.entity_type.as_str(), part.entity_name.as_deref().unwrap_or(WILDCARD)))
        .collect();
    components.sort_unstable();
    match components[..] {
        [(USER, user)] => Ok((QuotaKind::User, user.to_owned())),
        [(CLIENT_ID, client_id)] => Ok((QuotaKind::Client, client_id.to_owned())),
        [(CLIENT_ID, _), (USER, user)] if user.contains(USER_CLIENT_SEPARATOR) => invalid_request(
            "a user whose name contains / cannot have a quota per client ID",
            "set a quota for the user",
        ),
        [(CLIENT_ID, client_id), (USER, user)] => {
            Ok((QuotaKind::UserClient, user_client_name(user, client_id)))
        }
        _ => invalid_request("unsupported quota entity", "use a user, a client-id, or one of each"),
    }
}
