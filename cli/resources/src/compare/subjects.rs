//! Compares subjects. New schemas are checked here, because the registry cannot check a schema against references,
//! earlier versions or a compatibility level that it does not have yet.

use std::collections::{BTreeSet, VecDeque};

use schema_formats::{Dependency, Format, Policy, Schema};
use serde_json::json;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::pb;

use super::comparison::Comparison;
use crate::file_fields;
use crate::model::{ResourceId, ResourceKind, SchemaSpec, SubjectSpec};
use crate::plan::{Operation, Phase, ResourceChange};

const NO_CHECK: &str = "NONE";

pub(super) fn compare(comparison: &mut Comparison<'_>) {
    let (declared, state) = (comparison.declared, comparison.state);
    let mut ordered = declared.schemas_in_order();
    let acyclic: BTreeSet<_> = ordered.iter().map(|(position, _)| position.clone()).collect();
    let mut final_configs = Vec::new();
    for (name, subject) in &declared.subjects {
        let id = ResourceKind::Subject.id(name);
        if (0..subject.versions.len()).any(|index| !acyclic.contains(&(name.clone(), index))) {
            comparison.reject(&id, "its references form a cycle", "give the references a version");
        } else if compare_subject(comparison, &id, subject) {
            final_configs.push((id, subject.config()));
        }
    }
    ordered.retain(|(position, _)| !state.registered.contains_key(position));
    for ((name, index), spec) in ordered {
        let operation = Operation::RegisterSchema { index, schema: spec.schema.clone() };
        comparison.schedule(Phase::Subjects, &ResourceKind::Subject.id(name), operation);
    }
    for (id, config) in final_configs {
        comparison.schedule(Phase::Subjects, &id, Operation::ConfigureSubject(config));
    }
}

/// Returns true if the compatibility check is disabled while the subject's schemas are registered.
fn compare_subject(comparison: &mut Comparison<'_>, id: &ResourceId, subject: &SubjectSpec) -> bool {
    let state = comparison.state;
    let existing = state.resources.subjects.get(&id.name).map_or(&[][..], |subject| &subject.versions[..]);
    let current = state.subject_configs.get(&id.name).cloned().unwrap_or_default();
    let number = |index: usize| state.registered.get(&(id.name.clone(), index)).copied();
    let versions = subject.versions.iter().enumerate();
    let missing: Vec<&SchemaSpec> =
        versions.filter(|(index, _)| number(*index).is_none()).map(|(_, spec)| spec).collect();
    let mut config = subject.config();
    let before = (!existing.is_empty()).then(|| file_fields::subject(&current));
    let mut change = ResourceChange::from_fields(id, before, file_fields::subject(&config));
    let last_number = number(subject.versions.len().saturating_sub(1));
    let mut skips_check = false;
    if !missing.is_empty() {
        let counts = (json!(existing.len()), json!(existing.len() + missing.len()));
        change.fields.insert("versions".to_owned(), counts);
        if last_number.is_some() {
            let message = "an earlier schema is not registered, and would become the latest version";
            comparison.reject(id, message, "remove that schema, or list it last");
        }
        // An exported history can predate the subject's level. `NO_CHECK` also marks an interrupted run.
        let is_history = missing.iter().all(|spec| spec.version.is_some())
            && (existing.is_empty() || current.compatibility == NO_CHECK);
        match check_schemas(comparison, &config, existing, &missing) {
            Err(error) if error.code == ErrorCode::IncompatibleSchema && is_history => skips_check = true,
            Err(error) => comparison.problems.add(id, error),
            Ok(()) => {}
        }
    } else if last_number != existing.last().and_then(|latest| latest.version) {
        comparison.warn(id, "the registry has a later version than the declared schema");
    }
    let global_mode = state.registry_config.mode.as_str();
    let mode =
        if global_mode == "READONLY_OVERRIDE" { global_mode } else { inherit(&current.mode, global_mode) };
    if !change.is_empty() && !matches!(mode, "" | "READWRITE") {
        comparison.reject(id, format!("it is in mode {mode}"), "set the mode READWRITE with `schema config`");
    }
    if skips_check {
        comparison.warn(id, "its numbered versions are incompatible, and are registered without a check");
        NO_CHECK.clone_into(&mut config.compatibility);
    }
    if file_fields::subject(&config) != file_fields::subject(&current) {
        comparison.schedule(Phase::Subjects, id, Operation::ConfigureSubject(config));
    }
    comparison.record(change, None);
    skips_check
}

