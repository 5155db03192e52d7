//! Going on after most brokers that vote on metadata were lost for good.
//!
//! Without them nothing can be decided, so a person has to say that they do not come back. Then the broker whose metadata log
//! has most goes on alone, and with it the cluster begins an [`raft_store::Era`]:
//!
//! 1. Whichever broker the operator speaks to asks the others where they stand, and finds out who goes on ([`plan`]).
//! 2. That one asks once more itself, notes the new era in `meta.properties`, and starts again.
//! 3. Before its metadata group opens, it makes itself the only member ([`super::era::settle`]).
//! 4. Its greeting tells the era. Whoever is of an earlier one, whether it lived on or comes back from the dead, sets its
//!    metadata aside, keeps its records, and joins like a new broker ([`super::era::fall_in`]).
//!
//! So an old majority that comes back together ends as soon as it meets the cluster. Until then, cut off from it, it could not
//! know.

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

/// Time for a living broker to say where it stands.
const ASK_WITHIN: Duration = Duration::from_secs(2);
/// Time for the one that goes on to ask the others itself.
const TOLD_WITHIN: Duration = Duration::from_secs(5);

/// What may be missing of what was acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Loss {
    /// Nothing.
    Nothing,
    /// At most what was acknowledged shortly before the last leader was lost: the survivor was in sync.
    Recent {
        /// Longest time that a replica in sync may be behind its leader. Unit: ms.
        ms: u64,
    },
    /// It is known to lack this many entries, and may lack more.
    AtLeast {
        /// Entries, each with one change or record, or many.
        entries: u64,
    },
    /// Nobody can tell.
    Unknown,
}

impl Loss {
    /// The word that programs see.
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

/// With whom a cluster goes on, or would.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterRecovery {
    /// The broker whose metadata counts.
    pub survivor: BrokerId,
    /// Brokers whose votes are given up.
    pub gone: BTreeSet<BrokerId>,
    /// Brokers that answer, the survivor too.
    pub living: BTreeSet<BrokerId>,
    /// The last entry of the survivor's metadata log.
    pub version: u64,
    /// What may be missing of the metadata.
    pub loss: Loss,
}

/// Lets the cluster go on. `gone`: the brokers that are gone for good, by the operator's word.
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

/// Answers a broker that found out that this one is to go on.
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

/// Where this broker stands.
pub(super) fn standing(core: &Core) -> Standing {
    let (image, quorum, identity) = (core.image(), core.quorum(), core.identity.borrow().clone());
    let status = core.status();
    let log = core.wal.found(RaftGroupId::METADATA.0);
    let last = log.as_ref().and_then(|log| log.last).unwrap_or_default();
    let applied = LogPosition { term: core.shared.applied_term(), index: image.version };
    let last = last.max(applied);
    let me = identity.metadata_replica;
    // Whoever stood for election and has entries of that very term won it.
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

/// Asks everybody, and finds out who goes on.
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

/// Who goes on, by what the living brokers say.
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
    // What was acknowledged is on a majority: fewer than that cannot have been the only ones to know.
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
