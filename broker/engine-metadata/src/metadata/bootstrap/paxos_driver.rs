//! Runs the bootstrap Paxos protocol over the network: proposes a new cluster to the available peers and
//! responds to their proposals. The rules are in [`super::paxos`].

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use raft_store::ReplicaHostBroker;
use uuid::Uuid;
use wire::collect_map::CollectMap;
use wire::ids::BrokerId;

use super::discovery::{BootstrapPeer, BootstrapPeers};
use super::paxos::{AcceptorState, Ballot, BallotRejected, BootstrapProposal};
use crate::metadata::command::BrokerRegistration;
use crate::metadata::replication::rpc_message::{MetaRequest, MetaResponse, to_endpoints};
use crate::metadata::shared_context::{AddressSource, METADATA_SERVICE, SharedMetadataContext};
use crate::raft::Hello;

/// Timeout for a peer to promise or accept. The peer syncs a file before it responds.
const RPC_TIMEOUT: Duration = Duration::from_secs(3);

/// The outcome of an attempt to bootstrap a cluster.
#[derive(Debug)]
pub(crate) enum BootstrapOutcome {
    /// The metadata group was initialized, and this broker is one of its initial voters.
    Initialized,
    /// A bootstrap record was chosen, but this broker is not one of its initial voters.
    NotInitialVoter,
    /// Too few brokers agreed. Contains the reason.
    Failed(String),
}

/// Tries to bootstrap a cluster with `peers`.
///
/// # Errors
/// If this broker's acceptor state cannot be persisted.
pub(crate) async fn try_bootstrap(
    core: &SharedMetadataContext,
    peers: &BootstrapPeers,
) -> Result<BootstrapOutcome, String> {
    let agreed =
        if peers.others.is_empty() { propose_alone(core).await? } else { run_paxos(core, peers).await? };
    let record = match agreed {
        Ok(record) => record,
        Err(reason) => return Ok(BootstrapOutcome::Failed(reason)),
    };
    core.record_addresses(AddressSource::Indirect, record.initial_voters.iter().map(to_endpoints));
    let me = core.replica();
    if !record.initial_voters.iter().any(|voter| voter.metadata_replica == me) {
        return Ok(BootstrapOutcome::NotInitialVoter);
    }
    let members: BTreeMap<u64, ReplicaHostBroker> = record
        .initial_voters
        .iter()
        .map(|f| (f.metadata_replica.0, ReplicaHostBroker { broker: f.id.0 }))
        .collect_map();
    tracing::info!(cluster_id = %record.cluster_id, initial_voters = members.len(), "bootstrapping a new cluster");
    // A broker that completes another broker's attempt passes the same members and so initializes the same
    // group, which openraft allows.
    if let Err(error) = core.group.initialize(members).await {
        tracing::info!(error = %error, "metadata group was already initialized by another broker");
    }
    Ok(BootstrapOutcome::Initialized)
}

/// Runs both Paxos phases locally in one step, for a broker that is a majority of its seeds on its own.
async fn propose_alone(core: &SharedMetadataContext) -> Result<Result<BootstrapProposal, String>, String> {
    let (me, new_cluster_id) = (core.registration(), core.env.random.uuid());
    let agreed = core.update_acceptor(|acceptor| {
        let ballot = acceptor.next_ballot(me.incarnation);
        let record = match acceptor.promise(ballot)? {
            None => BootstrapProposal { cluster_id: new_cluster_id, initial_voters: vec![me] },
            Some((_, record)) if record.has_majority(|voter| voter.incarnation == me.incarnation) => record,
            Some(_) => return Ok(None),
        };
        acceptor.accept(ballot, record.clone()).map(|()| Some(record))
    });
    Ok(match agreed.await? {
        Ok(Some(record)) => Ok(record),
        _ => {
            Err("another broker has already started to bootstrap a cluster that includes this broker"
                .to_owned())
        }
    })
}

