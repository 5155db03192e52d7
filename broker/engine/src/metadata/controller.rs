//! The metadata leader's loop: it looks at the image and its peers, and proposes what is missing. It keeps nothing that
//! is not in the image: a new leader goes on where the old one stopped.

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

/// Longest pause between two looks; a change of the image or of a verdict comes sooner.
const LOOK: Duration = Duration::from_millis(500);
/// Shortest pause between two looks, so that a storm of changes costs little.
const PACE: Duration = Duration::from_millis(20);
/// A new leader hears of everybody before it calls anybody dead.
const SETTLE: Duration = Duration::from_millis(1_500);
/// A voter of the metadata group that is dead for so long is replaced by another broker, if one has caught up: the next
/// death may else cost the quorum. Longer than a restart, and not much longer, since the log is short and the exchange cheap.
const LONG_AWAY: Duration = Duration::from_secs(10);
/// So many brokers vote where there are as many: they bear the loss of two.
const MANY_VOTERS: u32 = 5;
/// The balancer looks at every partition of the cluster. After each look it rests for so many times as long as that took: else every new
/// topic would cost more than the one before it.
const RESTS: u32 = 19;
/// One proposal or membership change.
const LIMIT: Duration = Duration::from_secs(5);

/// Runs until the token ends it; does nothing while another broker leads.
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

/// What a leader knows from having been in office for a while.
struct Term {
    since: Instant,
    /// When it first saw each dead broker dead.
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

    /// Where replicas go next.
    fn balance(&mut self, core: &Core, image: &Arc<MetadataImage>) -> Vec<Command> {
        let gone = self.dead_for(core.config.replace_after);
        self.balancer_rests.after(|| self.balancer.next(core, image, gone)).unwrap_or_default()
    }

    /// Takes note of who is dead now.
    fn note_dead(&mut self, dead: &BTreeSet<BrokerId>) {
        self.dead.retain(|broker, _| dead.contains(broker));
        dead.iter().for_each(|broker| {
            self.dead.entry(*broker).or_insert_with(Instant::now);
        });
    }

    /// Who has been dead for so long, as far as this leader saw: after a stop of the whole cluster some brokers start later than
    /// others, and are not given up for that.
    fn dead_for(&self, long: Duration) -> BTreeSet<BrokerId> {
        self.dead.iter().filter(|(_, since)| since.elapsed() >= long).map(|(broker, _)| *broker).collect()
    }
}

/// Keeps work that looks at the whole cluster to a small part of the time, however often something changes.
struct Rest {
    until: Instant,
}

impl Rest {
    /// Does the work, and rests after it; `None` while it rests.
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
        // Another one lets this broker go.
        hand_over(core, LIMIT).await;
    }
}

/// The number that is configured, and of a cluster that can bear the loss of two brokers as many as that takes.
fn voters_wanted(configured: u32, image: &MetadataImage) -> u32 {
    let staying = image.brokers.keys().filter(|broker| !image.is_leaving(**broker)).count();
    if staying >= MANY_VOTERS as usize { configured.max(MANY_VOTERS) } else { configured }
}

/// Gives the leadership of the metadata group to another voter that lives, if there is one.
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

/// The voters that a change of members leads to while the old ones still decide with them.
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
            // Voters that go are not kept as learners; whoever shall stay is a learner already or added again.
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
