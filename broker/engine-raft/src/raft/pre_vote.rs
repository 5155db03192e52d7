//! The pre-vote of a follower that has lost its leader.
//!
//! openraft refuses a pre-vote while the follower's lease lasts, which is far longer than failure detection takes. Without
//! one, a follower that merely cannot reach its leader would raise its term, and depose that leader once the link works.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use raft_store::{LeaderId, Vote};
use wire::ids::BrokerId;

use super::leader_claim::is_quorum;
use super::peer::peer_registry::{ElectionTrigger, PeerTransportState};
use super::running_group::RunningGroup;
use super::transport::connection::TrafficClass;
use super::transport::frame::{Frame, FrameKind, PRE_VOTE};
use super::transport::raft_message_codec::{VoteRequestBody, VoteResponseBody};

/// A voter that does not support this feature level rejects every pre-vote during its lease, even if it knows that the
/// leader is gone.
const LEASE_OVERRIDE_LEVEL: u32 = 17;
const BASE_TIMEOUT: Duration = Duration::from_secs(1);

/// Starts an election if a majority of the voters would vote for the local replica.
pub(super) async fn elect_after_pre_vote(
    links: &Arc<PeerTransportState>,
    group: u64,
    running: &RunningGroup,
) {
    let (summary, last_log_id) = (running.summary(), running.last_log_id().await);
    let leader_id = LeaderId { term: summary.term + 1, voted_for: summary.replica_id.0 };
    let request = VoteRequestBody {
        vote: Vote { leader_id, committed: false },
        last_log_id,
        leadership_transfer: false,
    };
    let others = summary.voters().filter(|(replica, _)| *replica != summary.replica_id);
    let mut responses = FuturesUnordered::new();
    for (replica, broker) in others {
        let response = request_pre_vote(links, group, (replica.0, broker), &request);
        responses.push(async move { response.await.then_some(replica.0) });
    }
    let (voter_sets, mut granted) = (running.voter_sets(), BTreeSet::from([summary.replica_id.0]));
    while !is_quorum(&voter_sets, &granted) {
        let Some(voter) = responses.next().await else { return };
        granted.extend(voter);
    }
    if running.summary().term == summary.term {
        running.elect(false).await;
    }
}

/// Returns true if the voter does not object to an election.
async fn request_pre_vote(
    links: &Arc<PeerTransportState>,
    group: u64,
    (replica, broker): (u64, BrokerId),
    request: &VoteRequestBody,
) -> bool {
    let frame =
        Frame::to_replica(FrameKind::Vote, group, replica, vec![request.encode()]).with_flags(PRE_VOTE);
    let timeout = BASE_TIMEOUT + 2 * links.performance.peer(broker).response_time();
    let body = links.link(broker).call(TrafficClass::Control, frame, timeout).await;
    let Some(response) = body.ok().and_then(|body| VoteResponseBody::decode(body).ok()) else { return false };
    if response.granted {
        return true;
    }
    if response.last_log_id > request.last_log_id {
        links.mark_outranked(group);
        return false;
    }
    // An election cannot depose the leader of a term that the voter has already reached, and it teaches this replica that term.
    let has_later_term = response.vote.leader_id.term >= request.vote.leader_id.term;
    let is_older_release =
        links.failure_detector.hello(broker).is_some_and(|hello| hello.feature_level < LEASE_OVERRIDE_LEVEL);
    if !has_later_term && !is_older_release {
        links.trigger_election(group, ElectionTrigger::VoteRejected);
    }
    has_later_term || is_older_release
}
