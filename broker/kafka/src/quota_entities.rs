//! Conversion between Kafka quota entities and keys and Altair quotas.

use api::{Quota, QuotaKind, QuotaMetric, WILDCARD};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

messages! {
    struct QuotaEntity {
        entity_type: String = ..;
        entity_name: Option<String> = ..;
    }
}

const ENTITY_TYPES: [(&str, QuotaKind); 2] = [("user", QuotaKind::User), ("client-id", QuotaKind::Client)];
/// The Kafka quota keys that have an Altair equivalent.
pub(crate) const QUOTA_KEYS: [(&str, QuotaMetric); 2] =
    [("producer_byte_rate", QuotaMetric::Produced), ("consumer_byte_rate", QuotaMetric::Fetched)];

impl QuotaEntity {
    /// Returns the entity that a quota applies to, or `None` if Kafka has no such entity type. An entity
    /// without a name is the default for all users or clients that have no quota of their own.
    pub(crate) fn from_quota(quota: &Quota) -> Option<Self> {
        let (entity_type, _) = ENTITY_TYPES.iter().find(|(_, kind)| *kind == quota.kind)?;
        let entity_name = Some(quota.name.clone()).filter(|name| name != WILDCARD);
        Some(Self { entity_type: (*entity_type).to_owned(), entity_name })
    }
}

/// Converts a Kafka quota entity to the kind and name of an Altair quota.
///
/// # Errors
/// `InvalidRequest` unless the entity is exactly one user or one client id, and its name is not `*`.
pub(crate) fn parse_quota_entity(entity: &[QuotaEntity]) -> Result<(QuotaKind, String), ApiError> {
    let invalid_request =
        |message: &str, hint: &str| ApiError::new(ErrorCode::InvalidRequest, message).hint(hint);
    let kind = |entity: &QuotaEntity| ENTITY_TYPES.iter().find(|(name, _)| *name == entity.entity_type);
    let [component] = entity else {
        return Err(invalid_request(
            "a quota must apply to exactly one user or one client id",
            "set separate quotas for the user and the client id",
        ));
    };
    let (_, kind) = kind(component)
        .ok_or_else(|| invalid_request("unsupported quota entity type", "use user or client-id"))?;
    if component.entity_name.as_deref() == Some(WILDCARD) {
        return Err(invalid_request(
            "* is not a valid entity name",
            "omit the name to set the default quota",
        ));
    }
    Ok((*kind, component.entity_name.clone().unwrap_or_else(|| WILDCARD.to_owned())))
}
