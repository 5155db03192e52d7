//! Peer discovery. A broker that is joining or bootstrapping a cluster contacts the seeds and other known
//! addresses, and evaluates their replies.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use uuid::Uuid;
use wire::ids::BrokerId;

use super::command::BrokerRegistration;
use super::core::{Core, SERVICE};
use super::founding::Birth;
use super::level;
use super::message::{Answer, Known, Request};
use crate::raft::{PeerError, Verdict};

/// Timeout for a peer's response to a discovery request.
const GREETING: Duration = Duration::from_millis(800);

/// The result of a discovery request to one address.
#[derive(Debug)]
pub(crate) enum Reply {
    /// The address belongs to this broker.
    Myself,
    /// Another broker responded.
    Other(Box<Known>),
    /// The peer at the address rejected this broker, for the given reason.
    Refused(String),
    /// There was no valid response.
    Silent,
}

/// The replies of one discovery round, keyed by address.
#[derive(Debug, Default)]
pub(crate) struct Round {
    replies: BTreeMap<String, Reply>,
}

/// A broker that responded to discovery and does not belong to a cluster yet.
#[derive(Debug, Clone)]
pub(crate) struct Companion {
    pub(crate) broker: BrokerRegistration,
    /// Whether the peer supports Paxos ballots. Older builds only support `Claim` requests.
    pub(crate) knows_ballots: bool,
}

/// The brokers that are available to bootstrap a cluster with this one.
#[derive(Debug, Default)]
pub(crate) struct Company {
    me: Option<BrokerRegistration>,
    pub(crate) others: BTreeMap<BrokerId, Companion>,
    /// For each seed address, the broker that responded there, if that broker has no cluster.
    seats: Vec<Option<BrokerId>>,
}

/// Sends a discovery request to the seeds, to recently seen fresh brokers, to cluster members that have
/// connected to this broker, and to `extra_addresses`.
pub(crate) async fn greet(core: &Core, also: BTreeSet<String>) -> Result<Round, String> {
    let fresh = core.is_fresh().await;
    let body = (Request::Hello { fresh }).encode().map_err(|error| error.to_string())?;
    let me = core.registration();
    let mut addresses = also;
    addresses.extend(core.config.seeds.iter().cloned());
    addresses.extend(core.fresh_seen().into_iter().map(|broker| broker.peer));
    // If the only seed restarts with an empty disk, it can only find its cluster through the members that
    // connect to it.
    if !core.config.seeds.is_empty() {
        let callers =
            core.groups.peers().health().into_values().filter(|seen| seen.verdict == Verdict::Alive);
        let members = callers.filter_map(|seen| seen.hello).filter(|hello| hello.cluster_id.is_some());
        addresses.extend(members.map(|hello| hello.peer.clone()));
    }
    addresses.retain(|addr| !addr.is_empty());
    let greetings = addresses.into_iter().map(|addr| {
        let (body, me) = (body.clone(), &me);
        async move {
            let answer = core.groups.peers().call_addr(&addr, SERVICE, body, GREETING).await;
            (addr, Reply::of(answer, me))
        }
    });
    Ok(Round { replies: join_all(greetings).await.into_iter().collect() })
}

impl Reply {
    fn of(answer: Result<bytes::Bytes, PeerError>, me: &BrokerRegistration) -> Self {
        match answer.map(|bytes| Answer::decode(&bytes)) {
            Ok(Ok(Answer::Known(known))) if known.broker.id == me.id => Self::Myself,
            Ok(Ok(Answer::Known(known))) => Self::Other(Box::new(known)),
            Err(PeerError::Refused(reason)) => Self::Refused(reason),
            _ => Self::Silent,
        }
    }
}

impl Round {
    /// Returns the information reported by the other brokers.
    pub(crate) fn known(&self) -> impl Iterator<Item = &Known> {
        self.replies.values().filter_map(|reply| match reply {
            Reply::Other(known) => Some(&**known),
            _ => None,
        })
    }

