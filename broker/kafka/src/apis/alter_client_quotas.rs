//! `AlterClientQuotas`: changes the quotas of users and clients. Limits that have no Kafka equivalent are
//! left unchanged.

use std::collections::BTreeMap;

use api::Meter;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use crate::call::{Call, in_turn};
use crate::entities::{Entity, RATES, named};
use crate::error::of_administration;

messages! {
    struct Request {
        entries: Vec<Entry> = ..;
        validate_only: bool = ..;
    }

    struct Entry {
        entity: Vec<Entity> = ..;
        ops: Vec<Op> = ..;
    }

    struct Op {
        key: String = ..;
        value: f64 = ..;
        remove: bool = ..;
    }

    struct Response {
        throttle_time_ms: i32 = ..;
        entries: Vec<EntryResult> = ..;
    }

    struct EntryResult {
        error_code: i16 = ..;
        error_message: Option<String> = ..;
        entity: Vec<Entity> = ..;
    }
}

pub(super) async fn handle(call: Call, request: Request) -> Response {
    let Request { entries, validate_only } = request;
    let call = &call;
    let entries = entries.into_iter().map(|Entry { entity, ops }| async move {
        let changed = match named(&entity).and_then(|whom| Ok((whom, rates(ops)?))) {
            Ok((whom, rates)) => call.api.change_rates(&call.context, whom, rates, validate_only).await,
            Err(refused) => Err(refused),
        };
        let (error_code, error_message) = of_administration(&changed);
        EntryResult { error_code, error_message, entity }
    });
    Response { entries: in_turn(entries).await, ..Default::default() }
}

fn rates(ops: Vec<Op>) -> Result<BTreeMap<Meter, Option<u64>>, ApiError> {
    let refused = |message: String, hint: &str| ApiError::new(ErrorCode::InvalidRequest, message).hint(hint);
    let mut rates = BTreeMap::new();
    for Op { key, value, remove } in ops {
        let Some((_, meter)) = RATES.iter().find(|(known, _)| *known == key) else {
            // Admin tools remove every possible quota key, including unsupported ones.
            if remove {
                continue;
            }
            return Err(refused(
                format!("unsupported quota key {key:?}"),
                "use producer_byte_rate or consumer_byte_rate",
            ));
        };
        // An `f64` is formatted without a decimal point only if it is an integer, so fractions fail to parse.
        let rate = if remove { None } else { Some(value.to_string().parse().ok()) };
        let rate = rate.map(|rate: Option<u64>| {
            rate.ok_or_else(|| {
                refused(
                    format!("invalid value {value} for {key}"),
                    "use a non-negative integer number of bytes per second",
                )
            })
        });
        if rates.insert(*meter, rate.transpose()?).is_some() {
            return Err(refused(format!("duplicate quota key {key}"), "specify each key only once"));
        }
    }
    Ok(rates)
}
