//! Admin operations for tools that manage resources declaratively.

use wire::error_code::ErrorCode;
use wire::pb;

use super::rpc_macro::calls;
use crate::error::ClientError;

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

impl ProvisioningAdmin {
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
