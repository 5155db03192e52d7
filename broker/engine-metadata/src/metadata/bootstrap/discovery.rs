//! Peer discovery. A broker that is joining or bootstrapping a cluster contacts the seeds and other known
//! addresses, and evaluates their replies.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use uuid::Uuid;
use wire::collect_map::CollectMap;
use wire::ids::BrokerId;

use super::paxos::BootstrapProposal;
use crate::metadata::command::BrokerRegistration;
use crate::metadata::feature_level;
use crate::metadata::replication::rpc_message::{DiscoveryInfo, MetaRequest, MetaResponse};
use crate::metadata::shared_context::{METADATA_SERVICE, SharedMetadataContext};
use crate::raft::{PeerLiveness, PeerRpcError};

/// Timeout for a peer's response to a discovery request.
const DISCOVERY_TIMEOUT: Duration = Duration::from_millis(800);

/// The result of a discovery request to one address.
#[derive(Debug)]
pub(crate) enum DiscoveryReply {
    /// The address belongs to this broker.
    ThisBroker,
    /// Another broker responded.
    OtherBroker(Box<DiscoveryInfo>),
    /// The peer at the address rejected this broker, for the given reason.
    Rejected(String),
    /// There was no valid response.
    NoResponse,
}

/// The replies of one discovery round, keyed by address.
#[derive(Debug, Default)]
pub(crate) struct DiscoveryRoundReplies {
    replies: BTreeMap<String, DiscoveryReply>,
}

/// A broker that responded to discovery and does not belong to a cluster yet.
#[derive(Debug, Clone)]
pub(crate) struct BootstrapPeer {
    pub(crate) broker: BrokerRegistration,
    /// Whether the peer supports Paxos ballots. Older builds only support `Claim` requests.
    pub(crate) supports_ballots: bool,
}

/// The brokers that are available to bootstrap a cluster with this one.
#[derive(Debug, Default)]
pub(crate) struct BootstrapPeers {
    me: Option<BrokerRegistration>,
    pub(crate) others: BTreeMap<BrokerId, BootstrapPeer>,
    /// For each seed address, the broker that responded there, if that broker has no cluster.
    seed_brokers: Vec<Option<BrokerId>>,
}

/// Sends a discovery request to the seeds, to recently seen fresh brokers, to cluster members that have
/// connected to this broker, and to `extra_addresses`.
pub(crate) async fn discover(
    core: &SharedMetadataContext,
    extra_addresses: BTreeSet<String>,
) -> Result<DiscoveryRoundReplies, String> {
    let fresh = core.is_fresh().await;
    let body = (MetaRequest::Hello { fresh }).encode().map_err(|error| error.to_string())?;
    let me = core.registration();
    let mut addresses = extra_addresses;
    addresses.extend(core.config.seeds.iter().cloned());
    addresses.extend(core.fresh_brokers().into_iter().map(|broker| broker.peer));
    if !core.config.seeds.is_empty() || !*core.joined.borrow() {
        addresses.extend(connected_members(core));
    }
    addresses.retain(|addr| !addr.is_empty());
    let requests = addresses.into_iter().map(|addr| {
        let (body, me) = (body.clone(), &me);
        async move {
            let response =
                core.groups.peers().call_addr(&addr, METADATA_SERVICE, body, DISCOVERY_TIMEOUT).await;
            (addr, DiscoveryReply::from_response(response, me))
        }
    });
    Ok(DiscoveryRoundReplies { replies: join_all(requests).await.into_iter().collect_map() })
}

/// Returns the addresses of the cluster members that are in contact with this broker. If the first broker of a cluster
/// restarts with an empty disk, it knows no others.
pub(super) fn connected_members(core: &SharedMetadataContext) -> impl Iterator<Item = String> {
    let live_peers =
        core.groups.peers().health().into_values().filter(|peer| peer.liveness == PeerLiveness::Alive);
    let members = live_peers.filter_map(|peer| peer.hello).filter(|hello| hello.cluster_id.is_some());
    members.map(|hello| hello.peer_addr.clone())
}

impl DiscoveryReply {
    fn from_response(response: Result<bytes::Bytes, PeerRpcError>, me: &BrokerRegistration) -> Self {
        match response.map(|bytes| MetaResponse::decode(&bytes)) {
            Ok(Ok(MetaResponse::Discovered(info))) if info.broker.id == me.id => Self::ThisBroker,
            Ok(Ok(MetaResponse::Discovered(info))) => Self::OtherBroker(Box::new(info)),
            Err(PeerRpcError::Rejected(reason)) => Self::Rejected(reason),
            _ => Self::NoResponse,
        }
    }
}

impl DiscoveryRoundReplies {
    /// Returns the information reported by the other brokers.
    pub(crate) fn peer_infos(&self) -> impl Iterator<Item = &DiscoveryInfo> {
        self.replies.values().filter_map(|reply| match reply {
            DiscoveryReply::OtherBroker(info) => Some(&**info),
            _ => None,
        })
    }

