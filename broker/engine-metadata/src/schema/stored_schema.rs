//! A schema as the registry stores it.

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::settings::named_enum;

/// Estimated size of a schema's or a reference's fixed fields and index entries, in bytes.
const SCHEMA_OVERHEAD_BYTES: usize = 128;
const REFERENCE_OVERHEAD_BYTES: usize = 16;

named_enum! {
    /// The language of a schema.
    SchemaFormat, "schema type", InvalidSchema {
        /// Apache Avro.
        #[default]
        Avro = "AVRO",
        /// Protocol Buffers.
        Protobuf = "PROTOBUF",
        /// JSON Schema.
        Json = "JSON",
    }
}

/// A version of a subject that a schema uses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SchemaReference {
    /// The name under which the schema uses the version: a type name, an import path or a URL.
    pub name: String,
    /// The subject.
    pub subject: String,
    /// The version number.
    pub version: u32,
}

/// An immutable schema.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredSchema {
    /// The language of the text.
    pub format: SchemaFormat,
    /// The text that was registered first, as one Zstandard frame.
    #[serde(with = "byte_string")]
    pub compressed_text: Vec<u8>,
    /// The direct references.
    pub references: Vec<SchemaReference>,
    /// The identifier that records can carry in a header instead of the id.
    pub guid: Uuid,
    /// A digest of the normal form and the references. Schemas with the same fingerprint are the same schema.
    pub fingerprint: [u8; 32],
}

impl StoredSchema {
    /// The size that counts toward the registry's limit.
    pub(super) fn stored_bytes(&self) -> usize {
        let reference_bytes = |reference: &SchemaReference| {
            REFERENCE_OVERHEAD_BYTES + reference.name.len() + reference.subject.len()
        };
        SCHEMA_OVERHEAD_BYTES
            + self.compressed_text.len()
            + self.references.iter().map(reference_bytes).sum::<usize>()
    }
}

/// Serializes bytes in one copy. The default for `Vec<u8>` visits every byte, which would slow down each snapshot.
mod byte_string {
    use serde::de::{Deserializer, Error, Visitor};
    use serde::ser::Serializer;

    pub(super) fn serialize<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(bytes)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<u8>, D::Error> {
        deserializer.deserialize_byte_buf(BytesVisitor)
    }

    struct BytesVisitor;

    impl Visitor<'_> for BytesVisitor {
        type Value = Vec<u8>;

        fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            f.write_str("bytes")
        }

        fn visit_bytes<E: Error>(self, bytes: &[u8]) -> Result<Vec<u8>, E> {
            Ok(bytes.to_vec())
        }
    }
}
