//! Runs the bootstrap Paxos protocol over the network: proposes a new cluster to the available peers and
//! responds to their proposals. The rules are in [`super::founding`].

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use raft_store::BrokerRef;
use uuid::Uuid;
use wire::ids::BrokerId;

use super::command::BrokerRegistration;
use super::core::{Core, SERVICE, Word};
use super::founding::{Ballot, Birth, Outbid, Promises};
use super::greetings::{Companion, Company};
use super::message::{Answer, Request, whereabouts};
use crate::raft::Hello;

/// Timeout for a peer to promise or accept. The peer syncs a file before it responds.
const ASK: Duration = Duration::from_secs(3);

/// The outcome of an attempt to bootstrap a cluster.
#[derive(Debug)]
pub(crate) enum Attempt {
    /// The metadata group was initialized, and this broker is one of its initial voters.
    Founded,
    /// A bootstrap record was chosen, but this broker is not one of its initial voters.
    OfOthers,
    /// Too few brokers agreed. Contains the reason.
    Failed(String),
}

/// Tries to bootstrap a cluster with `peers`.
///
/// # Errors
/// If this broker's acceptor state cannot be persisted.
pub(crate) async fn found(core: &Core, company: &Company) -> Result<Attempt, String> {
    let agreed = if company.others.is_empty() { alone(core).await? } else { agree(core, company).await? };
    let birth = match agreed {
        Ok(birth) => birth,
        Err(reason) => return Ok(Attempt::Failed(reason)),
    };
    core.located(Word::Hearsay, birth.founders.iter().map(whereabouts));
    let me = core.replica();
    if !birth.founders.iter().any(|founder| founder.metadata_replica == me) {
        return Ok(Attempt::OfOthers);
    }
    let members: BTreeMap<u64, BrokerRef> =
        birth.founders.iter().map(|f| (f.metadata_replica.0, BrokerRef { broker: f.id.0 })).collect();
    tracing::info!(cluster_id = %birth.cluster_id, founders = members.len(), "bootstrapping a new cluster");
    // A broker that completes another broker's attempt passes the same members and so initializes the same
    // group, which openraft allows.
    if let Err(error) = core.group.initialize(members).await {
        tracing::info!(error = %error, "metadata group was already initialized by another broker");
    }
    Ok(Attempt::Founded)
}

/// Runs both Paxos phases locally in one step, for a broker that is a majority of its seeds on its own.
async fn alone(core: &Core) -> Result<Result<Birth, String>, String> {
    let (me, drawn) = (core.registration(), core.seams.random.uuid());
    let agreed = core.promise(|held| {
        let ballot = held.next(me.incarnation);
        let birth = match held.promise(ballot)? {
            None => Birth { cluster_id: drawn, founders: vec![me] },
            Some((_, birth)) if birth.has_majority(|founder| founder.incarnation == me.incarnation) => birth,
            Some(_) => return Ok(None),
        };
        held.accept(ballot, birth.clone()).map(|()| Some(birth))
    });
    Ok(match agreed.await? {
        Ok(Some(birth)) => Ok(birth),
        _ => Err("another broker has already started to bootstrap a cluster with this one".to_owned()),
    })
}

/// Runs both Paxos phases: collects promises, then asks the peers to accept the bootstrap record.
async fn agree(core: &Core, company: &Company) -> Result<Result<Birth, String>, String> {
    let me = core.registration();
    let own = core.promise(|held| {
        let ballot = held.next(me.incarnation);
        held.promise(ballot).map(|accepted| (ballot, accepted))
    });
    let Ok((ballot, mut earlier)) = own.await? else { return Ok(Err(outbid())) };
    let asked = company.others.values().map(|other| ask_promise(core, other, ballot));
    let mut with = BTreeSet::from([me.id]);
    for (broker, answer) in join_all(asked).await {
        match answer {
            Some(Answer::Promised(accepted)) => {
                with.insert(broker);
                if accepted.as_ref().map(|(at, _)| *at) > earlier.as_ref().map(|(at, _)| *at) {
                    earlier = accepted;
                }
            }
            Some(Answer::Outbid(higher)) => rise_above(core, higher).await?,
            _ => {}
        }
    }
    let birth = match earlier {
        Some((_, birth)) => birth,
        None if with.len() < core.founders_wanted() => return Ok(Err(too_few(&with, "promised"))),
        None => Birth { cluster_id: core.seams.random.uuid(), founders: choose(&me, core, company, &with) },
    };
    let are_among = |these: &BTreeSet<BrokerId>| {
        birth.has_majority(|founder| these.contains(&founder.id) && company.has(founder))
    };
    if !company.has_majority(&with) || !are_among(&with) {
        let lost = company.lost_founders(&birth).map(|lost| format!("bootstrap requires {lost}"));
        return Ok(Err(lost.unwrap_or_else(|| too_few(&with, "promised"))));
    }
    if core.promise(|held| held.accept(ballot, birth.clone())).await?.is_err() {
        return Ok(Err(outbid()));
    }
    let asked = company.others.values().filter(|other| with.contains(&other.broker.id));
    let asked = asked.map(|other| ask_accept(core, other, ballot, &birth));
    let mut took = BTreeSet::from([me.id]);
    for (broker, answer) in join_all(asked).await {
        match answer {
            Some(Answer::Accepted | Answer::Claimed) => drop(took.insert(broker)),
            Some(Answer::Outbid(higher)) => rise_above(core, higher).await?,
            _ => {}
        }
    }
    let won = company.has_majority(&took) && are_among(&took);
    Ok(if won { Ok(birth) } else { Err(too_few(&took, "accepted")) })
}

