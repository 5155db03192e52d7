//! Unclean recovery of the metadata group after a majority of its voters is permanently lost.
//!
//! Without a majority the group cannot commit anything, so an operator has to confirm that the lost voters
//! will not return. The broker with the most up-to-date metadata log (the survivor) then becomes the only
//! voter, and the cluster starts a new recovery epoch ([`raft_store::Era`]):
//!
//! 1. The broker that receives the operator's request queries the status of the others and chooses the
//!    survivor ([`choose_survivor`]).
//! 2. The survivor repeats the query itself, records the new recovery epoch in `meta.properties`, and
//!    restarts.
//! 3. Before it opens its metadata group, the survivor makes itself the only member ([`super::era::settle`]).
//! 4. Its handshake carries the recovery epoch. A broker with an earlier epoch, whether it kept running or
//!    returns later, quarantines its metadata, keeps its records, and joins like a new broker
//!    ([`super::era::fall_in`]).
//!
//! If the old majority returns together, it therefore dissolves as soon as it contacts the recovered cluster.
//! While it is partitioned from that cluster, it cannot detect the recovery.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use raft_store::LogPosition;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::{BrokerId, RaftGroupId};

use super::core::{Core, SERVICE};
use super::era::begin_era;
use super::message::{Answer, Request, Standing};
use crate::raft::{PeerError, Role, Verdict};

/// Timeout for a live broker to report its voter status.
const ASK_WITHIN: Duration = Duration::from_secs(2);
/// Timeout of the recovery request to the survivor, which has to query the other brokers itself.
const TOLD_WITHIN: Duration = Duration::from_secs(5);

/// How much acknowledged data an unclean recovery may lose.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Loss {
    /// No acknowledged data is lost.
    Nothing,
    /// The survivor was in sync, so at most the data acknowledged shortly before the last leader failed is
    /// lost.
    Recent {
        /// Maximum time by which an in-sync replica can lag its leader, in milliseconds.
        ms: u64,
    },
    /// The survivor is known to be missing this many entries, and may be missing more.
    AtLeast {
        /// Number of Raft entries. Each holds one or more changes or records.
        entries: u64,
    },
    /// The loss cannot be determined.
    Unknown,
}

impl Loss {
    /// The machine-readable name of this kind of loss.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Nothing => "nothing",
            Self::Recent { .. } => "recent",
            Self::AtLeast { .. } => "entries",
            Self::Unknown => "unknown",
        }
    }
}

/// The plan or the result of an unclean recovery of the metadata group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterRecovery {
    /// The broker whose metadata the cluster continues with.
    pub survivor: BrokerId,
    /// Brokers that are removed as voters.
    pub gone: BTreeSet<BrokerId>,
    /// Brokers that responded, including the survivor.
    pub living: BTreeSet<BrokerId>,
    /// Index of the last entry in the survivor's metadata log.
    pub version: u64,
    /// How much acknowledged metadata may be lost.
    pub loss: Loss,
}

/// Runs an unclean recovery. `gone` lists the brokers that the operator confirmed as permanently lost.
pub(super) async fn recover(core: &Core, gone: &BTreeSet<BrokerId>) -> Result<ClusterRecovery, ApiError> {
    let recovery = plan_recovery(core).await?;
    check_gone(&recovery, gone)?;
    if recovery.survivor == core.me() {
        begin_era(core).await?;
        return Ok(recovery);
    }
    let body = Request::GoOnAlone(gone.clone()).encode();
    let body = body.map_err(|error| ApiError::new(ErrorCode::Internal, error.to_string()))?;
    let told = core.groups.peers().call(recovery.survivor, SERVICE, body, TOLD_WITHIN).await;
    let refused = |reason: String| {
        conflict(format!("broker {} did not start the recovery", recovery.survivor)).reason(reason)
    };
    match told.map(|answer| Answer::decode(&answer)) {
        Ok(Ok(Answer::Accepted)) => Ok(recovery),
        Ok(Ok(Answer::Refused { reason, .. })) => Err(refused(reason)),
        Ok(answer) => Err(refused(format!("unexpected response: {answer:?}"))),
        Err(PeerError::Timeout(why)) => Err(ApiError::new(
            ErrorCode::OutcomeUnknown,
            "timed out waiting for the surviving broker to respond",
        )
        .reason(why)
        .hint("wait a moment, then check whether it has become the metadata leader")),
        Err(error) => Err(refused(error.to_string())),
    }
}

