//! Parses schemas with their references. Stored schemas are parsed on first use and cached, so their number does
//! not affect startup.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, LazyLock, Mutex};

use disk::locked;
use engine::runtime::memory_limit;
use engine::schema::{
    SchemaErrorKind as Kind, SchemaFormat, SchemaReference, SchemaRegistry, StoredSchema, VersionSelector,
};
use schema_formats::{
    Dependency, Format, MAX_DEPENDENCIES, MAX_REFERENCE_NAME_BYTES, MAX_SCHEMA_BYTES, MAX_TOTAL_BYTES,
    Reference, Schema, SchemaError,
};
use uuid::Uuid;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use crate::schemas::stored_schemas::{decompress, stored};
use crate::schemas::types::{SchemaDefinition, validate_subject};

/// A parsed schema is about this many times as large as its text.
const PARSED_SIZE_FACTOR: usize = 10;
/// Capacity of the cache, measured in schema text.
static CACHE_TEXT_BYTES: LazyLock<usize> =
    LazyLock::new(|| memory_limit().fraction(16, 80 << 20) / PARSED_SIZE_FACTOR);
/// Minimum weight of a cache entry, which bounds the number of entries.
const CACHE_ENTRY_BYTES_MIN: usize = 2 << 10;
const ZSTD_LEVEL: i32 = 3;

/// The most recently used parsed schemas.
#[derive(Default)]
pub(super) struct ParsedSchemaCache(Mutex<CacheState>);

#[derive(Default)]
struct CacheState {
    entries: BTreeMap<u32, CacheEntry>,
    weight: usize,
    clock: u64,
}

struct CacheEntry {
    /// Identifies the schema, because an import can assign a permanently deleted id again.
    source: Arc<StoredSchema>,
    parsed: Arc<Schema>,
    weight: usize,
    last_used: u64,
}

impl ParsedSchemaCache {
    pub(super) fn memory_bytes(&self) -> usize {
        locked(&self.0).weight * PARSED_SIZE_FACTOR
    }

    pub(super) fn get(&self, id: u32, source: &Arc<StoredSchema>) -> Option<Arc<Schema>> {
        let CacheState { entries, clock, .. } = &mut *locked(&self.0);
        let entry = entries.get_mut(&id).filter(|entry| Arc::ptr_eq(&entry.source, source))?;
        *clock += 1;
        entry.last_used = *clock;
        Some(entry.parsed.clone())
    }

    /// Returns the parsed schema with this id. A cache miss is CPU-bound.
    pub(super) fn get_or_parse(&self, registry: &SchemaRegistry, id: u32) -> Result<Arc<Schema>, ApiError> {
        let source = stored(registry, id)?;
        if let Some(parsed) = self.get(id, source) {
            return Ok(parsed);
        }
        let (text, dependencies) =
            (decompress(source)?, dependencies(registry, source.format, &source.references)?);
        let parsed = Arc::new(Schema::parse_stored(to_format(source.format), &text, &dependencies));
        let text_bytes = text.len() + dependencies.iter().map(|used| used.text.len()).sum::<usize>();
        let entry_weight = text_bytes.max(CACHE_ENTRY_BYTES_MIN);
        let CacheState { entries, weight, clock } = &mut *locked(&self.0);
        *weight -= entries.remove(&id).map_or(0, |replaced| replaced.weight);
        while *weight + entry_weight > *CACHE_TEXT_BYTES
            && let Some((&oldest, _)) = entries.iter().min_by_key(|(_, entry)| entry.last_used)
        {
            *weight -= entries.remove(&oldest).map_or(0, |evicted| evicted.weight);
        }
        (*weight, *clock) = (*weight + entry_weight, *clock + 1);
        let (source, last_used) = (source.clone(), *clock);
        entries.insert(id, CacheEntry { source, parsed: parsed.clone(), weight: entry_weight, last_used });
        Ok(parsed)
    }
}

/// Parses a client's schema, and converts it to the form in which it would be stored. A reference to a
/// soft-deleted version is resolved only with `include_deleted`. The caller decides whether a
/// [defect](Schema::defect) is acceptable.
pub(super) fn parse_definition(
    registry: &SchemaRegistry,
    definition: &SchemaDefinition,
    include_deleted: bool,
) -> Result<(Schema, StoredSchema), ApiError> {
    let SchemaDefinition { format, text, references, .. } = definition;
    if references.len() > MAX_DEPENDENCIES {
        return Err(too_many_references());
    }
    let resolve = |reference| resolve_reference(registry, reference, include_deleted);
    let references: Vec<SchemaReference> = references.iter().map(resolve).collect::<Result<_, _>>()?;
    let dependencies = dependencies(registry, *format, &references)?;
    if text.trim().is_empty() {
        return Err(Kind::InvalidSchema.error("the schema is empty").into());
    }
    let parsed = Schema::parse_stored(to_format(*format), text, &dependencies);
    if parsed.text().len() > MAX_SCHEMA_BYTES {
        let message = format!("the schema has more than {MAX_SCHEMA_BYTES} bytes as text");
        return Err(Kind::TooLarge.error(message).into());
    }
    let borrowed: Vec<Reference<'_>> = references
        .iter()
        .map(|used| Reference {
            name: &used.name,
            subject: &used.subject,
            version: used.version.cast_signed(),
        })
        .collect();
    let (guid, fingerprint) = (Uuid::from_bytes(parsed.guid(&borrowed)), parsed.fingerprint(&borrowed));
    let compressed_text = zstd::bulk::compress(parsed.text().as_bytes(), ZSTD_LEVEL).map_err(|error| {
        ApiError::new(ErrorCode::Internal, format!("failed to compress a schema: {error}"))
    })?;
    Ok((parsed, StoredSchema { format: *format, compressed_text, references, guid, fingerprint }))
}

