//! The metadata RPC messages that brokers exchange (service 1 on the peer links). Variants and fields may
//! only be appended.

use std::collections::BTreeSet;

use bytes::Bytes;
use raft_store::codec::CodecError;
use serde::{Deserialize, Serialize};
use uuid::Uuid;
use wire::ids::{BrokerId, GroupId, MemberId};

use super::codec::{self, DecodeError};
use super::command::{BrokerRegistration, Command, Replies};
use super::fields::Fields;
use super::founding::{Ballot, Birth};
use super::image::{LEVEL, LISTENERS};
use crate::raft::LocalIdentity;

/// A metadata RPC request. The sender is identified by the link's handshake.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Request {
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
    Sessions(Vec<(GroupId, MemberId)>),
    /// Requests an image version that includes everything acknowledged so far.
    ReadIndex,
    /// Bootstrap Paxos phase 1: asks the receiver to promise to reject lower ballots. Requires feature level
    /// 10.
    Promise(Ballot),
    /// Bootstrap Paxos phase 2: asks the receiver to accept the record under this ballot. Requires feature
    /// level 10.
    Accept(Ballot, Birth),
    /// Asks the receiver to respond once its image has at least this version. Requires feature level 10.
    Show(u64),
    /// Requests the receiver's status in the metadata group. Requires feature level 10.
    Standing,
    /// Asks the receiver, which has the most complete metadata, to perform an unclean recovery as the only
    /// voter. An operator has declared the given brokers permanently lost. Requires feature level 10.
    GoOnAlone(BTreeSet<BrokerId>),
}

/// A broker's identity and peer address.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Whereabouts {
    pub(crate) broker: BrokerId,
    pub(crate) incarnation: Uuid,
    pub(crate) peer: String,
}

/// A broker's response to a discovery request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Known {
    /// The responding broker.
    pub(crate) broker: BrokerRegistration,
    /// The cluster id in the broker's data directory.
    pub(crate) cluster_id: Option<Uuid>,
    /// Whether the broker's image contains a formed cluster.
    pub(crate) formed: bool,
    /// Whether the broker has neither a cluster nor a log.
    pub(crate) fresh: bool,
    /// The fresh brokers that the broker has seen recently.
    pub(crate) fresh_seen: Vec<BrokerRegistration>,
    /// The brokers in the broker's image.
    pub(crate) brokers: Vec<Whereabouts>,
}

/// A metadata RPC response.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Answer {
    /// The response to `Hello`.
    Known(Known),
    /// The response to `Claim`: the receiver has durably agreed to be part of that cluster.
    Claimed,
    /// The response to `Join`.
    Joined {
        /// The cluster id.
        cluster_id: Uuid,
        /// The endpoints of the cluster's brokers.
        brokers: Vec<Whereabouts>,
    },
    /// The response to `Propose`.
    Proposed(Replies),
    /// The receiver is not the metadata leader. The request had no effect.
    NotLeader {
        /// The current leader, if the receiver knows it.
        leader: Option<BrokerId>,
    },
    /// The receiver rejected the request, which had no effect.
    Refused {
        /// Whether the same request may succeed later.
        retriable: bool,
        /// The reason for the rejection.
        reason: String,
    },
    /// The outcome is unknown: the request may have taken effect.
    Unknown(String),
    /// The response to `Heartbeats`.
    Sessions {
        /// An image of this version includes everything that the coordinator knew.
        index: u64,
        /// The lease duration for each heartbeat, or `None` if the sender is not a member.
        leases_ms: Vec<Option<u32>>,
    },
    /// The response to `ReadIndex`. Also the response to `WaitForVersion`, with the receiver's image version.
    ReadIndex(u64),
    /// The response to `Promise`, with the record that the receiver accepted earlier and its ballot, if any.
    Promised(Option<(Ballot, Birth)>),
    /// The response to `Accept` and `RecoverUnclean`: the request was accepted and persisted.
    Accepted,
    /// The response to `Promise` and `Accept` if the receiver has already promised this higher ballot.
    Outbid(Ballot),
    /// The response to `VoterStatus`.
    Standing(Standing),
}

impl Request {
    pub(crate) fn encode(&self) -> Result<Bytes, CodecError> {
        codec::encode(codec::REQUEST, self).map(Bytes::from)
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        codec::decode(codec::REQUEST, bytes)
    }
}

