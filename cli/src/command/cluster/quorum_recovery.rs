//! `cluster recover`: restores the metadata quorum after a majority of the voters has been permanently lost.

use tokio::time::Instant;
use wire::pb;

use super::fetch_status::{HEALTH_POLL_INTERVAL, fetch_cluster_status};
use crate::command::format_helpers::{format_brokers, format_ids};
use crate::command::partition::recover::loss_not_accepted;
use crate::context::CommandContext;
use crate::exit_codes::CommandFailure;
use crate::output::{CommandOutput, kind};
use crate::stderr_messages;
use crate::value_syntax::pluralize;

kind! {
    RECOVERIES = "recoveries" [survivor "SURVIVOR" Number] row(recovery: &pb::RecoverClusterResponse, others: &[u32], dry_run: bool)
    survivor: "number", "ID of the broker whose copy of the metadata is kept" = recovery.survivor;
    gone: "array of number", "IDs of the lost brokers, which are removed as voters" = recovery.gone;
    living: "array of number", "IDs of the brokers that are reachable" = recovery.living;
    unreachable_non_voters: "array of number", "IDs of the other brokers that do not respond, and may have newer data" = others;
    metadata_version: "number", "latest metadata version on the surviving broker" = recovery.metadata_version;
    missing: "string",
        "acknowledged changes that may be missing: nothing, entries (at least missing_entries) or unknown"
        = recovery.missing;
    missing_entries: "number", "number of metadata changes that the surviving broker is known to be missing" = recovery.missing_entries;
    dry_run: "boolean", "true if this was a dry run and nothing was changed" = dry_run;
}

pub(super) async fn run(
    context: &CommandContext,
    accepts_loss: bool,
    gone: Vec<u32>,
    yes: bool,
    dry_run: bool,
) -> Result<(), CommandFailure> {
    context.out.exit_if_field_help(&RECOVERIES)?;
    if dry_run {
        let request = pb::RecoverClusterRequest { dry_run, ..Default::default() };
        let plan = request_recovery(context, request).await?;
        return show_recovery(context, &plan, true).await;
    }
    if !accepts_loss {
        return Err(loss_not_accepted());
    }
    recover(context, accepts_loss, gone, yes).await
}

async fn request_recovery(
    context: &CommandContext,
    request: pb::RecoverClusterRequest,
) -> Result<pb::RecoverClusterResponse, CommandFailure> {
    let admin = context.client()?.admin();
    Ok(admin.recover_cluster(context.log_request("Admin/RecoverCluster", request)).await?)
}

async fn recover(
    context: &CommandContext,
    accepts_loss: bool,
    gone: Vec<u32>,
    yes: bool,
) -> Result<(), CommandFailure> {
    let mut request = pb::RecoverClusterRequest { gone, accepts_loss, dry_run: false };
    if accepts_loss && request.gone.is_empty() {
        let dry_run = pb::RecoverClusterRequest { dry_run: true, ..Default::default() };
        let plan = request_recovery(context, dry_run).await?;
        let verb = if plan.gone.len() == 1 { "is" } else { "are" };
        let question = format!(
            "{} {verb} permanently lost and will be removed from the metadata quorum",
            format_brokers(&plan.gone)
        );
        stderr_messages::confirm(
            &question,
            yes,
            &format!("or list the lost brokers: --gone {}", format_ids(&plan.gone)),
        )?;
        request.gone = plan.gone;
    }
    let recovery = request_recovery(context, request).await?;
    wait_for_controller(context).await;
    show_recovery(context, &recovery, false).await
}

/// Waits until the metadata group has a leader again. The survivor has to restart first.
async fn wait_for_controller(context: &CommandContext) {
    let deadline = Instant::now() + context.timeout();
    while Instant::now() < deadline {
        let status = tokio::time::timeout_at(deadline, fetch_cluster_status(context)).await;
        if let Ok(Ok(status)) = status
            && status.controller_id.is_some()
            && status.stale_ms.is_none()
        {
            return;
        }
        tokio::time::sleep(HEALTH_POLL_INTERVAL).await;
    }
    stderr_messages::note("the cluster has no controller yet; check again with altair-cli cluster status");
}

/// Returns the brokers that did not respond, apart from the lost voters.
async fn unreachable_non_voters(context: &CommandContext, recovery: &pb::RecoverClusterResponse) -> Vec<u32> {
    let brokers = fetch_cluster_status(context).await.map(|status| status.brokers).unwrap_or_default();
    let ids = brokers.iter().map(|broker| broker.id);
    ids.filter(|id| !recovery.gone.contains(id) && !recovery.living.contains(id)).collect()
}

async fn show_recovery(
    context: &CommandContext,
    recovery: &pb::RecoverClusterResponse,
    dry_run: bool,
) -> Result<(), CommandFailure> {
    let missing = match recovery.missing.as_str() {
        "nothing" => "no acknowledged changes".to_owned(),
        "entries" => format!("{} or more", pluralize(recovery.missing_entries, "change")),
        _ => "unknown: possibly the most recent changes to topics, settings, users and committed offsets"
            .to_owned(),
    };
    let recovered = if dry_run { "would be recovered" } else { "was recovered" };
    let removed = if dry_run { "voters to remove" } else { "removed voters" };
    let mut text = format!(
        "the cluster {recovered} from the metadata of broker {}, up to version {}\n  missing: \
             {missing}\n  {removed}: {}\n  reachable brokers: {}",
        recovery.survivor,
        recovery.metadata_version,
        format_ids(&recovery.gone),
        format_ids(&recovery.living)
    );
    let others = unreachable_non_voters(context, recovery).await;
    if !others.is_empty() {
        text += &format!(
            "\n  also unreachable: {}, which may have newer data; start what you can before you continue",
            format_brokers(&others)
        );
    }
    let next = match dry_run {
        true => format!("next: altair-cli cluster recover --unsafe --gone {}", format_ids(&recovery.gone)),
        false => "next: altair-cli partition recover --all --dry-run".to_owned(),
    };
    context
        .out
        .show(CommandOutput::single(&RECOVERIES, row(recovery, &others, dry_run)).detail(text).note(next))
}
