//! Decides whether this broker may delete objects, which another cluster or an operator may still need (I17).

use disk::locked;
use mutant::Mutant;
use wire::api_error::ApiError;

use super::connection::{RemoteAccess, RemoteStorage, unavailable, with_timeout};

impl RemoteStorage {
    /// Rereads the process marker and the quarantine. Returns true if objects may be deleted.
    pub(super) async fn may_delete(&self, access: &RemoteAccess) -> Result<bool, ApiError> {
        self.claim_process_marker(access).await?;
        let is_checked = self.check_ownership(access).await?;
        self.sync_quarantine(access).await?;
        Ok(is_checked && !self.process_marker.is_contested() && !self.is_deletion_suspended())
    }

    /// Returns true if the latest reads forbid deletions.
    pub(super) fn is_deletion_suspended(&self) -> bool {
        let status = self.status();
        let has_marks = status.quarantined_partitions > 0
            || status.is_shared
            || status.needs_owner
            || !locked(&self.unstored_marks).is_empty();
        (has_marks && !mutant::is_active(Mutant::QuarantineIgnored)) || self.process_marker.awaits_response()
    }

    /// Claims this broker's process marker, and adds the mark of a running copy if one has responded.
    pub(super) async fn claim_process_marker(&self, access: &RemoteAccess) -> Result<(), ApiError> {
        if self.config.read_only || !self.may_store_marks() {
            return Ok(());
        }
        let name = format!("{}/process-marker-{}", access.cluster, self.metadata.broker_id());
        let on_copy = || _ = locked(&self.unstored_marks).insert(access.running_copy_mark());
        let claim = self.process_marker.claim(&self.env, &*access.store, name, on_copy);
        with_timeout(self.env.remote_tuning.probe_interval, claim).await.map_err(unavailable)
    }
}
