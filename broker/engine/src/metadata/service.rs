//! The metadata RPC service, which handles requests from other brokers.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::time::timeout;

use super::command::{BrokerRegistration, Command, Replies};
use super::coordinator;
use super::core::{Core, SERVICE, Word};
use super::error::MetaError;
use super::founder;
use super::image::BrokerEntry;
use super::leases;
use super::message::{Answer, Known, Request, registration, whereabouts};
use super::proposer::{Attempt, propose_here};
use super::recovery;
use crate::raft::{Hello, PeerService, Verdict};

/// Timeout of a forwarded proposal. The forwarding broker waits slightly longer.
const PROPOSAL: Duration = Duration::from_millis(1_800);
/// Time that the registered holder of a broker id has to respond when another broker claims the same id.
const PROBE: Duration = Duration::from_millis(1000);

/// Maximum time to wait for the local image to reach a requested version.
const SHOWN_WITHIN: Duration = Duration::from_secs(1);

/// This broker's handler for metadata RPCs from peers.
pub(crate) struct Service(pub(crate) Arc<Core>);

impl PeerService for Service {
    fn handle(&self, from: Arc<Hello>, body: Bytes) -> BoxFuture<'static, Result<Bytes, String>> {
        let core = self.0.clone();
        async move {
            let request = Request::decode(&body).map_err(|error| error.to_string())?;
            let answer = answer(&core, &from, request).await;
            answer.encode().map_err(|error| error.to_string())
        }
        .boxed()
    }
}

async fn answer(core: &Core, from: &Hello, request: Request) -> Answer {
    match request {
        Request::Hello { fresh } => {
            let asker = registration(&from.identity);
            core.located(Word::Own, [whereabouts(&asker)]);
            if fresh && asker.id != core.me() {
                core.saw_fresh(asker);
            } else {
                core.saw_member(asker.id);
            }
            Answer::Known(known(core).await)
        }
        Request::Claim { cluster_id, members } => founder::claim(core, from, cluster_id, members).await,
        Request::Promise(ballot) => founder::promise(core, ballot).await,
        Request::Accept(ballot, birth) => founder::accept(core, ballot, birth).await,
        Request::Join { broker, forwarded } => {
            if !forwarded && (broker.id, broker.incarnation) != (from.broker_id, from.incarnation) {
                let reason =
                    format!("broker {} cannot register on behalf of broker {}", from.broker_id, broker.id);
                return Answer::Refused { retriable: false, reason };
            }
            join(core, broker, forwarded).await
        }
        Request::Propose(commands) => {
            if !core.leads() {
                return Answer::NotLeader { leader: core.leader() };
            }
            match propose_here(core, commands, PROPOSAL).await {
                Attempt::Applied(replies) => Answer::Proposed(replies),
                Attempt::NotLeader => Answer::NotLeader { leader: core.leader() },
                Attempt::Refused(error) => Answer::Refused { retriable: false, reason: error.message },
                Attempt::Unknown(reason) => Answer::Unknown(reason),
            }
        }
        Request::Sessions(members) => match leases::hear(core, &members) {
            Some(heard) => {
                let ms = |lease: Duration| u32::try_from(lease.as_millis()).unwrap_or(u32::MAX);
                let leases_ms = heard.leases.into_iter().map(|lease| lease.map(ms)).collect();
                Answer::Sessions { index: heard.index, leases_ms }
            }
            None => Answer::NotLeader { leader: core.leader() },
        },
        Request::ReadIndex => match coordinator::read_index(core, PROPOSAL).await {
            Some(index) => Answer::ReadIndex(index),
            None => Answer::NotLeader { leader: core.leader() },
        },
        Request::Standing => Answer::Standing(recovery::standing(core)),
        Request::GoOnAlone(gone) => recovery::obey(core, &gone).await,
        Request::Show(version) => {
            let mut images = core.image.clone();
            let shown = images.wait_for(|image| image.version >= version);
            let _ = timeout(SHOWN_WITHIN, shown).await;
            Answer::ReadIndex(core.image().version)
        }
    }
}

