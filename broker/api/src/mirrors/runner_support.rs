//! The methods of [`MirrorLayer`] through which the [`MirrorRunner`] reads and changes the cluster metadata.

use std::sync::{Arc, Weak};

use engine::metadata::command::Command;
use engine::metadata::feature_level;
use engine::metadata::image::MetadataImage;
use engine::metadata::mirror::{MirrorChange, MirrorCommand, MirrorId, NewCopy, TopicOrigin};
use futures::future::BoxFuture;
use tokio::sync::watch;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;

use super::MirrorLayer;
use super::runner_interface::MirrorRunner;
use crate::CreateTopicRequest;

impl MirrorLayer {
    /// Installs the runner. The reference is weak, because the runner holds the [`Api`](crate::Api).
    pub fn set_runner(&self, runner: Weak<dyn MirrorRunner>) {
        drop(self.runner.set(runner));
    }

    /// Subscribes to every metadata image.
    pub fn watch(&self) -> watch::Receiver<Arc<MetadataImage>> {
        self.access.deps().metadata.watch()
    }

    /// True if this broker is the metadata leader, which controls the mirrors. An isolated leader stops, because
    /// its writes could otherwise arrive after its successor has promoted the copies.
    pub fn is_controller(&self) -> bool {
        let metadata = &self.access.deps().metadata;
        metadata.is_leader() && metadata.coordinator().is_some()
    }

    /// Proposes a change to a mirror as the broker itself, without authorization.
    ///
    /// # Errors
    /// `UnknownMirror`, `Conflict`, or any error of a metadata change.
    pub fn apply(
        &self,
        mirror: MirrorId,
        change: MirrorChange,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<(), ApiError>> {
        Box::pin(self.propose(MirrorCommand::Change(mirror, change), deadline))
    }

    /// Creates the read-only copy of a topic, with the mirror's replication factor. With `replace`, which
    /// requires a resync or a failback, the same step renames and detaches the existing topic of that name.
    ///
    /// # Errors
    /// As [`MirrorLayer::apply`] and [`TopicLayer::create_topic`](crate::TopicLayer::create_topic).
    pub fn create_copy(
        &self,
        mirror: MirrorId,
        topic: CreateTopicRequest,
        origin: TopicOrigin,
        replace: bool,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<(), ApiError>> {
        Box::pin(async move {
            let image = self.image();
            let replication_factor =
                image.mirrors.by_id(mirror).map_or(0, |found| found.spec.replication_factor);
            let request = CreateTopicRequest { replication_factor, ..topic };
            let (topic, tagged_fields) = self.topics.plan_topic_with_attributes(&image, request)?;
            let copy = Box::new(NewCopy { topic, tagged_fields, origin, replace });
            self.apply(mirror, MirrorChange::AddTopic(copy), deadline).await
        })
    }

    pub(super) fn image(&self) -> Arc<MetadataImage> {
        self.access.deps().metadata.image()
    }

    pub(super) fn runner(&self) -> Result<Arc<dyn MirrorRunner>, ApiError> {
        let runner = self.runner.get().and_then(Weak::upgrade);
        runner.ok_or_else(|| ApiError::new(ErrorCode::NotReady, "this broker is not running its mirrors"))
    }

    pub(super) async fn require_support(&self, deadline: Instant) -> Result<(), ApiError> {
        let message = "mirrors are not available until the cluster upgrade is finalized";
        self.access.require_feature_level(feature_level::MIRRORS, message, deadline).await
    }

    pub(super) async fn propose(&self, command: MirrorCommand, deadline: Instant) -> Result<(), ApiError> {
        self.require_support(deadline).await?;
        let command = Command::Mirror { command, time_ms: self.access.now_ms() };
        self.access.propose_metadata(command, deadline).await.map(drop)
    }
}
