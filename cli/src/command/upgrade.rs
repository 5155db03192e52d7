//! The `cluster upgrade` command: shows the status of a rolling upgrade and finalizes it.

use std::fmt::Write;

use serde_json::{Value, json};
use wire::error_code::ErrorCode;
use wire::pb;

use super::shown::warn_if_stale;
use crate::args::Upgrade;
use crate::context::Context;
use crate::exit::Failure;
use crate::output::{Row, View, kind, render};

kind! {
    pub(super) STATUS = "upgrades" [phase "PHASE"] row(status: &pb::UpgradeStatusResponse)
    phase: "string", "none, rolling (some brokers run an older version or are offline) or ready (can be finalized)" = status.phase;
    feature_level: "number", "active feature level of the cluster" = status.feature_level;
    feature_level_next: "number", "feature level after finalizing; equal to feature_level if there is nothing to finalize"
        = status.feature_level_next;
    brokers: "array of object",
        "id, version and feature_level (the highest level that the broker supports; null while it is \
             offline)"
        = status.brokers.iter().map(broker_json).collect::<Value>();
    gains: "array of object", "features that finalizing enables: feature_level, description"
        = status.gains.iter().map(gain_json).collect::<Value>();
    back_to: "string or null", "oldest release that brokers can be downgraded to; null if a downgrade is not possible" = status.back_to;
    next: "string or null", "suggested next step" = next(status);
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
const FIRST_LEVEL: u32 = 1;
const FINALIZE: &str = "altair-cli cluster upgrade finalize";

pub(super) async fn run(context: &Context, command: Upgrade) -> Result<(), Failure> {
    match command {
        Upgrade::Status { watch } => {
            context.out.explained(&STATUS)?;
            context.watch(&watch, || status(context)).await
        }
        Upgrade::Finalize { dry_run } => {
            context.out.explained(&FINALIZED)?;
            finalize(context, dry_run).await
        }
    }
}

async fn status(context: &Context) -> Result<(), Failure> {
    let status = ask(context).await?;
    warn_if_stale(status.stale_ms);
    let view = View::one(&STATUS, row(&status)).detail(described(&status));
    context.out.show(next(&status).into_iter().fold(view, |view, next| view.note(format!("next: {next}"))))
}

pub(super) async fn ask(context: &Context) -> Result<pb::UpgradeStatusResponse, Failure> {
    let request = context.call("Admin/UpgradeStatus", pb::UpgradeStatusRequest {});
    match context.client()?.admin().upgrade_status(request).await {
        Err(error) if error.code() == ErrorCode::UnsupportedVersion => all_old(context).await,
        answer => Ok(answer?),
    }
}

/// Builds the upgrade status for a cluster whose brokers are all too old to support the `UpgradeStatus` RPC.
async fn all_old(context: &Context) -> Result<pb::UpgradeStatusResponse, Failure> {
    let request = context.call("Admin/ListBrokers", pb::ListBrokersRequest {});
    let answer = context.client()?.admin().list_brokers(request).await?;
    let mut brokers = answer.brokers;
    brokers.sort_by_key(|broker| broker.id);
    let described = brokers.into_iter().map(|broker| pb::BrokerVersion {
        id: broker.id,
        feature_level: (broker.state() != pb::BrokerState::Fenced).then_some(FIRST_LEVEL),
        version: broker.version,
    });
    Ok(pb::UpgradeStatusResponse {
        phase: "none".to_owned(),
        feature_level: FIRST_LEVEL,
        feature_level_next: FIRST_LEVEL,
        brokers: described.collect(),
        stale_ms: answer.stale_ms,
        ..pb::UpgradeStatusResponse::default()
    })
}

fn gain_json(gain: &pb::FeatureGain) -> Value {
    json!({ "feature_level": gain.feature_level, "description": gain.description })
}

fn described(status: &pb::UpgradeStatusResponse) -> String {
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
        for gain in &status.gains {
            let _ = write!(text, "\n  {}", gain.description);
        }
        text.push_str("\n\nUntil then, each broker can be downgraded to its previous version");
        if let Some(version) = &status.back_to {
            let _ = write!(text, ", down to {version} (the released build)");
        }
        text.push_str(": stop the broker and start the older binary on the same data directory.");
    }
    text
}

