//! The controller loop, which runs on the metadata leader. It reconciles the image with the observed state of
//! the brokers and proposes the necessary changes.
//!
//! All durable state is in the image, so a new leader resumes where the previous one stopped.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use openraft::ChangeMembers;
use openraft::async_runtime::WatchReceiver;
use raft_store::BrokerRef;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use wire::ids::{BrokerId, RaftGroupId};

use super::balancer::Balancer;
use super::command::Command;
use super::core::Core;
use super::image::MetadataImage;
use super::plan::{MemberChange, View, plan};
use super::proposer::{Attempt, propose_here};
use crate::raft::{GroupStatus, Verdict};

/// Maximum interval between two reconciliations. A change of the image or of a peer's liveness triggers one
/// earlier.
const LOOK: Duration = Duration::from_millis(500);
/// Minimum interval between two reconciliations, which limits the cost of a burst of changes.
const PACE: Duration = Duration::from_millis(20);
/// How long a new leader waits for heartbeats before it declares any broker dead.
const SETTLE: Duration = Duration::from_millis(1_500);
/// A metadata voter that has been dead for this long is replaced by a caught-up learner, because another
/// failure could otherwise cost the quorum. The timeout is only slightly longer than a restart, since the log
/// is short and replacing a voter is cheap.
const LONG_AWAY: Duration = Duration::from_secs(10);
/// Minimum number of voters in a cluster with at least this many brokers. Five voters tolerate two failures.
const MANY_VOTERS: u32 = 5;
/// After each run, the balancer idles for this multiple of the run's duration. It scans every partition, so
/// without the limit each new topic would be more expensive to create than the previous one.
const RESTS: u32 = 19;
/// Timeout for one proposal or membership change.
const LIMIT: Duration = Duration::from_secs(5);

/// Runs the controller until `token` is cancelled. It does nothing while another broker is the metadata
/// leader.
pub(crate) async fn run(core: Arc<Core>, token: CancellationToken) {
    let mut image = core.shared.topology.subscribe();
    let mut verdicts = core.groups.peers().subscribe();
    let mut term: Option<Term> = None;
    loop {
        if core.leads() {
            round(&core, term.get_or_insert_with(Term::begin)).await;
        } else {
            term = None;
        }
        tokio::select! {
            biased;
            () = token.cancelled() => return,
            () = tokio::time::sleep(PACE) => {}
        }
        tokio::select! {
            biased;
            () = token.cancelled() => return,
            changed = image.changed() => if changed.is_err() { return },
            changed = verdicts.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(LOOK) => {}
        }
    }
}

/// The controller's in-memory state, which lasts while this broker is the metadata leader.
struct Term {
    since: Instant,
    /// When this leader first observed each currently dead broker as dead.
    dead: BTreeMap<BrokerId, Instant>,
    balancer: Balancer,
    balancer_rests: Rest,
}

impl Term {
    fn begin() -> Self {
        let since = Instant::now();
        let balancer_rests = Rest { until: since };
        Self { since, dead: BTreeMap::new(), balancer: Balancer::default(), balancer_rests }
    }

    /// Runs the balancer, unless its duty cycle limit applies, and returns the commands to propose.
    fn balance(&mut self, core: &Core, image: &Arc<MetadataImage>) -> Vec<Command> {
        let gone = self.dead_for(core.config.replace_after);
        self.balancer_rests.after(|| self.balancer.next(core, image, gone)).unwrap_or_default()
    }

    /// Updates the set of dead brokers, keeping the time at which each was first observed as dead.
    fn note_dead(&mut self, dead: &BTreeSet<BrokerId>) {
        self.dead.retain(|broker, _| dead.contains(broker));
        dead.iter().for_each(|broker| {
            self.dead.entry(*broker).or_insert_with(Instant::now);
        });
    }

    /// Returns the brokers that this leader has observed as dead for at least `duration`. Earlier downtime
    /// does not count, so brokers that start late after a full cluster shutdown are not replaced.
    fn dead_for(&self, long: Duration) -> BTreeSet<BrokerId> {
        self.dead.iter().filter(|(_, since)| since.elapsed() >= long).map(|(broker, _)| *broker).collect()
    }
}

/// Limits work that scans the whole cluster to a small fraction of the time, no matter how often it is
/// triggered.
struct Rest {
    until: Instant,
}

impl Rest {
    /// Runs `work` and starts the idle period. Returns `None` without running it during an idle period.
    fn after<T>(&mut self, work: impl FnOnce() -> T) -> Option<T> {
        let began = Instant::now();
        if began < self.until {
            return None;
        }
        let done = work();
        self.until = Instant::now() + began.elapsed() * RESTS;
        Some(done)
    }
}