/// Handles the request of a broker that chose this broker as the survivor.
pub(super) async fn obey(core: &Core, gone: &BTreeSet<BrokerId>) -> Answer {
    let begun = async {
        let recovery = plan_recovery(core).await?;
        check_gone(&recovery, gone)?;
        if recovery.survivor != core.me() {
            let other = format!(
                "according to broker {}, broker {} has more recent metadata",
                core.me(),
                recovery.survivor
            );
            return Err(conflict(other));
        }
        begin_era(core).await
    };
    match begun.await {
        Ok(()) => Answer::Accepted,
        Err(error) => Answer::Refused { retriable: true, reason: error.to_string() },
    }
}

/// Returns this broker's status in the metadata group.
pub(super) fn standing(core: &Core) -> Standing {
    let (image, quorum, identity) = (core.image(), core.quorum(), core.identity.borrow().clone());
    let status = core.status();
    let log = core.wal.found(RaftGroupId::METADATA.0);
    let last = log.as_ref().and_then(|log| log.last).unwrap_or_default();
    let applied = LogPosition { term: core.shared.applied_term(), index: image.version };
    let last = last.max(applied);
    let me = identity.metadata_replica;
    // A replica that voted for itself in a term, and whose last entry is of that term, won that election.
    let vote = log.and_then(|log| log.vote).map(|vote| vote.leader_id);
    let led = vote.is_some_and(|vote| vote.term == last.term && vote.voted_for == me.0);
    let members = status.iter().flat_map(|status| &status.members);
    let voters: Vec<_> = members.filter(|member| member.votes).collect();
    Standing {
        last: (last.term, last.index),
        told_committed: status.as_ref().and_then(|status| status.told_committed).unwrap_or_default(),
        led: led || status.as_ref().is_some_and(|status| status.role == Role::Leader),
        votes: voters.iter().any(|voter| voter.replica == me),
        formed: image.is_formed(),
        voters: u32::try_from(voters.len()).unwrap_or(u32::MAX),
        has_majority: quorum.lost_for.is_none(),
        silent: quorum.silent,
        era: (identity.era.number, identity.era.token),
    }
}

/// Queries all other brokers and chooses the survivor.
pub(super) async fn plan_recovery(core: &Core) -> Result<ClusterRecovery, ApiError> {
    let (image, me) = (core.image(), core.me());
    let members = core.status().map(|status| status.members).unwrap_or_default();
    let known = image.brokers.keys().copied().chain(members.iter().map(|member| member.broker));
    let others: BTreeSet<BrokerId> = known.filter(|broker| *broker != me).collect();
    let body = Request::Standing.encode();
    let body = &body.map_err(|error| ApiError::new(ErrorCode::Internal, error.to_string()))?;
    let asked = others.into_iter().map(|broker| async move {
        (broker, core.groups.peers().call(broker, SERVICE, body.clone(), ASK_WITHIN).await)
    });
    let mut standings = BTreeMap::from([(me, standing(core))]);
    for (broker, answer) in join_all(asked).await {
        let why = match answer.map(|answer| Answer::decode(&answer)) {
            Ok(Ok(Answer::Standing(standing))) => {
                standings.insert(broker, standing);
                continue;
            }
            Err(PeerError::Unreachable(_) | PeerError::Timeout(_))
                if core.groups.peers().verdict(broker) == Verdict::Dead =>
            {
                continue;
            }
            Ok(_) => "the broker runs a different version".to_owned(),
            Err(error) => error.to_string(),
        };
        return Err(conflict(format!(
            "broker {broker} is still running but did not report its metadata status"
        ))
        .reason(why)
        .hint("retry in a moment; if the error persists, restart or stop that broker"));
    }
    plan(&standings)
}

/// Chooses the survivor from the statuses that the reachable brokers reported.
fn plan(standings: &BTreeMap<BrokerId, Standing>) -> Result<ClusterRecovery, ApiError> {
    if let Some((broker, _)) = standings.iter().find(|(_, standing)| standing.has_majority) {
        return Err(conflict("the metadata group has a majority and does not need recovery".to_owned())
            .reason(format!("broker {broker} can reach a majority of the voters"))
            .hint("check the cluster status"));
    }
    let newest = standings.values().map(|standing| standing.era).max();
    let fit = standings.iter().filter(|(_, standing)| standing.formed && Some(standing.era) == newest);
    let rank = |(id, standing): &(&BrokerId, &Standing)| (standing.last, standing.votes, Reverse(**id));
    let Some((survivor, best)) = fit.max_by_key(rank) else {
        return Err(conflict("no reachable broker has the cluster's metadata".to_owned())
            .hint("start a broker with the data directory that it used in this cluster"));
    };
    let lost = u32::try_from(best.silent.len()).unwrap_or(u32::MAX);
    // Every acknowledged entry is stored on a majority, so losing less than a majority cannot lose every
    // copy.
    let loss = if lost <= best.voters / 2 || best.led {
        Loss::Nothing
    } else if best.told_committed > best.last.1 {
        Loss::AtLeast { entries: best.told_committed - best.last.1 }
    } else {
        Loss::Unknown
    };
    Ok(ClusterRecovery {
        survivor: *survivor,
        gone: best.silent.clone(),
        living: standings.keys().copied().collect(),
        version: best.last.1,
        loss,
    })
}