/// Runs both Paxos phases: collects promises, then asks the peers to accept the bootstrap record.
async fn run_paxos(
    core: &SharedMetadataContext,
    peers: &BootstrapPeers,
) -> Result<Result<BootstrapProposal, String>, String> {
    let me = core.registration();
    let own_promise = core.update_acceptor(|acceptor| {
        let ballot = acceptor.next_ballot(me.incarnation);
        acceptor.promise(ballot).map(|accepted| (ballot, accepted))
    });
    let Ok((ballot, mut last_accepted)) = own_promise.await? else { return Ok(Err(preempted_message())) };
    let requests = peers.others.values().map(|peer| request_promise(core, peer, ballot));
    let mut promised = BTreeSet::from([me.id]);
    for (broker, response) in join_all(requests).await {
        match response {
            Some(MetaResponse::Promised(accepted)) => {
                promised.insert(broker);
                if accepted.as_ref().map(|(ballot, _)| *ballot)
                    > last_accepted.as_ref().map(|(ballot, _)| *ballot)
                {
                    last_accepted = accepted;
                }
            }
            Some(MetaResponse::BallotRejected(higher)) => observe_ballot(core, higher).await?,
            _ => {}
        }
    }
    let record = match last_accepted {
        Some((_, record)) => record,
        None if promised.len() < core.bootstrap_expect() => {
            return Ok(Err(no_majority_message(&promised, "promised")));
        }
        None => BootstrapProposal {
            cluster_id: core.env.random.uuid(),
            initial_voters: select_initial_voters(&me, core, peers, &promised),
        },
    };
    let has_voter_majority = |brokers: &BTreeSet<BrokerId>| {
        record.has_majority(|voter| brokers.contains(&voter.id) && peers.contains(voter))
    };
    if !peers.has_majority(&promised) || !has_voter_majority(&promised) {
        let lost = peers.describe_lost_voters(&record).map(|lost| format!("bootstrap requires {lost}"));
        return Ok(Err(lost.unwrap_or_else(|| no_majority_message(&promised, "promised"))));
    }
    if core.update_acceptor(|acceptor| acceptor.accept(ballot, record.clone())).await?.is_err() {
        return Ok(Err(preempted_message()));
    }
    let requests = peers.others.values().filter(|peer| promised.contains(&peer.broker.id));
    let requests = requests.map(|peer| request_accept(core, peer, ballot, &record));
    let mut acceptors = BTreeSet::from([me.id]);
    for (broker, response) in join_all(requests).await {
        match response {
            Some(MetaResponse::Accepted | MetaResponse::Claimed) => drop(acceptors.insert(broker)),
            Some(MetaResponse::BallotRejected(higher)) => observe_ballot(core, higher).await?,
            _ => {}
        }
    }
    let is_chosen = peers.has_majority(&acceptors) && has_voter_majority(&acceptors);
    Ok(if is_chosen { Ok(record) } else { Err(no_majority_message(&acceptors, "accepted")) })
}

/// Selects the initial voters: this broker first, then brokers with older builds (which only take part if
/// they vote), then the rest by id. All expected brokers become voters even if `cluster.metadata_voters` is
/// lower, so that a cluster of five tolerates two failures.
fn select_initial_voters(
    me: &BrokerRegistration,
    core: &SharedMetadataContext,
    peers: &BootstrapPeers,
    promised: &BTreeSet<BrokerId>,
) -> Vec<BrokerRegistration> {
    let mut others: Vec<&BootstrapPeer> =
        peers.others.values().filter(|peer| promised.contains(&peer.broker.id)).collect();
    others.sort_by_key(|peer| (peer.supports_ballots, peer.broker.id));
    let count = core.bootstrap_expect().max(peers.majority());
    std::iter::once(me).chain(others.into_iter().map(|peer| &peer.broker)).take(count).cloned().collect()
}

fn preempted_message() -> String {
    "another broker is bootstrapping a cluster".to_owned()
}

fn no_majority_message(responders: &BTreeSet<BrokerId>, action: &str) -> String {
    let brokers: Vec<String> = responders.iter().map(ToString::to_string).collect();
    format!("no majority: only brokers [{}] {action}", brokers.join(", "))
}

/// Promises the ballot `higher` locally, so that this broker's next ballot exceeds it.
async fn observe_ballot(core: &SharedMetadataContext, higher: Ballot) -> Result<(), String> {
    core.update_acceptor(|acceptor| acceptor.promise(higher)).await.map(drop)
}

async fn request_promise(
    core: &SharedMetadataContext,
    peer: &BootstrapPeer,
    ballot: Ballot,
) -> (BrokerId, Option<MetaResponse>) {
    // An older build does not support ballots. It is only a bootstrap peer if it has no conflicting cluster,
    // so count it as having promised. It can still reject the `Claim` request.
    let response = if peer.supports_ballots {
        call_peer(core, peer, &MetaRequest::Promise(ballot)).await
    } else {
        Some(MetaResponse::Promised(None))
    };
    (peer.broker.id, response)
}

