//! The rules by which schemas are compared.

/// The `compatibilityPolicy` of a subject. It does not affect Avro.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Policy {
    /// Everything that the writer's schema accepts must be valid for the reader.
    #[default]
    Strict,
    /// Assumes that writers of JSON send only the properties that they declare, and that the alternatives of a
    /// `oneOf` do not overlap.
    Lenient,
    /// Also accepts the unsafe changes that Confluent's registry accepts by default.
    Confluent,
    /// Combines `Confluent` and `Lenient`.
    ConfluentLenient,
}

impl Policy {
    pub(crate) fn is_lenient(self) -> bool {
        matches!(self, Self::Lenient | Self::ConfluentLenient)
    }

    pub(crate) fn is_confluent(self) -> bool {
        matches!(self, Self::Confluent | Self::ConfluentLenient)
    }
}
