//! Checks a schema against the versions of a subject.

use std::time::Duration;

use engine::schema::{
    CompatibilityPolicy, SchemaErrorKind as Kind, SchemaFormat, SchemaRegistry, StoredSchema, SubjectVersion,
    VersionSelector,
};
use schema_formats::{Policy, Schema};
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use crate::schemas::parser::{ParsedSchemaCache, reject_defect};

/// Maximum time of one check. The check occupies a parser thread even after its request was cancelled.
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns why `new` violates the subject's compatibility level. It is compared with `version` or, if that is
/// `None`, with the versions that the level covers. Only the newest incompatible version is reported.
pub(super) fn incompatibilities(
    (registry, cache): (&SchemaRegistry, &ParsedSchemaCache),
    subject: &str,
    version: Option<VersionSelector>,
    new: &Schema,
) -> Result<Vec<String>, ApiError> {
    let settings = registry.effective_settings(Some(subject));
    let level = settings.compatibility.unwrap_or_default();
    let policy = match settings.policy.unwrap_or_default() {
        CompatibilityPolicy::Strict => Policy::Strict,
        CompatibilityPolicy::Lenient => Policy::Lenient,
        CompatibilityPolicy::Confluent => Policy::Confluent,
        CompatibilityPolicy::ConfluentLenient => Policy::ConfluentLenient,
    };
    let existing = match (registry.existing_subject(subject, false), version) {
        (Ok(existing), _) => existing,
        (Err(_), Some(VersionSelector::Number(number))) => {
            let message = format!("version {number} not found, because subject {subject:?} has no versions");
            return Err(Kind::UnknownVersion.error(message).into());
        }
        (Err(_), _) => return Ok(Vec::new()),
    };
    let live = existing.list(false).rev();
    let compared = match version {
        Some(number @ VersionSelector::Number(_)) => vec![registry.version(subject, number, false)?],
        None if level.is_transitive() => live.collect(),
        None | Some(VersionSelector::Latest) => live.take(1).collect(),
    };
    let (mut reasons, deadline) = (Vec::new(), Instant::now() + CHECK_TIMEOUT);
    for (number, version) in compared.into_iter().filter(|_| level.is_backward() || level.is_forward()) {
        if Instant::now() >= deadline {
            let seconds = CHECK_TIMEOUT.as_secs();
            let message =
                format!("the compatibility check for subject {subject:?} took more than {seconds} s");
            return Err(ApiError::new(ErrorCode::InvalidSchema, message)
                .reason(format!("version {number} and older versions were not compared"))
                .hint("delete old schema versions, or use a compatibility level that is not transitive"));
        }
        let old = cache.get_or_parse(registry, version.id)?;
        if old.is_opaque()
            && old.fingerprint(&[]) == new.fingerprint(&[])
            && !has_references(registry, version)
        {
            continue;
        }
        if level.is_backward() {
            let found = new.incompatibilities(&old, policy).into_iter();
            reasons.extend(
                found.map(|reason| format!("new schema as reader, version {number} as writer: {reason}")),
            );
        }
        if level.is_forward() {
            let found = old.incompatibilities(new, policy).into_iter();
            reasons.extend(
                found.map(|reason| format!("version {number} as reader, new schema as writer: {reason}")),
            );
        }
        if !reasons.is_empty() {
            break;
        }
    }
    Ok(reasons)
}

/// Fails if `new` violates a rule for new schemas, unless it can have inherited the defect from the subject's
/// latest version or from a reference. Otherwise an imported subject with an invalid namespace could not evolve.
pub(super) fn check_validity(
    (registry, cache): (&SchemaRegistry, &ParsedSchemaCache),
    subject: &str,
    (new, stored): (&Schema, &StoredSchema),
) -> Result<(), ApiError> {
    let Err(error) = reject_defect(new) else { return Ok(()) };
    let without_positions =
        |schema: &Schema| schema.defect().map(|defect| defect.to_string().replace(char::is_numeric, ""));
    let latest = [false, true].map(|deleted| registry.version(subject, VersionSelector::Latest, deleted));
    let referenced = stored
        .references
        .iter()
        .map(|used| registry.version(&used.subject, VersionSelector::Number(used.version), true));
    let deadline = Instant::now() + CHECK_TIMEOUT;
    for (_, version) in
        latest.into_iter().chain(referenced).flatten().take_while(|_| Instant::now() < deadline)
    {
        let old = cache.get_or_parse(registry, version.id)?;
        // Any text is an opaque schema, so only the same error shows that it derives from the old one.
        let is_related = !new.is_opaque() || without_positions(&old) == without_positions(new);
        if old.format() == new.format() && old.defect().is_some() && is_related {
            return Ok(());
        }
    }
    Err(error)
}

/// Finds the newest Avro version that equals `new` once its references are inlined. Generated classes send that
/// form.
pub(super) fn find_by_resolved_form(
    (registry, cache): (&SchemaRegistry, &ParsedSchemaCache),
    subject: &str,
    (new, stored): (&Schema, &StoredSchema),
    include_deleted: bool,
) -> Result<Option<(u32, SubjectVersion)>, ApiError> {
    let is_inlined = stored.format == SchemaFormat::Avro && stored.references.is_empty();
    let Some(existing) = registry.subject(subject).filter(|_| is_inlined) else { return Ok(None) };
    let deadline = Instant::now() + CHECK_TIMEOUT;
    for found in existing.list(include_deleted).rev().filter(|found| has_references(registry, found.1)) {
        if Instant::now() >= deadline {
            let message = format!("timed out searching the versions of subject {subject:?}");
            return Err(ApiError::new(ErrorCode::Timeout, message).hint("delete old schema versions"));
        }
        if cache.get_or_parse(registry, found.1.id)?.resolves_to(new) {
            return Ok(Some(found));
        }
    }
    Ok(None)
}

fn has_references(registry: &SchemaRegistry, version: SubjectVersion) -> bool {
    registry.schema(version.id).is_some_and(|schema| !schema.references.is_empty())
}
