//! Issues producer ids. They are allocated from the metadata group in blocks, so a new producer rarely waits
//! for a metadata commit.

use engine::metadata::command::{Command, CommandReply};
use engine::transaction::tag_producer_id;
use futures::future::BoxFuture;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::ProducerId;

use crate::records::RecordsLayer;
use crate::records::producer_id_authorization::producer_owner;
use crate::{Operation, RequestContext};

/// The number of ids in a block. Ids that are left when a broker stops are never used, which is harmless with
/// 2^64 ids.
const ID_BLOCK_SIZE: u32 = 1000;

impl RecordsLayer {
    /// Returns a new producer id, to be used with epoch 0.
    ///
    /// # Errors
    /// Any error of a metadata change. Fails immediately with `NoQuorum` if the metadata group has had no
    /// quorum for a while.
    pub fn init_producer(&self, context: &RequestContext) -> BoxFuture<'_, Result<ProducerId, ApiError>> {
        let admitted = self.access.admit(context, Operation::InitProducer, &[]);
        let admitted = admitted.and_then(|guard| self.access.require_authentication(context).map(|()| guard));
        let (owner, deadline) =
            (producer_owner(&self.access.deps().metadata.image(), &context.principal), context.deadline);
        self.access.run_admitted(admitted, async move {
            Ok(tag_producer_id(self.allocate_producer_id(deadline).await?, owner))
        })
    }

    async fn allocate_producer_id(&self, deadline: Instant) -> Result<ProducerId, ApiError> {
        if let Some(id) = self.producer_ids.take() {
            return Ok(id);
        }
        let reply = tokio::select! {
            biased;
            reply = self.access.propose_metadata(Command::AllocateProducerIds { count: ID_BLOCK_SIZE }, deadline) => reply?,
            // Producers use short timeouts, so fail fast and report the cause. A block that is allocated
            // later is not used.
            error = self.access.deps().metadata.wait_for_quorum_loss() => return Err(error),
        };
        let CommandReply::ProducerIds { first, count } = reply else {
            return Err(ApiError::new(ErrorCode::Internal, "the metadata group did not return producer ids"));
        };
        let end = first.0.saturating_add(u64::from(count));
        self.producer_ids.refill(first.0.saturating_add(1)..end);
        Ok(first)
    }
}
