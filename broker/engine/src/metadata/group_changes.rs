//! Wakes those who wait for a change of a consumer group, and only them.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use disk::locked;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use wire::ids::GroupId;

use super::image::MetadataImage;
use crate::group::Group;

/// The groups that somebody waits for.
#[derive(Default)]
pub(crate) struct WatchedGroups(Mutex<BTreeMap<GroupId, Watched>>);

struct Watched {
    waiting: usize,
    /// The group as those who wait know it.
    seen: Option<Arc<Group>>,
    changed: watch::Sender<()>,
}

/// Waits for changes of one group.
pub struct GroupChanges {
    watched: Arc<WatchedGroups>,
    group: GroupId,
    changed: watch::Receiver<()>,
}

impl GroupChanges {
    pub(crate) fn new(
        watched: Arc<WatchedGroups>,
        images: &watch::Receiver<Arc<MetadataImage>>,
        group: GroupId,
    ) -> Self {
        let changed = {
            let mut groups = locked(&watched.0);
            // Under the lock: a later image is compared with this one.
            let seen = group_in(&images.borrow(), &group);
            let begin = || Watched { waiting: 0, seen, changed: watch::Sender::new(()) };
            let watched = groups.entry(group.clone()).or_insert_with(begin);
            watched.waiting += 1;
            watched.changed.subscribe()
        };
        Self { watched, group, changed }
    }

    /// Waits until the group changed in more than its offsets since this was made or last returned. The image shows it
    /// then; it may also have changed back.
    ///
    /// # Cancel safety
    /// Safe.
    pub async fn changed(&mut self) {
        if self.changed.changed().await.is_err() {
            // Unreachable while this is counted among those who wait.
            std::future::pending::<()>().await;
        }
    }
}

impl Drop for GroupChanges {
    fn drop(&mut self) {
        let mut groups = locked(&self.watched.0);
        if let Some(watched) = groups.get_mut(&self.group) {
            watched.waiting -= 1;
            if watched.waiting == 0 {
                groups.remove(&self.group);
            }
        }
    }
}

impl std::fmt::Debug for GroupChanges {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "GroupWatcher({})", self.group)
    }
}

impl WatchedGroups {
    fn compare(&self, image: &MetadataImage) {
        for (id, watched) in locked(&self.0).iter_mut() {
            let now = group_in(image, id);
            let same = match (&now, &watched.seen) {
                (Some(now), Some(seen)) => Arc::ptr_eq(now, seen),
                (None, None) => true,
                _ => false,
            };
            if !same {
                watched.seen = now;
                watched.changed.send_replace(());
            }
        }
    }
}

fn group_in(image: &MetadataImage, id: &GroupId) -> Option<Arc<Group>> {
    image.consumer_groups.get(id).map(|entry| entry.group.clone())
}

/// Compares each image with what those who wait have seen, until the token ends it.
pub(crate) async fn run(
    watched: Arc<WatchedGroups>,
    mut images: watch::Receiver<Arc<MetadataImage>>,
    token: CancellationToken,
) {
    loop {
        let image = images.borrow_and_update().clone();
        watched.compare(&image);
        tokio::select! {
            biased;
            () = token.cancelled() => return,
            changed = images.changed() => if changed.is_err() { return },
        }
    }
}
