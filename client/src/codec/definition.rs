//! The trait that every codec implements, and the schemas that it exchanges with the registry.

use std::collections::BTreeSet;

use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::pb;

use crate::admin::SchemaRegistry;
use crate::error::ClientError;

/// Decodes the payloads of one writer's schema.
pub type Decoder<T> = Box<dyn Fn(&[u8]) -> Result<T, ClientError> + Send + Sync>;

/// Converts between `T` and a payload, which is a key or value without its schema id.
pub trait Codec<T>: Send + Sync + 'static {
    /// The schema of the payloads, or `None` if the codec uses neither the registry nor schema ids.
    fn schema(&self) -> Option<ResolvedSchema>;

    /// Appends the payload for `value` to `out`.
    ///
    /// # Errors
    /// `SchemaViolation` if the value does not conform to the schema.
    fn encode(&self, value: &T, out: &mut Vec<u8>) -> Result<(), ClientError>;

    /// Returns a codec that encodes in place of this one, if payloads depend on how the registry spells
    /// [`schema`](Self::schema). A codec that wraps another must forward this call. The result is cached.
    ///
    /// # Errors
    /// `InvalidSchema` if the codec cannot parse the registered schema.
    fn for_registered(&self, _registered: &pb::Schema) -> Result<Option<Box<dyn Codec<T>>>, ClientError> {
        Ok(None)
    }

    /// Prepares to read payloads that were written with `writer`, which has the same type as
    /// [`schema`](Self::schema), and is `None` if that is. The result is cached.
    ///
    /// # Errors
    /// `InvalidSchema` if the codec cannot parse the writer's schema.
    fn decoder(&self, writer: Option<&ResolvedSchema>) -> Result<Decoder<T>, ClientError>;
}

/// A schema together with the schemas that it references.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct ResolvedSchema {
    /// The schema.
    pub schema: pb::Schema,
    /// The direct and transitive references by name, each after its own references.
    pub dependencies: Vec<(String, pb::Schema)>,
}

impl ResolvedSchema {
    /// Creates a schema without references. `schema_type` is `AVRO`, `PROTOBUF` or `JSON`.
    pub fn new(schema_type: &str, text: &str) -> Self {
        let (schema_type, text) = (schema_type.to_owned(), text.trim_start_matches('\u{feff}').to_owned());
        Self { schema: pb::Schema { schema_type, text, ..pb::Schema::default() }, dependencies: Vec::new() }
    }

    /// Fetches the schemas that a registered schema references.
    ///
    /// # Errors
    /// Fails if a reference cannot be read.
    pub async fn fetch(registry: &SchemaRegistry, schema: pb::Schema) -> Result<Self, ClientError> {
        let (mut dependencies, mut seen) = (Vec::new(), BTreeSet::new());
        // The path of a depth-first search: each schema with its name and the index of its next reference.
        let (mut current, mut parents) = ((String::new(), schema, 0), Vec::new());
        loop {
            let Some(reference) = current.1.references.get(current.2).cloned() else {
                let Some(parent) = parents.pop() else { return Ok(Self { schema: current.1, dependencies }) };
                let (name, schema, _) = std::mem::replace(&mut current, parent);
                dependencies.push((name, schema));
                continue;
            };
            current.2 += 1;
            let pb::SchemaReference { name, subject, version } = reference;
            if seen.insert(name.clone()) {
                let request = pb::GetSchemaVersionRequest { subject, version, include_deleted: true };
                let schema = registry.get_schema_version(request).await?.schema.unwrap_or_default();
                parents.push(std::mem::replace(&mut current, (name, schema, 0)));
            }
        }
    }
}

pub(super) fn failure(code: ErrorCode, message: impl ToString) -> ClientError {
    ClientError::Failed(ApiError::new(code, message.to_string()))
}
