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

use super::{
    corrupt_replica_replacement, group_initialization, open_replica, retired_replica_cleanup,
    unclean_recovery, unclean_start,
};
use crate::metadata::feature_level;
use crate::metadata::image::{DesiredLocalReplica, MetadataImage};
use crate::partition::manager_context::{PartitionManagerContext, RetiredReplica};
use crate::partition::replica::Replica;
use crate::partition::storage::log_config::{local_retention, log_config};

/// Maximum number of replicas opened or removed concurrently. They mostly wait for disk I/O.
const MAX_CONCURRENT_OPENS: usize = 32;
/// Each batch takes up to this many of the newest changed groups, plus up to this many from the backlog.
const BATCH_SIZE: usize = 128;
/// Interval at which groups with unfinished work, such as a failed open, are retried when no new image
/// arrives.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// Interval between full passes over all groups.
const FULL_PASS_INTERVAL: Duration = Duration::from_secs(30);

/// For each group, the replica that this broker should run.
type DesiredReplicas = BTreeMap<RaftGroupId, DesiredLocalReplica>;

/// State kept between reconciliation passes.
struct ReplicaReconcilerState {
    /// The last reconciled image; `None` before the first pass.
    image: Option<Arc<MetadataImage>>,
    /// Groups that still have to be reconciled.
    backlog: BTreeSet<RaftGroupId>,
    /// Groups with unfinished work that a new image would not trigger.
    unfinished: BTreeSet<RaftGroupId>,
    /// When all `unfinished` groups are retried next. If there are only a few, each new image also retries
    /// them.
    next_retry: Instant,
    /// When the next full pass is due.
    next_full_pass: Instant,
}

/// Runs until the token is cancelled.
pub(crate) async fn run(shared: Arc<PartitionManagerContext>, stop: CancellationToken) {
    let mut images = shared.metadata.watch_topology();
    // Replicas apply entries as soon as they are opened, so the free disk space must be known first.
    shared.disk_guard.refresh().await;
    shared.detect_links_and_holes().await;
    retired_replica_cleanup::find_retired(&shared).await;
    let mut reconciler = ReplicaReconcilerState::default();
    loop {
        let image = images.borrow_and_update().clone();
        let mut next = Instant::now() + RETRY_INTERVAL;
        if image.is_formed() && shared.metadata.has_own_incarnation(&image) {
            if reconciler.image.is_none() {
                unclean_start::read_marker(&shared, &image).await;
            }
            unclean_start::update_marker(&shared, &image).await;
            reconciler.reconcile_next_batch(&shared, image).await;
            if reconciler.backlog.is_empty() {
                shared.mark_ready();
            }
            next = reconciler.next_deadline();
        }
        tokio::select! {
            biased;
            () = stop.cancelled() => return,
            changed = images.changed() => if changed.is_err() { return },
            () = shared.corruption_found.notified() => {
                reconciler.next_full_pass = Instant::now();
                // A leader with corrupt records must step down.
                shared.groups.ids().into_iter().for_each(|group| shared.groups.activate(group));
            }
            () = tokio::time::sleep_until(next) => {}
        }
    }
}

impl Default for ReplicaReconcilerState {
    fn default() -> Self {
        let now = Instant::now();
        let (backlog, unfinished) = (BTreeSet::new(), BTreeSet::new());
        Self { image: None, backlog, unfinished, next_retry: now, next_full_pass: now }
    }
}

impl ReplicaReconcilerState {
    async fn reconcile_next_batch(
        &mut self,
        shared: &Arc<PartitionManagerContext>,
        image: Arc<MetadataImage>,
    ) {
        let changed = match self.image.take().filter(|previous| self.can_use_diff(shared, previous, &image)) {
            Some(previous) => {
                let mut groups = image.groups_changed_since(&previous);
                let is_new = !Arc::ptr_eq(&previous, &image);
                if Instant::now() >= self.next_retry || (is_new && self.unfinished.len() <= BATCH_SIZE) {
                    self.next_retry = Instant::now() + RETRY_INTERVAL;
                    groups.append(&mut self.unfinished);
                }
                groups
            }
            None => {
                self.next_full_pass = Instant::now() + FULL_PASS_INTERVAL;
                all_groups(shared, &image)
            }
        };
        let batch = self.next_batch(changed);
        self.unfinished.retain(|group| !batch.contains(group));
        self.unfinished.append(&mut reconcile_groups(shared, &image, batch).await);
        self.image = Some(image);
    }

