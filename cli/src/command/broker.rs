//! The `broker` command: list, describe, drain, undrain and remove brokers.

pub(crate) mod args;
mod can_stop;

use wire::error_code::ErrorCode;
use wire::pb;
use wire::pb::start_job_request::Order;

use self::args::BrokerCommand;
use super::format_helpers::{broker_state, format_partitions, partitions_json, warn_if_stale};
use super::job;
use crate::context::CommandContext;
use crate::exit_codes::CommandFailure;
use crate::output::{CommandOutput, kind};
use crate::stderr_messages;

kind! {
    pub(super) BROKERS = "brokers" [
        id "ID" Number, state "STATE", grpc_address "GRPC", http_address "HTTP", rack "RACK" TextOrDash,
        leaders "LEADERS" Number, replicas "REPLICAS" Number, metadata_role "METADATA", version "VERSION" + wide,
        incarnation "DIRECTORY ID" + wide
    ] row(broker: &pb::BrokerInfo)
    id: "number", "broker ID (node.id)" = broker.id;
    state: "string", "alive, draining, or fenced (unreachable from the other brokers; leads no partitions)"
        = broker_state(broker);
    grpc_address: "string", "gRPC address for clients" = broker.grpc_address;
    http_address: "string", "HTTP address of the REST API, web console, health checks and metrics" = broker.http_address;
    rack: "string", "configured rack; may be empty" = broker.rack;
    leaders: "number", "number of partitions that the broker leads" = broker.leaders;
    replicas: "number", "number of replicas that the broker hosts" = broker.replicas;
    metadata_role: "string", "role in the metadata Raft group: voter, learner (non-voting replica) or none" = broker.metadata_role;
    version: "string", "version of the broker binary" = broker.version;
    incarnation: "string", "unique ID of the broker's data directory" = broker.incarnation;
    leads: "array of string", "describe only: partitions that the broker leads";
    follows: "array of string", "describe only: partitions for which the broker is a follower";
}

pub(crate) async fn run(context: &CommandContext, command: BrokerCommand) -> Result<(), CommandFailure> {
    if !matches!(
        command,
        BrokerCommand::CanStop(_) | BrokerCommand::Drain { .. } | BrokerCommand::Remove { .. }
    ) {
        context.out.exit_if_field_help(&BROKERS)?;
    }
    match command {
        BrokerCommand::List { watch } => context.watch(&watch, || list(context)).await,
        BrokerCommand::Describe { id, watch } => context.watch(&watch, || describe(context, id)).await,
        BrokerCommand::CanStop(args) => can_stop::run(context, args).await,
        BrokerCommand::Drain { id, manner } => job::start(context, Order::DrainBroker(id), manner).await,
        BrokerCommand::Undrain { id, dry_run } => undrain(context, id, dry_run).await,
        BrokerCommand::Remove { id, yes, manner } => {
            if !manner.dry_run {
                let question = format!("permanently remove broker {id} from the cluster");
                stderr_messages::confirm(&question, yes, "use --dry-run to preview the reassignments")?;
            }
            job::start(context, Order::RemoveBroker(id), manner).await
        }
    }
}

async fn undrain(context: &CommandContext, id: u32, dry_run: bool) -> Result<(), CommandFailure> {
    let admin = context.client()?.admin();
    let request = context.log_request("Admin/UndrainBroker", pb::UndrainBrokerRequest { id, dry_run });
    admin.undrain_broker(request).await?;
    if dry_run {
        stderr_messages::note(&format!("broker {id} would return to service"));
    } else {
        stderr_messages::note(
            "replicas are moving back to the broker; check progress with altair-cli job list",
        );
    }
    describe(context, id).await
}

async fn list(context: &CommandContext) -> Result<(), CommandFailure> {
    let admin = context.client()?.admin();
    let response =
        admin.list_brokers(context.log_request("Admin/ListBrokers", pb::ListBrokersRequest {})).await?;
    warn_if_stale(response.stale_ms);
    let mut brokers = response.brokers;
    brokers.sort_by_key(|broker| broker.id);
    context.out.show(CommandOutput::list(&BROKERS, brokers.iter().map(row).collect()))
}

async fn describe(context: &CommandContext, id: u32) -> Result<(), CommandFailure> {
    let admin = context.client()?.admin();
    let request = context.log_request("Admin/DescribeBroker", pb::DescribeBrokerRequest { id });
    let response = admin.describe_broker(request).await?;
    let broker = response.broker.ok_or_else(|| {
        CommandFailure::new(ErrorCode::UnknownBroker, format!("broker {id} does not exist"))
    })?;
    let mut row = row(&broker);
    row.add("leads", partitions_json(&response.leads));
    row.add("follows", partitions_json(&response.follows));
    let text = format!(
        "{}\n\nleads {}: {}\nfollows {}: {}",
        crate::output::render(&BROKERS, std::slice::from_ref(&row), true),
        response.leads.len(),
        format_partitions(&response.leads, 20),
        response.follows.len(),
        format_partitions(&response.follows, 20),
    );
    context.out.show(CommandOutput::single(&BROKERS, row).detail(text))
}
