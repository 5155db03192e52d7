//! Reconciles the replicas on this broker with the metadata image: opens, initializes, configures and removes
//! them.
//!
//! A new image triggers reconciliation only for groups that changed and groups with unfinished work, so the
//! cost of creating a topic does not depend on the number of existing topics. A periodic full pass catches
//! changes that no image reports.
//!
//! Large changes are processed in batches, each with the newest image, so that a new topic does not wait
//! until every partition of another topic is open.
//!
//! **Invariant (I11):** data is removed only when the image explicitly permits it
//! (`MetadataImage::may_remove`). Replicas that are merely absent from the image are left alone.
//!
//! **Invariant (I4):** no replica is opened from an image that does not know this broker's current disk. Such
//! an image may list replicas whose votes and entries were lost with an earlier disk, and an empty replica
//! would respond under their ids.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use disk::locked;
use futures::StreamExt;
use partition_log::LogConfig;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use wire::ids::{RaftGroupId, ReplicaId, TopicId};

use super::replica::Replica;
use super::shared::{Retired, Shared};
use super::{alone, damage, open, retired};
use crate::metadata::image::{LocalReplica, MetadataImage};

/// Maximum number of replicas opened and initialized concurrently. They mostly wait for disk I/O.
const OPEN_AT_ONCE: usize = 32;
/// Each batch takes up to this many of the newest changed groups, plus up to this many from the backlog.
const TURN: usize = 128;
/// Interval at which groups with unfinished work, such as a failed open, are retried when no new image
/// arrives.
const COMPARE_EVERY: Duration = Duration::from_secs(2);
/// Interval between full passes over all groups.
const COMPARE_ALL_EVERY: Duration = Duration::from_secs(30);

/// For each group, the replica that this broker should run.
type Wanted = BTreeMap<RaftGroupId, LocalReplica>;

/// State kept between reconciliation passes.
struct Comparison {
    /// The last reconciled image; `None` before the first pass.
    image: Option<Arc<MetadataImage>>,
    /// Groups that still have to be reconciled.
    waiting: BTreeSet<RaftGroupId>,
    /// Groups with unfinished work that a new image would not trigger.
    unfinished: BTreeSet<RaftGroupId>,
    /// When all `unfinished` groups are retried next. If there are only a few, each new image also retries
    /// them.
    unfinished_at: Instant,
    /// When the next full pass is due.
    all_at: Instant,
}

/// Runs until the token is cancelled.
pub(super) async fn run(shared: Arc<Shared>, stop: CancellationToken) {
    let mut images = shared.metadata.watch_topology();
    // Replicas apply entries as soon as they are opened, so the free disk space must be known first.
    shared.gate.look().await;
    shared.learn_links().await;
    retired::find_retired(&shared).await;
    let mut last = Comparison::default();
    loop {
        let image = images.borrow_and_update().clone();
        let mut next = Instant::now() + COMPARE_EVERY;
        if image.is_formed() && shared.metadata.knows_own_disk(&image) {
            last.go_on(&shared, image).await;
            if last.waiting.is_empty() {
                shared.note_ready();
            }
            next = last.next_at();
        }
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            changed = images.changed() => if changed.is_err() { return },
            () = shared.damaged.notified() => last.all_at = Instant::now(),
            () = tokio::time::sleep_until(next) => {}
        }
    }
}

impl Default for Comparison {
    fn default() -> Self {
        let now = Instant::now();
        let (waiting, unfinished) = (BTreeSet::new(), BTreeSet::new());
        Self { image: None, waiting, unfinished, unfinished_at: now, all_at: now }
    }
}

impl Comparison {
    async fn go_on(&mut self, shared: &Arc<Shared>, image: Arc<MetadataImage>) {
        let changed = match self.image.take().filter(|before| self.may_skip(shared, before, &image)) {
            Some(before) => {
                let mut groups = image.groups_changed_since(&before);
                let is_new = !Arc::ptr_eq(&before, &image);
                if Instant::now() >= self.unfinished_at || (is_new && self.unfinished.len() <= TURN) {
                    self.unfinished_at = Instant::now() + COMPARE_EVERY;
                    groups.append(&mut self.unfinished);
                }
                groups
            }
            None => {
                self.all_at = Instant::now() + COMPARE_ALL_EVERY;
                all_groups(shared, &image)
            }
        };
        let turn = self.turn(changed);
        self.unfinished.retain(|group| !turn.contains(group));
        self.unfinished.append(&mut compare(shared, &image, turn).await);
        self.image = Some(image);
    }

