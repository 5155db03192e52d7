//! The `apply` and `diff` commands: compare the cluster with resource files, and change it to match.

pub(crate) mod args;

use client::Client;
use resources::model::{ResourceKind, ResourceSet};
use resources::{ChangeAction, Plan, Reconciler, ResourceChange, UndeclaredPolicy};
use serde_json::{Value, json};

use self::args::{ApplyArgs, ResourceFileArgs};
use super::revocation_warning::remaining_access;
use crate::context::CommandContext;
use crate::exit_codes::{CommandFailure, UNHEALTHY};
use crate::output::{CommandOutput, Row, join_truncated, kind};
use crate::stderr_messages;
use crate::terminal_escaping::escape_line;
use crate::value_syntax::{format_setting, pluralize};

kind! {
    CHANGES = "changes" []
    action: "string", "create, update or delete";
    kind: "string", "topic, queue, subscription, cron, subject, user, acl or quota";
    name: "string", "name of the resource";
    fields: "object", "the values before and after for each field that changes; null means unset";
    data_loss: "string or null", "the loss that the change can cause; such a change needs a confirmation";
    dry_run: "boolean", "true for diff and --dry-run";
}

pub(crate) async fn diff(context: &CommandContext, args: &ResourceFileArgs) -> Result<(), CommandFailure> {
    context.out.exit_if_field_help(&CHANGES)?;
    let (declared, client) = (resources::file::load(&args.files)?, context.client()?);
    let plan = reconciler(context, args, &client, &declared).diff().await?;
    show_plan(context, &plan, true)?;
    if plan.changes.is_empty() { Ok(()) } else { Err(CommandFailure::Reported(UNHEALTHY)) }
}

pub(crate) async fn run(context: &CommandContext, args: &ApplyArgs) -> Result<(), CommandFailure> {
    context.out.exit_if_field_help(&CHANGES)?;
    let (declared, client) = (resources::file::load(&args.input.files)?, context.client()?);
    let reconciler = reconciler(context, &args.input, &client, &declared);
    let plan = reconciler.plan().await?;
    show_plan(context, &plan, args.dry_run)?;
    let outcome = if args.dry_run {
        "nothing was changed; run the command without --dry-run to apply it".to_owned()
    } else {
        let destructive: Vec<String> =
            plan.destructive_changes().map(|change| plan.describe(&change.id)).collect();
        let question = format!("apply the plan, with data loss in {}", join_truncated(&destructive, 5, ", "));
        stderr_messages::confirm(&question, args.yes || destructive.is_empty(), "nothing was changed")?;
        let skipped = reconciler.apply(&plan).await.inspect_err(|_| {
            stderr_messages::note("the plan may be partly applied; run the command again to continue");
        })?;
        let warning = |id| format!("{id} has changed since the plan was shown, and was left alone");
        stderr_messages::warn(&Vec::from_iter(skipped.iter().map(warning)));
        for ResourceChange { id, action, fields, .. } in &plan.changes {
            let is_updated = *action == ChangeAction::Update && fields.keys().any(|field| field != "owner");
            if id.kind == ResourceKind::User && (is_updated || *action == ChangeAction::Delete) {
                stderr_messages::warn(&remaining_access(context, &id.name).await);
            }
        }
        format!("applied {}", pluralize((plan.changes.len() - skipped.len()) as u64, "change"))
    };
    if context.out.is_human_readable() && !plan.changes.is_empty() {
        stderr_messages::note(&outcome);
    }
    Ok(())
}

fn reconciler<'a>(
    context: &CommandContext,
    args: &ResourceFileArgs,
    client: &'a Client,
    declared: &'a ResourceSet,
) -> Reconciler<'a> {
    let undeclared = match (args.prune, args.release) {
        (true, _) => UndeclaredPolicy::Delete,
        (_, true) => UndeclaredPolicy::Release,
        _ => UndeclaredPolicy::Keep,
    };
    Reconciler { client, declared, undeclared, retry_timeout: context.timeout() }
}

fn show_plan(context: &CommandContext, plan: &Plan, dry_run: bool) -> Result<(), CommandFailure> {
    let rows = plan.changes.iter().map(|change| row(plan, change, dry_run)).collect();
    let shown = context.out.show(CommandOutput::list(&CHANGES, rows).detail(plan_text(plan)));
    stderr_messages::warn(&plan.warnings);
    match shown {
        // A closed pipe would end the command with exit code 0, although the cluster does not match.
        Err(CommandFailure::BrokenPipe) => Ok(()),
        shown => shown,
    }
}

fn row(plan: &Plan, ResourceChange { id, action, fields, loss }: &ResourceChange, dry_run: bool) -> Row {
    let fields: Value = fields
        .iter()
        .map(|(key, (before, after))| (key.clone(), json!({ "before": before, "after": after })))
        .collect();
    let json = json!({
        "action": action.name(), "kind": plan.kind_name(id), "name": id.name, "fields": fields,
        "data_loss": loss, "dry_run": dry_run,
    });
    Row::without_cells(format!("{}/{}", plan.kind_name(id), id.name), json)
}

fn plan_text(plan: &Plan) -> String {
    if plan.changes.is_empty() {
        return "no changes: the cluster matches the files".to_owned();
    }
    let mut lines = Vec::new();
    for change in &plan.changes {
        lines.push(format!("{} {}", change.action.name(), plan.describe(&change.id)));
        for (key, (before, after)) in &change.fields {
            let (before, after) = (value_text(key, before), value_text(key, after));
            lines.push(match change.action {
                ChangeAction::Create => format!("  {key}: {after}"),
                _ => format!("  {key}: {before} -> {after}"),
            });
        }
        lines.extend(change.loss.map(|loss| format!("  data loss: {loss}")));
    }
    let counts = [ChangeAction::Create, ChangeAction::Update, ChangeAction::Delete].map(|action| {
        let count = plan.changes.iter().filter(|change| change.action == action).count();
        format!("{count} to {}", action.name())
    });
    lines.push(format!("plan: {}", counts.join(", ")));
    lines.iter().map(|line| escape_line(line)).collect::<Vec<_>>().join("\n")
}

fn value_text(key: &str, value: &Value) -> String {
    match value {
        Value::Null if key.starts_with("config.") => "(default)".to_owned(),
        Value::Null => "(unset)".to_owned(),
        Value::String(text) if key.starts_with("labels.") => text.clone(),
        Value::String(text) => format_setting(key, text),
        other => format_setting(key, &other.to_string()),
    }
}
