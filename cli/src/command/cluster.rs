//! The `cluster` command: status, health, rebalance, scrub, upgrade and recover.

pub(crate) mod args;
mod fetch_status;
mod quorum_recovery;

use std::fmt::Write;
use std::time::Duration;

use serde_json::Value;
use tokio::time::Instant;
use wire::pb;
use wire::pb::start_job_request::Order;

use self::args::ClusterCommand;
use super::broker::{BROKERS, row as broker_row};
use super::format_helpers::{
    format_partitions, or_dash, partitions_json, warn_if_stale, with_recovery_command,
};
use super::job;
use crate::context::CommandContext;
use crate::exit_codes::{CommandFailure, UNHEALTHY};
use crate::output::{CommandOutput, Row, kind};
use crate::stderr_messages;
use crate::value_syntax::pluralize;
use fetch_status::HEALTH_POLL_INTERVAL;
pub(super) use fetch_status::fetch_cluster_status;

kind! {
    pub(super) CLUSTER = "clusters" [cluster_id "CLUSTER"] row(status: &pb::ClusterStatusResponse)
    cluster_id: "string", "unique cluster ID" = status.cluster_id;
    cluster_name: "string", "configured cluster name" = status.cluster_name;
    verdict: "string", "healthy, degraded or unhealthy" = status.verdict;
    reasons: "array of string", "reasons why the cluster is not healthy" = status.reasons;
    controller_id: "number or null", "ID of the controller (the leader of the metadata Raft group)" = status.controller_id;
    metadata_version: "number", "incremented on every metadata change" = status.metadata_version;
    topics: "number", "number of topics" = status.topics;
    partitions: "number", "number of partitions, including those of internal topics" = status.partitions;
    internal_partitions: "number", "number of partitions of internal topics" = status.internal_partitions;
    leaderless: "array of string", "partitions whose leader is missing or unresponsive; they reject writes"
        = partitions_json(&status.leaderless);
    without_majority: "array of string",
        "partitions whose leader cannot reach a majority of the replicas; they reject writes"
        = partitions_json(&status.without_majority);
    under_replicated: "array of string", "partitions with a missing or lagging replica"
        = partitions_json(&status.under_replicated);
    brokers: "array of object", "brokers, with the same fields as in broker list"
        = status.brokers.iter().map(|broker| broker_row(broker).json).collect::<Value>();
    feature_level: "number", "active feature level of the cluster (comparable to Kafka's metadata.version)" = status.feature_level;
    stale_ms: "number or null", "age of the metadata in milliseconds, if no quorum could confirm that it is current" = status.stale_ms;
}

/// The `verdict` value of a healthy cluster.
const HEALTHY: &str = "healthy";
/// Delay before `--wait` first prints what it is waiting for, and the minimum interval between such messages.
const WAIT_NOTICE_INTERVAL: Duration = Duration::from_secs(3);

pub(crate) async fn run(context: &CommandContext, command: ClusterCommand) -> Result<(), CommandFailure> {
    if matches!(command, ClusterCommand::Status { .. } | ClusterCommand::Health { .. }) {
        context.out.exit_if_field_help(&CLUSTER)?;
    }
    match command {
        ClusterCommand::Status { watch } => context.watch(&watch, || status(context)).await,
        ClusterCommand::Health { wait: false, brokers } => {
            show_health(context, &require_broker_count(brokers, fetch_cluster_status(context).await?))
        }
        ClusterCommand::Health { wait: true, brokers } => wait_for_health(context, brokers).await,
        ClusterCommand::Rebalance { manner } => {
            job::start(context, Order::Rebalance(pb::Rebalance {}), manner).await
        }
        ClusterCommand::ConfirmOwnership { yes } => confirm_ownership(context, yes).await,
        ClusterCommand::Scrub(args) => super::scrub::run(context, args).await,
        ClusterCommand::Upgrade(command) => super::upgrade::run(context, command).await,
        ClusterCommand::Recover { accepts_loss, gone, yes, dry_run } => {
            quorum_recovery::run(context, accepts_loss, gone, yes, dry_run).await
        }
    }
}

