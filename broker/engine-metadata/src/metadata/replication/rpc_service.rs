//! The metadata RPC service, which handles requests from other brokers.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use futures::future::OptionFuture;
use tokio::time::timeout;

use super::broker_join::{PROPOSAL_TIMEOUT, begin_replacement, join};
use super::forwarded_batches;
use super::pending_leader_requests::ProposeOutcome;
use super::rpc_message::{DiscoveryInfo, MetaRequest, MetaResponse, registration, to_endpoints};
use crate::metadata::bootstrap::paxos_driver;
use crate::metadata::bootstrap::quorum_recovery;
use crate::metadata::coordinator;
use crate::metadata::coordinator::session_leases;
use crate::metadata::shared_context::{AddressSource, SharedMetadataContext};
use crate::raft::{Hello, PeerService};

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
            // A returning data directory that knows the leader proposes its registration itself.
            let is_other_directory = core
                .image()
                .broker(from.broker_id)
                .is_some_and(|entry| entry.incarnation != from.directory_id);
            let replacement = OptionFuture::from(
                is_other_directory.then(|| Box::pin(begin_replacement(core, from.broker_id))),
            )
            .await;
            if let Some(Err(reason)) = replacement {
                return MetaResponse::Unknown(format!("the broker is waiting for {reason}"));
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
