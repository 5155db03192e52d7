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
    /// Compares a password with a user's credentials.
    check_password(CheckPasswordRequest) -> CheckPasswordResponse, Always;
    /// Compares a signing secret and headers with those of a webhook.
    check_webhook(CheckWebhookRequest) -> CheckWebhookResponse, Always;
    /// Creates or updates a webhook subscription with a given signing secret.
    put_webhook(PutWebhookRequest) -> QueueDescription, IfDefinite;
}

fn owner_metadata(owner: &str) -> Result<MetadataMap, ClientError> {
    let invalid = |_| ClientError::Failed(ApiError::new(ErrorCode::InvalidRequest, "invalid owner name"));
    let mut metadata = MetadataMap::new();
    metadata.insert("altair-if-owner", owner.parse().map_err(invalid)?);
    Ok(metadata)
}

impl ProvisioningAdmin {
    /// Deletes a topic only if `owner` has applied it. Brokers that do not support feature level 14 ignore the owner.
    ///
    /// # Errors
    /// `ResourceOwned` if the topic has no owner or another one, or any error of a deletion.
    pub async fn delete_owned_topic(&self, owner: &str, name: String) -> Result<(), ClientError> {
        let request = (owner_metadata(owner)?, pb::DeleteTopicRequest { name, dry_run: false });
        let call = |connection: CheckedOutConnection, (metadata, message): (_, pb::DeleteTopicRequest)| async move {
            connection.admin().delete_topic(Request::from_parts(metadata, Extensions::new(), message)).await
        };
        self.core.call_any_broker(RetryCondition::IfDefinite, Duration::ZERO, call, request).await.map(drop)
    }

    /// Deletes a queue only if `owner` has applied it. Brokers that do not support feature level 14 ignore the owner.
    ///
    /// # Errors
    /// `ResourceOwned` if the queue has no owner or another one, or any error of a deletion.
    pub async fn delete_owned_queue(&self, owner: &str, name: String) -> Result<(), ClientError> {
        let request = (owner_metadata(owner)?, pb::DeleteQueueRequest { name, dry_run: false });
        let call = |connection: CheckedOutConnection, (metadata, message): (_, pb::DeleteQueueRequest)| async move {
            connection.queues().delete_queue(Request::from_parts(metadata, Extensions::new(), message)).await
        };
        self.core.call_any_broker(RetryCondition::IfDefinite, Duration::ZERO, call, request).await.map(drop)
    }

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