    /// Returns the reply from `addr`.
    pub(crate) fn reply_from(&self, addr: &str) -> Option<&DiscoveryReply> {
        self.replies.get(addr)
    }

    /// Returns a broker that belongs to a formed cluster, if one responded. Successive attempts get different members of
    /// that cluster, because one may have no link to the controller.
    pub(crate) fn cluster_member(&self, attempt: usize) -> Option<&DiscoveryInfo> {
        let cluster_id = self.peer_infos().find(|info| info.formed)?.cluster_id;
        let members = || self.peer_infos().filter(move |info| info.formed && info.cluster_id == cluster_id);
        members().nth(attempt % members().count())
    }

    /// Returns the addresses of the fresh brokers that the responding peers have seen.
    pub(crate) fn reported_addresses(&self) -> impl Iterator<Item = String> {
        self.peer_infos().flat_map(|info| &info.fresh_brokers).map(|broker| broker.peer.clone())
    }

    /// Returns the reason why a peer rejected this broker, provided that no other broker accepted it.
    pub(crate) fn rejection(&self) -> Option<&str> {
        if self.peer_infos().next().is_some() {
            return None;
        }
        self.replies.values().find_map(|reply| match reply {
            DiscoveryReply::Rejected(reason) => Some(reason.as_str()),
            _ => None,
        })
    }

    /// Returns the brokers that can bootstrap a cluster with this one. `claimed` is the id of the cluster
    /// that this broker is already bootstrapping, if any.
    pub(crate) fn bootstrap_peers(
        &self,
        core: &SharedMetadataContext,
        claimed: Option<Uuid>,
    ) -> BootstrapPeers {
        let me = core.registration();
        let is_available = |info: &DiscoveryInfo| {
            !info.formed && (info.cluster_id.is_none() || (claimed.is_some() && info.cluster_id == claimed))
        };
        // Brokers that have contacted a broker without seeds join its cluster afterwards.
        let is_standalone = core.config.seeds.is_empty() && core.bootstrap_expect() <= 1 && claimed.is_none();
        let others = self.peer_infos().filter(|info| !is_standalone && is_available(info)).map(|info| {
            let hello = core.groups.peers().hello(info.broker.id);
            let supports_ballots =
                hello.is_some_and(|hello| hello.feature_level >= feature_level::SECOND_RELEASE);
            (info.broker.id, BootstrapPeer { broker: info.broker.clone(), supports_ballots })
        });
        let seeds: BTreeSet<&String> = core.config.seeds.iter().collect();
        let seed_brokers = seeds.into_iter().map(|seed| match self.reply_from(seed) {
            _ if *seed == me.peer => Some(me.id),
            Some(DiscoveryReply::ThisBroker) => Some(me.id),
            Some(DiscoveryReply::OtherBroker(info)) if is_available(info) => Some(info.broker.id),
            _ => None,
        });
        let (others, seed_brokers) = (others.collect_map(), seed_brokers.collect());
        BootstrapPeers { me: Some(me), others, seed_brokers }
    }
}

impl BootstrapPeers {
    /// Returns the ids of all bootstrap peers, including this broker.
    pub(crate) fn broker_ids(&self) -> BTreeSet<BrokerId> {
        self.others.keys().copied().chain(self.me.iter().map(|me| me.id)).collect()
    }

    /// Returns true if an initial voter is present with its original data directory. With a different
    /// directory it has a different replica id, which is not a voter.
    pub(crate) fn contains(&self, voter: &BrokerRegistration) -> bool {
        self.find(voter.id).is_some_and(|broker| broker.incarnation == voter.incarnation)
    }

    fn find(&self, id: BrokerId) -> Option<&BrokerRegistration> {
        let me = self.me.as_ref().filter(|me| me.id == id);
        me.or_else(|| self.others.get(&id).map(|other| &other.broker))
    }

    /// If so many initial voters have returned without their data directories that the rest are not a
    /// majority, returns a description of what is missing and how to recover.
    pub(crate) fn describe_lost_voters(&self, record: &BootstrapProposal) -> Option<String> {
        let is_lost = |voter: &&BrokerRegistration| !self.contains(voter) && self.find(voter.id).is_some();
        let lost: Vec<String> =
            record.initial_voters.iter().filter(is_lost).map(|voter| voter.id.to_string()).collect();
        let are_too_many = record.initial_voters.len() - lost.len() <= record.initial_voters.len() / 2;
        are_too_many.then(|| {
            format!(
                "the original data directories of brokers {} (lost while bootstrapping cluster {}); if that \
                 cluster was never formed, clear the data directories of the other initial voters too",
                lost.join(", "),
                record.cluster_id
            )
        })
    }

