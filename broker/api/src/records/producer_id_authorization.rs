//! Authorizes the producer id in record batches.
//!
//! Partitions deduplicate and fence by producer id, and every reader can see the ids. A client that writes under another client's id can
//! therefore have that client's next batch acknowledged as a duplicate, whether or not its own batch is transactional.

use bytes::Bytes;
use engine::metadata::feature_level;
use engine::metadata::image::MetadataImage;
use engine::transaction::{INTERNAL_ID_PREFIX, ProducerOwnerHash};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::ids::ProducerId;
use wire::record::split_batches;

use crate::records::RecordsLayer;
use crate::{Operation, Principal, RequestContext};

const DENIAL_REASON: &str = "a transactional producer id can be used only with the transactional id that it \
    was issued for; any other producer id can be used only by the user who requested that id";

/// Returns true if the error denies the use of a producer id or its transactional id, as opposed to a topic.
#[must_use]
pub fn is_producer_denial(error: &ApiError) -> bool {
    error.reason == DENIAL_REASON
}

impl RecordsLayer {
    /// Authorizes a write under the transactional id that a request names.
    ///
    /// # Errors
    /// An error for which [`is_producer_denial`] holds if the request names no id or the caller lacks the permission; `LoginExpired`.
    pub fn authorize_transactional_id(
        &self,
        context: &RequestContext,
        id: Option<&str>,
    ) -> Result<(), ApiError> {
        let id = id.ok_or_else(|| {
            ApiError::new(ErrorCode::Denied, "the request has transactional batches but no transactional id")
                .reason(DENIAL_REASON)
                .hint("send the producer's transactional id with the request")
        })?;
        self.access.authorize(context, Operation::JoinTransaction, id).map_err(|error| match error.code {
            ErrorCode::LoginExpired => error,
            _ => error.reason(DENIAL_REASON),
        })
    }

    fn is_exempt_from_acls(&self, context: &RequestContext) -> bool {
        !self.access.is_security_enabled() || context.principal == Principal::Broker
    }

    /// Authorizes the producer id of each batch. Waits only if this broker does not know an id yet.
    pub(crate) async fn authorize_producers(
        &self,
        context: &RequestContext,
        batches: &Bytes,
    ) -> Result<(), ApiError> {
        if self.is_exempt_from_acls(context) {
            return Ok(());
        }
        let mut previous = None;
        // A malformed batch ends the loop. Validation rejects all of the batches in that case.
        for (header, _) in split_batches(batches.clone()).map_while(Result::ok) {
            let Some(stamp) = header.producer() else { continue };
            let producer = (stamp.id, header.is_transactional());
            if previous.replace(producer) != Some(producer) {
                // An image that knows the producer id also knows its transactional id: one command creates both.
                self.check_producer_id_issued(
                    &self.access.deps().metadata.image(),
                    stamp.id,
                    context.deadline,
                )
                .await?;
                self.authorize_producer(context, stamp.id, header.is_transactional())?;
            }
        }
        Ok(())
    }

    /// Authorizes the use of a producer id that this broker knows.
    pub(super) fn authorize_producer(
        &self,
        context: &RequestContext,
        producer: ProducerId,
        is_transactional: bool,
    ) -> Result<(), ApiError> {
        if self.is_exempt_from_acls(context) {
            return Ok(());
        }
        let image = self.access.deps().metadata.image();
        let user = context.principal.name();
        let is_allowed = match image.transactions.transactional_id(producer) {
            // Only the broker writes under the ids of atomic requests, even if an ACL covers all ids.
            Some(id) if id.starts_with(INTERNAL_ID_PREFIX) => false,
            Some(id) => self.access.authorize(context, Operation::JoinTransaction, id).is_ok(),
            // The leader rejects a transactional batch whose producer has no transactional id.
            None if is_transactional => true,
            None => ProducerOwnerHash::from_producer(producer)
                .is_none_or(|owner| Some(owner) == ProducerOwnerHash::from_user(user)),
        };
        if is_allowed {
            return Ok(());
        }
        self.access.check_credentials(context)?;
        // The message omits the transactional id, which the caller may not be allowed to see.
        let message = format!("user {user:?} may not write as producer {producer}");
        let error = ApiError::new(ErrorCode::Denied, message);
        self.access.audit_denial(context, Operation::InitProducer, &format!("producer/{producer}"), &error);
        Err(error
            .reason(DENIAL_REASON)
            .hint("request a new producer id, or ask for write permission on the transactional id"))
    }
}

/// The owner to tag a new producer id with. There is none below the feature level at which all brokers accept tagged ids.
pub(crate) fn producer_owner(image: &MetadataImage, principal: &Principal) -> Option<ProducerOwnerHash> {
    ProducerOwnerHash::from_user(principal.name())
        .filter(|_| image.feature_level >= feature_level::PRODUCER_OWNERS)
}