/// Selects the initial voters: this broker first, then brokers with older builds (which only take part if
/// they vote), then the rest by id. All expected brokers become voters even if `cluster.metadata_voters` is
/// lower, so that a cluster of five tolerates two failures.
fn choose(
    me: &BrokerRegistration,
    core: &Core,
    company: &Company,
    with: &BTreeSet<BrokerId>,
) -> Vec<BrokerRegistration> {
    let mut others: Vec<&Companion> =
        company.others.values().filter(|other| with.contains(&other.broker.id)).collect();
    others.sort_by_key(|other| (other.knows_ballots, other.broker.id));
    let count = core.founders_wanted().max(company.majority());
    std::iter::once(me).chain(others.into_iter().map(|other| &other.broker)).take(count).cloned().collect()
}

fn outbid() -> String {
    "another broker is bootstrapping a cluster".to_owned()
}

fn too_few(with: &BTreeSet<BrokerId>, what: &str) -> String {
    let brokers: Vec<String> = with.iter().map(ToString::to_string).collect();
    format!("no majority: only brokers [{}] {what}", brokers.join(", "))
}

/// Promises the ballot `higher` locally, so that this broker's next ballot exceeds it.
async fn rise_above(core: &Core, higher: Ballot) -> Result<(), String> {
    core.promise(|held| held.promise(higher)).await.map(drop)
}

async fn ask_promise(core: &Core, other: &Companion, ballot: Ballot) -> (BrokerId, Option<Answer>) {
    // An older build does not support ballots. It is only a bootstrap peer if it has no conflicting cluster,
    // so count it as having promised. It can still reject the `Claim` request.
    let answer = if other.knows_ballots {
        ask(core, other, &Request::Promise(ballot)).await
    } else {
        Some(Answer::Promised(None))
    };
    (other.broker.id, answer)
}

async fn ask_accept(
    core: &Core,
    other: &Companion,
    ballot: Ballot,
    birth: &Birth,
) -> (BrokerId, Option<Answer>) {
    let request = if other.knows_ballots {
        Request::Accept(ballot, birth.clone())
    } else {
        Request::Claim { cluster_id: birth.cluster_id, members: birth.founders.clone() }
    };
    (other.broker.id, ask(core, other, &request).await)
}

async fn ask(core: &Core, other: &Companion, request: &Request) -> Option<Answer> {
    let body = request.encode().ok()?;
    let answer = core.groups.peers().call_addr(&other.broker.peer, SERVICE, body, ASK).await;
    answer.ok().and_then(|answer| Answer::decode(&answer).ok())
}

/// Handles a `Promise` request (Paxos phase 1).
pub(crate) async fn promise(core: &Core, ballot: Ballot) -> Answer {
    answer(core, |held| held.promise(ballot).map(Answer::Promised)).await
}

/// Handles an `Accept` request (Paxos phase 2).
pub(crate) async fn accept(core: &Core, ballot: Ballot, birth: Birth) -> Answer {
    let founders: Vec<_> = birth.founders.iter().map(whereabouts).collect();
    let answer = answer(core, |held| held.accept(ballot, birth).map(|()| Answer::Accepted)).await;
    if answer == Answer::Accepted {
        core.located(Word::Hearsay, founders);
    }
    answer
}

/// Handles a `Claim` request from an older build, which skips the promise phase and bootstraps as soon as all
/// of its proposed members agree.
pub(crate) async fn claim(
    core: &Core,
    from: &Hello,
    cluster_id: Uuid,
    founders: Vec<BrokerRegistration>,
) -> Answer {
    let refused = |reason: String| Answer::Refused { retriable: true, reason };
    let me = core.registration();
    let is_me = |member: &BrokerRegistration| {
        (member.id, member.incarnation, member.metadata_replica)
            == (me.id, me.incarnation, me.metadata_replica)
    };
    if !founders.iter().any(is_me) {
        return refused(format!("broker {} is not one of the initial voters", me.id));
    }
    let places: Vec<_> = founders.iter().map(whereabouts).collect();
    let claimed = answer(core, |held| {
        let ballot = held.next(from.incarnation);
        match held.accepted() {
            Some((at, other)) if other.cluster_id != cluster_id => Err(Outbid(*at)),
            _ => held.accept(ballot, Birth { cluster_id, founders }).map(|()| Answer::Claimed),
        }
    });
    match claimed.await {
        Answer::Claimed => {
            core.located(Word::Hearsay, places);
            Answer::Claimed
        }
        Answer::Outbid(_) => refused(format!("broker {} is already bootstrapping another cluster", me.id)),
        other => other,
    }
}

async fn answer(core: &Core, change: impl FnOnce(&mut Promises) -> Result<Answer, Outbid>) -> Answer {
    let refused = |reason: String| Answer::Refused { retriable: true, reason };
    if let Some(own) = core.cluster_id().await {
        return refused(format!("broker {} belongs to cluster {own}", core.me()));
    }
    match core.promise(change).await {
        Ok(Ok(answer)) => answer,
        Ok(Err(Outbid(higher))) => Answer::Outbid(higher),
        Err(reason) => refused(reason),
    }
}