    /// Adds the `changed` groups to the backlog and returns the next batch to reconcile.
    fn turn(&mut self, mut changed: BTreeSet<RaftGroupId>) -> BTreeSet<RaftGroupId> {
        // Group ids are assigned in order, so the highest belong to the newest topic.
        let mut turn: BTreeSet<RaftGroupId> = std::iter::from_fn(|| changed.pop_last()).take(TURN).collect();
        self.waiting.append(&mut changed);
        turn.extend(std::iter::from_fn(|| self.waiting.pop_first()).take(TURN));
        assert!(turn.len() <= 2 * TURN, "batches must be small so that newer images are not delayed");
        turn
    }

    /// Returns when to run the next pass if no new image arrives.
    fn next_at(&self) -> Instant {
        if !self.waiting.is_empty() {
            Instant::now()
        } else if self.unfinished.is_empty() {
            self.all_at
        } else {
            self.all_at.min(self.unfinished_at)
        }
    }

    /// Returns true if it is enough to reconcile the groups that differ between the two images.
    fn may_skip(&self, shared: &Shared, before: &MetadataImage, image: &MetadataImage) -> bool {
        let lost_below = |image: &MetadataImage| image.broker(shared.broker).map(|broker| broker.lost_below);
        Instant::now() < self.all_at && lost_below(before) == lost_below(image)
    }
}

/// Returns every group that has, or should have, a replica or files on this broker.
fn all_groups(shared: &Shared, image: &MetadataImage) -> BTreeSet<RaftGroupId> {
    let mut groups: BTreeSet<RaftGroupId> =
        locked(&shared.recovered).keys().copied().map(RaftGroupId).collect();
    groups.extend(shared.table.by_group().iter().map(|replica| replica.group()));
    groups.extend(image.local_replicas(shared.broker).iter().map(|local| local.partition.group));
    groups
}

/// Reconciles `groups` with the image. Returns the groups that have unfinished work.
async fn compare(
    shared: &Arc<Shared>,
    image: &Arc<MetadataImage>,
    groups: BTreeSet<RaftGroupId>,
) -> BTreeSet<RaftGroupId> {
    for replica in groups.iter().filter_map(|group| shared.table.of_group(*group)) {
        damage::replace_damaged(shared, image, &replica).await;
    }
    let wanted = wanted(shared, image, &groups);
    for group in &groups {
        remove_unwanted(shared, image, *group, wanted.get(group)).await;
    }
    retired::remove_files(shared, image).await;
    let locals: Vec<LocalReplica> = wanted.values().cloned().collect();
    let mut running = futures::stream::iter(locals.into_iter().map(|local| run_one(shared, local)))
        .buffer_unordered(OPEN_AT_ONCE);
    while running.next().await.is_some() {}
    groups.into_iter().filter(|group| !is_finished(shared, *group, wanted.get(group))).collect()
}

/// Returns true if a group needs no more work: either no replica is desired and none is open, or the desired
/// replica is open, is not corrupt, and its partition has had a leader.
fn is_finished(shared: &Shared, group: RaftGroupId, wanted: Option<&LocalReplica>) -> bool {
    match (shared.table.of_group(group), wanted) {
        (None, None) => true,
        (Some(open), Some(local)) => {
            open.id() == local.replica.id
                && local.partition.leader.is_some()
                && open.core().log.damage.found().is_none()
        }
        _ => false,
    }
}

/// Returns the replica to run for each group. If the image lists two on this broker, the newer one replaces
/// the older one as soon as that is safe.
fn wanted(shared: &Shared, image: &MetadataImage, groups: &BTreeSet<RaftGroupId>) -> Wanted {
    let mut wanted = Wanted::new();
    for local in groups.iter().flat_map(|group| image.local_replicas_of(*group, shared.broker)) {
        let group = local.partition.group;
        let run = match wanted.remove(&group) {
            Some(other) => {
                let (older, newer) =
                    if other.replica.id < local.replica.id { (other, local) } else { (local, other) };
                if damage::may_give_up(shared, &older) { newer } else { older }
            }
            None => local,
        };
        wanted.insert(group, run);
    }
    wanted
}

