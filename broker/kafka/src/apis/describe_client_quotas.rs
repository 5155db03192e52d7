//! `DescribeClientQuotas`: lists the user and client quotas that have a Kafka equivalent.

use crate::call::Call;
use crate::entities::{Entity, RATES};
use crate::error::{INVALID_REQUEST, of_administration};

messages! {
    struct Request {
        components: Vec<Component> = ..;
        strict: bool = ..;
    }

    struct Component {
        entity_type: String = ..;
        match_type: i8 = ..;
        name: Option<String> = ..;
    }

    struct Response {
        throttle_time_ms: i32 = ..;
        error_code: i16 = ..;
        error_message: Option<String> = ..;
        entries: Option<Vec<Entry>> = ..;
    }

    struct Entry {
        entity: Vec<Entity> = ..;
        values: Vec<Value> = ..;
    }

    struct Value {
        key: String = ..;
        value: f64 = ..;
    }
}

/// The `match_type` codes: match an exact name, the default entity, or any entity of the type.
const EXACT: i8 = 0;
const DEFAULT: i8 = 1;
const EVERY: i8 = 2;

impl Component {
    fn finds(&self, entity: &Entity) -> bool {
        let is_named = match self.match_type {
            EXACT => entity.entity_name.is_some() && entity.entity_name == self.name,
            DEFAULT => entity.entity_name.is_none(),
            _ => true,
        };
        is_named && self.entity_type == entity.entity_type
    }
}

pub(super) async fn handle(call: Call, request: Request) -> Response {
    let Request { components, strict } = request;
    if components.iter().any(|component| !(EXACT..=EVERY).contains(&component.match_type)) {
        let why = "invalid match type: must be exact name (0), default (1) or any (2)".to_owned();
        return Response { error_code: INVALID_REQUEST, error_message: Some(why), ..Default::default() };
    }
    let quotas = call.api.list_quotas(&call.context);
    let (error_code, error_message) = of_administration(&quotas);
    let entries = quotas.ok().map(|quotas| {
        let entries = quotas.iter().filter_map(|quota| {
            let entity = Entity::of(quota)?;
            // Each quota has exactly one entity component, so a strict filter with zero or several components
            // matches nothing.
            let is_found = components.iter().all(|component| component.finds(&entity))
                && (!strict || components.len() == 1);
            let value = |(key, meter): &(&str, _)| {
                #[expect(clippy::cast_precision_loss, reason = "realistic rates are below 2^53")]
                quota.rate(*meter).map(|rate| Value { key: (*key).to_owned(), value: rate as f64 })
            };
            let values: Vec<Value> = RATES.iter().filter_map(value).collect();
            (is_found && !values.is_empty()).then(|| Entry { entity: vec![entity], values })
        });
        entries.collect()
    });
    Response { error_code, error_message, entries, ..Default::default() }
}
