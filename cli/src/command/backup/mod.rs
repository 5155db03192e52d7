//! The `backup` command: copies topics to storage outside the cluster and restores them.

pub(crate) mod args;
mod output_format;
mod progress_bar;
mod tiered_restore;
mod users;

use std::collections::BTreeSet;

use backup::{
    BackupOptions, BackupStore, ClusterClients, CopyProgress, RestoreOptions, StoreLocation, StoreOptions,
    UserRestore,
};
use encryption::KeySource;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::pb;
use wire::place::time_text;

use self::args::{BackupCommand, BackupCreateArgs, BackupRestoreArgs, StoreAccessArgs};
use self::output_format::DRY_RUN_NOTE;
use self::progress_bar::with_progress_bar;
use crate::context::CommandContext;
use crate::error_hints::shell_quote;
use crate::exit_codes::{CommandFailure, UNHEALTHY};
use crate::output::CommandOutput;
use crate::relative_time_resolution;
use crate::stderr_messages;
use crate::value_syntax::{format_size, pluralize};

/// The environment variable that may hold the keys of encrypted backups.
const KEYS_VARIABLE: &str = "ALTAIR_BACKUP_KEYS";
const UNENCRYPTED_USERS_WARNING: &str = "this backup stores password hashes unencrypted, which exposes them to \
    offline guessing; use --keys-file with a new backup name";

pub(crate) async fn run(context: &CommandContext, command: BackupCommand) -> Result<(), CommandFailure> {
    let kind = match &command {
        BackupCommand::Restore(args) if args.only_users => &users::ENTRIES,
        BackupCommand::Create(_) | BackupCommand::Restore(_) => &output_format::TOPICS,
        BackupCommand::List { name: None, .. } => &output_format::BACKUPS,
        BackupCommand::List { .. } => &output_format::RESTORE_POINTS,
        BackupCommand::RestoreTiered(_) => &tiered_restore::TOPICS,
        BackupCommand::Verify { .. } => &output_format::FAULTS,
    };
    context.out.exit_if_field_help(kind)?;
    match command {
        BackupCommand::Create(args) => create(context, args).await,
        BackupCommand::List { name, from, access } => list(context, name, from, access).await,
        BackupCommand::Verify { name, from, access, no_progress } => {
            verify(context, &name, from, access, !no_progress).await
        }
        BackupCommand::Restore(args) => restore(context, args).await,
        BackupCommand::RestoreTiered(args) => tiered_restore::run(context, connect(context)?, args).await,
    }
}

fn connect(context: &CommandContext) -> Result<ClusterClients, CommandFailure> {
    // One response has the committed offsets of all groups.
    let config = client::ClientConfig { message_bytes_max: 1 << 30, ..context.config()? };
    Ok(ClusterClients::connect(config, context.timeout())?)
}

/// Opens the store at `location`, with encryption if there are keys. An empty variable is an error, so that a
/// failed lookup of a secret cannot lead to an unencrypted backup.
fn open_store(
    context: &CommandContext,
    location: &StoreLocation,
    access: &StoreAccessArgs,
) -> Result<BackupStore, CommandFailure> {
    let store = location.open(access.bucket.settings(), StoreOptions::for_backups(context.timeout()))?;
    let from_environment = || {
        let text = std::env::var_os(KEYS_VARIABLE)?.to_string_lossy().into_owned();
        Some(KeySource::Text { origin: KEYS_VARIABLE, text })
    };
    let Some(source) = access.keys_file.clone().map(KeySource::File).or_else(from_environment) else {
        return Ok(BackupStore::new(store, None));
    };
    let keys = source.load().map_err(|error| CommandFailure::new(ErrorCode::BackupKey, error.to_string()))?;
    Ok(BackupStore::new(store, Some(keys)))
}

/// Returns true if a broker is known to encrypt its data directory and the backup is unencrypted.
async fn exposes_encrypted_data(cluster: &ClusterClients, store: &BackupStore) -> bool {
    if store.keys().is_some() {
        return false;
    }
    let status = cluster.client.admin().encryption_status(pb::EncryptionStatusRequest {}).await;
    status.is_ok_and(|status| status.brokers.iter().any(|broker| broker.encrypted))
}

