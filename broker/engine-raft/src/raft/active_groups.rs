//! The set of Raft groups that a periodic task has to visit, so that idle groups cost the task nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::task::{Context, Wake, Waker};
use std::time::Duration;

use disk::locked;
use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::time::Instant;
use wire::ids::RaftGroupId;

use super::peer::peer_registry::PeerTransportState;
use super::running_group::ActivatedGroups;

/// Interval at which every group becomes active, which limits the harm of a missed activation.
const FULL_SCAN_INTERVAL: Duration = Duration::from_secs(60);

/// Tracks the groups that have changed since one task last visited them. A group becomes active when it is
/// opened or closed, when its Raft metrics change, and when it is activated explicitly.
pub struct ActiveGroups {
    links: Arc<PeerTransportState>,
    activated: Arc<ActivatedGroups>,
    /// For each running group, a pending future whose waker activates the group.
    metrics_changes: BTreeMap<RaftGroupId, BoxFuture<'static, bool>>,
    next_full_scan: Instant,
}

struct GroupWaker {
    group: RaftGroupId,
    activated: Arc<ActivatedGroups>,
}

impl Wake for GroupWaker {
    fn wake(self: Arc<Self>) {
        locked(&self.activated).insert(self.group);
    }
}

impl ActiveGroups {
    /// Creates a set in which all groups are active.
    pub(super) fn new(links: Arc<PeerTransportState>) -> Self {
        let activated = Arc::new(Mutex::default());
        links.groups.subscribe(&activated);
        Self { links, activated, metrics_changes: BTreeMap::new(), next_full_scan: Instant::now() }
    }

    /// Includes a group in the next [`Self::take`]. The task calls this for a group that still has work.
    pub fn activate(&mut self, group: RaftGroupId) {
        locked(&self.activated).insert(group);
    }

    /// Includes every running group in the next [`Self::take`].
    pub fn activate_all(&mut self) {
        self.next_full_scan = Instant::now();
    }

    /// Returns the active groups, including closed ones, and makes them idle. The caller reads their state
    /// after this call, so any change that it does not see activates the group again.
    pub fn take(&mut self) -> BTreeSet<RaftGroupId> {
        let mut groups = std::mem::take(&mut *locked(&self.activated));
        if Instant::now() >= self.next_full_scan {
            self.next_full_scan = Instant::now() + FULL_SCAN_INTERVAL;
            groups.extend(self.links.groups.ids());
        }
        for group in &groups {
            self.watch_metrics(*group);
        }
        groups
    }

    fn watch_metrics(&mut self, group: RaftGroupId) {
        self.metrics_changes.remove(&group);
        let Some(running) = self.links.groups.get(group.0) else { return };
        let mut changed = running.changed().boxed();
        let waker = Waker::from(Arc::new(GroupWaker { group, activated: self.activated.clone() }));
        if changed.poll_unpin(&mut Context::from_waker(&waker)).is_ready() {
            self.activate(group);
        } else {
            self.metrics_changes.insert(group, changed);
        }
    }
}
