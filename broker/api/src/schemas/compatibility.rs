//! Checks a schema against the versions of a subject.

use std::time::Duration;

use engine::schema::{CompatibilityPolicy, SchemaRegistry, VersionSelector};
use schema_formats::{Policy, Schema};
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use crate::schemas::parser::ParsedSchemaCache;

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
    };
    let Ok(existing) = registry.existing_subject(subject, false) else { return Ok(Vec::new()) };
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