fn broker_row(status: &pb::UpgradeStatusResponse, broker: &pb::BrokerVersion) -> Row {
    let program = match broker.feature_level {
        None => "offline: may return with any version",
        Some(level) if level < status.feature_level_next => "older",
        Some(_) if status.feature_level_next > status.feature_level => "new",
        Some(_) => "current",
    };
    Row::with(&BROKERS, broker_json(broker), [("BINARY", program.to_owned())])
}

fn broker_json(broker: &pb::BrokerVersion) -> Value {
    json!({ "id": broker.id, "version": broker.version, "feature_level": broker.feature_level })
}

/// Returns the suggested next step, or `None` if there is nothing to do.
fn next(status: &pb::UpgradeStatusResponse) -> Option<String> {
    match status.phase.as_str() {
        "ready" => return Some(FINALIZE.to_owned()),
        "rolling" => {}
        _ => return None,
    }
    // Suggest offline brokers first: restarting another broker while one is down could leave partitions
    // without a quorum.
    let behind = |broker: &&pb::BrokerVersion| broker.feature_level < Some(status.feature_level_next);
    let broker =
        status.brokers.iter().filter(behind).min_by_key(|broker| (broker.feature_level, broker.id))?;
    let how = if broker.feature_level.is_some() { "restart" } else { "start" };
    Some(format!(
        "{how} broker {} with the new version, then altair-cli --timeout 10m cluster health --wait",
        broker.id
    ))
}

async fn finalize(context: &Context, dry_run: bool) -> Result<(), Failure> {
    let request = context.call("Admin/FinalizeUpgrade", pb::FinalizeUpgradeRequest { dry_run });
    let pb::FinalizeUpgradeResponse { before, after } =
        match context.client()?.admin().finalize_upgrade(request).await {
            Err(error) if error.code() == ErrorCode::UnsupportedVersion => return Err(asked_an_old_one()),
            answer => answer?,
        };
    let text = match (before == after, dry_run) {
        (true, _) => format!("feature level {before}: there is nothing to finalize"),
        (false, true) => format!("feature level would change from {before} to {after}"),
        (false, false) => format!("feature level changed from {before} to {after}"),
    };
    let row = Row::called(after, json!({ "before": before, "after": after, "dry_run": dry_run }));
    let warning =
        "Finalizing cannot be undone. To see the features that it enables: altair-cli cluster upgrade status";
    context.out.show(View::one(&FINALIZED, row).detail(text).note_if(dry_run && after > before, warning))
}

/// The error for a broker that does not support `FinalizeUpgrade`. Such a broker is outdated, so it blocks
/// the upgrade.
fn asked_an_old_one() -> Failure {
    let error = wire::api_error::ApiError::new(ErrorCode::Conflict, "the upgrade cannot be finalized yet");
    Failure::Api(error.reason("some brokers run an older version").hint(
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
    fn the_next_step_is_a_broker_that_is_away_then_an_older_one_then_the_end() {
        let away = status("rolling", 8, &[Some(8), Some(1), None]);
        assert!(next(&away).unwrap().starts_with("start broker 3 "), "{away:?}");
        let older = status("rolling", 8, &[Some(8), Some(1), Some(1)]);
        assert!(next(&older).unwrap().starts_with("restart broker 2 "), "{older:?}");
        assert!(described(&older).contains("down to 0.1.0"), "{}", described(&older));
        assert_eq!(next(&status("ready", 8, &[Some(8), Some(8)])).as_deref(), Some(FINALIZE));
        let none = status("none", 1, &[Some(1), None]);
        assert_eq!(next(&none), None);
        assert!(!described(&none).contains("downgraded"), "{}", described(&none));
    }
}
