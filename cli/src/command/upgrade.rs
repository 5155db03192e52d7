//! The `cluster upgrade` command: shows the status of a rolling upgrade and finalizes it.

pub(super) mod args;

use std::fmt::Write;

use serde_json::{Value, json};
use wire::error_code::ErrorCode;
use wire::pb;

use self::args::UpgradeCommand;
use super::format_helpers::warn_if_stale;
use crate::context::CommandContext;
use crate::exit_codes::CommandFailure;
use crate::output::{CommandOutput, Row, kind, render};

kind! {
    pub(super) STATUS = "upgrades" [phase "PHASE"] row(status: &pb::UpgradeStatusResponse)
    phase: "string", "none, rolling (some brokers run an older version or are offline) or ready (can be finalized)" = status.phase;
    feature_level: "number", "active feature level of the cluster (comparable to Kafka's metadata.version)" = status.feature_level;
    feature_level_next: "number", "feature level after finalizing; equal to feature_level if there is nothing to finalize"
        = status.feature_level_next;
    brokers: "array of object",
        "id, version and feature_level (the highest level that the broker supports; null while it is \
             offline)"
        = status.brokers.iter().map(broker_json).collect::<Value>();
    gains: "array of object", "features that finalizing enables: feature_level, description"
        = status.gains.iter().map(feature_json).collect::<Value>();
    back_to: "string or null", "oldest release that brokers can be downgraded to; null if a downgrade is not possible" = status.back_to;
    next: "string or null", "suggested next step" = next_step(status);
    stale_ms: "number or null", "age of the metadata in milliseconds, if no quorum could confirm that it is current" = status.stale_ms;
}

kind! {
    BROKERS = "brokers" [id "BROKER" Number, version "VERSION", feature_level "MAX LEVEL" Number, "BINARY"]
}

kind! {
    FINALIZED = "upgrades" []
    before: "number", "feature level before the command";
    after: "number", "feature level after the command";
    dry_run: "boolean", "true if this was a dry run and nothing was changed";
}

/// The feature level assumed for a broker that does not report one.
const INITIAL_FEATURE_LEVEL: u32 = 1;
const FINALIZE_COMMAND: &str = "altair-cli cluster upgrade finalize";

pub(super) async fn run(context: &CommandContext, command: UpgradeCommand) -> Result<(), CommandFailure> {
    match command {
        UpgradeCommand::Status { watch } => {
            context.out.exit_if_field_help(&STATUS)?;
            context.watch(&watch, || status(context)).await
        }
        UpgradeCommand::Finalize { dry_run } => {
            context.out.exit_if_field_help(&FINALIZED)?;
            finalize(context, dry_run).await
        }
    }
}

async fn status(context: &CommandContext) -> Result<(), CommandFailure> {
    let status = fetch_status(context).await?;
    warn_if_stale(status.stale_ms);
    let view = CommandOutput::single(&STATUS, row(&status)).detail(format_status(&status));
    context
        .out
        .show(next_step(&status).into_iter().fold(view, |view, next| view.note(format!("next: {next}"))))
}

pub(super) async fn fetch_status(
    context: &CommandContext,
) -> Result<pb::UpgradeStatusResponse, CommandFailure> {
    let request = context.log_request("Admin/UpgradeStatus", pb::UpgradeStatusRequest {});
    match context.client()?.admin().upgrade_status(request).await {
        Err(error) if error.code() == ErrorCode::UnsupportedVersion => legacy_status(context).await,
        response => Ok(response?),
    }
}

/// Builds the upgrade status for a cluster whose brokers are all too old to support the `UpgradeStatus` RPC.
async fn legacy_status(context: &CommandContext) -> Result<pb::UpgradeStatusResponse, CommandFailure> {
    let request = context.log_request("Admin/ListBrokers", pb::ListBrokersRequest {});
    let response = context.client()?.admin().list_brokers(request).await?;
    let mut brokers = response.brokers;
    brokers.sort_by_key(|broker| broker.id);
    let versions = brokers.into_iter().map(|broker| pb::BrokerVersion {
        id: broker.id,
        feature_level: (broker.state() != pb::BrokerState::Fenced).then_some(INITIAL_FEATURE_LEVEL),
        version: broker.version,
    });
    Ok(pb::UpgradeStatusResponse {
        phase: "none".to_owned(),
        feature_level: INITIAL_FEATURE_LEVEL,
        feature_level_next: INITIAL_FEATURE_LEVEL,
        brokers: versions.collect(),
        stale_ms: response.stale_ms,
        ..pb::UpgradeStatusResponse::default()
    })
}

fn feature_json(feature: &pb::FeatureGain) -> Value {
    json!({ "feature_level": feature.feature_level, "description": feature.description })
}

fn format_status(status: &pb::UpgradeStatusResponse) -> String {
    let pb::UpgradeStatusResponse { feature_level, feature_level_next, .. } = status;
    let mut text = match status.phase.as_str() {
        "rolling" => "upgrade in progress: some brokers do not run the new version yet".to_owned(),
        "ready" => "every broker runs the new version: the upgrade can be finalized".to_owned(),
        _ => format!("no upgrade in progress; the cluster uses feature level {feature_level}"),
    };
    let rows: Vec<Row> = status.brokers.iter().map(|broker| broker_row(status, broker)).collect();
    // Writing to a String cannot fail.
    let _ = write!(text, "\n\n{}", render(&BROKERS, &rows, false));
    if feature_level_next > feature_level {
        let _ = write!(text, "\n\nfinalizing raises feature level {feature_level} to {feature_level_next}:");
        for feature in &status.gains {
            let _ = write!(text, "\n  {}", feature.description);
        }
        text.push_str(
            "\n\nUntil the upgrade is finalized, each broker can be downgraded to its previous version",
        );
        if let Some(version) = &status.back_to {
            let _ = write!(text, ", but not below release {version}");
        }
        text.push_str(": stop the broker and start the older binary on the same data directory.");
    }
    text
}

