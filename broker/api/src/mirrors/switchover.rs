//! The requests that promote a mirror: switchover, its cancellation, and failover.

use std::time::Duration;

use engine::metadata::image::MetadataImage;
use engine::metadata::mirror::{Mirror, MirrorChange, MirrorState};
use engine::security::CLUSTER_RESOURCE;
use futures::future::BoxFuture;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use super::MirrorLayer;
use super::admin::wait_deadline;
use super::status::{MirrorStatus, MirrorTopicStatus};
use crate::{Operation, RequestContext};

/// How long a request waits for promoted partitions to become writable, or for the source to be unsealed.
const ROLE_CHANGE_TIMEOUT: Duration = Duration::from_secs(5);

impl MirrorLayer {
    /// Starts a switchover, or joins the one in progress, and waits for it until shortly before the deadline. If
    /// the returned state is still `Switching`, the switchover continues.
    ///
    /// # Errors
    /// `UnknownMirror`; `MirrorConflict` if the mirror is paused, a topic is stopped, or the switchover was cancelled.
    pub fn switchover_mirror(
        &self,
        context: &RequestContext,
        name: String,
        force: bool,
    ) -> BoxFuture<'_, Result<MirrorStatus, ApiError>> {
        let admitted = self.access.admit(context, Operation::SwitchoverMirror, &[CLUSTER_RESOURCE]);
        let deadline = context.deadline;
        self.run_change(self.audited(admitted, &name), async move {
            let mirror = self.find(&name, deadline).await?;
            let id = mirror.id;
            if matches!(mirror.state, MirrorState::Active | MirrorState::Paused) {
                self.apply(id, MirrorChange::BeginSwitchover { force }, deadline).await?;
            }
            let has_ended = |image: &MetadataImage| {
                let state = image.mirrors.by_id(id).map(|mirror| mirror.state);
                (!matches!(state, Some(MirrorState::Switching { .. }))).then_some(())
            };
            self.routing.wait_for_image(wait_deadline(deadline), has_ended).await;
            let mirror = self.latest(id)?;
            match mirror.state {
                MirrorState::Promoted => self.wait_until_writable(&mirror, deadline).await,
                MirrorState::Switching { .. } => {}
                MirrorState::Active | MirrorState::Paused => {
                    return Err(ApiError::new(ErrorCode::MirrorConflict, "the switchover was cancelled")
                        .reason(mirror.switchover_error.clone().unwrap_or_default())
                        .hint("resolve the cause, then switch over again"));
                }
            }
            Ok(self.describe(&mirror, deadline).await)
        })
    }

    /// Cancels the switchover in progress, and waits briefly until the source is writable again.
    ///
    /// # Errors
    /// `UnknownMirror`; `MirrorConflict` if the mirror is promoted or no switchover is in progress.
    pub fn cancel_switchover(
        &self,
        context: &RequestContext,
        name: String,
    ) -> BoxFuture<'_, Result<MirrorStatus, ApiError>> {
        let admitted = self.access.admit(context, Operation::CancelSwitchover, &[CLUSTER_RESOURCE]);
        let deadline = context.deadline;
        self.run_change(self.audited(admitted, &name), async move {
            let mirror = self.find(&name, deadline).await?;
            let id = mirror.id;
            if let MirrorState::Switching { attempt, .. } = mirror.state {
                let reason = "an operator cancelled it".to_owned();
                self.apply(id, MirrorChange::CancelSwitchover { attempt, reason }, deadline).await?;
            } else if mirror.pending_unseal.is_none() {
                let message = format!(
                    "mirror {name:?} has no switchover in progress: its state is {}",
                    mirror.state.name()
                );
                return Err(
                    ApiError::new(ErrorCode::MirrorConflict, message).hint("check the status of the mirror")
                );
            }
            let is_unsealed = |image: &MetadataImage| {
                image.mirrors.by_id(id).is_none_or(|mirror| mirror.pending_unseal.is_none()).then_some(())
            };
            let until = wait_deadline(deadline).min(Instant::now() + ROLE_CHANGE_TIMEOUT);
            self.routing.wait_for_image(until, is_unsealed).await;
            self.describe_latest(id, deadline).await
        })
    }

    /// Promotes a mirror without contacting its source. The status has each topic's last lag and problem.
    ///
    /// # Errors
    /// `UnknownMirror`, or any error of a metadata change.
    pub fn failover_mirror(
        &self,
        context: &RequestContext,
        name: String,
    ) -> BoxFuture<'_, Result<MirrorStatus, ApiError>> {
        let admitted = self.access.admit(context, Operation::FailoverMirror, &[CLUSTER_RESOURCE]);
        let deadline = context.deadline;
        self.run_change(self.audited(admitted, &name), async move {
            let mirror = self.find(&name, deadline).await?;
            let before = self.describe(&mirror, wait_deadline(deadline)).await;
            self.apply(mirror.id, MirrorChange::Failover, deadline).await?;
            let mirror = self.latest(mirror.id)?;
            self.wait_until_writable(&mirror, deadline).await;
            let mut status = self.describe(&mirror, deadline).await;
            // A promoted mirror no longer knows what it failed to copy.
            let mut earlier = before.warnings;
            earlier.retain(|warning| !status.warnings.contains(warning));
            status.warnings.extend(earlier.iter().map(|warning| format!("before the failover: {warning}")));
            for mut old in before.topics {
                // The source may have accepted writes since its last response, however recent that was.
                old.lag_unknown |= before.state != MirrorState::Promoted;
                match status.topics.binary_search_by(|topic| topic.topic.cmp(&old.topic)) {
                    Ok(index) => {
                        status.topics[index] = MirrorTopicStatus { state: status.topics[index].state, ..old }
                    }
                    Err(index) => status.topics.insert(index, old),
                }
            }
            Ok(status)
        })
    }

    /// Waits briefly, so that the operator's first write is not rejected. A partition without a leader becomes
    /// writable when it has one.
    async fn wait_until_writable(&self, mirror: &Mirror, deadline: Instant) {
        let topics: Vec<_> = mirror.local_topics().collect();
        let until = wait_deadline(deadline).min(Instant::now() + ROLE_CHANGE_TIMEOUT);
        drop(self.wait_for_partitions(&self.image(), &topics, |state| state.is_current, until).await);
    }
}