    /// Returns the reply from `addr`.
    pub(crate) fn at(&self, addr: &str) -> Option<&Reply> {
        self.replies.get(addr)
    }

    /// Returns a broker that belongs to a formed cluster, if one responded.
    pub(crate) fn host(&self) -> Option<&Known> {
        self.known().find(|known| known.formed)
    }

    /// Returns the addresses of the fresh brokers that the responding peers have seen.
    pub(crate) fn hearsay(&self) -> impl Iterator<Item = String> {
        self.known().flat_map(|known| &known.fresh_seen).map(|broker| broker.peer.clone())
    }

    /// Returns the reason why a peer rejected this broker, provided that no other broker accepted it.
    pub(crate) fn refusal(&self) -> Option<&str> {
        if self.known().next().is_some() {
            return None;
        }
        self.replies.values().find_map(|reply| match reply {
            Reply::Refused(reason) => Some(reason.as_str()),
            _ => None,
        })
    }

    /// Returns the brokers that can bootstrap a cluster with this one. `claimed` is the id of the cluster
    /// that this broker is already bootstrapping, if any.
    pub(crate) fn company(&self, core: &Core, claimed: Option<Uuid>) -> Company {
        let me = core.registration();
        let free = |known: &Known| {
            !known.formed
                && (known.cluster_id.is_none() || (claimed.is_some() && known.cluster_id == claimed))
        };
        let others = self.known().filter(|known| free(known)).map(|known| {
            let hello = core.groups.peers().hello(known.broker.id);
            let knows_ballots = hello.is_some_and(|hello| hello.level >= level::SECOND);
            (known.broker.id, Companion { broker: known.broker.clone(), knows_ballots })
        });
        let seeds: BTreeSet<&String> = core.config.seeds.iter().collect();
        let seats = seeds.into_iter().map(|seed| match self.at(seed) {
            _ if *seed == me.peer => Some(me.id),
            Some(Reply::Myself) => Some(me.id),
            Some(Reply::Other(known)) if free(known) => Some(known.broker.id),
            _ => None,
        });
        let (others, seats) = (others.collect(), seats.collect());
        Company { me: Some(me), others, seats }
    }
}

impl Company {
    /// Returns the ids of all bootstrap peers, including this broker.
    pub(crate) fn all(&self) -> BTreeSet<BrokerId> {
        self.others.keys().copied().chain(self.me.iter().map(|me| me.id)).collect()
    }

    /// Returns true if an initial voter is present with its original data directory. With a different
    /// directory it has a different replica id, which is not a voter.
    pub(crate) fn has(&self, founder: &BrokerRegistration) -> bool {
        self.find(founder.id).is_some_and(|broker| broker.incarnation == founder.incarnation)
    }

    fn find(&self, id: BrokerId) -> Option<&BrokerRegistration> {
        let me = self.me.as_ref().filter(|me| me.id == id);
        me.or_else(|| self.others.get(&id).map(|other| &other.broker))
    }

    /// If so many initial voters have returned without their data directories that the rest are not a
    /// majority, returns a description of what is missing and how to recover.
    pub(crate) fn lost_founders(&self, birth: &Birth) -> Option<String> {
        let is_lost = |founder: &&BrokerRegistration| !self.has(founder) && self.find(founder.id).is_some();
        let lost: Vec<String> =
            birth.founders.iter().filter(is_lost).map(|founder| founder.id.to_string()).collect();
        let are_too_many = birth.founders.len() - lost.len() <= birth.founders.len() / 2;
        are_too_many.then(|| {
            format!(
                "the lost data directories with which brokers {} were bootstrapping cluster {}; if \
                     that cluster was never formed, clear the data directories of its other initial voters \
                     too",
                lost.join(", "),
                birth.cluster_id
            )
        })
    }

    /// Returns true if `brokers` responded at a majority of the seed addresses. Always true for a broker
    /// without seeds.
    pub(crate) fn has_majority(&self, among: &BTreeSet<BrokerId>) -> bool {
        self.seats.is_empty() || self.answering(among) > self.seats.len() / 2
    }