    /// Returns true if `brokers` responded at a majority of the seed addresses. Always true for a broker
    /// without seeds.
    pub(crate) fn has_majority(&self, brokers: &BTreeSet<BrokerId>) -> bool {
        self.seed_brokers.is_empty() || self.count_seeds(brokers) > self.seed_brokers.len() / 2
    }

    /// Returns the number of seeds that form a majority.
    pub(crate) fn majority(&self) -> usize {
        if self.seed_brokers.is_empty() { 0 } else { self.seed_brokers.len() / 2 + 1 }
    }

    /// Counts the seed addresses at which one of `brokers` responded.
    pub(crate) fn count_seeds(&self, brokers: &BTreeSet<BrokerId>) -> usize {
        self.seed_brokers.iter().flatten().filter(|broker| brokers.contains(broker)).count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::state::tests::registration;

    fn broker_reply(id: u32, formed: bool) -> DiscoveryReply {
        DiscoveryReply::OtherBroker(Box::new(DiscoveryInfo {
            broker: registration(id, u128::from(id)),
            cluster_id: None,
            formed,
            fresh: !formed,
            fresh_brokers: vec![registration(9, 9)],
            brokers: Vec::new(),
        }))
    }

    fn round(replies: Vec<(&str, DiscoveryReply)>) -> DiscoveryRoundReplies {
        DiscoveryRoundReplies {
            replies: replies.into_iter().map(|(addr, reply)| (addr.to_owned(), reply)).collect(),
        }
    }

    #[test]
    fn rejection_counts_only_if_no_other_broker_accepts() {
        let rejected = || DiscoveryReply::Rejected("no".to_owned());
        assert_eq!(round(vec![("a", rejected()), ("b", DiscoveryReply::NoResponse)]).rejection(), Some("no"));
        assert_eq!(round(vec![("a", rejected()), ("b", DiscoveryReply::ThisBroker)]).rejection(), Some("no"));
        assert_eq!(round(vec![("a", rejected()), ("b", broker_reply(2, false))]).rejection(), None);
        assert_eq!(round(vec![("a", DiscoveryReply::NoResponse)]).rejection(), None);
    }

    #[test]
    fn discovery_finds_a_formed_cluster_and_indirectly_reported_brokers() {
        let round = round(vec![("a", broker_reply(1, false)), ("b", broker_reply(2, true))]);
        assert_eq!(round.cluster_member(0).map(|member| member.broker.id), Some(BrokerId(2)));
        assert_eq!(round.reported_addresses().next(), Some("b9:7500".to_owned()));
    }

    #[test]
    fn initial_voter_with_a_lost_data_directory_is_excluded_and_reported() {
        let others = [(2, 20), (3, 30)].map(|(id, disk)| {
            let broker = registration(id, disk);
            (broker.id, BootstrapPeer { broker, supports_ballots: true })
        });
        let peers =
            BootstrapPeers { me: Some(registration(1, 10)), others: others.into(), seed_brokers: vec![] };
        let record = |disks: [u128; 3]| BootstrapProposal {
            cluster_id: Uuid::from_u128(7),
            initial_voters: (1..).zip(disks).map(|(id, disk)| registration(id, disk)).collect(),
        };
        let is_possible = |record: &BootstrapProposal| record.has_majority(|voter| peers.contains(voter));
        assert!(
            is_possible(&record([10, 20, 30])) && peers.describe_lost_voters(&record([10, 20, 30])).is_none()
        );
        assert!(
            is_possible(&record([10, 20, 33])) && peers.describe_lost_voters(&record([10, 20, 33])).is_none()
        );
        assert!(!is_possible(&record([10, 22, 33])));
        let lost = peers.describe_lost_voters(&record([10, 22, 33])).unwrap();
        assert!(lost.contains("brokers 2, 3 "), "{lost}");
    }

    #[test]
    fn majority_requires_more_than_half_of_the_seeds() {
        let seed_brokers = |seed_brokers: Vec<Option<u32>>| BootstrapPeers {
            seed_brokers: seed_brokers.into_iter().map(|broker| broker.map(BrokerId)).collect(),
            ..BootstrapPeers::default()
        };
        let brokers = BTreeSet::from([BrokerId(1), BrokerId(4)]);
        assert!(seed_brokers(vec![]).has_majority(&brokers), "a broker without seeds needs no majority");
        assert!(seed_brokers(vec![Some(1)]).has_majority(&brokers));
        assert!(!seed_brokers(vec![Some(2)]).has_majority(&brokers));
        assert!(!seed_brokers(vec![Some(1), Some(2)]).has_majority(&brokers), "half is not enough");
        assert!(!seed_brokers(vec![Some(1), None, None]).has_majority(&brokers));
        assert!(seed_brokers(vec![Some(1), None, Some(4)]).has_majority(&brokers));
    }
}