/// Warns if `--if-not-exists` skips the run, even with `--quiet`, because a scheduled job would otherwise appear
/// to make backups.
fn warn_if_skipped(context: &CommandContext, failure: &CommandFailure) {
    if let CommandFailure::Api(error) = failure
        && context.existence_flag.ignores(error)
    {
        stderr_messages::warn(&[format!(
            "no backup was made, and {}; omit --if-not-exists to add a restore point on every run",
            error.reason
        )]);
    }
}

async fn create(context: &CommandContext, args: BackupCreateArgs) -> Result<(), CommandFailure> {
    let (cluster, store) = (connect(context)?, open_store(context, &args.to, &args.access)?);
    let progress = CopyProgress::default();
    let options = BackupOptions {
        name: args.name,
        topics: args.topics,
        retention_ms: args.keep,
        users: args.users,
        only_first_run: context.existence_flag.is_set(),
        dry_run: args.dry_run,
    };
    if args.users && store.keys().is_none() {
        stderr_messages::warn(&[UNENCRYPTED_USERS_WARNING.to_owned()]);
    }
    let work = backup::create(&cluster, &store, &options, &progress);
    let work = with_progress_bar(context, &progress, !args.no_progress && !args.dry_run, work);
    let is_exposed = async { Ok(exposes_encrypted_data(&cluster, &store).await) };
    let outcome = tokio::try_join!(work, is_exposed);
    let (created, is_exposed) = outcome.inspect_err(|failure| warn_if_skipped(context, failure))?;
    if is_exposed {
        stderr_messages::warn(&[
            "the cluster encrypts its data at rest, but this backup is not encrypted; use \
             --keys-file with a new backup name"
                .to_owned(),
        ]);
    }
    let run = &created.stored.run;
    let rows =
        run.topics.iter().map(|topic| output_format::topic(&topic.name, topic, run.moment_ms)).collect();
    let mut view = CommandOutput::list(&output_format::TOPICS, rows);
    stderr_messages::warn(&run.warnings);
    if let Some(entries) = &run.users {
        view = view.note(format!("includes {}", users::summarize(entries.keys())));
    }
    if args.dry_run {
        let records = pluralize(progress.total_records(), "record");
        return context.out.show(view.note(format!("{records} would be copied")).note(DRY_RUN_NOTE));
    }
    view = view.note(format!(
        "copied {}, {}",
        pluralize(progress.records(), "record"),
        format_size(progress.bytes())
    ));
    if created.pruned_runs > 0 {
        let removed = u64::try_from(created.pruned_runs).unwrap_or(u64::MAX);
        view = view
            .note(format!("removed {} outside the --keep period", pluralize(removed, "older restore point")));
    }
    let mut next = format!(
        "altair-cli backup verify {} --from {}",
        options.name,
        shell_quote(&store.location()).unwrap_or_default()
    );
    if let Some(endpoint) = args.access.bucket.endpoint.as_deref().and_then(shell_quote) {
        next += &format!(" --endpoint {endpoint}");
    }
    if let Some(style) = &args.access.bucket.addressing_style {
        next += &format!(" --addressing-style {style}");
    }
    if let Some(file) = args.access.keys_file.and_then(|file| shell_quote(&file.to_string_lossy())) {
        next += &format!(" --keys-file {file}");
    }
    context.out.show(view.note(format!("next: {next}")))
}

async fn list(
    context: &CommandContext,
    name: Option<String>,
    from: StoreLocation,
    access: StoreAccessArgs,
) -> Result<(), CommandFailure> {
    let store = open_store(context, &from, &access)?;
    let Some(name) = name else {
        let listed = report_key_errors(backup::list_backups(&store).await?)?;
        return context.out.show(CommandOutput::list(
            &output_format::BACKUPS,
            listed.iter().map(output_format::backup).collect(),
        ));
    };
    let runs = report_key_errors(backup::list_runs(&store, &name).await?)?;
    let rows = runs.iter().map(|stored_run| output_format::run(&name, &stored_run.run)).collect();
    context.out.show(CommandOutput::list(&output_format::RESTORE_POINTS, rows))
}

