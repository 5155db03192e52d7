//! Describes the metadata Raft group. Only its leader knows how far each member has replicated the log.

use engine::raft::{RaftMember, RaftRole};
use futures::future::BoxFuture;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::RaftGroupId;

use crate::access::auth::authorize::CLUSTER_RESOURCE;
use crate::cluster::Api;
use crate::routing::peer_rpc::{PeerHandlers, PeerMethod, map_read_error};
use crate::{Operation, RequestContext};

const DESCRIBE_QUORUM: PeerMethod<DescribeQuorumRequest, MetadataQuorumDescription> = PeerMethod::bulk(55);

#[derive(Clone, PartialEq, prost::Message)]
struct DescribeQuorumRequest {}

/// The state of the metadata group, as reported by its leader.
#[derive(Clone, PartialEq, prost::Message)]
pub struct MetadataQuorumDescription {
    /// The leader's broker ID.
    #[prost(uint32, tag = "1")]
    pub leader: u32,
    /// The Raft term.
    #[prost(uint64, tag = "2")]
    pub term: u64,
    /// The index after the last committed entry.
    #[prost(uint64, tag = "3")]
    pub committed_end: u64,
    /// The voters and learners.
    #[prost(message, repeated, tag = "4")]
    pub members: Vec<QuorumMemberDescription>,
}

/// One replica of the metadata group.
#[derive(Clone, PartialEq, prost::Message)]
pub struct QuorumMemberDescription {
    /// The broker ID.
    #[prost(uint32, tag = "1")]
    pub broker: u32,
    /// False for a learner.
    #[prost(bool, tag = "2")]
    pub is_voter: bool,
    /// The index after the last entry that the member is known to have.
    #[prost(uint64, optional, tag = "3")]
    pub log_end: Option<u64>,
    /// The time of the leader's last contact with the broker, in Unix milliseconds.
    #[prost(int64, optional, tag = "4")]
    pub last_contact_ms: Option<i64>,
    /// The UUID of the broker's data directory, or empty if the broker is not registered.
    #[prost(bytes = "vec", tag = "5")]
    pub incarnation: Vec<u8>,
    /// The address for other brokers, or empty if the broker is not registered.
    #[prost(string, tag = "6")]
    pub peer_address: String,
}

pub(super) fn register(handlers: &mut PeerHandlers<Api>) {
    handlers.add(DESCRIBE_QUORUM, |api, _| async move { Ok(api.describe_quorum_local()?) });
}

impl Api {
    /// Requests the state of the metadata group from its leader.
    ///
    /// # Errors
    /// `NoLeader` or `Unavailable` if this broker cannot reach a leader.
    ///
    /// # Cancel safety
    /// Cancel safe: this only reads.
    pub fn describe_quorum(
        &self,
        context: &RequestContext,
    ) -> BoxFuture<'_, Result<MetadataQuorumDescription, ApiError>> {
        let deadline = context.deadline;
        self.access.run_admitted(
            self.access.admit(context, Operation::DescribeQuorum, &[CLUSTER_RESOURCE]),
            async move {
                let leader = self.access.controller().ok_or_else(no_leader_error)?;
                if leader == self.access.broker_id {
                    return self.describe_quorum_local();
                }
                self.routing
                    .call_peer(leader, DESCRIBE_QUORUM, &DescribeQuorumRequest {}, deadline)
                    .await
                    .map_err(map_read_error)
            },
        )
    }

    fn describe_quorum_local(&self) -> Result<MetadataQuorumDescription, ApiError> {
        let deps = self.access.deps();
        let status =
            deps.groups.status(RaftGroupId::METADATA).filter(|status| status.role == RaftRole::Leader);
        let status = status.ok_or_else(no_leader_error)?;
        let (image, peers, now_ms) =
            (deps.metadata.image(), deps.groups.peers().health(), self.access.now_ms());
        let describe = |member: &RaftMember| {
            let (last_index, silence_ms) = if member.replica == status.replica {
                (status.last_index, Some(0))
            } else {
                let peer = peers.get(&member.broker).filter(|peer| peer.hello.is_some());
                let silence_ms = peer.and_then(|peer| i64::try_from(peer.silence.as_millis()).ok());
                (status.matched.get(&member.replica).copied().flatten(), silence_ms)
            };
            let broker = image.brokers.get(&member.broker).map(|entry| &entry.registration);
            QuorumMemberDescription {
                broker: member.broker.0,
                is_voter: member.is_voter,
                log_end: last_index.map(|index| index + 1),
                last_contact_ms: silence_ms.map(|silence_ms: i64| now_ms - silence_ms),
                incarnation: broker.map(|broker| broker.incarnation.as_bytes().to_vec()).unwrap_or_default(),
                peer_address: broker.map(|broker| broker.peer.clone()).unwrap_or_default(),
            }
        };
        Ok(MetadataQuorumDescription {
            leader: self.access.broker_id.0,
            term: status.term,
            committed_end: status.committed.map_or(0, |index| index + 1),
            members: status.members.iter().map(describe).collect(),
        })
    }
}

fn no_leader_error() -> ApiError {
    ApiError::new(ErrorCode::NoLeader, "the metadata group currently has no leader")
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;

    #[test]
    fn response_matches_golden_bytes() {
        let member = QuorumMemberDescription {
            broker: 4,
            is_voter: true,
            log_end: Some(5),
            last_contact_ms: Some(6),
            incarnation: vec![7],
            peer_address: "a".to_owned(),
        };
        let quorum =
            MetadataQuorumDescription { leader: 1, term: 2, committed_end: 3, members: vec![member] };
        assert_eq!(
            quorum.encode_to_vec(),
            [8, 1, 16, 2, 24, 3, 34, 14, 8, 4, 16, 1, 24, 5, 32, 6, 42, 1, 7, 50, 1, b'a']
        );
    }
}