fn inherit<'a>(own: &'a str, inherited: &'a str) -> &'a str {
    if own.is_empty() { inherited } else { own }
}

/// Checks the schemas as the registry will when they are registered in order. Invalid schemas are reported first.
fn check_schemas(
    comparison: &Comparison<'_>,
    config: &pb::SchemaConfig,
    existing: &[SchemaSpec],
    missing: &[&SchemaSpec],
) -> Result<(), ApiError> {
    let global = &comparison.state.registry_config;
    let level = inherit(&config.compatibility, inherit(&global.compatibility, "BACKWARD"));
    let policy = match inherit(&config.compatibility_policy, &global.compatibility_policy) {
        "LENIENT" => Policy::Lenient,
        "CONFLUENT" => Policy::Confluent,
        "CONFLUENT_LENIENT" => Policy::ConfluentLenient,
        _ => Policy::Strict,
    };
    let depth = if level.ends_with("_TRANSITIVE") { usize::MAX } else { 1 };
    let compared = existing.iter().skip(existing.len().saturating_sub(depth));
    let mut earlier =
        compared.map(|spec| parse(comparison, &spec.schema, false)).collect::<Result<Vec<_>, _>>()?;
    let mut reasons = Vec::new();
    for spec in missing {
        let new = parse(comparison, &spec.schema, true)?;
        // An imported subject can pass a defect on to its later versions.
        let inherits_defect = !new.is_opaque() && earlier.last().is_some_and(|old| old.defect().is_some());
        if let Some(defect) = new.defect().filter(|_| !inherits_defect) {
            return Err(ApiError::new(ErrorCode::InvalidSchema, defect.to_string()));
        }
        for old in earlier.iter().rev().take(depth).filter(|_| level != NO_CHECK) {
            if !level.starts_with("FORWARD") {
                reasons.extend(new.incompatibilities(old, policy));
            }
            if !level.starts_with("BACKWARD") {
                reasons.extend(old.incompatibilities(&new, policy));
            }
        }
        earlier.push(new);
    }
    if reasons.is_empty() {
        return Ok(());
    }
    reasons.dedup();
    let message = format!("the schema is incompatible with an earlier version ({level})");
    Err(ApiError::new(ErrorCode::IncompatibleSchema, message).reason(reasons.join("; ")))
}

/// Parses a schema with its transitive references. Only a declared schema can reference declared schemas.
fn parse(comparison: &Comparison<'_>, schema: &pb::Schema, is_declared: bool) -> Result<Schema, ApiError> {
    let format = Format::from_name(&schema.schema_type).unwrap_or(Format::Avro);
    let mut pending: VecDeque<_> =
        schema.references.iter().map(|reference| (reference, is_declared)).collect();
    let (mut dependencies, mut names) = (Vec::new(), BTreeSet::new());
    while let Some((reference, is_declared)) = pending.pop_front() {
        let pb::SchemaReference { name, subject, .. } = reference;
        if !names.insert(name) {
            continue;
        }
        let declared = comparison.declared.referenced(reference).filter(|_| is_declared);
        let is_declared = declared.is_some();
        let found = declared.or_else(|| comparison.state.resources.referenced(reference));
        let Some((_, used)) = found.filter(|(_, used)| used.schema.schema_type == schema.schema_type) else {
            let message =
                format!("unresolved reference {name:?}: subject {subject:?} has no such {format} schema");
            let hint = "declare the referenced schema with that version, or omit the version";
            return Err(ApiError::new(ErrorCode::InvalidSchema, message).hint(hint));
        };
        dependencies.push(Dependency { name: name.clone(), text: used.schema.text.clone() });
        pending.extend(used.schema.references.iter().map(|reference| (reference, is_declared)));
    }
    Ok(Schema::parse_stored(format, &schema.text, &dependencies))
}
