//! `AlterClientQuotas`: changes the quotas of users and clients. Limits that have no Kafka equivalent are
//! left unchanged.

use std::collections::BTreeMap;

use api::QuotaMetric;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use crate::error_code_mapping::admin_code_and_message;
use crate::quota_entities::{QUOTA_KEYS, QuotaEntity, parse_quota_entity};
use crate::request_context::{KafkaRequestContext, run_concurrently};

messages! {
    struct Request {
        entries: Vec<QuotaAlteration> = ..;
        validate_only: bool = ..;
    }

    struct QuotaAlteration {
        entity: Vec<QuotaEntity> = ..;
        ops: Vec<QuotaOp> = ..;
    }

    struct QuotaOp {
        key: String = ..;
        value: f64 = ..;
        remove: bool = ..;
    }

    struct Response {
        throttle_time_ms: i32 = ..;
        entries: Vec<QuotaAlterationResult> = ..;
    }

    struct QuotaAlterationResult {
        error_code: i16 = ..;
        error_message: Option<String> = ..;
        entity: Vec<QuotaEntity> = ..;
    }
}

/// Kafka's highest rate, `i64::MAX`, as it is formatted after conversion to `f64`.
const MAX_RATE: u64 = 9_223_372_036_854_776_000;

pub(super) async fn handle(call: KafkaRequestContext, request: Request) -> Response {
    let Request { entries, validate_only } = request;
    let call = &call;
    // Concurrent changes to one entity would be applied in an arbitrary order.
    let (mut positions, mut changes) = (BTreeMap::new(), Vec::new());
    for QuotaAlteration { mut entity, ops } in entries {
        let mut key = std::collections::BTreeSet::new();
        entity.retain(|part| key.insert((part.entity_type.clone(), part.entity_name.clone())));
        let position: usize = *positions.entry(key).or_insert(changes.len());
        if position == changes.len() {
            changes.push((entity, parse_rates(ops)));
        } else if let Some((_, rates)) = changes.get_mut(position) {
            *rates = Err(ApiError::new(ErrorCode::InvalidRequest, "the entity appears twice in the request"));
        }
    }
    let entries = changes.into_iter().map(|(entity, rates)| async move {
        let result = match parse_quota_entity(&entity).and_then(|target| Ok((target, rates?))) {
            Ok((target, rates)) => {
                call.api.access.alter_quota_rates(&call.context, target, rates, validate_only).await
            }
            Err(error) => Err(error),
        };
        let (error_code, error_message) = admin_code_and_message(&result);
        QuotaAlterationResult { error_code, error_message, entity }
    });
    Response { entries: run_concurrently(entries).await, ..Default::default() }
}

fn parse_rates(ops: Vec<QuotaOp>) -> Result<BTreeMap<QuotaMetric, Option<u64>>, ApiError> {
    let invalid_request =
        |message: String, hint: &str| ApiError::new(ErrorCode::InvalidRequest, message).hint(hint);
    let mut rates = BTreeMap::new();
    for QuotaOp { key, value, remove } in ops {
        let Some((_, meter, scale)) = QUOTA_KEYS.iter().find(|(name, ..)| *name == key) else {
            // Admin tools remove every possible quota key, including unsupported ones.
            if remove {
                continue;
            }
            return Err(invalid_request(
                format!("unsupported quota key {key:?}"),
                "use producer_byte_rate, consumer_byte_rate or request_percentage",
            ));
        };
        let scaled = if *meter == QuotaMetric::RequestTime { (value * scale).round() } else { value };
        // An `f64` is formatted without a decimal point only if it is an integer, so fractions fail to parse.
        let rate = if remove { None } else { Some(scaled.to_string().parse().ok()) };
        let rate = rate.map(|rate: Option<u64>| {
            rate.filter(|rate| *rate <= MAX_RATE).ok_or_else(|| {
                invalid_request(
                    format!("invalid value {value} for {key}"),
                    "use a positive number; a byte rate must be an integer",
                )
            })
        });
        if rates.insert(*meter, rate.transpose()?).is_some() {
            return Err(invalid_request(format!("duplicate quota key {key}"), "specify each key only once"));
        }
    }
    Ok(rates)
}
