//! The metadata RPC messages that brokers exchange (service 1 on the peer links). Variants and fields may
//! only be appended.

use std::collections::BTreeSet;

use bytes::Bytes;
use raft_store::envelope_codec::CodecError;
use serde::{Deserialize, Serialize};
use uuid::Uuid;
use wire::ids::{BrokerId, GroupId, MemberId};

use crate::metadata::bootstrap::paxos::{Ballot, BootstrapProposal};
use crate::metadata::command::{BrokerRegistration, Command, CommandReplies};
use crate::metadata::image::{LEVEL_TAG, LISTENERS_TAG};
use crate::metadata::storage::codec;
use crate::metadata::storage::codec::MetadataDecodeError;
use crate::metadata::storage::tagged_fields::TaggedFields;
use crate::raft::LocalIdentity;

/// A metadata RPC request. The sender is identified by the link's handshake.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum MetaRequest {
    /// A discovery request for the receiver's identity and what it knows about the cluster.
    Hello {
        /// Whether the sender has neither a cluster nor a log.
        fresh: bool,
    },
    /// Announces that the sender is bootstrapping a cluster that includes the receiver. This is the protocol
    /// of builds without Paxos ballots.
    Claim {
        /// The id of the new cluster.
        cluster_id: Uuid,
        /// The initial voters.
        members: Vec<BrokerRegistration>,
    },
    /// Asks to join the cluster. The receiver forwards the request to the metadata leader.
    Join {
        /// The new broker's registration.
        broker: BrokerRegistration,
        /// Whether the request has already been forwarded. It is forwarded at most once.
        forwarded: bool,
    },
    /// Commands for the metadata leader.
    Propose(Vec<Command>),
    /// Heartbeats of consumer group members, for the coordinator.
    Heartbeats(Vec<(GroupId, MemberId)>),
    /// Requests an image version that includes everything acknowledged so far.
    ReadIndex,
    /// Bootstrap Paxos phase 1: asks the receiver to promise to reject lower ballots. Requires feature level
    /// 10.
    Promise(Ballot),
    /// Bootstrap Paxos phase 2: asks the receiver to accept the record under this ballot. Requires feature
    /// level 10.
    Accept(Ballot, BootstrapProposal),
    /// Asks the receiver to respond once its image has at least this version. Requires feature level 10.
    WaitForVersion(u64),
    /// Requests the receiver's status in the metadata group. Requires feature level 10.
    VoterStatus,
    /// Asks the receiver, which has the most complete metadata, to perform an unclean recovery as the only
    /// voter. An operator has declared the given brokers permanently lost. Requires feature level 10.
    RecoverUnclean(BTreeSet<BrokerId>),
}

/// A broker's identity and peer address.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BrokerPeerAddress {
    pub(crate) broker: BrokerId,
    pub(crate) incarnation: Uuid,
    pub(crate) peer: String,
}

/// A broker's response to a discovery request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DiscoveryInfo {
    /// The responding broker.
    pub(crate) broker: BrokerRegistration,
    /// The cluster id in the broker's data directory.
    pub(crate) cluster_id: Option<Uuid>,
    /// Whether the broker's image contains a formed cluster.
    pub(crate) formed: bool,
    /// Whether the broker has neither a cluster nor a log.
    pub(crate) fresh: bool,
    /// The fresh brokers that the broker has seen recently.
    pub(crate) fresh_brokers: Vec<BrokerRegistration>,
    /// The brokers in the broker's image.
    pub(crate) brokers: Vec<BrokerPeerAddress>,
}

/// A metadata RPC response.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum MetaResponse {
    /// The response to `Hello`.
    Discovered(DiscoveryInfo),
    /// The response to `Claim`: the receiver has durably agreed to be part of that cluster.
    Claimed,
    /// The response to `Join`.
    Joined {
        /// The cluster id.
        cluster_id: Uuid,
        /// The endpoints of the cluster's brokers.
        brokers: Vec<BrokerPeerAddress>,
    },
    /// The response to `Propose`.
    Proposed(CommandReplies),
    /// The receiver is not the metadata leader. The request had no effect.
    NotLeader {
        /// The current leader, if the receiver knows it.
        leader: Option<BrokerId>,
    },
    /// The receiver rejected the request, which had no effect.
    Rejected {
        /// Whether the same request may succeed later.
        retriable: bool,
        /// The reason for the rejection.
        reason: String,
    },
    /// The outcome is unknown: the request may have taken effect.
    Unknown(String),
    /// The response to `Heartbeats`.
    Heartbeats {
        /// An image of this version includes everything that the coordinator knew.
        index: u64,
        /// The lease duration for each heartbeat, or `None` if the sender is not a member.
        leases_ms: Vec<Option<u32>>,
    },
    /// The response to `ReadIndex`. Also the response to `WaitForVersion`, with the receiver's image version.
    ReadIndex(u64),
    /// The response to `Promise`, with the record that the receiver accepted earlier and its ballot, if any.
    Promised(Option<(Ballot, BootstrapProposal)>),
    /// The response to `Accept` and `RecoverUnclean`: the request was accepted and persisted.
    Accepted,
    /// The response to `Promise` and `Accept` if the receiver has already promised this higher ballot.
    BallotRejected(Ballot),
    /// The response to `VoterStatus`.
    VoterStatus(VoterRecoveryStatus),
}

