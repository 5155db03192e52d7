//! Producer ids, taken from the metadata group in blocks so that a new producer seldom waits for it.

use engine::metadata::command::{Command, CommandReply};
use engine::transaction::tag_producer_id;
use futures::future::BoxFuture;
use tokio::time::Instant;
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::ProducerId;

use crate::records::Records;
use crate::records::producer_access::producer_owner;
use crate::{Operation, RequestContext};

/// Ids in a block. Those left over when a broker stops are never used: 2^64 last.
const BLOCK: u32 = 1000;

impl Records {
    /// A fresh producer id with epoch 0.
    ///
    /// # Errors
    /// As a change of the metadata fails; `NoQuorum` at once if there has been none for a while.
    pub fn init_producer(&self, context: &RequestContext) -> BoxFuture<'_, Result<ProducerId, ApiError>> {
        let admitted = self.admit(context, Operation::InitProducer, &[]);
        let admitted = admitted.and_then(|pass| self.needs_login(context).map(|()| pass));
        let (owner, deadline) =
            (producer_owner(&self.parts().metadata.image(), &context.principal), context.deadline);
        self.serve(admitted, async move { Ok(tag_producer_id(self.fresh_producer(deadline).await?, owner)) })
    }

    async fn fresh_producer(&self, deadline: Instant) -> Result<ProducerId, ApiError> {
        if let Some(id) = self.producer_ids.take() {
            return Ok(id);
        }
        let reply = tokio::select! {
            biased;
            reply = self.change(Command::AllocateProducerIds { count: BLOCK }, deadline) => reply?,
            // Producers give a broker little time, and shall hear why there is no id. A block that comes later is not used.
            error = self.parts().metadata.lost_quorum() => return Err(error),
        };
        let CommandReply::ProducerIds { first, count } = reply else {
            return Err(ApiError::new(ErrorCode::Internal, "the metadata group did not return producer ids"));
        };
        let end = first.0.saturating_add(u64::from(count));
        self.producer_ids.refill(first.0.saturating_add(1)..end);
        Ok(first)
    }
}
