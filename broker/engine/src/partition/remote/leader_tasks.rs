//! Runs the tiering tasks of every partition that this broker leads and that is or was tiered.

use std::collections::BTreeMap;
use std::future::ready;
use std::sync::{Arc, Weak};

use openraft::async_runtime::WatchReceiver as _;
use wire::ids::RaftGroupId;

use super::leader_context::{BrokerWriteLimits, TieredLeaderContext};
use super::upload_status::UploadScope;
use super::{cleanup, descriptions, upload, verification};
use crate::partition::manager_context::PartitionManagerContext;
use crate::partition::replica::Replica;
use crate::runtime::TaskInterval;

/// Spawns the task that starts the tasks of new leaders, unless the broker must not write to remote storage.
pub(crate) async fn start(shared: Arc<PartitionManagerContext>) {
    if shared.remote.config.read_only {
        return;
    }
    shared.metadata.wait_until_joined().await;
    let limits = Arc::new(BrokerWriteLimits::new(shared.remote.config.upload_bytes_per_second));
    let mut running: BTreeMap<RaftGroupId, Weak<TieredLeaderContext>> = BTreeMap::new();
    let interval = TaskInterval::new(shared.env.remote_tuning.upload_check_interval);
    shared.tasks.every("starting uploads", interval, shared.clone(), move |shared| {
        running.retain(|_, leader| leader.strong_count() > 0);
        let image = shared.metadata.image();
        for replica in shared.replicas.all_by_group() {
            if running.contains_key(&replica.group())
                || !replica.is_leader()
                || image.topic_by_id(replica.core().topic).is_none_or(|topic| topic.tiering().epoch == 0)
            {
                continue;
            }
            let (remote, limits) = (shared.remote.clone(), limits.clone());
            let (recent_uploads, upload_id_prefix) = (tokio::sync::Mutex::default(), shared.env.random.u64());
            let leader = Arc::new(TieredLeaderContext {
                replica,
                remote,
                limits,
                recent_uploads,
                upload_id_prefix,
                verification_requested: tokio::sync::Notify::new(),
            });
            running.insert(leader.replica.group(), Arc::downgrade(&leader));
            shared.tasks.spawn_until_stopped("remote-leader", run_for_term(leader));
        }
        limits.tick.notify_waiters();
        Box::pin(ready(Ok(())))
    });
}

async fn run_for_term(leader: Arc<TieredLeaderContext>) {
    tokio::select! {
        biased;
        () = leader.replica.core().stop.cancelled() => {}
        () = wait_for_end_of_term(&leader.replica) => {}
        () = upload::run(&leader) => {}
        () = cleanup::run(&leader) => {}
        () = descriptions::run(&leader) => {}
        () = verification::run(&leader) => {}
    }
    leader.replica.description_stall.clear(UploadScope::Request);
    leader.replica.upload_stall.clear(UploadScope::Segment);
    for task in [cleanup::TASK, verification::TASK] {
        leader.remote.env.tasks.failures().clear(task, leader.replica.group());
    }
}

async fn wait_for_end_of_term(replica: &Replica) {
    let (epoch, mut metrics) = (replica.leader_epoch(), replica.core().group.server_metrics());
    loop {
        let is_leader = metrics.borrow_and_update().state.is_leader();
        if !is_leader || replica.leader_epoch() != epoch || metrics.changed().await.is_err() {
            return;
        }
    }
}
