//! The output of the `schema` commands.

use serde_json::{Value, json};
use wire::pb;

use crate::command::format_helpers::non_empty;
use crate::output::kind;

kind! {
    pub(super) VERSIONS = "versions" [subject "SUBJECT", version "VERSION" Number, id "ID" Number, schema_type "TYPE", guid "GUID" + wide]
    version(found: &pb::SchemaVersion, schema: &pb::Schema)
    subject: "string or null", "subject name; null for a schema that was requested by ID" = non_empty(&found.subject);
    version: "number or null", "version number; null for a schema that was requested by ID" = (found.version > 0).then_some(found.version);
    deleted: "boolean", "true if the version is soft-deleted" = found.deleted;
    id: "number", "schema ID, as carried by records" = schema.id;
    guid: "string", "GUID, as carried by record headers" = schema.guid;
    schema_type: "string", "AVRO, PROTOBUF or JSON" = schema.schema_type;
    schema: "string", "text of the schema" = schema.text;
    references: "array of object", "the schemas that this one uses: name, subject and version"
        = schema.references.iter().map(reference).collect::<Vec<_>>();
}

kind! {
    pub(super) CHECKS = "checks" [subject "SUBJECT", compatible "COMPATIBLE"]
    check(subject: &str, reasons: &[String])
    subject: "string", "subject name" = subject;
    compatible: "boolean", "true if the subject's compatibility level allows the schema" = reasons.is_empty();
    reasons: "array of string", "why the schema is incompatible" = reasons;
}

kind! {
    pub(super) SUBJECTS = "subjects" [
        subject "SUBJECT", schema_type "TYPE", latest_version "VERSION" Number, latest_id "ID" Number,
        compatibility "COMPATIBILITY", deleted_versions "DELETED", mode "MODE" + wide, versions "VERSIONS" + wide
    ] subject(subject: &pb::Subject, config: &pb::SchemaConfig)
    subject: "string", "subject name" = subject.name;
    schema_type: "string or null", "AVRO, PROTOBUF or JSON" = non_empty(&subject.schema_type);
    latest_version: "number or null", "highest listed version" = subject.versions.last().max(subject.deleted_versions.last());
    latest_id: "number or null", "schema ID of that version" = (subject.latest_id > 0).then_some(subject.latest_id);
    versions: "array of number", "live versions" = subject.versions;
    deleted_versions: "array of number", "soft-deleted versions; empty without --deleted" = subject.deleted_versions;
    compatibility: "string", "effective compatibility level" = config.compatibility;
    mode: "string", "effective mode" = config.mode;
}

kind! {
    pub(super) SETTINGS = "settings" [
        subject "SUBJECT", compatibility "COMPATIBILITY", policy "POLICY", mode "MODE", overridden "OVERRIDDEN"
    ] settings(subject: &str, own: &pb::SchemaConfig, effective: &pb::SchemaConfig)
    subject: "string or null", "subject name; null for the global settings" = non_empty(subject);
    compatibility: "string", "effective compatibility level" = effective.compatibility;
    policy: "string", "compatibility policy for JSON and Protobuf schemas" = effective.compatibility_policy;
    mode: "string", "effective mode" = effective.mode;
    overridden: "array of string", "the settings that are set explicitly instead of inherited" = overridden(own);
}

kind! {
    pub(super) DELETIONS = "deletions" [subject "SUBJECT", versions "DELETED VERSIONS", permanent "PERMANENT"]
    deletion(subject: &str, versions: &[u32], permanent: bool)
    subject: "string", "subject name" = subject;
    versions: "array of number", "the deleted versions" = versions;
    permanent: "boolean", "false if the versions are soft-deleted" = permanent;
}

kind! {
    pub(super) IMPORTS = "imports" [subjects "SUBJECTS" Number, versions "VERSIONS" Number, imported "IMPORTED" Number]
    import(report: &backup::ImportReport)
    subjects: "number", "subjects in the source" = report.subjects;
    versions: "number", "versions in the source, including soft-deleted ones" = report.versions;
    imported: "number", "versions that this cluster did not have" = report.imported;
    skipped: "array of string", "the subjects and versions that cannot be imported, with the reasons" = report.skipped;
    warnings: "array of string", "the restrictions of the imported schemas" = report.warnings;
}

fn reference(reference: &pb::SchemaReference) -> Value {
    json!({"name": reference.name, "subject": reference.subject, "version": reference.version})
}

fn overridden(own: &pb::SchemaConfig) -> Vec<&'static str> {
    let fields =
        [("compatibility", &own.compatibility), ("policy", &own.compatibility_policy), ("mode", &own.mode)];
    fields.into_iter().filter(|(_, value)| !value.is_empty()).map(|(name, _)| name).collect()
}
