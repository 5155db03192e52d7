//! The `backup` command: copies topics to storage outside the cluster and restores them.

pub(crate) mod args;
mod bar;
mod shown;

use std::collections::BTreeSet;

use backup::{Cluster, CreateWish, Progress, RestoreWish};

use self::args::{Backup, BackupCreate, BackupRestore, Endpoint};
use self::bar::with_bar;
use crate::advice::word;
use crate::brokers_time;
use crate::context::Context;
use crate::convert::{counted, size_text};
use crate::exit::{Failure, UNHEALTHY};
use crate::output::View;
use crate::terminal;

const DRY: &str = "nothing was changed; run again without --dry-run to apply";

pub(crate) async fn run(context: &Context, command: Backup) -> Result<(), Failure> {
    let kind = match &command {
        Backup::Create(_) | Backup::Restore(_) => &shown::TOPICS,
        Backup::List { name: None, .. } => &shown::BACKUPS,
        Backup::List { .. } => &shown::RUNS,
        Backup::Verify { .. } => &shown::FAULTS,
    };
    context.out.explained(kind)?;
    match command {
        Backup::Create(args) => create(context, args).await,
        Backup::List { name, from, endpoint } => list(context, name, (from, endpoint)).await,
        Backup::Verify { name, from, endpoint, no_progress } => {
            verify(context, &name, (from, endpoint), !no_progress).await
        }
        Backup::Restore(args) => restore(context, args).await,
    }
}

fn connect(context: &Context) -> Result<Cluster, Failure> {
    Ok(Cluster::connect(context.config()?, context.timeout())?)
}

async fn create(context: &Context, args: BackupCreate) -> Result<(), Failure> {
    let endpoint = args.endpoint.endpoint;
    let (cluster, store) = (connect(context)?, args.to.open(endpoint.as_deref(), context.timeout())?);
    let progress = Progress::default();
    let wish = CreateWish { name: args.name, topics: args.topics, keep_ms: args.keep, dry_run: args.dry_run };
    let work = backup::create(&cluster, store.as_ref(), &wish, &progress);
    let created = with_bar(context, &progress, !args.no_progress && !args.dry_run, work).await?;
    let run = &created.kept.run;
    let rows = run.topics.iter().map(|topic| shown::topic(&topic.name, topic, run.moment_ms)).collect();
    let mut view = View::list(&shown::TOPICS, rows);
    terminal::warn(&run.warnings);
    if args.dry_run {
        let records = counted(progress.wanted(), "record");
        return context.out.show(view.note(format!("{records} would be copied")).note(DRY));
    }
    view = view.note(format!(
        "copied {}, {}",
        counted(progress.records(), "record"),
        size_text(progress.bytes())
    ));
    if created.removed > 0 {
        let removed = u64::try_from(created.removed).unwrap_or(u64::MAX);
        view = view
            .note(format!("removed {} outside the --keep period", counted(removed, "older restore point")));
    }
    let mut next =
        format!("altair-cli backup verify {} --from {}", wish.name, word(&store.place()).unwrap_or_default());
    if let Some(endpoint) = endpoint.as_deref().and_then(word) {
        next += &format!(" --endpoint {endpoint}");
    }
    context.out.show(view.note(format!("next: {next}")))
}

async fn list(
    context: &Context,
    name: Option<String>,
    (from, endpoint): (backup::Place, Endpoint),
) -> Result<(), Failure> {
    let store = from.open(endpoint.endpoint.as_deref(), context.timeout())?;
    let Some(name) = name else {
        let listed = backup::list(store.as_ref()).await?;
        return context.out.show(View::list(&shown::BACKUPS, listed.iter().map(shown::backup).collect()));
    };
    let runs = backup::runs(store.as_ref(), &name).await?;
    let rows = runs.iter().map(|kept| shown::run(&name, &kept.run)).collect();
    context.out.show(View::list(&shown::RUNS, rows))
}

async fn verify(
    context: &Context,
    name: &str,
    (from, endpoint): (backup::Place, Endpoint),
    shows_bar: bool,
) -> Result<(), Failure> {
    let (store, progress) =
        (from.open(endpoint.endpoint.as_deref(), context.timeout())?, Progress::default());
    let work = backup::verify(store.as_ref(), name, &progress);
    let verified = with_bar(context, &progress, shows_bar, work).await?;
    let read = format!(
        "read {} in {}, {}",
        counted(u64::try_from(verified.runs).unwrap_or(u64::MAX), "restore point"),
        counted(u64::try_from(verified.files).unwrap_or(u64::MAX), "file"),
        size_text(verified.bytes)
    );
    let view = View::list(&shown::FAULTS, verified.faults.iter().map(shown::fault).collect());
    if verified.faults.is_empty() {
        return context.out.show(view.detail(format!("backup {name} is intact")).note(read));
    }
    context.out.show(view.note(read).note("missing or corrupt files cannot be restored"))?;
    Err(Failure::Told(UNHEALTHY))
}

async fn restore(context: &Context, args: BackupRestore) -> Result<(), Failure> {
    let (cluster, store) =
        (connect(context)?, args.from.open(args.endpoint.endpoint.as_deref(), context.timeout())?);
    let progress = Progress::default();
    let until_ms = brokers_time::of(&cluster.client, args.until).await?;
    let wish = RestoreWish {
        name: args.name,
        topics: args.topics,
        rename: args.rename,
        groups: args.groups,
        until_ms,
        replication_factor: args.rf,
        dry_run: args.dry_run,
    };
    let work = backup::restore(&cluster, store.as_ref(), &wish, &progress);
    let restored = with_bar(context, &progress, !args.no_progress && !args.dry_run, work).await?;
    let rows = restored.iter().map(|topic| shown::topic(&topic.name, &topic.from, topic.moment_ms)).collect();
    let mut view = View::list(&shown::TOPICS, rows);
    let warnings: BTreeSet<String> = restored.iter().flat_map(|topic| topic.warnings.clone()).collect();
    terminal::warn(&Vec::from_iter(warnings));
    for note in restored.iter().flat_map(|topic| &topic.notes) {
        view = view.note(note.clone());
    }
    context.out.show(view.note_if(args.dry_run, DRY))
}