fn broker_row(status: &pb::UpgradeStatusResponse, broker: &pb::BrokerVersion) -> Row {
    let binary_state = match broker.feature_level {
        None => "offline: version unknown until it restarts",
        Some(level) if level < status.feature_level_next => "older",
        Some(_) if status.feature_level_next > status.feature_level => "new",
        Some(_) => "current",
    };
    Row::from_json_with_cells(&BROKERS, broker_json(broker), [("BINARY", binary_state.to_owned())])
}

fn broker_json(broker: &pb::BrokerVersion) -> Value {
    json!({ "id": broker.id, "version": broker.version, "feature_level": broker.feature_level })
}

/// Returns the suggested next step, or `None` if there is nothing to do.
fn next_step(status: &pb::UpgradeStatusResponse) -> Option<String> {
    match status.phase.as_str() {
        "ready" => return Some(FINALIZE_COMMAND.to_owned()),
        "rolling" => {}
        _ => return None,
    }
    // Suggest offline brokers first: restarting another broker while one is down could leave partitions
    // without a quorum.
    let is_outdated = |broker: &&pb::BrokerVersion| broker.feature_level < Some(status.feature_level_next);
    let broker =
        status.brokers.iter().filter(is_outdated).min_by_key(|broker| (broker.feature_level, broker.id))?;
    let action = if broker.feature_level.is_some() { "restart" } else { "start" };
    Some(format!(
        "{action} broker {} with the new version, then altair-cli --timeout 10m cluster health --wait",
        broker.id
    ))
}

async fn finalize(context: &CommandContext, dry_run: bool) -> Result<(), CommandFailure> {
    let request = context.log_request("Admin/FinalizeUpgrade", pb::FinalizeUpgradeRequest { dry_run });
    let pb::FinalizeUpgradeResponse { before, after } =
        match context.client()?.admin().finalize_upgrade(request).await {
            Err(error) if error.code() == ErrorCode::UnsupportedVersion => {
                return Err(outdated_broker_error());
            }
            response => response?,
        };
    if before == after {
        // A broker that is itself outdated may report that there is nothing to finalize.
        match fetch_status(context).await {
            Ok(status) if is_rolling_beyond(&status, after) => return Err(outdated_broker_error()),
            Err(CommandFailure::Api(error)) if error.code == ErrorCode::Denied => {}
            status => drop(status?),
        }
    }
    let text = match (before == after, dry_run) {
        (true, _) => format!("feature level {before}: there is nothing to finalize"),
        (false, true) => format!("feature level would change from {before} to {after}"),
        (false, false) => format!("feature level changed from {before} to {after}"),
    };
    let row = Row::without_cells(after, json!({ "before": before, "after": after, "dry_run": dry_run }));
    let warning =
        "Finalizing cannot be undone. To see the features that it enables: altair-cli cluster upgrade status";
    context
        .out
        .show(CommandOutput::single(&FINALIZED, row).detail(text).note_if(dry_run && after > before, warning))
}

fn is_rolling_beyond(status: &pb::UpgradeStatusResponse, level: u32) -> bool {
    status.phase == "rolling" && status.feature_level_next > level
}

/// The error for an outdated broker that does not report that it blocks the upgrade.
fn outdated_broker_error() -> CommandFailure {
    let error = wire::api_error::ApiError::new(ErrorCode::Conflict, "the upgrade cannot be finalized yet");
    CommandFailure::Api(error.reason("some brokers run an older version").hint(
        "restart every broker with the new version; `altair-cli cluster upgrade status` lists the \
                 remaining brokers",
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(phase: &str, next_level: u32, levels: &[Option<u32>]) -> pb::UpgradeStatusResponse {
        let broker = |(id, level): (u32, &Option<u32>)| pb::BrokerVersion {
            id,
            version: "0.1.0".to_owned(),
            feature_level: *level,
        };
        pb::UpgradeStatusResponse {
            phase: phase.to_owned(),
            feature_level: 1,
            feature_level_next: next_level,
            brokers: (1..).zip(levels).map(broker).collect(),
            back_to: Some("0.1.0".to_owned()),
            ..pb::UpgradeStatusResponse::default()
        }
    }

    #[test]
    fn unchanged_level_is_a_failure_only_during_an_upgrade_to_a_higher_one() {
        assert!(is_rolling_beyond(&status("rolling", 8, &[Some(8), Some(1)]), 1));
        assert!(!is_rolling_beyond(&status("rolling", 8, &[Some(8), None]), 8), "the status is stale");
        assert!(!is_rolling_beyond(&status("none", 1, &[Some(1), Some(1)]), 1));
    }

    #[test]
    fn next_step_is_offline_broker_then_outdated_broker_then_finalize() {
        let offline = status("rolling", 8, &[Some(8), Some(1), None]);
        assert!(next_step(&offline).unwrap().starts_with("start broker 3 "), "{offline:?}");
        let older = status("rolling", 8, &[Some(8), Some(1), Some(1)]);
        assert!(next_step(&older).unwrap().starts_with("restart broker 2 "), "{older:?}");
        assert!(format_status(&older).contains("not below release 0.1.0"), "{}", format_status(&older));
        assert_eq!(next_step(&status("ready", 8, &[Some(8), Some(8)])).as_deref(), Some(FINALIZE_COMMAND));
        let none = status("none", 1, &[Some(1), None]);
        assert_eq!(next_step(&none), None);
        assert!(!format_status(&none).contains("downgraded"), "{}", format_status(&none));
    }
}