/// Fails if a schema violates a rule for new schemas.
pub(super) fn reject_defect(schema: &Schema) -> Result<(), ApiError> {
    match schema.defect() {
        Some(SchemaError::TooLarge(message)) => Err(Kind::TooLarge.error(message).into()),
        Some(SchemaError::Invalid(message)) => Err(Kind::InvalidSchema.error(message).into()),
        None => Ok(()),
    }
}

/// Checks that a reference exists, and replaces "latest" with a version number.
fn resolve_reference(
    registry: &SchemaRegistry,
    reference: &SchemaReference,
    include_deleted: bool,
) -> Result<SchemaReference, ApiError> {
    let SchemaReference { name, subject, version } = reference;
    if !(1..=MAX_REFERENCE_NAME_BYTES).contains(&name.len()) || validate_subject(subject).is_err() {
        let message =
            format!("a reference needs a subject and a name of 1 to {MAX_REFERENCE_NAME_BYTES} bytes");
        return Err(Kind::InvalidSchema.error(message).into());
    }
    let found = match *version {
        0 => registry.version(subject, VersionSelector::Latest, false),
        number => registry.version(subject, VersionSelector::Number(number), include_deleted),
    };
    let (version, _) = found
        .map_err(|error| Kind::InvalidSchema.error(format!("unresolved reference {name:?}: {error}")))?;
    Ok(SchemaReference { version, ..reference.clone() })
}

/// The texts of the direct references, followed by those of the transitive ones.
fn dependencies(
    registry: &SchemaRegistry,
    format: SchemaFormat,
    references: &[SchemaReference],
) -> Result<Vec<Dependency>, ApiError> {
    let (mut pending, mut names) = (references.iter().collect::<VecDeque<_>>(), BTreeSet::new());
    let (mut found, mut bytes) = (Vec::new(), 0);
    while let Some(SchemaReference { name, subject, version }) = pending.pop_front() {
        if !names.insert(name) {
            continue;
        }
        let (_, version) = registry.version(subject, VersionSelector::Number(*version), true)?;
        let schema = stored(registry, version.id)?;
        if schema.format != format {
            let (actual, expected) = (schema.format.name(), format.name());
            let message =
                format!("reference {name:?} is of type {actual}, but the schema is of type {expected}");
            return Err(Kind::InvalidSchema.error(message).into());
        }
        let text = decompress(schema)?;
        bytes += text.len();
        if found.len() == MAX_DEPENDENCIES || bytes > MAX_TOTAL_BYTES {
            return Err(too_many_references());
        }
        found.push(Dependency { name: name.clone(), text });
        pending.extend(&schema.references);
    }
    Ok(found)
}

fn too_many_references() -> ApiError {
    let max_mib = MAX_TOTAL_BYTES >> 20;
    let message =
        format!("a schema can use at most {MAX_DEPENDENCIES} other schemas, of {max_mib} MiB in total");
    Kind::TooLarge.error(message).into()
}

fn to_format(format: SchemaFormat) -> Format {
    match format {
        SchemaFormat::Avro => Format::Avro,
        SchemaFormat::Protobuf => Format::Protobuf,
        SchemaFormat::Json => Format::Json,
    }
}

#[cfg(test)]
mod tests {
    use engine::schema::{RegisterVersion, SchemaCommand, VersionOrigin};

    use super::*;

    #[test]
    fn cache_evicts_the_least_recently_used_schema() {
        let (mut registry, cache) = (SchemaRegistry::default(), ParsedSchemaCache::default());
        // Eight of these schemas fill the cache.
        for number in 1..=9 {
            let text = format!(r#"{{"type":"fixed","name":"F","size":{number}}}"#);
            let text = text.clone() + &" ".repeat(MAX_SCHEMA_BYTES - text.len());
            let definition = SchemaDefinition { text, ..SchemaDefinition::default() };
            let schema = Arc::new(parse_definition(&registry, &definition, false).unwrap().1);
            let origin = VersionOrigin::Client { id: None, version: None };
            let register = RegisterVersion { subject: "s".to_owned(), schema, checked_at: 0, origin };
            registry.apply(0, &SchemaCommand::Register(register)).unwrap();
        }
        for id in (1..=8).chain([1, 9]) {
            cache.get_or_parse(&registry, id).unwrap();
        }
        let is_cached = |id: &u32| cache.get(*id, registry.schema(*id).unwrap()).is_some();
        assert_eq!((1..=9).filter(is_cached).collect::<Vec<_>>(), [1, 3, 4, 5, 6, 7, 8, 9]);
        assert!(
            cache.get(1, registry.schema(2).unwrap()).is_none(),
            "a reassigned id must not hit the cache"
        );
    }
}