/// Returns this broker's view of the cluster, which is the response to a discovery request.
pub(crate) async fn known(core: &Core) -> Known {
    let image = core.image();
    let formed = image.is_formed();
    Known {
        broker: core.registration(),
        cluster_id: if formed { Some(image.cluster_id) } else { core.cluster_id().await },
        formed,
        fresh: core.is_fresh().await,
        fresh_seen: core.fresh_seen(),
        brokers: core.whereabouts(),
    }
}

/// Registers a broker: locally if this broker is the metadata leader, otherwise by forwarding the request.
async fn join(core: &Core, broker: BrokerRegistration, forwarded: bool) -> Answer {
    if core.leads() {
        return join_here(core, broker).await;
    }
    let leader = core.leader();
    let Some(at) = leader.filter(|_| !forwarded) else {
        return Answer::NotLeader { leader };
    };
    let request = Request::Join { broker, forwarded: true };
    let body = match request.encode() {
        Ok(body) => body,
        Err(error) => return Answer::Refused { retriable: false, reason: error.to_string() },
    };
    match core.groups.peers().call(at, SERVICE, body, PROPOSAL + PROBE).await {
        Ok(answer) => Answer::decode(&answer).unwrap_or_else(|error| Answer::Unknown(error.to_string())),
        Err(error) => Answer::Unknown(error.to_string()),
    }
}

async fn join_here(core: &Core, broker: BrokerRegistration) -> Answer {
    let time_ms = core.now_ms();
    let register = Command::RegisterBroker { broker: broker.clone(), time_ms };
    let result = match propose_last(core, vec![register.clone()]).await {
        Ok(Err(taken @ MetaError::DuplicateBroker { .. })) => match core.image().broker(broker.id).cloned() {
            Some(holder) if !lives(core, &holder).await => {
                // Fence and register in one entry, so that the broker id always has a holder.
                let fence =
                    Command::FenceBroker { broker: holder.id, incarnation: holder.incarnation, time_ms };
                propose_last(core, vec![fence, register]).await
            }
            _ => Ok(Err(taken)),
        },
        other => other,
    };
    match result {
        Ok(Ok(())) => {
            core.located(Word::Own, [whereabouts(&broker)]);
            Answer::Joined { cluster_id: core.image().cluster_id, brokers: core.whereabouts() }
        }
        Ok(Err(refusal)) => {
            let retriable = matches!(refusal, MetaError::NotFormed | MetaError::StaleIncarnation { .. });
            Answer::Refused { retriable, reason: refusal.to_string() }
        }
        Err(answer) => answer,
    }
}

/// Returns true if the registered holder of a broker id responds at its address, or if the failure detector
/// still considers it alive.
async fn lives(core: &Core, holder: &BrokerEntry) -> bool {
    let Ok(body) = (Request::Hello { fresh: false }).encode() else { return true };
    let peers = core.groups.peers();
    match peers.call_addr(&holder.peer, SERVICE, body, PROBE).await.map(|answer| Answer::decode(&answer)) {
        Ok(Ok(Answer::Known(known))) => {
            (known.broker.id, known.broker.incarnation) == (holder.id, holder.incarnation)
        }
        Ok(_) => true,
        Err(_) => {
            peers.verdict(holder.id) != Verdict::Dead
                && peers.hello(holder.id).is_some_and(|hello| hello.incarnation == holder.incarnation)
        }
    }
}

/// Proposes the commands and returns the result of the last one. The outer `Err` is the response to send if
/// the proposal produced no result.
async fn propose_last(core: &Core, commands: Vec<Command>) -> Result<Result<(), MetaError>, Answer> {
    match propose_here(core, commands, PROPOSAL).await {
        Attempt::Applied(Replies { mut results, .. }) => Ok(results.pop().unwrap_or(Ok(DONE)).map(|_| ())),
        Attempt::NotLeader => Err(Answer::NotLeader { leader: core.leader() }),
        Attempt::Refused(error) => Err(Answer::Refused { retriable: false, reason: error.message }),
        Attempt::Unknown(reason) => Err(Answer::Unknown(reason)),
    }
}

const DONE: super::command::CommandReply = super::command::CommandReply::Done;
