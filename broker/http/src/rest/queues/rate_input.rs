//! The rate limit of a queue in a request body.

use std::borrow::Cow;
use std::fmt;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::de::{Error, Visitor};
use serde::{Deserialize, Deserializer};
use wire::delivery_rate::DeliveryRate;

/// A number per second, or a text such as `100/m`. `None` means unlimited.
#[derive(Clone, Copy, Default)]
pub(super) struct RateInput(Option<DeliveryRate>);

impl RateInput {
    /// Returns the value for a settings update, in which an empty text removes the limit.
    pub(super) fn into_text(self) -> String {
        self.0.map(|rate| rate.to_string()).unwrap_or_default()
    }
}

struct RateVisitor;

impl Visitor<'_> for RateVisitor {
    type Value = RateInput;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a non-negative integer per second, or a string such as \"100/m\"")
    }

    fn visit_u64<E: Error>(self, count: u64) -> Result<RateInput, E> {
        self.visit_str(&count.to_string())
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<RateInput, E> {
        DeliveryRate::parse(text).map(RateInput).map_err(E::custom)
    }
}

impl<'de> Deserialize<'de> for RateInput {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(RateVisitor)
    }
}

impl JsonSchema for RateInput {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> Cow<'static, str> {
        "Rate".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({ "type": ["integer", "string"], "format": "uint32", "minimum": 0 })
    }
}