fn check_gone(recovery: &ClusterRecovery, gone: &BTreeSet<BrokerId>) -> Result<(), ApiError> {
    if recovery.gone == *gone {
        return Ok(());
    }
    Err(conflict("the brokers declared permanently lost do not match the missing brokers".to_owned())
        .reason(format!("missing: {}; declared lost: {}", numbers(&recovery.gone), numbers(gone)))
        .hint("check which brokers are missing and list exactly those"))
}

fn numbers(brokers: &BTreeSet<BrokerId>) -> String {
    let all: Vec<String> = brokers.iter().map(BrokerId::to_string).collect();
    if all.is_empty() { "none".to_owned() } else { all.join(", ") }
}

fn conflict(message: String) -> ApiError {
    ApiError::new(ErrorCode::Conflict, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn standing(last: (u64, u64), silent: &[u32]) -> Standing {
        let silent: BTreeSet<BrokerId> = silent.iter().copied().map(BrokerId).collect();
        let has_majority = silent.len() <= 2;
        Standing { last, votes: true, formed: true, voters: 5, silent, has_majority, ..Standing::default() }
    }

    fn planned(standings: &[(u32, Standing)]) -> Result<ClusterRecovery, ApiError> {
        plan(&standings.iter().map(|(id, standing)| (BrokerId(*id), standing.clone())).collect())
    }

    #[test]
    fn the_latest_term_counts_more_than_a_long_log() {
        let gone = [1, 2, 3];
        let long = (4, standing((7, 900), &gone));
        let late = (5, standing((8, 300), &gone));
        let recovery = planned(&[long.clone(), late.clone()]).unwrap();
        assert_eq!((recovery.survivor, recovery.version), (BrokerId(5), 300));
        assert_eq!(recovery.gone, gone.map(BrokerId).into());
        assert_eq!(recovery.loss, Loss::Unknown);
        let behind = (5, Standing { told_committed: 302, ..late.1.clone() });
        assert_eq!(planned(&[long.clone(), behind]).unwrap().loss, Loss::AtLeast { entries: 2 });
        let leader = (5, Standing { led: true, ..late.1 });
        assert_eq!(planned(&[long, leader]).unwrap().loss, Loss::Nothing);
    }

    #[test]
    fn nobody_goes_on_while_somebody_hears_a_majority_or_without_metadata() {
        let alone = (4, standing((7, 900), &[1, 2, 3]));
        let hears = (5, standing((7, 900), &[1, 2]));
        assert!(planned(&[alone.clone(), hears]).unwrap_err().message.contains("has a majority"));
        let fresh = (4, Standing { formed: false, ..alone.1 });
        assert!(planned(&[fresh]).unwrap_err().message.contains("no reachable broker"));
    }

    #[test]
    fn whoever_is_of_an_earlier_era_does_not_count() {
        let gone = [1, 2, 3];
        let old = (4, standing((900, 900), &gone));
        let new = (5, Standing { era: (1, 7), ..standing((8, 300), &gone) });
        assert_eq!(planned(&[old, new]).unwrap().survivor, BrokerId(5));
    }

    #[test]
    fn an_even_group_that_lost_half_lost_nothing() {
        let half = Standing { voters: 2, has_majority: false, ..standing((1, 1), &[1]) };
        assert_eq!(planned(&[(2, half)]).unwrap().loss, Loss::Nothing);
    }

    #[test]
    fn the_operator_has_to_name_those_that_are_missing() {
        let recovery = planned(&[(4, standing((7, 900), &[1, 2, 3]))]).unwrap();
        assert!(check_gone(&recovery, &[1, 2, 3].map(BrokerId).into()).is_ok());
        for wrong in [vec![], vec![1, 2], vec![1, 2, 3, 5]] {
            let wrong = wrong.into_iter().map(BrokerId).collect();
            assert!(check_gone(&recovery, &wrong).unwrap_err().to_string().contains("missing: 1, 2, 3"));
        }
    }
}