/// Returns the readable items of a listing, and prints a warning for each item that the keys do not fit.
/// Fails if they fit none.
fn report_key_errors<T>((readable, key_errors): (Vec<T>, Vec<ApiError>)) -> Result<Vec<T>, CommandFailure> {
    if let ([], [error, ..]) = (&readable[..], &key_errors[..]) {
        return Err(error.clone().into());
    }
    stderr_messages::warn(&key_errors.into_iter().map(|error| error.message).collect::<Vec<_>>());
    Ok(readable)
}

async fn verify(
    context: &CommandContext,
    name: &str,
    from: StoreLocation,
    access: StoreAccessArgs,
    show_progress: bool,
) -> Result<(), CommandFailure> {
    let (store, progress) = (open_store(context, &from, &access)?, CopyProgress::default());
    let work = backup::verify(&store, name, &progress);
    let verified = with_progress_bar(context, &progress, show_progress, work).await?;
    let summary = format!(
        "read {} in {}, {}",
        pluralize(u64::try_from(verified.runs).unwrap_or(u64::MAX), "restore point"),
        pluralize(u64::try_from(verified.files).unwrap_or(u64::MAX), "file"),
        format_size(verified.bytes)
    );
    let view = CommandOutput::list(
        &output_format::FAULTS,
        verified.faults.iter().map(output_format::fault).collect(),
    );
    if verified.faults.is_empty() {
        return context.out.show(view.detail(format!("backup {name} is intact")).note(summary));
    }
    context.out.show(view.note(summary).note("missing or corrupt files cannot be restored"))?;
    Err(CommandFailure::Reported(UNHEALTHY))
}

async fn restore(context: &CommandContext, args: BackupRestoreArgs) -> Result<(), CommandFailure> {
    let (cluster, store) = (connect(context)?, open_store(context, &args.from, &args.access)?);
    let progress = CopyProgress::default();
    let until_ms = relative_time_resolution::resolve(&cluster.client, args.until).await?;
    let mut saved_users = None;
    if args.users || args.only_users {
        let saved = UserRestore::read(&store, &args.name, until_ms).await?;
        if saved.is_outdated {
            let time = time_text(saved.time_ms);
            stderr_messages::warn(&[format!(
                "the users are as of {time}, because later restore points have none"
            )]);
        }
        // If topics are restored too, this only checks the request before the first change.
        let result = saved.apply(&cluster, args.overwrite_users, args.dry_run || args.users).await?;
        if args.only_users {
            return context.out.show(users::list(&result, args.dry_run).note_if(args.dry_run, DRY_RUN_NOTE));
        }
        saved_users = Some(saved);
    }
    let options = RestoreOptions {
        name: args.name,
        topics: args.topics,
        rename: args.rename,
        groups: args.groups,
        until_ms,
        replication_factor: args.rf,
        skip_schemas: args.no_schemas,
        dry_run: args.dry_run,
    };
    let work = backup::restore(&cluster, &store, &options, &progress);
    let restored = with_progress_bar(context, &progress, !args.no_progress && !args.dry_run, work).await?;
    let rows = restored
        .iter()
        .map(|topic| output_format::topic(&topic.name, &topic.source, topic.time_ms))
        .collect();
    let mut view = CommandOutput::list(&output_format::TOPICS, rows);
    let warnings: BTreeSet<String> = restored.iter().flat_map(|topic| topic.warnings.clone()).collect();
    stderr_messages::warn(&Vec::from_iter(warnings));
    for note in restored.iter().flat_map(|topic| &topic.notes) {
        view = view.note(note.clone());
    }
    // Users come last, so that no ACL or quota hinders the restore, and no application creates a topic first.
    if let Some(saved) = saved_users {
        let result = saved.apply(&cluster, args.overwrite_users, args.dry_run).await;
        let result = result
            .map_err(|error| error.hint("only the users remain: repeat the restore with --only-users"))?;
        view = view.note(users::report(&result, args.dry_run));
    } else if options.topics.is_empty() && restored.iter().any(|topic| topic.has_users) {
        view = view.note("the backup also contains users, ACLs and quotas; restore them with --only-users");
    }
    context.out.show(view.note_if(args.dry_run, DRY_RUN_NOTE))
}
