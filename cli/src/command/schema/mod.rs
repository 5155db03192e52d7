//! The `schema` command: manages the schema registry.

pub(crate) mod args;
mod output_format;
mod schema_file;

use backup::SourceRegistry;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::pb;

use self::args::{ConfigArgs, SchemaCommand, SchemaFileArgs};
use self::output_format::{CHECKS, DELETIONS, IMPORTS, SETTINGS, SUBJECTS, VERSIONS};
use crate::context::CommandContext;
use crate::exit_codes::{CONFLICT, CommandFailure};
use crate::output::CommandOutput;
use crate::stderr_messages::{self, confirm};

/// The environment variable with the `USER:PASSWORD` of the registry that is imported.
const IMPORT_USER_INFO_ENV_VAR: &str = "ALTAIR_IMPORT_USER_INFO";

pub(crate) async fn run(context: &CommandContext, command: SchemaCommand) -> Result<(), CommandFailure> {
    context.out.exit_if_field_help(match &command {
        SchemaCommand::Register(_) | SchemaCommand::Get { .. } => &VERSIONS,
        SchemaCommand::Check { .. } => &CHECKS,
        SchemaCommand::List { .. } => &SUBJECTS,
        SchemaCommand::Config(_) => &SETTINGS,
        SchemaCommand::Delete { .. } => &DELETIONS,
        SchemaCommand::Import { .. } => &IMPORTS,
    })?;
    match command {
        SchemaCommand::Register(args) => register(context, args).await,
        SchemaCommand::Check { schema, version } => check(context, schema, version.unwrap_or(0)).await,
        SchemaCommand::List { prefix, deleted } => list(context, prefix.unwrap_or_default(), deleted).await,
        SchemaCommand::Get { subject, version, deleted, id } => {
            let (subject, version) = (subject.unwrap_or_default(), version.unwrap_or(0));
            get(context, id, pb::GetSchemaVersionRequest { subject, version, include_deleted: deleted }).await
        }
        SchemaCommand::Config(args) => configure(context, args).await,
        SchemaCommand::Delete { subject, version, permanent, yes } => {
            delete(context, pb::DeleteSubjectRequest { subject, version, permanent }, yes).await
        }
        SchemaCommand::Import { from, dry_run } => Box::pin(import(context, &from, dry_run)).await,
    }
}

async fn register(context: &CommandContext, args: SchemaFileArgs) -> Result<(), CommandFailure> {
    let request =
        pb::RegisterSchemaRequest { schema: Some(schema_file::read(&args)?), subject: args.subject };
    let request = context.log_request("Schemas/RegisterSchema", request);
    context.out.show(version_output(&context.client()?.schemas().register_schema(request).await?))
}

fn version_output(version: &pb::SchemaVersion) -> CommandOutput {
    CommandOutput::single(
        &VERSIONS,
        output_format::version(version, &version.schema.clone().unwrap_or_default()),
    )
}

async fn check(context: &CommandContext, args: SchemaFileArgs, version: u32) -> Result<(), CommandFailure> {
    let (schema, subject) = (Some(schema_file::read(&args)?), args.subject);
    let request = pb::CheckCompatibilityRequest { subject: subject.clone(), schema, version };
    let request = context.log_request("Schemas/CheckCompatibility", request);
    let reasons = context.client()?.schemas().check_compatibility(request).await?.incompatibilities;
    let request = pb::ListSubjectsRequest { prefix: subject.clone(), include_deleted: false };
    let listed = context.client()?.schemas().list_subjects(request).await;
    if listed.is_ok_and(|listed| listed.subjects.iter().all(|listed| listed.name != subject)) {
        stderr_messages::warn(&[format!("{subject} has no versions, so every valid schema is compatible")]);
    }
    let verdict = if reasons.is_empty() { "compatible" } else { "incompatible" };
    let lines = reasons.iter().map(|reason| format!("\n  {reason}"));
    let text = format!("the schema is {verdict} with {subject}{}", lines.collect::<String>());
    context
        .out
        .show(CommandOutput::single(&CHECKS, output_format::check(&subject, &reasons)).detail(text))?;
    if reasons.is_empty() { Ok(()) } else { Err(CommandFailure::Reported(CONFLICT)) }
}

async fn list(context: &CommandContext, prefix: String, include_deleted: bool) -> Result<(), CommandFailure> {
    let request =
        context.log_request("Schemas/ListSubjects", pb::ListSubjectsRequest { prefix, include_deleted });
    let subjects = context.client()?.schemas().list_subjects(request).await?.subjects;
    let row = |subject: &pb::Subject| {
        output_format::subject(subject, &subject.effective_config.clone().unwrap_or_default())
    };
    let empty_message = "no subjects; next: altair-cli schema register orders-value --file order.avsc";
    context
        .out
        .show(CommandOutput::list(&SUBJECTS, subjects.iter().map(row).collect()).note_if_empty(empty_message))
}

