//! Per-group change notifications. A change to a consumer group wakes only the tasks that watch that group.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use disk::locked;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use wire::ids::GroupId;

use crate::group::Group;
use crate::metadata::image::MetadataImage;

/// The consumer groups that have at least one watcher.
#[derive(Default)]
pub(crate) struct WatchedGroups(Mutex<BTreeMap<GroupId, WatchedGroup>>);

struct WatchedGroup {
    watcher_count: usize,
    /// The group state that the watchers were last notified of.
    last_seen: Option<Arc<Group>>,
    changed: watch::Sender<()>,
}

/// Watches one consumer group for changes.
pub struct GroupWatcher {
    watched: Arc<WatchedGroups>,
    group: GroupId,
    changed: watch::Receiver<()>,
}

impl GroupWatcher {
    pub(crate) fn new(
        watched: Arc<WatchedGroups>,
        images: &watch::Receiver<Arc<MetadataImage>>,
        group: GroupId,
    ) -> Self {
        let changed = {
            let mut groups = locked(&watched.0);
            // Read the image while holding the lock, so that every later image is compared against this one.
            let last_seen = find_group(&images.borrow(), &group);
            let new_entry = || WatchedGroup { watcher_count: 0, last_seen, changed: watch::Sender::new(()) };
            let watched = groups.entry(group.clone()).or_insert_with(new_entry);
            watched.watcher_count += 1;
            watched.changed.subscribe()
        };
        Self { watched, group, changed }
    }

    /// Waits until the group has changed since this watcher was created or this method last returned. Offset
    /// commits do not count as changes. On return the image includes the change, although the group may have
    /// changed back since.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn changed(&mut self) {
        if self.changed.changed().await.is_err() {
            // Unreachable, because the sender is kept while this watcher is registered.
            std::future::pending::<()>().await;
        }
    }
}

impl Drop for GroupWatcher {
    fn drop(&mut self) {
        let mut groups = locked(&self.watched.0);
        if let Some(watched) = groups.get_mut(&self.group) {
            watched.watcher_count -= 1;
            if watched.watcher_count == 0 {
                groups.remove(&self.group);
            }
        }
    }
}

impl std::fmt::Debug for GroupWatcher {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "GroupWatcher({})", self.group)
    }
}

impl WatchedGroups {
    fn notify_changed(&self, image: &MetadataImage) {
        for (id, watched) in locked(&self.0).iter_mut() {
            let current = find_group(image, id);
            let is_unchanged = match (&current, &watched.last_seen) {
                (Some(current), Some(last_seen)) => Arc::ptr_eq(current, last_seen),
                (None, None) => true,
                _ => false,
            };
            if !is_unchanged {
                watched.last_seen = current;
                watched.changed.send_replace(());
            }
        }
    }
}

fn find_group(image: &MetadataImage, id: &GroupId) -> Option<Arc<Group>> {
    image.consumer_groups.get(id).map(|entry| entry.group.clone())
}

/// Notifies the watchers of the groups that changed in each new image, until `token` is cancelled.
pub(crate) async fn run(
    watched: Arc<WatchedGroups>,
    mut images: watch::Receiver<Arc<MetadataImage>>,
    token: CancellationToken,
) {
    loop {
        let image = images.borrow_and_update().clone();
        watched.notify_changed(&image);
        tokio::select! {
            biased;
            () = token.cancelled() => return,
            changed = images.changed() => if changed.is_err() { return },
        }
    }
}
