//! Stores the damaged objects of a remote segment again, under their original names.
//!
//! **Invariant:** a replacement has the checksum that the partition committed for the original, so a repair needs no
//! Raft command, and may arrive late or from a deposed leader.

use bytes::Bytes;
use encryption::sealed;
use partition_log::RemoteSegment;
use remote_log::{ChunkInfo, SegmentIndex, SegmentName, decrypt_object, encode_object};
use wire::api_error::ApiError;
use wire::ids::Offset;

use super::verification::{DamagedObjects, RemoteSegmentVerifier};
use crate::runtime::DiskWork;

impl RemoteSegmentVerifier<'_> {
    /// Repairs as many objects as possible, and marks them in `damaged`. `index` is `None` if it is damaged.
    pub(super) async fn repair(
        &mut self,
        segment: &RemoteSegment,
        index: Option<SegmentIndex>,
        damaged: &mut DamagedObjects,
    ) -> Result<(), ApiError> {
        let name = SegmentName::from(segment);
        self.access = self.remote.for_writing().await?;
        if let Some(index) = index {
            return self.repair_chunks(name, &index, damaged).await;
        }
        let Some(index) = self.rebuild_index(segment).await? else { return Ok(()) };
        let mut chunks = self.check_chunks(name, &index, |_| true).await?;
        self.repair_chunks(name, &index, &mut chunks).await?;
        let key = self.remote.sealing_key(&self.access).filter(|_| index.is_sealed);
        let (object, _) = encode_object(name.index_object(&self.dir), index.encode().into(), key.as_ref());
        self.remote.put_verified(&self.access, object).await?;
        damaged.values_mut().for_each(|damage| damage.is_repaired = true);
        damaged.extend(chunks.into_iter().filter(|(_, damage)| !damage.is_repaired));
        Ok(())
    }

    async fn repair_chunks(
        &self,
        name: SegmentName,
        index: &SegmentIndex,
        damaged: &mut DamagedObjects,
    ) -> Result<(), ApiError> {
        let key = self.remote.sealing_key(&self.access);
        for (number, chunk) in index.chunks.iter().enumerate() {
            if let Some(damage) = damaged.get_mut(&Some(number))
                && let Some(batches) = self.read_local(chunk.base, chunk.next, chunk.len as usize).await
                && crc32c::crc32c(&batches) == chunk.crc
            {
                let (object, _) = encode_object(name.chunk_object(&self.dir, number), batches, key.as_ref());
                self.remote.put_verified(&self.access, object).await?;
                damage.is_repaired = true;
            }
        }
        Ok(())
    }

    /// Computes the index from the stored chunks, and from the local records in place of unusable chunks.
    async fn rebuild_index(&mut self, segment: &RemoteSegment) -> Result<Option<SegmentIndex>, ApiError> {
        let (name, keys) = (SegmentName::from(segment), self.access.keys.clone());
        let (mut index, mut next) =
            (SegmentIndex { chunks: Vec::new(), is_sealed: keys.is_some() }, name.base);
        while next < name.next {
            let object = name.chunk_object(&self.dir, index.chunks.len());
            let stored = self.download(&object).await?.unwrap_or_default();
            let is_sealed = sealed::key_id(&stored).is_ok();
            let describe =
                |batches: Bytes| ChunkInfo::from_batches(&batches).ok().filter(|chunk| chunk.next > next);
            let mut chunk = decrypt_object(&object, stored, keys.as_ref()).ok().and_then(describe);
            if chunk.is_some() {
                index.is_sealed &= is_sealed;
            } else {
                let max_bytes = self.remote.env.remote_tuning.chunk_bytes;
                chunk = self.read_local(next, name.next, max_bytes).await.and_then(describe);
            }
            let Some(chunk) = chunk else { break };
            index.chunks.push(chunk);
            next = chunk.next;
        }
        Ok(index.has_checksum(segment.index_crc, keys.as_ref()).then_some(index))
    }

    /// Reads what an upload would read, as far as this replica still has it.
    async fn read_local(&self, from: Offset, end: Offset, max_bytes: usize) -> Option<Bytes> {
        let reader = self.replica.core().log.reader();
        let from = Some(from.max(reader.local_start())).filter(|from| *from < end)?;
        let read = move || reader.read_once(from, end, max_bytes).map(|batches| batches.to_contiguous());
        self.remote
            .env
            .disk_scheduler
            .run(DiskWork::Upload, read)
            .await
            .inspect_err(|error| self.replica.core().log.record_read_error(error))
            .ok()
    }
}