async fn get(
    context: &CommandContext,
    id: Option<u32>,
    by_subject: pb::GetSchemaVersionRequest,
) -> Result<(), CommandFailure> {
    let registry = context.client()?.schemas();
    let found = match id {
        Some(id) => {
            let request =
                context.log_request("Schemas/GetSchema", pb::GetSchemaRequest { id, guid: String::new() });
            pb::SchemaVersion { schema: Some(registry.get_schema(request).await?), ..Default::default() }
        }
        None => {
            registry.get_schema_version(context.log_request("Schemas/GetSchemaVersion", by_subject)).await?
        }
    };
    let pb::Schema { id, schema_type, text, references, .. } = found.schema.clone().unwrap_or_default();
    // Only the schema goes to standard output, so that it can be redirected to a file.
    let version = if found.version == 0 { String::new() } else { format!(", version {}", found.version) };
    let view = version_output(&found)
        .detail(text.trim_end().to_owned())
        .note(format!("{schema_type}, id {id}{version}"));
    let notes =
        references.iter().map(|used| format!("reference {}={}:{}", used.name, used.subject, used.version));
    context.out.show(notes.fold(view, CommandOutput::note))
}

async fn configure(context: &CommandContext, args: ConfigArgs) -> Result<(), CommandFailure> {
    let ConfigArgs { subject, compatibility, policy, mode, reset, force } = args;
    let (registry, subject) = (context.client()?.schemas(), subject.unwrap_or_default());
    let [compatibility, compatibility_policy, mode] =
        [compatibility, policy, mode].map(Option::unwrap_or_default);
    let config = pb::SchemaConfig { compatibility, compatibility_policy, mode };
    let response = if reset || config != pb::SchemaConfig::default() {
        let (subject, config) = (subject.clone(), Some(config));
        let request = pb::AlterSchemaConfigRequest {
            subject,
            config,
            reset_compatibility: reset,
            reset_mode: reset,
            force,
        };
        registry.alter_schema_config(context.log_request("Schemas/AlterSchemaConfig", request)).await?
    } else {
        let request = pb::GetSchemaConfigRequest { subject: subject.clone() };
        registry.get_schema_config(context.log_request("Schemas/GetSchemaConfig", request)).await?
    };
    let (own, effective) =
        (response.config.unwrap_or_default(), response.effective_config.unwrap_or_default());
    context.out.show(CommandOutput::single(&SETTINGS, output_format::settings(&subject, &own, &effective)))
}

async fn delete(
    context: &CommandContext,
    request: pb::DeleteSubjectRequest,
    yes: bool,
) -> Result<(), CommandFailure> {
    let pb::DeleteSubjectRequest { subject, version, permanent } = request.clone();
    let versions = match version {
        None => "all versions".to_owned(),
        Some(0) => "the latest version".to_owned(),
        Some(number) => format!("version {number}"),
    };
    let verb = if permanent { "permanently delete" } else { "soft-delete" };
    confirm(&format!("{verb} {versions} of subject {subject:?}"), yes, "")?;
    let request = context.log_request("Schemas/DeleteSubject", request);
    let deleted = context.client()?.schemas().delete_subject(request).await?.versions;
    let view = CommandOutput::single(&DELETIONS, output_format::deletion(&subject, &deleted, permanent));
    context.out.show(view.note_if(
        !permanent,
        "the schemas can still be fetched by ID; repeat with --permanent to remove them",
    ))
}

async fn import(context: &CommandContext, url: &str, dry_run: bool) -> Result<(), CommandFailure> {
    let user_info = std::env::var(IMPORT_USER_INFO_ENV_VAR).ok().filter(|text| !text.is_empty());
    let mut import = SourceRegistry::new(url, user_info, context.timeout())?.read().await?;
    let applied = import.apply(&context.client()?, dry_run).await;
    let report = import.report;
    stderr_messages::warn(&report.warnings);
    report.skipped.iter().for_each(|skipped| stderr_messages::note(&format!("cannot import {skipped}")));
    applied?;
    let view = CommandOutput::single(&IMPORTS, output_format::import(&report));
    context.out.show(view.suggest_next("imported", dry_run, "altair-cli schema list"))?;
    if report.skipped.is_empty() {
        return Ok(());
    }
    let message =
        format!("{} of the source's subjects and versions cannot be imported", report.skipped.len());
    let hint = "keep the source registry for their clients, or correct them there and run the import again";
    Err(ApiError::new(ErrorCode::InvalidSchema, message).hint(hint).into())
}