fn configure(replica: &Replica, local: &LocalReplica) {
    let core = replica.core();
    core.restoring.store(local.topic.is_restoring(), Ordering::Relaxed);
    if local.topic.deleted_ms.is_some() {
        if !core.deleted.swap(true, Ordering::Relaxed) {
            // A deleted topic is no longer read. Its files are kept until their retention ends, but its cache
            // can be freed.
            let mut inner = core.log.lock();
            let config = LogConfig { tail_cache_bytes: 0, ..inner.log.config().clone() };
            inner.log.configure(config);
        }
        return;
    }
    // The topic may have been undeleted.
    let is_back = core.deleted.swap(false, Ordering::Relaxed);
    if **core.topic_name.load() != local.topic.name {
        core.topic_name.store(Arc::new(local.topic.name.clone()));
    }
    let cleanup = local.topic.cleanup();
    if is_back || **core.config.load() != local.topic.config || **core.cleanup.load() != cleanup {
        core.log.lock().log.configure(open::log_config(&local.topic, core.log_base.clone()));
        core.config.store(Arc::new(local.topic.config.clone()));
        core.cleanup.store(Arc::new(cleanup));
        tracing::info!(partition = %replica.name(), "applied new topic configuration");
    }
}

/// Opens a desired replica if necessary and applies its configuration from the image.
async fn run_one(shared: &Arc<Shared>, local: LocalReplica) {
    let group = local.partition.group;
    match shared.table.of_group(group) {
        Some(replica) => configure(&replica, &local),
        None => open_one(shared, &local).await,
    }
    if let Some(replica) = shared.table.of_group(group)
        && (alone::go_on_alone(shared, &replica, &local).await
            || alone::begin_after_another(shared, &replica, &local).await)
    {
        open_one(shared, &local).await;
    }
    if let Some(replica) = shared.table.of_group(group) {
        open::initialise(shared, &replica, &local).await;
    }
}

async fn open_one(shared: &Arc<Shared>, local: &LocalReplica) {
    let group = local.partition.group;
    match open::open(shared, local).await {
        Ok(replica) => {
            locked(&shared.failures).remove(&group);
            shared.table.insert(replica);
        }
        Err(open::OpenError::Damaged(reason)) => damage::replace_unopened(shared, local, &reason).await,
        Err(error) => shared.note_failure(group, &error.to_string()),
    }
}

/// Closes and deletes replicas that the image allows to be removed, whether they are open or were only found
/// by recovery.
async fn remove_unwanted(
    shared: &Arc<Shared>,
    image: &MetadataImage,
    group: RaftGroupId,
    wanted: Option<&LocalReplica>,
) {
    if let Some(replica) = shared.table.of_group(group) {
        if wanted.is_some_and(|local| local.replica.id == replica.id()) {
            return;
        }
        let topic = replica.core().topic;
        if image.may_remove(topic, group, replica.id()) {
            // The replica was still being added when it was replaced. Raft may already count it as a voter.
            if let Some(reason) = replica.core().log.damage.found() {
                damage::tell_unfit(shared, group, replica.id(), &reason);
            }
            shared.close(&replica).await;
            delete(shared, Retired { topic, group, replica: replica.id() }).await;
        } else if wanted.is_some() {
            damage::give_up(shared, &replica).await;
        }
    }
    let found =
        locked(&shared.recovered).get(&group.0).map(|found| (TopicId(found.topic), ReplicaId(found.replica)));
    if let Some((topic, replica)) = found
        && image.may_remove(topic, group, replica)
        && shared.table.of_group(group).is_none()
    {
        delete(shared, Retired { topic, group, replica }).await;
    }
}

async fn delete(shared: &Shared, old: Retired) {
    if let Err(error) = retired::retire(shared, old).await {
        tracing::warn!(raft_group = %old.group, error = %error, "failed to delete replica from the WAL");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn groups(ids: std::ops::Range<u64>) -> BTreeSet<RaftGroupId> {
        ids.map(RaftGroupId).collect()
    }

    #[test]
    fn a_new_topic_has_its_turn_before_all_partitions_of_a_large_one() {
        let mut comparison = Comparison::default();
        let mut done = comparison.turn(groups(1..2_001));
        assert_eq!(done.len(), 2 * TURN);
        let turn = comparison.turn(groups(2_001..2_002));
        assert!(turn.contains(&RaftGroupId(2_001)) && turn.len() == TURN + 1);
        done.extend(turn);
        let mut turns = 2;
        while !comparison.waiting.is_empty() {
            let turn = comparison.turn(BTreeSet::new());
            assert!(turn.is_disjoint(&done), "no group is reconciled twice");
            done.extend(turn);
            turns += 1;
        }
        assert_eq!((done, turns), (groups(1..2_002), 15));
    }

    #[test]
    fn new_topics_without_end_keep_nobody_waiting_for_ever() {
        let mut comparison = Comparison::default();
        let mut done = comparison.turn(groups(1..1_001));
        for next in 0..10 {
            done.extend(comparison.turn(groups(2_000 + next * 1_000..3_000 + next * 1_000)));
        }
        assert!(done.is_superset(&groups(1..1_001)));
    }
}
