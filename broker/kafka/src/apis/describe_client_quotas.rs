//! `DescribeClientQuotas`: lists the user and client quotas that have a Kafka equivalent.

use crate::error_code_mapping::{INVALID_REQUEST, UNSUPPORTED_VERSION, admin_code_and_message};
use crate::quota_entities::{QUOTA_KEYS, QuotaEntity};
use crate::request_context::KafkaRequestContext;

messages! {
    struct Request {
        components: Vec<FilterComponent> = ..;
        strict: bool = ..;
    }

    struct FilterComponent {
        entity_type: String = ..;
        match_type: i8 = ..;
        name: Option<String> = ..;
    }

    struct Response {
        throttle_time_ms: i32 = ..;
        error_code: i16 = ..;
        error_message: Option<String> = ..;
        entries: Option<Vec<QuotaEntry>> = ..;
    }

    struct QuotaEntry {
        entity: Vec<QuotaEntity> = ..;
        values: Vec<QuotaValue> = ..;
    }

    struct QuotaValue {
        key: String = ..;
        value: f64 = ..;
    }
}

/// The `match_type` codes: match an exact name, the default entity, or any entity of the type.
const MATCH_EXACT: i8 = 0;
const MATCH_DEFAULT: i8 = 1;
const MATCH_ANY: i8 = 2;

impl FilterComponent {
    fn matches(&self, entity: &QuotaEntity) -> bool {
        let name_matches = match self.match_type {
            MATCH_EXACT => entity.entity_name == self.name,
            MATCH_DEFAULT => entity.entity_name.is_none(),
            _ => true,
        };
        name_matches && self.entity_type == entity.entity_type
    }
}

/// Rejects a filter that is ambiguous or can never match, with Kafka's error code.
fn validate_filter(components: &[FilterComponent]) -> Result<(), (i16, &'static str)> {
    let mut types = Vec::new();
    for FilterComponent { entity_type, match_type, name } in components {
        let entity_type = entity_type.as_str();
        if entity_type.is_empty() || types.contains(&entity_type) {
            return Err((INVALID_REQUEST, "an entity type is empty or appears twice"));
        }
        if !["user", "client-id", "ip"].contains(&entity_type) {
            return Err((UNSUPPORTED_VERSION, "the entity type must be user, client-id or ip"));
        }
        if !matches!((*match_type, name), (MATCH_EXACT, Some(_)) | (MATCH_DEFAULT | MATCH_ANY, None)) {
            return Err((INVALID_REQUEST, "use match type 0 with a name, or 1 or 2 without one"));
        }
        types.push(entity_type);
    }
    if types.len() > 1 && types.contains(&"ip") {
        return Err((INVALID_REQUEST, "the entity type ip cannot be combined with another"));
    }
    Ok(())
}

pub(super) async fn handle(call: KafkaRequestContext, request: Request) -> Response {
    let Request { components, strict } = request;
    if let Err((error_code, message)) = validate_filter(&components) {
        return Response { error_code, error_message: Some(message.to_owned()), ..Default::default() };
    }
    let quotas = call.api.access.list_quotas(&call.context);
    let (error_code, error_message) = admin_code_and_message(&quotas);
    let entries = quotas.ok().map(|quotas| {
        let entries = quotas.iter().filter_map(|quota| {
            let entity = QuotaEntity::from_quota(quota)?;
            let is_match =
                components.iter().all(|component| entity.iter().any(|part| component.matches(part)))
                    && (!strict || components.len() == entity.len());
            let value = |(key, meter, scale): &(&str, _, f64)| {
                #[expect(clippy::cast_precision_loss, reason = "realistic rates are below 2^53")]
                quota
                    .rate(*meter)
                    .map(|rate| QuotaValue { key: (*key).to_owned(), value: rate as f64 / scale })
            };
            let values: Vec<QuotaValue> = QUOTA_KEYS.iter().filter_map(value).collect();
            (is_match && !values.is_empty()).then_some(QuotaEntry { entity, values })
        });
        entries.collect()
    });
    Response { error_code, error_message, entries, ..Default::default() }
}
