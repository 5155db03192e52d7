//! Admin operations for tools that manage resources declaratively.

use std::time::Duration;

use tonic::metadata::MetadataMap;
use tonic::{Extensions, Request};
use wire::api_error::ApiError;
use wire::error_code::ErrorCode;
use wire::pb;

use super::rpc_macro::calls;
use crate::connection_pool::CheckedOutConnection;
use crate::error::ClientError;
use crate::retry::RetryCondition;

calls! {
    /// Records the owners of resources, and compares secrets. Any broker can serve these requests.
    ProvisioningAdmin, provisioning:
    /// Validates declarations of resources, and returns their settings in canonical form.
    validate_resources(ValidateResourcesRequest) -> ValidateResourcesResponse, Always;
    /// Records the owner of all given resources, or of none if one has another owner.
    claim_resources(ChangeClaimsRequest) -> ChangeClaimsResponse, Deduplicated;
    /// Removes an owner's claims, so that another owner can claim the resources.
    release_resources(ChangeClaimsRequest) -> ChangeClaimsResponse, Deduplicated;
    /// Lists one page of claims.
    list_claims(ListClaimsRequest) -> ListClaimsResponse, Always;
    /// Names the owners whose next `apply` can undo a change of the given resources.
    check_owners(CheckOwnersRequest) -> CheckOwnersResponse, Always;
    /// Compares a password with a user's credentials.
    check_password(CheckPasswordRequest) -> CheckPasswordResponse, Always;
    /// Compares a signing secret and headers with those of a webhook.
    check_webhook(CheckWebhookRequest) -> CheckWebhookResponse, Always;
    /// Creates or updates a webhook subscription with a given signing secret.
    put_webhook(PutWebhookRequest) -> QueueDescription, IfDefinite;
}

/// Defines a method that deletes a resource only if it belongs to an owner.
macro_rules! owned_deletion {
    ($method:ident, $resource:literal, $service:ident.$call:ident($request:ident.$field:ident)) => {
        #[doc = concat!("Deletes ", $resource, " only if `owner` has applied it.")]
        /// Brokers that do not support feature level 14 ignore the owner.
        ///
        /// # Errors
        /// `ResourceOwned` if it has no owner or another one, or any error of a deletion.
        pub async fn $method(&self, owner: &str, name: String) -> Result<(), ClientError> {
            let mut request = (owner_metadata(owner)?, pb::$request::default());
            request.1.$field = name;
            let call = |connection: CheckedOutConnection, (metadata, message): (_, pb::$request)| async move {
                connection.$service().$call(Request::from_parts(metadata, Extensions::new(), message)).await
            };
            self.core
                .call_any_broker(RetryCondition::IfDefinite, Duration::ZERO, call, request)
                .await
                .map(drop)
        }
    };
}

fn owner_metadata(owner: &str) -> Result<MetadataMap, ClientError> {
    let invalid = |_| ClientError::Failed(ApiError::new(ErrorCode::InvalidRequest, "invalid owner name"));
    let mut metadata = MetadataMap::new();
    metadata.insert("altair-if-owner", owner.parse().map_err(invalid)?);
    Ok(metadata)
}

impl ProvisioningAdmin {
    owned_deletion!(delete_owned_topic, "a topic", admin.delete_topic(DeleteTopicRequest.name));
    owned_deletion!(delete_owned_queue, "a queue", queues.delete_queue(DeleteQueueRequest.name));
    owned_deletion!(delete_owned_cron, "a cron schedule", crons.delete_cron(DeleteCronRequest.name));
    owned_deletion!(delete_owned_subject, "a subject", schemas.delete_subject(DeleteSubjectRequest.subject));
    owned_deletion!(delete_owned_user, "a user", security.delete_user(DeleteUserRequest.name));

    /// Lists the claims of all owners, on the resources that this client may describe.
    ///
    /// # Errors
    /// Same as [`Self::list_claims`].
    pub async fn all_claims(&self) -> Result<Vec<pb::Claim>, ClientError> {
        let (mut claims, mut first) = (Vec::new(), None);
        loop {
            let page = match self.list_claims(pb::ListClaimsRequest { first }).await {
                // A cluster has no claims until all of its brokers support them.
                Err(error) if error.code() == ErrorCode::UnsupportedVersion => return Ok(claims),
                page => page?,
            };
            claims.extend(page.claims);
            first = page.next;
            if first.is_none() {
                return Ok(claims);
            }
        }
    }
}