impl MetaRequest {
    pub(crate) fn encode(&self) -> Result<Bytes, CodecError> {
        codec::encode(codec::REQUEST, self).map(Bytes::from)
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, MetadataDecodeError> {
        codec::decode(codec::REQUEST, bytes)
    }
}

impl MetaResponse {
    pub(crate) fn encode(&self) -> Result<Bytes, CodecError> {
        codec::encode(codec::RESPONSE, self).map(Bytes::from)
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, MetadataDecodeError> {
        codec::decode(codec::RESPONSE, bytes)
    }
}

/// Extracts a broker's endpoints from its registration.
pub(crate) fn to_endpoints(broker: &BrokerRegistration) -> BrokerPeerAddress {
    BrokerPeerAddress { broker: broker.id, incarnation: broker.incarnation, peer: broker.peer.clone() }
}

/// Builds this broker's registration from its local identity.
pub(crate) fn registration(identity: &LocalIdentity) -> BrokerRegistration {
    BrokerRegistration {
        id: identity.broker_id,
        incarnation: identity.directory_id,
        metadata_replica: identity.metadata_replica,
        listeners: identity.listeners.clone(),
        peer: identity.peer_addr.clone(),
        rack: identity.rack.clone(),
        version: identity.version.clone(),
    }
}

/// Builds the tagged fields of this broker's registration, for clusters in which all brokers support them.
pub(crate) fn registration_tagged_fields(identity: &LocalIdentity) -> Result<TaggedFields, CodecError> {
    TaggedFields::default().with(LISTENERS_TAG, &identity.listeners)?.with(LEVEL_TAG, &identity.feature_level)
}

/// A broker's status in the metadata group, used to plan an unclean recovery.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct VoterRecoveryStatus {
    /// The term and index of the broker's last log entry.
    pub(crate) last_entry: (u64, u64),
    /// The highest commit index that a leader has reported, whether or not the broker has that entry.
    pub(crate) reported_commit: u64,
    /// Whether the broker wrote its last entries itself, as the leader. Only older brokers read this.
    pub(crate) was_leader: bool,
    /// Whether the broker is a voter.
    pub(crate) is_voter: bool,
    /// Whether the broker's image contains a formed cluster.
    pub(crate) formed: bool,
    /// The number of voters, as known to the broker.
    pub(crate) voters: u32,
    /// The voters that the broker cannot reach.
    pub(crate) unreachable: BTreeSet<BrokerId>,
    /// Whether the broker can reach a majority of the voters.
    pub(crate) has_majority: bool,
    /// The number and token of the broker's recovery epoch.
    pub(crate) recovery_epoch: (u64, u64),
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn requests_and_responses_round_trip() {
        let ballot = Ballot { round: 3, proposer: Uuid::from_u128(4) };
        let record = BootstrapProposal { cluster_id: Uuid::from_u128(5), initial_voters: vec![] };
        let requests = [
            MetaRequest::Hello { fresh: true },
            MetaRequest::Claim { cluster_id: Uuid::from_u128(1), members: vec![] },
            MetaRequest::Propose(vec![Command::AllocateProducerIds { count: 1 }]),
            MetaRequest::Heartbeats(vec![(GroupId("g".into()), MemberId(Uuid::from_u128(1)))]),
            MetaRequest::ReadIndex,
            MetaRequest::Promise(ballot),
            MetaRequest::Accept(ballot, record.clone()),
            MetaRequest::WaitForVersion(7),
            MetaRequest::VoterStatus,
            MetaRequest::RecoverUnclean([BrokerId(2)].into()),
        ];
        for request in requests {
            assert_eq!(MetaRequest::decode(&request.encode().unwrap()).unwrap(), request);
        }
        let responses = [
            MetaResponse::Claimed,
            MetaResponse::NotLeader { leader: Some(BrokerId(3)) },
            MetaResponse::Rejected { retriable: false, reason: "r".into() },
            MetaResponse::Unknown("u".into()),
            MetaResponse::Proposed(CommandReplies::default()),
            MetaResponse::Heartbeats { index: 3, leases_ms: vec![Some(1), None] },
            MetaResponse::ReadIndex(7),
            MetaResponse::Promised(Some((ballot, record))),
            MetaResponse::Accepted,
            MetaResponse::BallotRejected(ballot),
            MetaResponse::VoterStatus(VoterRecoveryStatus {
                last_entry: (2, 3),
                ..VoterRecoveryStatus::default()
            }),
        ];
        for response in responses {
            assert_eq!(MetaResponse::decode(&response.encode().unwrap()).unwrap(), response);
        }
    }

    proptest! {
        #[test]
        fn decoding_garbage_fails_without_panicking(bytes: Vec<u8>) {
            prop_assert!(MetaRequest::decode(&bytes).is_err());
            prop_assert!(MetaResponse::decode(&bytes).is_err());
            let wrapped = codec::encode(codec::REQUEST, &bytes).unwrap();
            let _ = MetaRequest::decode(&wrapped);
        }
    }
}
