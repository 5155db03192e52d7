//! One round of greetings: whom a broker on its way into a cluster asks, and what they say.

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

/// A peer has this long to answer a greeting.
const GREETING: Duration = Duration::from_millis(800);

/// What came from one address.
#[derive(Debug)]
pub(crate) enum Reply {
    /// It leads to this broker itself.
    Myself,
    /// Another broker answered.
    Other(Box<Known>),
    /// Whoever is there does not want this broker.
    Refused(String),
    /// Nobody answered.
    Silent,
}

/// The replies of one round, by address.
#[derive(Debug, Default)]
pub(crate) struct Round {
    replies: BTreeMap<String, Reply>,
}

/// A broker without a cluster that answered at its address.
#[derive(Debug, Clone)]
pub(crate) struct Companion {
    pub(crate) broker: BrokerRegistration,
    /// It knows ballots; an older build knows claims only.
    pub(crate) knows_ballots: bool,
}

/// Who could found a cluster with this broker.
#[derive(Debug, Default)]
pub(crate) struct Company {
    me: Option<BrokerRegistration>,
    pub(crate) others: BTreeMap<BrokerId, Companion>,
    /// For each seed the broker that answered there, if it has no cluster.
    seats: Vec<Option<BrokerId>>,
}

/// Greets the seeds, every broker without a cluster that was heard of lately, members of a cluster that came here by themselves,
/// and those at the addresses in `also`.
pub(crate) async fn greet(core: &Core, also: BTreeSet<String>) -> Result<Round, String> {
    let fresh = core.is_fresh().await;
    let body = (Request::Hello { fresh }).encode().map_err(|error| error.to_string())?;
    let me = core.registration();
    let mut addresses = also;
    addresses.extend(core.config.seeds.iter().cloned());
    addresses.extend(core.fresh_seen().into_iter().map(|broker| broker.peer));
    // A broker that is the only seed finds its cluster by nobody else when it comes back with an empty disk.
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
    /// What the other brokers said.
    pub(crate) fn known(&self) -> impl Iterator<Item = &Known> {
        self.replies.values().filter_map(|reply| match reply {
            Reply::Other(known) => Some(&**known),
            _ => None,
        })
    }

    /// What came from an address.
    pub(crate) fn at(&self, addr: &str) -> Option<&Reply> {
        self.replies.get(addr)
    }

    /// Somebody who has a formed cluster.
    pub(crate) fn host(&self) -> Option<&Known> {
        self.known().find(|known| known.formed)
    }

    /// Addresses of brokers without a cluster that the others heard of.
    pub(crate) fn hearsay(&self) -> impl Iterator<Item = String> {
        self.known().flat_map(|known| &known.fresh_seen).map(|broker| broker.peer.clone())
    }

    /// Why this broker is refused, if nobody else welcomes it.
    pub(crate) fn refusal(&self) -> Option<&str> {
        if self.known().next().is_some() {
            return None;
        }
        self.replies.values().find_map(|reply| match reply {
            Reply::Refused(reason) => Some(reason.as_str()),
            _ => None,
        })
    }

    /// Who could found a cluster with this broker; `claimed` is the one that it is about to found.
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
    /// Everybody, this broker too.
    pub(crate) fn all(&self) -> BTreeSet<BrokerId> {
        self.others.keys().copied().chain(self.me.iter().map(|me| me.id)).collect()
    }

    /// True if a founder is here with the data directory that it had then: another one has another replica, which does not vote.
    pub(crate) fn has(&self, founder: &BrokerRegistration) -> bool {
        self.find(founder.id).is_some_and(|broker| broker.incarnation == founder.incarnation)
    }

    fn find(&self, id: BrokerId) -> Option<&BrokerRegistration> {
        let me = self.me.as_ref().filter(|me| me.id == id);
        me.or_else(|| self.others.get(&id).map(|other| &other.broker))
    }

    /// What is to be done if so many founders came back without their data directories that the others are no majority.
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

    /// True if these answer at more than half of the seeds. A broker without seeds asks nobody.
    pub(crate) fn has_majority(&self, among: &BTreeSet<BrokerId>) -> bool {
        self.seats.is_empty() || self.answering(among) > self.seats.len() / 2
    }

    /// Seeds that are more than half of them.
    pub(crate) fn majority(&self) -> usize {
        if self.seats.is_empty() { 0 } else { self.seats.len() / 2 + 1 }
    }

    /// Seeds at which one of these answers.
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
