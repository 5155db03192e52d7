//! Lets the leader of a running partition leave a gap in its offsets.

use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::Offset;

use crate::offset_gaps::DEFAULT_GAP;
use crate::partition::apply::offset_gap::encode_gap;
use crate::partition::produce::batch_result::BatchOutcome;
use crate::partition::produce::request_queue::outcome_unknown;
use crate::partition::replica::Replica;

impl Replica {
    /// Returns the size of a gap that ends well beyond every offset that the cluster knows.
    ///
    /// # Errors
    /// As [`Replica::read_index`].
    pub async fn default_gap(&self, deadline: Instant) -> Result<u64, ApiError> {
        self.read_index(deadline).await?;
        let (image, end) = (self.core().metadata.image(), self.core().log.high_watermark.get());
        Ok(image.used_offsets_after(self.topic_partition(), end, None) + DEFAULT_GAP)
    }

    /// Durably skips `gap` offsets, even without fsync, and returns the first of them.
    ///
    /// # Errors
    /// `NotLeader` and `Conflict` are definite. After `OutcomeUnknown`, the offsets may still be skipped.
    pub async fn skip_offsets(&self, gap: u64, deadline: Instant) -> Result<Offset, ApiError> {
        self.sync_write_mode(deadline).await?;
        let reply = self.propose_entry(&encode_gap(self.core().now_ms(), gap).body, deadline).await?;
        let Some(&BatchOutcome::Appended { base_offset }) = reply.outcomes.first() else {
            return Err(ApiError::new(ErrorCode::Conflict, format!("{} is read-only", self.name())));
        };
        self.core().groups.wal().wait_durable().await.map_err(|error| outcome_unknown(&error.to_string()))?;
        Ok(base_offset)
    }
}