    /// Adds the `changed` groups to the backlog and returns the next batch to reconcile.
    fn next_batch(&mut self, mut changed: BTreeSet<RaftGroupId>) -> BTreeSet<RaftGroupId> {
        // Group ids are assigned in order, so the highest belong to the newest topic.
        let mut batch: BTreeSet<RaftGroupId> =
            std::iter::from_fn(|| changed.pop_last()).take(BATCH_SIZE).collect();
        self.backlog.append(&mut changed);
        batch.extend(std::iter::from_fn(|| self.backlog.pop_first()).take(BATCH_SIZE));
        assert!(batch.len() <= 2 * BATCH_SIZE, "batches must be small so that newer images are not delayed");
        batch
    }

    /// Returns when to run the next pass if no new image arrives.
    fn next_deadline(&self) -> Instant {
        if !self.backlog.is_empty() {
            Instant::now()
        } else if self.unfinished.is_empty() {
            self.next_full_pass
        } else {
            self.next_full_pass.min(self.next_retry)
        }
    }

    /// Returns true if it is enough to reconcile the groups that differ between the two images.
    fn can_use_diff(
        &self,
        shared: &PartitionManagerContext,
        previous: &MetadataImage,
        image: &MetadataImage,
    ) -> bool {
        let lost_below = |image: &MetadataImage| image.broker(shared.broker).map(|broker| broker.lost_below);
        Instant::now() < self.next_full_pass
            && lost_below(previous) == lost_below(image)
            && previous.feature_level == image.feature_level
            && !image.predates_recovery(previous.next_replica)
    }
}

/// Returns every group that has, or should have, a replica or files on this broker.
fn all_groups(shared: &PartitionManagerContext, image: &MetadataImage) -> BTreeSet<RaftGroupId> {
    let mut groups: BTreeSet<RaftGroupId> =
        locked(&shared.recovered).keys().copied().map(RaftGroupId).collect();
    groups.extend(shared.replicas.all_by_group().iter().map(|replica| replica.group()));
    groups.extend(image.local_replicas(shared.broker).iter().map(|local| local.partition.group));
    groups
}

/// Reconciles `groups` with the image. Returns the groups that have unfinished work.
async fn reconcile_groups(
    shared: &Arc<PartitionManagerContext>,
    image: &Arc<MetadataImage>,
    groups: BTreeSet<RaftGroupId>,
) -> BTreeSet<RaftGroupId> {
    for replica in groups.iter().filter_map(|group| shared.replicas.get_by_group(*group)) {
        corrupt_replica_replacement::replace_if_corrupt(shared, image, &replica).await;
    }
    let mut desired = desired_replicas(shared, image, &groups);
    for group in &groups {
        if unclean_recovery::keep_returned_replica(shared, image, *group).await {
            desired.remove(group);
        }
    }
    // Each removal waits for two syncs, which concurrent ones share.
    futures::stream::iter(groups.clone())
        .for_each_concurrent(MAX_CONCURRENT_OPENS, |group| {
            remove_obsolete(shared, image, group, desired.get(&group))
        })
        .await;
    for group in &groups {
        if !desired.contains_key(group) && shared.replicas.get_by_group(*group).is_none() {
            // No successful open will follow and clear the failure of a purged or reassigned replica.
            locked(&shared.failures).remove(group);
        }
    }
    retired_replica_cleanup::schedule_removal(shared, image).await;
    let locals: Vec<DesiredLocalReplica> = desired.values().cloned().collect();
    let mut running = futures::stream::iter(locals.into_iter().map(|local| reconcile_replica(shared, local)))
        .buffer_unordered(MAX_CONCURRENT_OPENS);
    while running.next().await.is_some() {}
    if shared.key_index.get().is_some() || desired.values().any(|local| local.topic.has_key_index()) {
        shared.key_index.replicas_changed.notify_one();
    }
    groups.into_iter().filter(|group| !is_reconciled(shared, *group, desired.get(group))).collect()
}

