//! The metadata RPC service, which handles requests from other brokers.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::time::timeout;

use super::forwarded_batches;
use super::pending_leader_requests::ProposeOutcome;
use super::proposer::propose_local;
use super::rpc_message::{DiscoveryInfo, MetaRequest, MetaResponse, registration, to_endpoints};
use crate::metadata::bootstrap::paxos_driver;
use crate::metadata::bootstrap::quorum_recovery;
use crate::metadata::command::{BrokerRegistration, Command, CommandReplies};
use crate::metadata::command_error::MetadataCommandError;
use crate::metadata::coordinator;
use crate::metadata::coordinator::session_leases;
use crate::metadata::image::BrokerEntry;
use crate::metadata::shared_context::{AddressSource, METADATA_SERVICE, SharedMetadataContext};
use crate::raft::{Hello, PeerLiveness, PeerService};

/// Timeout of a forwarded proposal. The forwarding broker waits slightly longer.
const PROPOSAL_TIMEOUT: Duration = Duration::from_millis(1_800);
/// Time that the registered holder of a broker id has to respond when another broker claims the same id.
const PROBE_TIMEOUT: Duration = Duration::from_millis(1000);

/// Maximum time to wait for the local image to reach a requested version.
const VERSION_WAIT_TIMEOUT: Duration = Duration::from_secs(1);

/// This broker's handler for metadata RPCs from peers.
pub(crate) struct MetadataRpcService(pub(crate) Arc<SharedMetadataContext>);

impl PeerService for MetadataRpcService {
    fn handle(&self, from: Arc<Hello>, body: Bytes) -> BoxFuture<'static, Result<Bytes, String>> {
        let core = self.0.clone();
        async move {
            let request = MetaRequest::decode(&body).map_err(|error| error.to_string())?;
            let is_awaited = matches!(
                request,
                MetaRequest::Propose(_) | MetaRequest::Heartbeats(_) | MetaRequest::ReadIndex
            );
            // The other broker waits until its image has the index in the response.
            let expedite = || {
                if is_awaited {
                    core.groups.peers().expedite_metadata(Some(from.broker_id));
                }
            };
            expedite();
            let response = handle_request(&core, &from, request, body.len()).await;
            expedite();
            response.encode().map_err(|error| error.to_string())
        }
        .boxed()
    }
}

async fn handle_request(
    core: &SharedMetadataContext,
    from: &Hello,
    request: MetaRequest,
    bytes: usize,
) -> MetaResponse {
    match request {
        MetaRequest::Hello { fresh } => {
            let requester = registration(&from.identity);
            core.record_addresses(AddressSource::Direct, [to_endpoints(&requester)]);
            if fresh && requester.id != core.broker_id() {
                core.record_fresh_broker(requester);
            } else {
                core.forget_fresh_broker(requester.id);
            }
            MetaResponse::Discovered(cluster_view(core).await)
        }
        MetaRequest::Claim { cluster_id, members } => {
            paxos_driver::handle_claim(core, from, cluster_id, members).await
        }
        MetaRequest::Promise(ballot) => paxos_driver::handle_promise(core, ballot).await,
        MetaRequest::Accept(ballot, record) => paxos_driver::handle_accept(core, ballot, record).await,
        MetaRequest::Join { broker, forwarded } => {
            if !forwarded && (broker.id, broker.incarnation) != (from.broker_id, from.directory_id) {
                let reason =
                    format!("broker {} cannot register on behalf of broker {}", from.broker_id, broker.id);
                return MetaResponse::Rejected { retriable: false, reason };
            }
            join(core, broker, forwarded).await
        }
        MetaRequest::Propose(commands) => {
            if !core.is_leader() {
                return MetaResponse::NotLeader { leader: core.leader() };
            }
            match forwarded_batches::propose(core, commands, bytes, PROPOSAL_TIMEOUT).await {
                ProposeOutcome::Applied(replies) => MetaResponse::Proposed(replies),
                ProposeOutcome::NotLeader => MetaResponse::NotLeader { leader: core.leader() },
                ProposeOutcome::Rejected(error) => {
                    MetaResponse::Rejected { retriable: false, reason: error.message }
                }
                ProposeOutcome::Unknown(reason) => MetaResponse::Unknown(reason),
            }
        }
        MetaRequest::Heartbeats(members) => match session_leases::renew(core, &members) {
            Some(renewed) => {
                let to_millis = |lease: Duration| u32::try_from(lease.as_millis()).unwrap_or(u32::MAX);
                let leases_ms = renewed.leases.into_iter().map(|lease| lease.map(to_millis)).collect();
                MetaResponse::Heartbeats { index: renewed.index, leases_ms }
            }
            None => MetaResponse::NotLeader { leader: core.leader() },
        },
        MetaRequest::ReadIndex => match coordinator::read_index(core, PROPOSAL_TIMEOUT).await {
            Some(index) => MetaResponse::ReadIndex(index),
            None => MetaResponse::NotLeader { leader: core.leader() },
        },
        MetaRequest::VoterStatus => MetaResponse::VoterStatus(quorum_recovery::local_voter_status(core)),
        MetaRequest::RecoverUnclean(gone) => quorum_recovery::handle_recover_request(core, &gone).await,
        MetaRequest::WaitForVersion(version) => {
            let mut images = core.image.clone();
            let version_reached = images.wait_for(|image| image.version >= version);
            let _ = timeout(VERSION_WAIT_TIMEOUT, version_reached).await;
            MetaResponse::ReadIndex(core.image().version)
        }
    }
}

