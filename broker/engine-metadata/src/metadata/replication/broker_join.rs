//! Registers a broker that is new, or that has another data directory than the registered one.
//!
//! Registering another directory declares all replicas of the broker lost, which cannot be undone (I4). A missing mount
//! looks like a new disk, so that step is taken only with a quorum, and not if an unfinished rebuild needs the replicas.

use std::time::Duration;

use mutant::Mutant;
use wire::ids::BrokerId;

use super::pending_leader_requests::ProposeOutcome;
use super::proposer::propose_local;
use super::rpc_message::{MetaRequest, MetaResponse, to_endpoints};

use crate::metadata::command::{BrokerRegistration, Command, CommandReplies};
use crate::metadata::command_error::MetadataCommandError;
use crate::metadata::coordinator;
use crate::metadata::image::BrokerEntry;
use crate::metadata::image::{MetadataImage, Partition};
use crate::metadata::shared_context::{AddressSource, METADATA_SERVICE, SharedMetadataContext};

/// Timeout of a forwarded proposal. The forwarding broker waits slightly longer.
pub(super) const PROPOSAL_TIMEOUT: Duration = Duration::from_millis(1_800);
/// Time that the registered holder of a broker id has to respond when another broker claims the same id.
const PROBE_TIMEOUT: Duration = Duration::from_millis(1000);

/// Registers a broker: locally if this broker is the metadata leader, otherwise by forwarding the request.
pub(super) async fn join(
    core: &SharedMetadataContext,
    broker: BrokerRegistration,
    forwarded: bool,
) -> MetaResponse {
    if core.is_leader() {
        return join_local(core, broker).await;
    }
    let leader = core.leader();
    let Some(leader_id) = leader.filter(|_| !forwarded) else {
        return MetaResponse::NotLeader { leader };
    };
    let request = MetaRequest::Join { broker, forwarded: true };
    let body = match request.encode() {
        Ok(body) => body,
        Err(error) => return MetaResponse::Rejected { retriable: false, reason: error.to_string() },
    };
    match core.groups.peers().call(leader_id, METADATA_SERVICE, body, PROPOSAL_TIMEOUT + PROBE_TIMEOUT).await
    {
        Ok(response) => {
            MetaResponse::decode(&response).unwrap_or_else(|error| MetaResponse::Unknown(error.to_string()))
        }
        Err(error) => MetaResponse::Unknown(error.to_string()),
    }
}

async fn join_local(core: &SharedMetadataContext, broker: BrokerRegistration) -> MetaResponse {
    let joined =
        || MetaResponse::Joined { cluster_id: core.image().cluster_id, brokers: core.broker_endpoints() };
    let _only_replacement = match core.image().broker(broker.id) {
        Some(registered)
            if (registered.incarnation, registered.metadata_replica, &registered.peer)
                == (broker.incarnation, broker.metadata_replica, &broker.peer) =>
        {
            return joined();
        }
        Some(registered)
            if registered.incarnation != broker.incarnation
                && !mutant::is_active(Mutant::ReplacementUnchecked) =>
        {
            match begin_replacement(core, broker.id).await {
                Ok(guard) => Some(guard),
                Err(reason) => return MetaResponse::Rejected { retriable: true, reason },
            }
        }
        _ => None,
    };
    let time_ms = core.now_ms();
    let register = Command::RegisterBroker { broker: broker.clone(), time_ms };
    if let Err(error) = crate::metadata::limits::check_command(&core.image(), &register) {
        return MetaResponse::Rejected { retriable: false, reason: error.message };
    }
    let result = match propose_and_take_last(core, vec![register.clone()]).await {
        Ok(Err(duplicate @ MetadataCommandError::DuplicateBroker { .. })) => {
            match core.image().broker(broker.id).cloned() {
                Some(holder) if !is_holder_alive(core, &holder).await => {
                    // Fence and register in one entry, so that the broker id always has a holder.
                    let fence =
                        Command::FenceBroker { broker: holder.id, incarnation: holder.incarnation, time_ms };
                    propose_and_take_last(core, vec![fence, register]).await
                }
                _ => Ok(Err(duplicate)),
            }
        }
        other => other,
    };
    match result {
        Ok(Ok(())) => {
            core.record_addresses(AddressSource::Direct, [to_endpoints(&broker)]);
            joined()
        }
        Ok(Err(rejection)) => {
            let retriable = matches!(
                rejection,
                MetadataCommandError::NotFormed | MetadataCommandError::StaleIncarnation { .. }
            );
            MetaResponse::Rejected { retriable, reason: rejection.to_string() }
        }
        Err(response) => *response,
    }
}

