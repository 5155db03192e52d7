//! The `broker` command: list, describe, drain, undrain and remove brokers.

use wire::error_code::ErrorCode;
use wire::pb;
use wire::pb::start_job_request::Order;

use super::job;
use super::shown::{broker_state, partitions, partitions_json, warn_if_stale};
use crate::args::Broker;
use crate::context::Context;
use crate::exit::Failure;
use crate::output::{View, kind};
use crate::terminal;

kind! {
    pub(super) BROKERS = "brokers" [
        id "ID" Number, state "STATE", grpc_address "GRPC", http_address "HTTP", rack "RACK" Dash,
        leaders "LEADERS" Number, replicas "REPLICAS" Number, metadata_role "METADATA", version "VERSION" + wide,
        incarnation "INCARNATION" + wide
    ] row(broker: &pb::BrokerInfo)
    id: "number", "broker ID (node.id)" = broker.id;
    state: "string", "alive, draining, or fenced (unreachable from the other brokers; leads no partitions)"
        = broker_state(broker);
    grpc_address: "string", "gRPC address for clients" = broker.grpc_address;
    http_address: "string", "HTTP address for health checks and metrics" = broker.http_address;
    rack: "string", "configured rack; may be empty" = broker.rack;
    leaders: "number", "number of partitions that the broker leads" = broker.leaders;
    replicas: "number", "number of replicas that the broker hosts" = broker.replicas;
    metadata_role: "string", "role in the metadata Raft group: voter, learner (non-voting replica) or none" = broker.metadata_role;
    version: "string", "version of the broker binary" = broker.version;
    incarnation: "string", "unique ID of the broker's data directory" = broker.incarnation;
    leads: "array of string", "describe only: partitions that the broker leads";
    follows: "array of string", "describe only: partitions for which the broker is a follower";
}

pub(crate) async fn run(context: &Context, command: Broker) -> Result<(), Failure> {
    if !matches!(command, Broker::Drain { .. } | Broker::Remove { .. }) {
        context.out.explained(&BROKERS)?;
    }
    match command {
        Broker::List { watch } => context.watch(&watch, || list(context)).await,
        Broker::Describe { id, watch } => context.watch(&watch, || describe(context, id)).await,
        Broker::Drain { id, manner } => job::start(context, Order::DrainBroker(id), manner).await,
        Broker::Undrain { id, dry_run } => undrain(context, id, dry_run).await,
        Broker::Remove { id, yes, manner } => {
            if !manner.dry_run {
                let question = format!("permanently remove broker {id} from the cluster");
                terminal::confirm(&question, yes, "use --dry-run to preview the reassignments")?;
            }
            job::start(context, Order::RemoveBroker(id), manner).await
        }
    }
}

async fn undrain(context: &Context, id: u32, dry_run: bool) -> Result<(), Failure> {
    let admin = context.client()?.admin();
    let request = context.call("Admin/UndrainBroker", pb::UndrainBrokerRequest { id, dry_run });
    admin.undrain_broker(request).await?;
    if dry_run {
        terminal::note(&format!("broker {id} would return to service"));
    } else {
        terminal::note("replicas are moving back to the broker; check progress with altair-cli job list");
    }
    describe(context, id).await
}

async fn list(context: &Context) -> Result<(), Failure> {
    let admin = context.client()?.admin();
    let answer = admin.list_brokers(context.call("Admin/ListBrokers", pb::ListBrokersRequest {})).await?;
    warn_if_stale(answer.stale_ms);
    let mut brokers = answer.brokers;
    brokers.sort_by_key(|broker| broker.id);
    context.out.show(View::list(&BROKERS, brokers.iter().map(row).collect()))
}

async fn describe(context: &Context, id: u32) -> Result<(), Failure> {
    let admin = context.client()?.admin();
    let request = context.call("Admin/DescribeBroker", pb::DescribeBrokerRequest { id });
    let answer = admin.describe_broker(request).await?;
    let broker = answer
        .broker
        .ok_or_else(|| Failure::new(ErrorCode::UnknownBroker, format!("broker {id} does not exist")))?;
    let mut row = row(&broker);
    row.add("leads", partitions_json(&answer.leads));
    row.add("follows", partitions_json(&answer.follows));
    let text = format!(
        "{}\n\nleads {}: {}\nfollows {}: {}",
        crate::output::render(&BROKERS, std::slice::from_ref(&row), true),
        answer.leads.len(),
        partitions(&answer.leads, 20),
        answer.follows.len(),
        partitions(&answer.follows, 20),
    );
    context.out.show(View::one(&BROKERS, row).detail(text))
}
