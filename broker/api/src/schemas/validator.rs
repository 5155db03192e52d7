//! Validates records against the subjects of their topic.
//!
//! Validation never yields, so that the batches of one connection stay in order. It therefore uses the local
//! image, and an unknown id is confirmed with a quorum only after the batch was rejected.

use std::sync::Arc;
use std::time::Duration;

use engine::metadata::image::{MetadataImage, Topic};
use engine::metadata::topic::schema_validation::{RecordPart, SchemaValidation};
use engine::schema::SchemaRegistry;
use schema_formats::{Frame, KEY_SCHEMA_HEADER, PayloadError, Schema, SchemaId, VALUE_SCHEMA_HEADER};
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::record::is_null;

use crate::schemas::lookup::describe_id;
use crate::schemas::parser::ParsedSchemaCache;
use crate::schemas::{RETRY_AFTER_MS, SchemaLayer};

/// The hint of a violation that a stale image could have caused.
const UNKNOWN_ID_HINT: &str =
    "register the schema under the topic's subject, and use this cluster's registry";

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
    /// The ids that earlier records had. With [`SchemaValidation::Full`], each comes with its schema.
    accepted: Vec<(SchemaId, Option<Arc<Schema>>)>,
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
            (mode != SchemaValidation::None).then(|| PartValidator { part, mode, accepted: Vec::new() })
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
        if refreshed.is_ok() && !subjects.any(has_changed) {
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
    error.code == ErrorCode::SchemaViolation && error.hint == UNKNOWN_ID_HINT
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
    /// True if validation decodes the payloads, which should not be done on an async worker.
    pub(crate) fn is_cpu_bound(&self) -> bool {
        self.parts.iter().any(|part| part.mode == SchemaValidation::Full)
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
        for PartValidator { part, mode, accepted } in &mut self.parts {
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
            let position = match accepted.iter().position(|(id, _)| *id == frame.id) {
                Some(position) => position,
                None => {
                    let subject = subject_name(topic, *part);
                    let id = live_id(self.registry, &subject, frame.id).ok_or_else(|| {
                        let id = describe_id(frame.id);
                        violation(format!(
                            "has {id}, which is not a version of subject {subject:?} or has been deleted"
                        ))
                        .hint(UNKNOWN_ID_HINT)
                    })?;
                    let parse = || self.cache.get_or_parse(self.registry, id);
                    accepted.push((frame.id, (*mode == SchemaValidation::Full).then(parse).transpose()?));
                    accepted.len() - 1
                }
            };
            if let Some((_, Some(schema))) = accepted.get(position) {
                schema.validate(&frame).map_err(|error: PayloadError| {
                    violation(format!("does not conform to {}: {error}", describe_id(frame.id)))
                })?;
            }
        }
        Ok(())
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