/// Returns true if a group needs no more work: either no replica is desired and none is open, or the desired
/// replica is open, is not corrupt, and the image shows a leader for its partition.
fn is_reconciled(
    shared: &PartitionManagerContext,
    group: RaftGroupId,
    desired: Option<&DesiredLocalReplica>,
) -> bool {
    match (shared.replicas.get_by_group(group), desired) {
        (None, None) => true,
        (Some(open), Some(local)) => {
            open.id() == local.replica.id
                && local.partition.leader.is_some()
                && open.core().log.corruption.reason().is_none()
        }
        _ => false,
    }
}

/// Returns the replica to run for each group. If the image lists two on this broker, the newer one replaces
/// the older one as soon as that is safe.
fn desired_replicas(
    shared: &PartitionManagerContext,
    image: &MetadataImage,
    groups: &BTreeSet<RaftGroupId>,
) -> DesiredReplicas {
    let mut desired = DesiredReplicas::new();
    for local in groups.iter().flat_map(|group| image.local_replicas_of(*group, shared.broker)) {
        let group = local.partition.group;
        let selected = match desired.remove(&group) {
            Some(other) => {
                let (older, newer) =
                    if other.replica.id < local.replica.id { (other, local) } else { (local, other) };
                if corrupt_replica_replacement::can_retire(shared, &older) { newer } else { older }
            }
            None => local,
        };
        desired.insert(group, selected);
    }
    desired
}

fn apply_topic_config(replica: &Replica, local: &DesiredLocalReplica) {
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
    let was_undeleted = core.deleted.swap(false, Ordering::Relaxed);
    if **core.topic_name.load() != local.topic.name {
        core.topic_name.store(Arc::new(local.topic.name.clone()));
    }
    let (config, cleanup) = (local.topic.replica_config(), local.topic.cleanup_policy());
    let is_tiering_changed = core.log.lock().log.config().local_retention != local_retention(&local.topic);
    let rolls_by_retention_size = core.metadata.image().feature_level >= feature_level::RETENTION_SIZE_ROLLS;
    let is_rolling_changed = core.log.lock().log.config().rolls_by_retention_size != rolls_by_retention_size;
    if was_undeleted
        || is_rolling_changed
        || is_tiering_changed
        || **core.config.load() != config
        || **core.cleanup.load() != cleanup
    {
        let base = LogConfig { rolls_by_retention_size, ..core.base_log_config.clone() };
        core.log.lock().log.configure(log_config(&local.topic, base));
        core.config.store(Arc::new(config));
        core.cleanup.store(Arc::new(cleanup));
        tracing::info!(partition = %replica.name(), "applied new topic configuration");
    }
}

/// Opens a desired replica if necessary and applies its configuration from the image.
async fn reconcile_replica(shared: &Arc<PartitionManagerContext>, local: DesiredLocalReplica) {
    let group = local.partition.group;
    match shared.replicas.get_by_group(group) {
        Some(replica) => {
            let is_renamed = **replica.core().topic_name.load() != local.topic.name;
            if is_renamed {
                open_replica::save_partition_name(shared, &local).await;
            }
            apply_topic_config(&replica, &local);
        }
        None => open_replica(shared, &local).await,
    }
    if let Some(replica) = shared.replicas.get_by_group(group)
        && (unclean_recovery::force_single_voter(shared, &replica).await
            || group_initialization::take_over_initialization(shared, &replica, &local).await)
    {
        open_replica(shared, &local).await;
    }
    if let Some(replica) = shared.replicas.get_by_group(group) {
        group_initialization::initialize_group(shared, &replica, &local).await;
    }
}