/// Checks that the cluster can give up a broker's registered data directory, and keeps other replacements out. The error
/// completes the sentence "the broker is waiting for".
pub(super) async fn begin_replacement(
    core: &SharedMetadataContext,
    broker: BrokerId,
) -> Result<tokio::sync::MutexGuard<'_, ()>, String> {
    let guard = core
        .disk_replacement
        .try_lock()
        .map_err(|_| "another broker that joins with a new data directory")?;
    let refusal = |reason: &str, subject: &str| {
        format!(
            "its previous data directory, because {reason}; if that volume is missing, restart broker {broker} with it, and if it \
             is lost, recover {subject} as docs/recovery.md describes"
        )
    };
    // Without a quorum, the entry would stay in the log until the original directories return and commit it.
    let no_quorum = || refusal("the metadata group has no majority", "the cluster");
    coordinator::read_index(core, PROPOSAL_TIMEOUT).await.ok_or_else(no_quorum)?;
    let image = core.image();
    let mut partitions = image.live_topics().flat_map(|topic| &topic.partitions);
    if partitions.any(|partition| is_needed_for_rebuild(&image, partition, broker)) {
        return Err(refusal("another broker has not been rebuilt yet", "the partitions"));
    }
    Ok(guard)
}

/// Returns true if a partition has already lost a replica, and has a majority only with the one on `broker`.
fn is_needed_for_rebuild(image: &MetadataImage, partition: &Partition, broker: BrokerId) -> bool {
    let intact: Vec<_> =
        partition.replicas.iter().filter(|replica| !image.awaits_rebuild(partition, **replica)).collect();
    intact.len() < partition.replicas.len()
        && intact.len() == partition.replicas.len() / 2 + 1
        && intact.iter().any(|replica| replica.broker == broker)
}

/// Returns true if the registered holder of a broker id responds at its address, or if the failure detector
/// still considers it alive.
async fn is_holder_alive(core: &SharedMetadataContext, holder: &BrokerEntry) -> bool {
    let Ok(body) = (MetaRequest::Hello { fresh: false }).encode() else { return true };
    let peers = core.groups.peers();
    match peers
        .call_addr(&holder.peer, METADATA_SERVICE, body, PROBE_TIMEOUT)
        .await
        .map(|response| MetaResponse::decode(&response))
    {
        Ok(Ok(MetaResponse::Discovered(view))) => {
            (view.broker.id, view.broker.incarnation) == (holder.id, holder.incarnation)
        }
        Ok(_) => true,
        Err(_) => {
            !peers.is_gone(holder.id)
                && peers.hello(holder.id).is_some_and(|hello| hello.directory_id == holder.incarnation)
        }
    }
}

/// Proposes the commands and returns the result of the last one. The outer `Err` is the response to send if
/// the proposal produced no result.
async fn propose_and_take_last(
    core: &SharedMetadataContext,
    commands: Vec<Command>,
) -> Result<Result<(), MetadataCommandError>, Box<MetaResponse>> {
    let response = match propose_local(core, commands, PROPOSAL_TIMEOUT).await {
        ProposeOutcome::Applied(CommandReplies { mut results, .. }) => {
            return Ok(results.pop().unwrap_or(Ok(DONE)).map(|_| ()));
        }
        ProposeOutcome::NotLeader => MetaResponse::NotLeader { leader: core.leader() },
        ProposeOutcome::Rejected(error) => MetaResponse::Rejected { retriable: false, reason: error.message },
        ProposeOutcome::Unknown(reason) => MetaResponse::Unknown(reason),
    };
    Err(Box::new(response))
}

const DONE: crate::metadata::command::CommandReply = crate::metadata::command::CommandReply::Done;