async fn round(core: &Core, term: &mut Term) {
    let Some(status) = core.status() else { return };
    let image = core.image();
    let health = core.groups.peers().health();
    let is_dead = |id: &BrokerId| health.get(id).is_none_or(|seen| seen.verdict == Verdict::Dead);
    let voters = image.metadata_voters.iter().map(|member| member.broker);
    let known = voters.chain(image.brokers.keys().copied());
    term.note_dead(&known.filter(|id| *id != core.me() && is_dead(id)).collect());
    let long_away = term.dead_for(LONG_AWAY);
    let peers = health
        .into_iter()
        .map(|(id, health)| (id, (health.verdict, health.hello.map(|hello| hello.incarnation))))
        .collect();
    let matched: BTreeMap<_, _> =
        status.matched.iter().filter_map(|(replica, index)| Some((*replica, (*index)?))).collect();
    let delete_retention = core.config.delete_retention.as_millis();
    let view = View {
        image: &image,
        me: core.me(),
        peers,
        levels: core.levels(),
        short_of_room: core.saying(|broker| broker.short_of_room),
        refusing: core.saying(|broker| broker.refuses_records),
        settled: term.since.elapsed() >= SETTLE,
        last_index: status.last_index.unwrap_or(0),
        matched,
        changing: status.changing,
        joint: joint(core),
        long_away,
        voters_wanted: voters_wanted(core.config.metadata_voters, &image),
        now_ms: core.now_ms(),
        removal_ms: core.removal_ms(),
        delete_retention_ms: i64::try_from(delete_retention).unwrap_or(i64::MAX),
    };
    let mut todo = plan(&view);
    let settled = view.settled;
    if todo.commands.is_empty() && settled {
        todo.commands = term.balance(core, &image);
    }
    if !todo.commands.is_empty() {
        let count = todo.commands.len();
        match propose_here(core, todo.commands, LIMIT).await {
            Attempt::Applied(replies) => {
                for refusal in replies.results.into_iter().filter_map(Result::err) {
                    tracing::debug!(refusal = %refusal, "planned command was rejected because the metadata has changed");
                }
            }
            other => tracing::debug!(count, attempt = ?other, "failed to apply planned commands, will retry"),
        }
    }
    if let Some(change) = todo.members {
        change_members(core, change).await;
    } else if settled && !status.changing && image.is_leaving(core.me()) {
        // This broker is being removed. Transfer leadership so that the next leader can remove it.
        hand_over(core, LIMIT).await;
    }
}

/// Returns the target number of metadata voters: the configured number, raised to `LARGE_CLUSTER_VOTERS` if
/// the cluster has enough brokers to tolerate two failures.
fn voters_wanted(configured: u32, image: &MetadataImage) -> u32 {
    let staying = image.brokers.keys().filter(|broker| !image.is_leaving(**broker)).count();
    if staying >= MANY_VOTERS as usize { configured.max(MANY_VOTERS) } else { configured }
}

/// Transfers leadership of the metadata group to the most up-to-date live voter, if there is one.
pub(crate) async fn hand_over(core: &Core, deadline: Duration) {
    let Some(status) = core.status().filter(GroupStatus::is_leader) else { return };
    let peers = core.groups.peers();
    let mut others: Vec<_> = status
        .members
        .iter()
        .filter(|member| member.votes && member.replica != status.replica)
        .filter(|member| peers.verdict(member.broker) == Verdict::Alive)
        .map(|member| (status.matched.get(&member.replica).copied().flatten(), member.replica))
        .collect();
    others.sort_unstable();
    if let Some((_, best)) = others.pop()
        && let Err(error) = core.groups.transfer(RaftGroupId::METADATA, best, deadline).await
    {
        tracing::info!(error = %error, "failed to transfer metadata leadership");
    }
}

/// Returns the new voter set if the metadata group is in joint consensus.
fn joint(core: &Core) -> Option<BTreeSet<u64>> {
    let metrics = core.group.metrics();
    let now = metrics.borrow_watched();
    match now.membership_config.membership().get_joint_config().as_slice() {
        [_, .., new] => Some(new.clone()),
        _ => None,
    }
}

async fn change_members(core: &Core, change: MemberChange) {
    tracing::info!(change = ?change, "changing metadata group membership");
    let group = &core.group;
    let made = async {
        match change {
            MemberChange::AddLearner(member) => {
                let node = BrokerRef { broker: member.broker.0 };
                group.add_learner(member.replica.0, node, false).await
            }
            // Removed voters are not retained as learners. A broker that should stay is either a learner
            // already or is added again later.
            MemberChange::SetVoters(voters) => {
                group.change_membership(ChangeMembers::ReplaceAllVoters(voters), false).await
            }
            MemberChange::RemoveLearners(gone) => {
                group.change_membership(ChangeMembers::RemoveNodes(gone), false).await
            }
        }
    };
    match tokio::time::timeout(LIMIT, made).await {
        Ok(Ok(_)) => {}
        Ok(Err(error)) => tracing::warn!(error = %error, "failed to change metadata group membership"),
        Err(_) => tracing::warn!("metadata group membership change timed out"),
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn after_a_long_look_the_next_one_waits_and_after_a_short_one_it_does_not() {
        let mut rest = Rest { until: Instant::now() };
        let long = Duration::from_millis(10);
        let work = || _ = tokio::time::advance(long).now_or_never();
        assert!(rest.after(work).is_some() && rest.after(work).is_none());
        tokio::time::advance(long * RESTS).await;
        assert!(rest.after(|| ()).is_some() && rest.after(|| ()).is_some());
    }
}
