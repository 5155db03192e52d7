//! Validates records against the subjects of their topic.
//!
//! Validation never yields, so that the batches of one connection stay in order. It therefore uses the local
//! image, and an unknown id is confirmed with a quorum only after the batch was rejected.

use std::sync::Arc;
use std::time::Duration;

use engine::metadata::image::{MetadataImage, Topic};
use engine::metadata::topic::schema_validation::{RecordPart, SchemaValidation, SubjectNameStrategy};
use engine::schema::SchemaRegistry;
use schema_formats::{Frame, KEY_SCHEMA_HEADER, PayloadError, Schema, SchemaId, VALUE_SCHEMA_HEADER};
use tokio::time::Instant;
use uuid::Uuid;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::record::is_null;

use crate::schemas::lookup::describe_id;
use crate::schemas::parser::ParsedSchemaCache;
use crate::schemas::{RETRY_AFTER_MS, SchemaLayer};

/// The hint of a violation that a stale image could have caused.
const UNKNOWN_ID_HINT: &str =
    "register the schema under the topic's subject, and use this cluster's registry";
/// The same for a topic whose subjects are named after record types.
const UNKNOWN_RECORD_TYPE_HINT: &str =
    "use the topic's subject name strategy in the serializer, and use this cluster's registry";

/// Maximum time for the `full` validation of all records of one request.
const VALIDATION_TIMEOUT: Duration = Duration::from_secs(10);

/// The deadline for validating a request that starts now.
pub(crate) fn validation_deadline() -> Instant {
    Instant::now() + VALIDATION_TIMEOUT
}

/// Validates the records of one produce item, in order.
pub(crate) struct RecordValidator<'a> {
    topic: &'a str,
    registry: &'a SchemaRegistry,
    cache: &'a ParsedSchemaCache,
    parts: Vec<PartValidator>,
    /// The position of the next record in the item.
    next_index: usize,
    /// The request's [`validation_deadline`].
    deadline: Instant,
}

/// Validates the keys or the values.
struct PartValidator {
    part: RecordPart,
    mode: SchemaValidation,
    strategy: SubjectNameStrategy,
    accepted: Vec<AcceptedSchema>,
}

/// A schema that an earlier record had.
struct AcceptedSchema {
    id: SchemaId,
    /// Present if [`PartValidator::needs_schema`].
    schema: Option<Arc<Schema>>,
    /// Present if it determines the subject. One Protobuf schema has several record types.
    record_name: Option<String>,
}

impl SchemaLayer {
    /// Returns the validator for a topic, or `None` if the topic accepts all records. A restore is not
    /// validated, because the records were valid when they were first written.
    pub(crate) fn validator<'a>(
        &'a self,
        image: &'a MetadataImage,
        topic: &'a Topic,
        deadline: Instant,
    ) -> Option<RecordValidator<'a>> {
        let parts = RecordPart::ALL.into_iter().filter_map(|part| {
            let mode = SchemaValidation::from_overrides(&topic.overridden, part);
            (mode != SchemaValidation::None).then(|| {
                let strategy = SubjectNameStrategy::from_overrides(&topic.overridden, part);
                PartValidator { part, mode, strategy, accepted: Vec::new() }
            })
        });
        let (parts, registry, cache): (Vec<_>, _, _) = (parts.collect(), &image.schemas, &*self.cache);
        let is_validated = !parts.is_empty() && !topic.is_restoring();
        is_validated.then(|| RecordValidator {
            topic: &topic.name,
            registry,
            cache,
            parts,
            next_index: 0,
            deadline,
        })
    }

    /// Replaces the violations for an unknown id with a retriable error, unless a quorum confirms that the
    /// subjects of `topics` have not changed since the image with the version `checked_at`.
    pub(crate) async fn confirm_violations(
        &self,
        (checked_at, topics): (u64, &[String]),
        errors: Vec<&mut ApiError>,
        deadline: Instant,
    ) {
        let errors: Vec<_> = errors.into_iter().filter(|error| is_unknown_id(error)).collect();
        if errors.is_empty() {
            return;
        }
        let (refreshed, image) = (self.refresh(deadline).await, self.image());
        let mut subjects =
            topics.iter().flat_map(|topic| RecordPart::ALL.map(|part| subject_name(topic, part)));
        let has_changed =
            |name: String| image.schemas.subject(&name).is_some_and(|s| s.changed_at > checked_at);
        let may_have_new_record_type = errors.iter().any(|error| error.hint == UNKNOWN_RECORD_TYPE_HINT)
            && image.schemas.subjects("", "").any(|(_, subject)| subject.changed_at > checked_at);
        if refreshed.is_ok() && !subjects.any(has_changed) && !may_have_new_record_type {
            return;
        }
        for error in errors {
            *error = ApiError::new(ErrorCode::NotReady, "this broker cannot verify a schema id yet")
                .reason(error.message.clone())
                .retry_after_ms(RETRY_AFTER_MS);
        }
    }
}

/// True for a violation that [`SchemaLayer::confirm_violations`] must confirm.
pub(crate) fn is_unknown_id(error: &ApiError) -> bool {
    error.code == ErrorCode::SchemaViolation
        && [UNKNOWN_ID_HINT, UNKNOWN_RECORD_TYPE_HINT].contains(&error.hint.as_str())
}

/// Makes a violation name its record by the position in the client's request. For a frontend that split the
/// request into items, `positions` has that position for each record of the rejected item.
pub fn renumber_violation(error: &mut ApiError, positions: &[usize]) {
    if error.code == ErrorCode::SchemaViolation
        && let Some((part, rest)) = error.message.split_once(" of record ")
        && let Some((index, problem)) = rest.split_once(' ')
        && let Some(position) = index.parse().ok().and_then(|index: usize| positions.get(index))
    {
        error.message = format!("{part} of record {position} {problem}");
    }
}

