//! Adds schema ids to the payloads of a codec, and caches what the registry returns.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::OnceCell;
use uuid::Uuid;
use wire::error_code::ErrorCode;
use wire::pb;
use wire::record::is_null;

use super::definition::{Codec, Decoder, ResolvedSchema, failure};
use crate::admin::SchemaRegistry;
use crate::consumer::ConsumedRecord;
use crate::error::ClientError;
use crate::non_poisoning_locks::Mutex;

/// Maximum number of writers' schemas that are cached.
const MAX_DECODERS: usize = 256;

/// How a record names its schema.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum WriterId {
    /// The codec does not use the registry.
    None,
    Id(u32),
    Guid(Uuid),
}

/// The id of a schema, and the codec that encodes for that id.
type Registration<T> = (u32, Arc<dyn Codec<T>>);

/// Encodes and decodes values of type `T`. The registry is contacted once per schema. Clones share the cache.
pub struct TypedCodec<T> {
    registry: SchemaRegistry,
    codec: Arc<dyn Codec<T>>,
    schema: Option<Arc<ResolvedSchema>>,
    subject: Option<String>,
    auto_register: bool,
    id: Arc<OnceCell<Registration<T>>>,
    decoders: Arc<Mutex<BTreeMap<WriterId, Arc<Decoder<T>>>>>,
}