async fn request_accept(
    core: &SharedMetadataContext,
    peer: &BootstrapPeer,
    ballot: Ballot,
    record: &BootstrapProposal,
) -> (BrokerId, Option<MetaResponse>) {
    let request = if peer.supports_ballots {
        MetaRequest::Accept(ballot, record.clone())
    } else {
        MetaRequest::Claim { cluster_id: record.cluster_id, members: record.initial_voters.clone() }
    };
    (peer.broker.id, call_peer(core, peer, &request).await)
}

async fn call_peer(
    core: &SharedMetadataContext,
    peer: &BootstrapPeer,
    request: &MetaRequest,
) -> Option<MetaResponse> {
    let body = request.encode().ok()?;
    let response =
        core.groups.peers().call_addr(&peer.broker.peer, METADATA_SERVICE, body, RPC_TIMEOUT).await;
    response.ok().and_then(|response| MetaResponse::decode(&response).ok())
}

/// Handles a `Promise` request (Paxos phase 1).
pub(crate) async fn handle_promise(core: &SharedMetadataContext, ballot: Ballot) -> MetaResponse {
    respond(core, |acceptor| acceptor.promise(ballot).map(MetaResponse::Promised)).await
}

/// Handles an `Accept` request (Paxos phase 2).
pub(crate) async fn handle_accept(
    core: &SharedMetadataContext,
    ballot: Ballot,
    record: BootstrapProposal,
) -> MetaResponse {
    let voters: Vec<_> = record.initial_voters.iter().map(to_endpoints).collect();
    let response =
        respond(core, |acceptor| acceptor.accept(ballot, record).map(|()| MetaResponse::Accepted)).await;
    if response == MetaResponse::Accepted {
        core.record_addresses(AddressSource::Indirect, voters);
    }
    response
}

/// Handles a `Claim` request from an older build, which skips the promise phase and bootstraps as soon as all
/// of its proposed members agree.
pub(crate) async fn handle_claim(
    core: &SharedMetadataContext,
    from: &Hello,
    cluster_id: Uuid,
    voters: Vec<BrokerRegistration>,
) -> MetaResponse {
    let reject = |reason: String| MetaResponse::Rejected { retriable: true, reason };
    let me = core.registration();
    let is_me = |member: &BrokerRegistration| {
        (member.id, member.incarnation, member.metadata_replica)
            == (me.id, me.incarnation, me.metadata_replica)
    };
    if !voters.iter().any(is_me) {
        return reject(format!("broker {} is not one of the initial voters", me.id));
    }
    let endpoints: Vec<_> = voters.iter().map(to_endpoints).collect();
    let claimed = respond(core, |acceptor| {
        let ballot = acceptor.next_ballot(from.directory_id);
        match acceptor.accepted() {
            Some((accepted_ballot, other)) if other.cluster_id != cluster_id => {
                Err(BallotRejected(*accepted_ballot))
            }
            _ => acceptor
                .accept(ballot, BootstrapProposal { cluster_id, initial_voters: voters })
                .map(|()| MetaResponse::Claimed),
        }
    });
    match claimed.await {
        MetaResponse::Claimed => {
            core.record_addresses(AddressSource::Indirect, endpoints);
            MetaResponse::Claimed
        }
        MetaResponse::BallotRejected(_) => {
            reject(format!("broker {} is already bootstrapping another cluster", me.id))
        }
        other => other,
    }
}

async fn respond(
    core: &SharedMetadataContext,
    change: impl FnOnce(&mut AcceptorState) -> Result<MetaResponse, BallotRejected>,
) -> MetaResponse {
    let reject = |reason: String| MetaResponse::Rejected { retriable: true, reason };
    if let Some(cluster_id) = core.cluster_id().await {
        return reject(format!("broker {} belongs to cluster {cluster_id}", core.broker_id()));
    }
    match core.update_acceptor(change).await {
        Ok(Ok(response)) => response,
        Ok(Err(BallotRejected(higher))) => MetaResponse::BallotRejected(higher),
        Err(reason) => reject(reason),
    }
}