impl Answer {
    pub(crate) fn encode(&self) -> Result<Bytes, CodecError> {
        codec::encode(codec::ANSWER, self).map(Bytes::from)
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        codec::decode(codec::ANSWER, bytes)
    }
}

/// Extracts a broker's endpoints from its registration.
pub(crate) fn whereabouts(broker: &BrokerRegistration) -> Whereabouts {
    Whereabouts { broker: broker.id, incarnation: broker.incarnation, peer: broker.peer.clone() }
}

/// Builds this broker's registration from its local identity.
pub(crate) fn registration(identity: &LocalIdentity) -> BrokerRegistration {
    BrokerRegistration {
        id: identity.broker_id,
        incarnation: identity.incarnation,
        metadata_replica: identity.metadata_replica,
        listeners: identity.listeners.clone(),
        peer: identity.peer.clone(),
        rack: identity.rack.clone(),
        version: identity.version.clone(),
    }
}

/// Builds the tagged fields of this broker's registration, for clusters in which all brokers support them.
pub(crate) fn gained(identity: &LocalIdentity) -> Result<Fields, CodecError> {
    Fields::default().with(LISTENERS, &identity.listeners)?.with(LEVEL, &identity.level)
}

/// A broker's status in the metadata group, used to plan an unclean recovery.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Standing {
    /// The term and index of the broker's last log entry.
    pub(crate) last: (u64, u64),
    /// The highest commit index that a leader has reported, whether or not the broker has that entry.
    pub(crate) told_committed: u64,
    /// Whether the broker wrote its last entries itself, as the leader.
    pub(crate) led: bool,
    /// Whether the broker is a voter.
    pub(crate) votes: bool,
    /// Whether the broker's image contains a formed cluster.
    pub(crate) formed: bool,
    /// The number of voters, as known to the broker.
    pub(crate) voters: u32,
    /// The voters that the broker cannot reach.
    pub(crate) silent: BTreeSet<BrokerId>,
    /// Whether the broker can reach a majority of the voters.
    pub(crate) has_majority: bool,
    /// The number and token of the broker's recovery epoch.
    pub(crate) era: (u64, u64),
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn requests_and_answers_read_back() {
        let ballot = Ballot { round: 3, by: Uuid::from_u128(4) };
        let birth = Birth { cluster_id: Uuid::from_u128(5), founders: vec![] };
        let requests = [
            Request::Hello { fresh: true },
            Request::Claim { cluster_id: Uuid::from_u128(1), members: vec![] },
            Request::Propose(vec![Command::AllocateProducerIds { count: 1 }]),
            Request::Sessions(vec![(GroupId("g".into()), MemberId(Uuid::from_u128(1)))]),
            Request::ReadIndex,
            Request::Promise(ballot),
            Request::Accept(ballot, birth.clone()),
            Request::Show(7),
            Request::Standing,
            Request::GoOnAlone([BrokerId(2)].into()),
        ];
        for request in requests {
            assert_eq!(Request::decode(&request.encode().unwrap()).unwrap(), request);
        }
        let answers = [
            Answer::Claimed,
            Answer::NotLeader { leader: Some(BrokerId(3)) },
            Answer::Refused { retriable: false, reason: "r".into() },
            Answer::Unknown("u".into()),
            Answer::Proposed(Replies::default()),
            Answer::Sessions { index: 3, leases_ms: vec![Some(1), None] },
            Answer::ReadIndex(7),
            Answer::Promised(Some((ballot, birth))),
            Answer::Accepted,
            Answer::Outbid(ballot),
            Answer::Standing(Standing { last: (2, 3), ..Standing::default() }),
        ];
        for answer in answers {
            assert_eq!(Answer::decode(&answer.encode().unwrap()).unwrap(), answer);
        }
    }

    proptest! {
        #[test]
        fn garbage_is_refused_and_never_panics(bytes: Vec<u8>) {
            prop_assert!(Request::decode(&bytes).is_err());
            prop_assert!(Answer::decode(&bytes).is_err());
            let wrapped = codec::encode(codec::REQUEST, &bytes).unwrap();
            let _ = Request::decode(&wrapped);
        }
    }
}