impl<T: 'static> TypedCodec<T> {
    pub(crate) fn new(registry: SchemaRegistry, codec: impl Codec<T>) -> Self {
        let (schema, id, decoders) = (codec.schema().map(Arc::new), Arc::default(), Arc::default());
        Self { registry, codec: Arc::new(codec), schema, subject: None, auto_register: true, id, decoders }
    }

    /// Sets the subject of the schema, usually `TOPIC-value` or `TOPIC-key`. Only encoding needs it.
    #[must_use]
    pub fn subject(self, subject: impl Into<String>) -> Self {
        Self { subject: Some(subject.into()), id: Arc::default(), ..self }
    }

    /// Sets whether the first [`encode`](Self::encode) registers the schema, which is the default. If not, the
    /// subject must already have it.
    #[must_use]
    pub fn auto_register(self, auto_register: bool) -> Self {
        Self { auto_register, ..self }
    }

    /// Encodes a key or value.
    ///
    /// # Errors
    /// `SchemaViolation` if the value does not conform to the schema, `IncompatibleSchema` if the subject
    /// rejects the schema, or `UnknownSchema` if it must not be registered and the subject lacks it.
    pub async fn encode(&self, value: &T) -> Result<Bytes, ClientError> {
        let (mut out, mut codec) = (Vec::new(), &self.codec);
        if let Some(schema) = &self.schema {
            let (id, registered) = self.id.get_or_try_init(|| Box::pin(self.resolve_id(schema))).await?;
            codec = registered;
            out.push(0);
            out.extend(id.to_be_bytes());
        }
        codec.encode(value, &mut out)?;
        Ok(out.into())
    }

    /// Like Confluent's serializers, uses the name of each reference as its subject.
    async fn resolve_id(&self, resolved: &ResolvedSchema) -> Result<Registration<T>, ClientError> {
        let missing = || failure(ErrorCode::InvalidConfig, "the codec needs a subject to encode values");
        let mut all = resolved.dependencies.clone();
        all.push((self.subject.clone().ok_or_else(missing)?, resolved.schema.clone()));
        let (mut versions, mut registered) = (BTreeMap::new(), pb::Schema::default());
        for (name, mut schema) in all {
            for reference in &mut schema.references {
                reference.version = versions.get(&reference.subject).copied().unwrap_or(reference.version);
            }
            let (subject, schema) = (name.clone(), Some(schema));
            let found = if self.auto_register {
                self.registry.register_schema(pb::RegisterSchemaRequest { subject, schema }).await?
            } else {
                self.registry
                    .lookup_schema(pb::LookupSchemaRequest { subject, schema, include_deleted: false })
                    .await?
            };
            versions.insert(name, found.version);
            registered = found.schema.unwrap_or_default();
        }
        let codec: Option<Arc<dyn Codec<T>>> = self.codec.for_registered(&registered)?.map(Arc::from);
        Ok((registered.id, codec.unwrap_or_else(|| Arc::clone(&self.codec))))
    }

    /// Decodes the value of a record.
    ///
    /// # Errors
    /// `SchemaViolation` if the value is null, has no schema id or cannot be read as a `T`, or `UnknownSchema`
    /// if its schema does not exist or the caller may not read it.
    pub async fn decode(&self, record: &ConsumedRecord) -> Result<T, ClientError> {
        self.decode_part(record, record.value.as_deref(), "__value_schema_id").await
    }

    /// Decodes the key of a record.
    ///
    /// # Errors
    /// Same as [`decode`](Self::decode).
    pub async fn decode_key(&self, record: &ConsumedRecord) -> Result<T, ClientError> {
        self.decode_part(record, record.key.as_deref(), "__key_schema_id").await
    }

    async fn decode_part(
        &self,
        record: &ConsumedRecord,
        data: Option<&[u8]>,
        header: &str,
    ) -> Result<T, ClientError> {
        let violation = |problem| {
            let ConsumedRecord { topic, partition, offset, .. } = record;
            failure(
                ErrorCode::SchemaViolation,
                format_args!("cannot decode {topic}/{partition}@{offset}: {problem}"),
            )
        };
        let data = data.ok_or_else(|| violation("the key or value is null"))?;
        if self.schema.is_none() {
            return self.decoder(WriterId::None).await?(data);
        }
        let header = record.headers.iter().rfind(|(name, _)| name == header).map(|(_, value)| value);
        let header = header.filter(|value| !is_null(value)).map(Bytes::as_ref);
        let (id, rest) = split_id(header.unwrap_or(data)).ok_or_else(|| violation("it has no schema id"))?;
        let decoder = self.decoder(id).await?;
        // The rest of a header holds Protobuf's message indexes, which otherwise precede the payload.
        if header.is_some() { decoder(&[rest, data].concat()) } else { decoder(rest) }
    }

    async fn decoder(&self, id: WriterId) -> Result<Arc<Decoder<T>>, ClientError> {
        if let Some(decoder) = self.decoders.lock().get(&id) {
            return Ok(Arc::clone(decoder));
        }
        let writer = Box::pin(self.fetch_writer(id)).await?;
        let decoder = Arc::new(self.codec.decoder(writer.as_ref())?);
        let mut decoders = self.decoders.lock();
        if decoders.len() >= MAX_DECODERS {
            // The lowest id is the oldest schema.
            decoders.pop_first();
        }
        decoders.insert(id, Arc::clone(&decoder));
        Ok(decoder)
    }

    async fn fetch_writer(&self, id: WriterId) -> Result<Option<ResolvedSchema>, ClientError> {
        let request = match id {
            WriterId::None => return Ok(None),
            WriterId::Id(id) => pb::GetSchemaRequest { id, guid: String::new() },
            WriterId::Guid(guid) => pb::GetSchemaRequest { id: 0, guid: guid.to_string() },
        };
        let writer = self.registry.get_schema(request).await?;
        if let Some(own) = self.schema.as_ref().filter(|own| own.schema.schema_type != writer.schema_type) {
            let (found, expected) = (&writer.schema_type, &own.schema.schema_type);
            let message = format!("the record's schema {} has the type {found}, not {expected}", writer.id);
            return Err(failure(ErrorCode::SchemaViolation, message));
        }
        ResolvedSchema::fetch(&self.registry, writer).await.map(Some)
    }
}

/// Splits off byte 0 and a big-endian id, or byte 1 and a GUID.
fn split_id(bytes: &[u8]) -> Option<(WriterId, &[u8])> {
    match bytes.split_first()? {
        (0, rest) => rest.split_first_chunk().map(|(id, rest)| (WriterId::Id(u32::from_be_bytes(*id)), rest)),
        (1, rest) => rest.split_first_chunk().map(|(id, rest)| (WriterId::Guid(Uuid::from_bytes(*id)), rest)),
        _ => None,
    }
}

impl<T> Clone for TypedCodec<T> {
    fn clone(&self) -> Self {
        Self {
            registry: self.registry.clone(),
            codec: Arc::clone(&self.codec),
            schema: self.schema.clone(),
            subject: self.subject.clone(),
            auto_register: self.auto_register,
            id: Arc::clone(&self.id),
            decoders: Arc::clone(&self.decoders),
        }
    }
}

impl<T> fmt::Debug for TypedCodec<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TypedCodec")
            .field("subject", &self.subject)
            .field("id", &self.id.get().map(|(id, _)| id))
            .finish_non_exhaustive()
    }
}
