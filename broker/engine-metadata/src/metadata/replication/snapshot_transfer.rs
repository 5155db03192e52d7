//! Transfers metadata snapshots between brokers. The ID of an offered buffer is the snapshot's Raft index.
//!
//! A snapshot of any size is accepted. The limits apply to commands, and a cluster may already exceed them.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use disk::BlockingIoRunner;
use futures::FutureExt;
use futures::future::BoxFuture;
use raft_store::LogPosition;
use wire::ids::BrokerId;

use crate::metadata::storage::snapshot_format::AppliedMetadataState;
use crate::metadata::storage::snapshot_store::EncodedMetadataSnapshot;
use crate::raft::snapshot_buffer::{BufferDescriptor, OfferedBuffers};
use crate::raft::{OfferedSnapshot, SnapshotExchange, SnapshotMeta, SnapshotRangeFetcher, TypeErasedValue};

pub(crate) struct MetadataSnapshotTransfer {
    io: BlockingIoRunner,
    offered: Arc<OfferedBuffers>,
}

impl MetadataSnapshotTransfer {
    pub(crate) fn new(io: BlockingIoRunner) -> Self {
        Self { io, offered: Arc::default() }
    }
}

impl SnapshotExchange for MetadataSnapshotTransfer {
    fn offer(&self, data: TypeErasedValue) -> BoxFuture<'_, OfferedSnapshot> {
        let (EncodedMetadataSnapshot { index, bytes }, offered) = (data.downcast(), self.offered.clone());
        async move {
            let buffer = self.io.run(move || offered.offer(index, bytes, None)).await;
            OfferedSnapshot { manifest: buffer.descriptor.encode().into(), pinned: Box::new(buffer) }
        }
        .boxed()
    }

    fn find_divergence(&self, snapshot: &TypeErasedValue, committed: LogPosition) -> Option<String> {
        let (snapshot, index): (&EncodedMetadataSnapshot, _) = (snapshot.downcast_ref(), committed.index);
        let term = AppliedMetadataState::decode_term_history(&snapshot.bytes)?.term_at(index)?;
        (index <= snapshot.index && term != committed.term).then(|| {
            format!(
                "entry {index} has term {} locally, but term {term} in the leader's snapshot",
                committed.term
            )
        })
    }

    fn receive(
        &self,
        _from: BrokerId,
        _meta: SnapshotMeta,
        offer: Bytes,
        fetcher: SnapshotRangeFetcher,
    ) -> BoxFuture<'static, io::Result<TypeErasedValue>> {
        async move {
            let descriptor = BufferDescriptor::decode(&offer)?;
            let bytes = descriptor.pull(&fetcher, &[]).await?;
            Ok(TypeErasedValue::new(EncodedMetadataSnapshot { index: descriptor.id, bytes }))
        }
        .boxed()
    }

    fn read_range(&self, request: Bytes) -> BoxFuture<'static, io::Result<Bytes>> {
        std::future::ready(self.offered.read_range(&request)).boxed()
    }
}