async fn confirm_ownership(context: &CommandContext, yes: bool) -> Result<(), CommandFailure> {
    let question = "let this cluster delete remote objects that its original or its copies may use";
    stderr_messages::confirm(question, yes, "stop those clusters for good first")?;
    let request = context.log_request("Admin/ConfirmRemoteOwnership", pb::ConfirmRemoteOwnershipRequest {});
    context.client()?.admin().confirm_remote_ownership(request).await?;
    stderr_messages::note(
        "this cluster owns its remote objects, and deletes expired ones unless segments are quarantined",
    );
    Ok(())
}

async fn status(context: &CommandContext) -> Result<(), CommandFailure> {
    let mut status = fetch_cluster_status(context).await?;
    warn_if_stale(status.stale_ms);
    status.brokers.sort_by_key(|broker| broker.id);
    let text = format_status(&status);
    context.out.show(CommandOutput::single(&CLUSTER, row(&status)).detail(text))
}

fn format_status(status: &pb::ClusterStatusResponse) -> String {
    let mut text = format!(
        "cluster {} ({}): {}\ncontroller broker {}   metadata version {}   {}   {}",
        status.cluster_name,
        status.cluster_id,
        status.verdict,
        or_dash(status.controller_id),
        status.metadata_version,
        pluralize(status.topics.into(), "topic"),
        pluralize(status.partitions.saturating_sub(status.internal_partitions).into(), "partition")
    );
    // Writing to a String cannot fail.
    if !status.secured {
        let _ =
            write!(text, "\n  authentication is disabled: any client that can reach a port has full access");
    }
    for reason in &status.reasons {
        let _ =
            write!(text, "\n  {}", stderr_messages::with_connection_flags(&with_recovery_command(reason)));
    }
    if status.feature_level_known > status.feature_level {
        let command = crate::stderr_messages::with_connection_flags("altair-cli cluster upgrade status");
        let _ = write!(
            text,
            "\nall brokers run a newer version: `{command}` shows the features that finalizing enables"
        );
    }
    for (label, list) in [
        ("without leader", &status.leaderless),
        ("without majority", &status.without_majority),
        ("under-replicated", &status.under_replicated),
    ] {
        if !list.is_empty() {
            let _ = write!(text, "\n{label}: {}", format_partitions(list, 12));
        }
    }
    let brokers: Vec<Row> = status.brokers.iter().map(broker_row).collect();
    let _ = write!(text, "\n\n{}", crate::output::render(&BROKERS, &brokers, false));
    text
}

/// Downgrades `status` to degraded, with a reason, if fewer than `brokers` brokers are unfenced.
fn require_broker_count(brokers: usize, mut status: pb::ClusterStatusResponse) -> pb::ClusterStatusResponse {
    let is_unfenced = |broker: &&pb::BrokerInfo| broker.state() != pb::BrokerState::Fenced;
    let available = status.brokers.iter().filter(is_unfenced).count();
    if available < brokers {
        status.reasons.push(format!("only {available} of {brokers} brokers are available"));
        if status.verdict == HEALTHY {
            "degraded".clone_into(&mut status.verdict);
        }
    }
    status
}

/// Returns true if no reason forbids the next step of a rolling restart, which may be the remedy for a warning.
fn has_only_warnings(status: &pb::ClusterStatusResponse) -> bool {
    !status.reasons.is_empty() && status.reasons.iter().all(|reason| reason.starts_with("warning: "))
}

fn show_health(context: &CommandContext, status: &pb::ClusterStatusResponse) -> Result<(), CommandFailure> {
    print_health(context, status)?;
    if status.verdict == HEALTHY { Ok(()) } else { Err(CommandFailure::Reported(UNHEALTHY)) }
}

