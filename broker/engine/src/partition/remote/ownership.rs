//! Stops the deletion of objects when a data directory may be a copy, until an operator confirms that this cluster owns
//! them (I17). Unlike the process marker, this needs no response from the original, which may be stopped.
//!
//! The object `<cluster id>/directory-markers/<directory id>` describes the last user of a data directory: its latest
//! registered start, and its origin. A copy of the files has another origin. A snapshot of the volume has the same
//! one unless the broker has another host name, but it lacks the starts that the original has recorded since.

use bytes::Bytes;
use disk::locked;
use raft_store::{BrokerStart, StartHistory};
use wire::api_error::ApiError;

use super::connection::{RemoteAccess, RemoteStorage};
use crate::metadata::feature_level;

impl RemoteStorage {
    /// Sets the text that identifies the files of the data directory and their host. A restart must not change it.
    pub fn set_directory_origin(&self, origin: String) {
        self.directory_origin.get_or_init(|| origin);
    }

    /// Compares the data directory with its last user, and marks the store if they differ. Returns false while that
    /// comparison has to wait.
    pub(super) async fn check_ownership(&self, access: &RemoteAccess) -> Result<bool, ApiError> {
        let (image, identity) = (self.metadata.image(), self.metadata.local_identity());
        if self.config.read_only
            || !self.config.protect_copies
            || image.feature_level < feature_level::REMOTE_OWNERSHIP
        {
            return Ok(true);
        }
        let Some(origin) = self.directory_origin.get() else { return Ok(true) };
        let _only_check = self.ownership_check.lock().await;
        // A single rolled-back broker never registers its start, and is no copy of the cluster.
        let registered = image.starts.get(&identity.broker_id).map(|entry| entry.start());
        let Some(start) = registered.filter(|_| registered == identity.incarnations.newest()) else {
            return Ok(false);
        };
        let name = format!("{}/{}", marker_dir(access), identity.directory_id);
        let own = Bytes::from(format!("{} {} {origin}", start.number, start.token));
        let stored = self.get_if_exists(access, &name).await?;
        // The second download rules out a corrupt response.
        if stored.as_ref().is_some_and(|stored| !is_own_marker(stored, origin, &identity.incarnations)) {
            if self.get_if_exists(access, &name).await? != stored {
                return Ok(false);
            }
            tracing::warn!(
                "the data directory may be a copy, so no remote objects are deleted until their ownership is confirmed"
            );
            locked(&self.unstored_marks).insert(access.copied_directory_mark());
            self.sync_quarantine(access).await?;
        }
        if stored.as_ref() != Some(&own) {
            self.request(access.store.put(name, own)).await?;
        }
        Ok(true)
    }

    /// Removes the marks which say that a copy of the cluster exists. Quarantined segments stay.
    ///
    /// # Errors
    /// Fails if remote storage is unavailable, read-only or not configured.
    pub async fn confirm_ownership(&self) -> Result<(), ApiError> {
        let access = self.for_writing().await?;
        let _only_check = self.ownership_check.lock().await;
        // Each broker stores its marker again at its next probe, also one that has not seen the foreign marker yet.
        let dir = marker_dir(&access);
        for marker in self.request(access.store.list_files(dir.clone())).await? {
            self.request(access.store.remove(format!("{dir}/{}", marker.name))).await?;
        }
        for mark in [access.copied_directory_mark(), access.running_copy_mark()] {
            locked(&self.unstored_marks).remove(&mark);
            self.request(access.store.remove(mark)).await?;
        }
        self.sync_quarantine(&access).await
    }
}

fn marker_dir(access: &RemoteAccess) -> String {
    format!("{}/directory-markers", access.cluster)
}

fn is_own_marker(content: &[u8], origin: &str, starts: &StartHistory) -> bool {
    let check = || {
        let mut fields = str::from_utf8(content).ok()?.splitn(3, ' ');
        let start = BrokerStart { number: fields.next()?.parse().ok()?, token: fields.next()?.parse().ok()? };
        Some(fields.next()? == origin && !starts.is_missing(start))
    };
    check().unwrap_or(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marker_must_have_the_same_origin_and_a_known_start() {
        let starts = StartHistory::new(4, [40, 50]).unwrap();
        for (marker, is_own) in [
            ("4 40 7 host", true),
            ("3 30 7 host", true),
            ("4 40 8 host", false),
            ("5 51 7 host", false),
            ("6 60 7 host", false),
            ("", false),
        ] {
            assert_eq!(is_own_marker(marker.as_bytes(), "7 host", &starts), is_own, "{marker}");
        }
    }
}
