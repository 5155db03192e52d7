//! The offsets at the boundary between remote storage and the records that have not been uploaded yet.

use futures::future::BoxFuture;
use wire::api_error::ApiError;
use wire::ids::{Offset, TopicPartition};

use crate::records::RecordsLayer;
use crate::records::list_offsets::{ListOffsetsRequest, OffsetQuery};
use crate::{OffsetSpec, RequestContext};

/// An offset that only the partitions of a tiered topic have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RemoteOffsetSpec {
    /// The last offset in remote storage.
    LastUploaded,
    /// The first offset that has not been uploaded yet.
    FirstPendingUpload,
}

impl RecordsLayer {
    /// Completes a lookup of [`OffsetSpec::RemoteEnd`], which has authorized the caller and returned `remote_end`.
    /// Returns `None` if the topic is not tiered. [`RemoteOffsetSpec::LastUploaded`] is also `None` if remote storage
    /// has no record at or after the log start offset.
    ///
    /// # Errors
    /// The errors of [`RecordsLayer::list_offsets`], including those of the partition.
    ///
    /// # Cancel safety
    /// Cancel safe: this only reads.
    pub fn resolve_remote_offset(
        &self,
        context: &RequestContext,
        TopicPartition { topic, partition }: TopicPartition,
        spec: RemoteOffsetSpec,
        remote_end: Offset,
    ) -> BoxFuture<'_, Result<Option<Offset>, ApiError>> {
        let context = context.clone();
        Box::pin(async move {
            if !self.topics.is_tiered(&topic) {
                return Ok(None);
            }
            if spec == RemoteOffsetSpec::FirstPendingUpload {
                return Ok(Some(remote_end));
            }
            let query = OffsetQuery { topic, partition, spec: OffsetSpec::Earliest };
            let request = ListOffsetsRequest { queries: vec![query], linearizable: true };
            let start =
                self.list_offsets(&context, request).await?.pop().map(|item| item.result).transpose()?;
            Ok(start.filter(|start| start.offset < remote_end).map(|_| Offset(remote_end.0 - 1)))
        })
    }
}