fn print_health(context: &CommandContext, status: &pb::ClusterStatusResponse) -> Result<(), CommandFailure> {
    let mut text = status.verdict.clone();
    for reason in &status.reasons {
        let _ =
            write!(text, "\n  {}", stderr_messages::with_connection_flags(&with_recovery_command(reason)));
    }
    let healthy = status.verdict == HEALTHY;
    let view = CommandOutput::single(&CLUSTER, row(status)).detail(text);
    context.out.show(view.note_if(!healthy, "next: altair-cli cluster status"))
}

/// Polls until the cluster is healthy or has only warnings, printing the reasons. On timeout, shows the last
/// known status.
async fn wait_for_health(context: &CommandContext, brokers: usize) -> Result<(), CommandFailure> {
    let deadline = Instant::now() + context.timeout();
    let mut last: Option<pb::ClusterStatusResponse> = None;
    let mut last_notice = (Instant::now(), Vec::new());
    let mut report_waiting = |reasons: &[String]| {
        if last_notice.0.elapsed() >= WAIT_NOTICE_INTERVAL && last_notice.1 != reasons {
            let shown: Vec<String> = reasons.iter().map(|reason| with_recovery_command(reason)).collect();
            stderr_messages::note(&format!("waiting: {}", shown.join("; ")));
            last_notice = (Instant::now(), reasons.to_vec());
        }
    };
    loop {
        match tokio::time::timeout_at(deadline, fetch_cluster_status(context)).await {
            Ok(Ok(status)) => {
                let status = require_broker_count(brokers, status);
                if status.verdict == HEALTHY {
                    return show_health(context, &status);
                }
                if has_only_warnings(&status) {
                    return print_health(context, &status);
                }
                report_waiting(&status.reasons);
                last = Some(status);
            }
            Ok(Err(CommandFailure::Api(error))) if error.retriable() => {
                // Show the diagnosis but keep polling: this may be the wrong port, or a proxy whose broker is
                // still starting.
                report_waiting(&[context.diagnose_connection_error(error).await.message]);
            }
            Ok(Err(failure)) => return Err(failure),
            // The deadline has passed.
            Err(_) => {}
        }
        if Instant::now() + HEALTH_POLL_INTERVAL >= deadline {
            if let Some(status) = last {
                return show_health(context, &status);
            }
            stderr_messages::note(&format!("timed out waiting for a response from {}", context.addresses()));
            return Err(CommandFailure::Reported(UNHEALTHY));
        }
        tokio::time::sleep(HEALTH_POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cluster_with_fewer_brokers_than_expected_is_not_healthy() {
        let broker = |state: pb::BrokerState| pb::BrokerInfo { state: state.into(), ..Default::default() };
        let status = pb::ClusterStatusResponse {
            verdict: HEALTHY.to_owned(),
            brokers: [pb::BrokerState::Alive, pb::BrokerState::Draining, pb::BrokerState::Fenced]
                .map(broker)
                .into(),
            ..Default::default()
        };
        for expected in [0, 2] {
            assert_eq!(require_broker_count(expected, status.clone()), status);
        }
        let too_few = require_broker_count(3, status.clone());
        assert_eq!(
            (too_few.verdict.as_str(), too_few.reasons),
            ("degraded", vec!["only 2 of 3 brokers are available".to_owned()])
        );
        let unhealthy = pb::ClusterStatusResponse { verdict: "unhealthy".to_owned(), ..status };
        assert_eq!(require_broker_count(3, unhealthy).verdict, "unhealthy");
    }

    #[test]
    fn status_names_the_recovery_command_only_if_it_is_needed() {
        for (reason, expected) in [("1 partition must be recovered", true), ("broker 3 is down", false)] {
            let status = pb::ClusterStatusResponse { reasons: vec![reason.to_owned()], ..Default::default() };
            assert_eq!(format_status(&status).contains("partition recover --all"), expected);
        }
    }
}