/// Returns this broker's view of the cluster, which is the response to a discovery request.
pub(crate) async fn cluster_view(core: &SharedMetadataContext) -> DiscoveryInfo {
    let image = core.image();
    let formed = image.is_formed();
    DiscoveryInfo {
        broker: core.registration(),
        cluster_id: if formed { Some(image.cluster_id) } else { core.cluster_id().await },
        formed,
        fresh: core.is_fresh().await,
        fresh_brokers: core.fresh_brokers(),
        brokers: core.broker_endpoints(),
    }
}

/// Registers a broker: locally if this broker is the metadata leader, otherwise by forwarding the request.
async fn join(core: &SharedMetadataContext, broker: BrokerRegistration, forwarded: bool) -> MetaResponse {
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
            MetaResponse::Joined { cluster_id: core.image().cluster_id, brokers: core.broker_endpoints() }
        }
        Ok(Err(rejection)) => {
            let retriable = matches!(
                rejection,
                MetadataCommandError::NotFormed | MetadataCommandError::StaleIncarnation { .. }
            );
            MetaResponse::Rejected { retriable, reason: rejection.to_string() }
        }
        Err(response) => response,
    }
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
            peers.liveness(holder.id) != PeerLiveness::Dead
                && peers.hello(holder.id).is_some_and(|hello| hello.directory_id == holder.incarnation)
        }
    }
}

/// Proposes the commands and returns the result of the last one. The outer `Err` is the response to send if
/// the proposal produced no result.
async fn propose_and_take_last(
    core: &SharedMetadataContext,
    commands: Vec<Command>,
) -> Result<Result<(), MetadataCommandError>, MetaResponse> {
    match propose_local(core, commands, PROPOSAL_TIMEOUT).await {
        ProposeOutcome::Applied(CommandReplies { mut results, .. }) => {
            Ok(results.pop().unwrap_or(Ok(DONE)).map(|_| ()))
        }
        ProposeOutcome::NotLeader => Err(MetaResponse::NotLeader { leader: core.leader() }),
        ProposeOutcome::Rejected(error) => {
            Err(MetaResponse::Rejected { retriable: false, reason: error.message })
        }
        ProposeOutcome::Unknown(reason) => Err(MetaResponse::Unknown(reason)),
    }
}

const DONE: crate::metadata::command::CommandReply = crate::metadata::command::CommandReply::Done;