impl RecordValidator<'_> {
    /// True if validation parses schemas or payloads, which should not be done on an async worker.
    pub(crate) fn is_cpu_bound(&self) -> bool {
        self.parts.iter().any(PartValidator::needs_schema)
    }

    /// Validates the next record. `header` returns the value of the record's last header with a name. A null
    /// header counts as absent, as it does for deserializers.
    pub(crate) fn check<'r>(
        &mut self,
        (key, value): (Option<&'r [u8]>, Option<&'r [u8]>),
        header: impl Fn(&str) -> Option<&'r [u8]>,
    ) -> Result<(), ApiError> {
        let (topic, index) = (self.topic, self.next_index);
        self.next_index += 1;
        if self.is_cpu_bound() && Instant::now() >= self.deadline {
            let seconds = VALIDATION_TIMEOUT.as_secs();
            let message =
                format!("validating the request's records for topic {topic:?} took more than {seconds} s");
            return Err(
                ApiError::new(ErrorCode::RecordTooLarge, message).hint("send fewer records at a time")
            );
        }
        for validator in &mut self.parts {
            let part = validator.part;
            let (data, header_name) = match part {
                RecordPart::Key => (key, KEY_SCHEMA_HEADER),
                RecordPart::Value => (value, VALUE_SCHEMA_HEADER),
            };
            let Some(data) = data else { continue };
            let violation = |problem: String| {
                let message = format!("the {} of record {index} for topic {topic:?} {problem}", part.name());
                ApiError::new(ErrorCode::SchemaViolation, message)
            };
            let frame = Frame::parse(data, header(header_name).filter(|value| !is_null(value)))
                .map_err(|error| violation(format!("has no valid schema id: {error}")))?;
            let position = match validator.accepted.iter().position(|accepted| accepted.matches(&frame)) {
                Some(position) => position,
                None => {
                    let found = validator
                        .find_schema((self.registry, self.cache), topic, &frame)?
                        .ok_or_else(|| {
                            let (id, (subject, hint)) =
                                (describe_id(frame.id), validator.describe_subject(topic));
                            violation(format!(
                                "has {id}, which is not a version of subject {subject:?} or has been deleted"
                            ))
                            .hint(hint)
                        })?;
                    validator.accepted.push(found);
                    validator.accepted.len() - 1
                }
            };
            if validator.mode == SchemaValidation::Full
                && let Some(schema) = &validator.accepted[position].schema
            {
                schema.validate(&frame).map_err(|error: PayloadError| {
                    violation(format!("does not conform to {}: {error}", describe_id(frame.id)))
                })?;
            }
        }
        Ok(())
    }
}

impl PartValidator {
    fn needs_schema(&self) -> bool {
        self.mode == SchemaValidation::Full || self.strategy != SubjectNameStrategy::Topic
    }

    fn subject(&self, topic: &str, record_name: &str) -> String {
        match self.strategy {
            SubjectNameStrategy::Topic => subject_name(topic, self.part),
            SubjectNameStrategy::Record => record_name.to_owned(),
            SubjectNameStrategy::TopicRecord => format!("{topic}-{record_name}"),
        }
    }

    /// The subject and the hint for a violation. The record name is left out, because the producer may lack the
    /// permission to read the schema.
    fn describe_subject(&self, topic: &str) -> (String, &'static str) {
        let by_topic = self.strategy == SubjectNameStrategy::Topic;
        (
            self.subject(topic, "<record name>"),
            if by_topic { UNKNOWN_ID_HINT } else { UNKNOWN_RECORD_TYPE_HINT },
        )
    }

    /// Returns the schema of a key or value if it is a live version of the subject that the strategy selects.
    fn find_schema(
        &self,
        (registry, cache): (&SchemaRegistry, &ParsedSchemaCache),
        topic: &str,
        frame: &Frame<'_>,
    ) -> Result<Option<AcceptedSchema>, ApiError> {
        let mut record_name = None;
        if self.strategy != SubjectNameStrategy::Topic {
            let id = match frame.id {
                SchemaId::Id(id) => registry.schema(id).map(|_| id),
                SchemaId::Guid(guid) => registry.ids_with_guid(Uuid::from_bytes(guid)).next(),
            };
            let schema = id.map(|id| cache.get_or_parse(registry, id)).transpose()?;
            let Some(name) = schema.and_then(|schema| schema.record_name(frame)) else { return Ok(None) };
            record_name = Some(name);
        }
        let subject = self.subject(topic, record_name.as_deref().unwrap_or_default());
        let Some(id) = live_id(registry, &subject, frame.id) else { return Ok(None) };
        let schema = self.needs_schema().then(|| cache.get_or_parse(registry, id)).transpose()?;
        Ok(Some(AcceptedSchema { id: frame.id, schema, record_name }))
    }
}

impl AcceptedSchema {
    fn matches(&self, frame: &Frame<'_>) -> bool {
        let record_name = || self.schema.as_ref()?.record_name(frame);
        self.id == frame.id && (self.record_name.is_none() || self.record_name == record_name())
    }
}

fn subject_name(topic: &str, part: RecordPart) -> String {
    format!("{topic}-{}", part.name())
}

/// Resolves an id or GUID to the schema id of a live version of `subject`.
fn live_id(registry: &SchemaRegistry, subject: &str, id: SchemaId) -> Option<u32> {
    let mut live = registry.subject(subject)?.list(false).map(|(_, version)| version.id);
    live.rfind(|live| match id {
        SchemaId::Id(id) => *live == id,
        SchemaId::Guid(guid) => registry.schema(*live).is_some_and(|schema| *schema.guid.as_bytes() == guid),
    })
}