async fn open_replica(shared: &Arc<PartitionManagerContext>, local: &DesiredLocalReplica) {
    let group = local.partition.group;
    let mut opened = open_replica::open(shared, local).await;
    // A sole voter leads at once, so clients must not find it before its recovery.
    if let Ok(replica) = &opened
        && unclean_recovery::force_single_voter(shared, replica).await
    {
        opened = Box::pin(open_replica::open(shared, local)).await;
        if let Ok(replica) = &opened
            && unclean_recovery::needs_unclean_recovery(replica, &shared.metadata.image()).await
        {
            // The next pass tries again.
            return shared.close(replica).await;
        }
    }
    match opened {
        Ok(replica) => {
            let files = replica.core().log.files.clone().try_lock_owned();
            locked(&shared.failures).remove(&group);
            shared.replicas.insert(replica);
            shared.groups.activate(group);
            open_replica::save_partition_name(shared, local).await;
            // Until here, a scrub would report the file as missing.
            drop(files);
        }
        Err(open_replica::ReplicaOpenError::Corrupt(reason)) => {
            corrupt_replica_replacement::replace_unopened(shared, local, &reason).await
        }
        Err(error) => shared.record_failure(group, &error.to_string()),
    }
}

/// Closes and deletes replicas that the image allows to be removed, whether they are open or were only found
/// by recovery.
async fn remove_obsolete(
    shared: &Arc<PartitionManagerContext>,
    image: &MetadataImage,
    group: RaftGroupId,
    desired: Option<&DesiredLocalReplica>,
) {
    if let Some(replica) = shared.replicas.get_by_group(group) {
        if desired.is_some_and(|local| local.replica.id == replica.id()) {
            return;
        }
        let topic = replica.core().topic;
        if image.may_remove(topic, group, replica.id()) {
            // The replica was still being added when it was replaced. Raft may already count it as a voter.
            if let Some(reason) = replica.core().log.corruption.reason() {
                corrupt_replica_replacement::report_unfit(shared, group, replica.id(), &reason);
            }
            shared.close(&replica).await;
            delete_replica(shared, RetiredReplica { topic, group, replica: replica.id(), was_open: true })
                .await;
        } else if desired.is_some() {
            corrupt_replica_replacement::step_down_and_retire(shared, &replica).await;
        }
    }
    let found =
        locked(&shared.recovered).get(&group.0).map(|found| (TopicId(found.topic), ReplicaId(found.replica)));
    if let Some((topic, replica)) = found
        && image.may_remove(topic, group, replica)
        && shared.replicas.get_by_group(group).is_none()
    {
        delete_replica(shared, RetiredReplica { topic, group, replica, was_open: false }).await;
    }
}

async fn delete_replica(shared: &PartitionManagerContext, old: RetiredReplica) {
    if let Err(error) = retired_replica_cleanup::retire(shared, old).await {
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
    fn new_topic_does_not_wait_for_large_topic() {
        let mut reconciler = ReplicaReconcilerState::default();
        let mut done = reconciler.next_batch(groups(1..2_001));
        assert_eq!(done.len(), 2 * BATCH_SIZE);
        let batch = reconciler.next_batch(groups(2_001..2_002));
        assert!(batch.contains(&RaftGroupId(2_001)) && batch.len() == BATCH_SIZE + 1);
        done.extend(batch);
        let mut batch_count = 2;
        while !reconciler.backlog.is_empty() {
            let batch = reconciler.next_batch(BTreeSet::new());
            assert!(batch.is_disjoint(&done), "no group is reconciled twice");
            done.extend(batch);
            batch_count += 1;
        }
        assert_eq!((done, batch_count), (groups(1..2_002), 15));
    }

    #[test]
    fn stream_of_new_topics_does_not_starve_backlog() {
        let mut reconciler = ReplicaReconcilerState::default();
        let mut done = reconciler.next_batch(groups(1..1_001));
        for next in 0..10 {
            done.extend(reconciler.next_batch(groups(2_000 + next * 1_000..3_000 + next * 1_000)));
        }
        assert!(done.is_superset(&groups(1..1_001)));
    }
}
