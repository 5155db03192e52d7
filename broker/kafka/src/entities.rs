//! Conversion between Kafka quota entities and keys and Altair quotas.

use api::{ANY, Meter, Quota, QuotaKind};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

messages! {
    struct Entity {
        entity_type: String = ..;
        entity_name: Option<String> = ..;
    }
}

const KINDS: [(&str, QuotaKind); 2] = [("user", QuotaKind::User), ("client-id", QuotaKind::Client)];
/// The Kafka quota keys that have an Altair equivalent.
pub(crate) const RATES: [(&str, Meter); 2] =
    [("producer_byte_rate", Meter::Produced), ("consumer_byte_rate", Meter::Fetched)];

impl Entity {
    /// Returns the entity that a quota applies to, or `None` if Kafka has no such entity type. An entity
    /// without a name is the default for all users or clients that have no quota of their own.
    pub(crate) fn of(quota: &Quota) -> Option<Self> {
        let (entity_type, _) = KINDS.iter().find(|(_, kind)| *kind == quota.kind)?;
        let entity_name = Some(quota.name.clone()).filter(|name| name != ANY);
        Some(Self { entity_type: (*entity_type).to_owned(), entity_name })
    }
}

/// Converts a Kafka quota entity to the kind and name of an Altair quota.
///
/// # Errors
/// `InvalidRequest` unless the entity is exactly one user or one client id, and its name is not `*`.
pub(crate) fn named(entity: &[Entity]) -> Result<(QuotaKind, String), ApiError> {
    let refused = |message: &str, hint: &str| ApiError::new(ErrorCode::InvalidRequest, message).hint(hint);
    let kind = |entity: &Entity| KINDS.iter().find(|(name, _)| *name == entity.entity_type);
    let [one] = entity else {
        return Err(refused(
            "a quota must apply to exactly one user or one client id",
            "set separate quotas for the user and the client id",
        ));
    };
    let (_, kind) =
        kind(one).ok_or_else(|| refused("unsupported quota entity type", "use user or client-id"))?;
    if one.entity_name.as_deref() == Some(ANY) {
        return Err(refused("* is not a valid entity name", "omit the name to set the default quota"));
    }
    Ok((*kind, one.entity_name.clone().unwrap_or_else(|| ANY.to_owned())))
}