    /// Returns the number of seeds that form a majority.
    pub(crate) fn majority(&self) -> usize {
        if self.seats.is_empty() { 0 } else { self.seats.len() / 2 + 1 }
    }

    /// Counts the seed addresses at which one of `brokers` responded.
    pub(crate) fn answering(&self, among: &BTreeSet<BrokerId>) -> usize {
        self.seats.iter().flatten().filter(|broker| among.contains(broker)).count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::state::tests::registration;

    fn known(id: u32, formed: bool) -> Reply {
        Reply::Other(Box::new(Known {
            broker: registration(id, u128::from(id)),
            cluster_id: None,
            formed,
            fresh: !formed,
            fresh_seen: vec![registration(9, 9)],
            brokers: Vec::new(),
        }))
    }

    fn round(replies: Vec<(&str, Reply)>) -> Round {
        Round { replies: replies.into_iter().map(|(addr, reply)| (addr.to_owned(), reply)).collect() }
    }

    #[test]
    fn a_refusal_counts_if_nobody_but_this_broker_itself_is_welcoming() {
        let refused = || Reply::Refused("no".to_owned());
        assert_eq!(round(vec![("a", refused()), ("b", Reply::Silent)]).refusal(), Some("no"));
        assert_eq!(round(vec![("a", refused()), ("b", Reply::Myself)]).refusal(), Some("no"));
        assert_eq!(round(vec![("a", refused()), ("b", known(2, false))]).refusal(), None);
        assert_eq!(round(vec![("a", Reply::Silent)]).refusal(), None);
    }

    #[test]
    fn a_formed_cluster_is_found_and_whoever_others_met_is_heard_of() {
        let round = round(vec![("a", known(1, false)), ("b", known(2, true))]);
        assert_eq!(round.host().map(|host| host.broker.id), Some(BrokerId(2)));
        assert_eq!(round.hearsay().next(), Some("b9:7500".to_owned()));
    }

    #[test]
    fn a_founder_without_its_data_directory_is_none_and_is_named() {
        let others = [(2, 20), (3, 30)].map(|(id, disk)| {
            let broker = registration(id, disk);
            (broker.id, Companion { broker, knows_ballots: true })
        });
        let company = Company { me: Some(registration(1, 10)), others: others.into(), seats: vec![] };
        let birth = |disks: [u128; 3]| Birth {
            cluster_id: Uuid::from_u128(7),
            founders: (1..).zip(disks).map(|(id, disk)| registration(id, disk)).collect(),
        };
        let is_possible = |birth: &Birth| birth.has_majority(|founder| company.has(founder));
        assert!(is_possible(&birth([10, 20, 30])) && company.lost_founders(&birth([10, 20, 30])).is_none());
        assert!(is_possible(&birth([10, 20, 33])) && company.lost_founders(&birth([10, 20, 33])).is_none());
        assert!(!is_possible(&birth([10, 22, 33])));
        let lost = company.lost_founders(&birth([10, 22, 33])).unwrap();
        assert!(lost.contains("brokers 2, 3 "), "{lost}");
    }

    #[test]
    fn more_than_half_of_the_seeds_are_a_majority() {
        let seats = |seats: Vec<Option<u32>>| Company {
            seats: seats.into_iter().map(|seat| seat.map(BrokerId)).collect(),
            ..Company::default()
        };
        let these = BTreeSet::from([BrokerId(1), BrokerId(4)]);
        assert!(seats(vec![]).has_majority(&these), "a broker without seeds needs no majority");
        assert!(seats(vec![Some(1)]).has_majority(&these));
        assert!(!seats(vec![Some(2)]).has_majority(&these));
        assert!(!seats(vec![Some(1), Some(2)]).has_majority(&these), "half is not enough");
        assert!(!seats(vec![Some(1), None, None]).has_majority(&these));
        assert!(seats(vec![Some(1), None, Some(4)]).has_majority(&these));
    }
}
