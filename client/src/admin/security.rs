//! Admin operations on users, API tokens, ACLs and quotas.

use wire::pb;

use super::rpc_macro::calls;
use crate::error::ClientError;

calls! {
    /// Manages users, API tokens, ACLs and quotas. Any broker can serve these requests.
    SecurityAdmin, security:
    /// Returns the user that this client is authenticated as.
    who_am_i(WhoAmIRequest) -> User, Always;
    /// Creates a user, or changes the roles or password of an existing user.
    put_user(PutUserRequest) -> User, IfDefinite;
    /// Changes a user's password.
    change_password(ChangePasswordRequest) -> ChangePasswordResponse, IfDefinite;
    /// Deletes a user and the user's API tokens.
    delete_user(DeleteUserRequest) -> DeleteUserResponse, IfDefinite;
    /// Lists all users.
    list_users(ListUsersRequest) -> ListUsersResponse, Always;
    /// Adds or removes ACLs. Returns the ACLs that were actually added or removed.
    change_rules(ChangeRulesRequest) -> ListRulesResponse, IfDefinite;
    /// Lists all ACLs.
    list_rules(ListRulesRequest) -> ListRulesResponse, Always;
    /// Checks whether the ACLs grant a user a permission on a resource.
    check_permission(CheckRightRequest) -> CheckRightResponse, Always, as security.check_right;
    /// The same as [`Self::check_permission`], under the name of the gRPC method.
    check_right(CheckRightRequest) -> CheckRightResponse, Always;
    /// Reports what still grants access after a revocation.
    list_remaining_access(ListRemainingAccessRequest) -> ListRemainingAccessResponse, Always;
    /// Creates an API token with which an application can act as a user. The token is returned only in this
    /// response.
    create_key(CreateKeyRequest) -> CreateKeyResponse, IfDefinite;
    /// Deletes an API token.
    delete_key(DeleteKeyRequest) -> DeleteKeyResponse, IfDefinite;
    /// Sets the quota of a user, client or topic, replacing any existing quota.
    set_quota(SetQuotaRequest) -> SetQuotaResponse, IfDefinite;
    /// Atomically changes some limits of a quota, or creates it. Returns the resulting quota.
    update_quota(UpdateQuotaRequest) -> Quota, IfDefinite;
    /// Removes a quota.
    delete_quota(DeleteQuotaRequest) -> DeleteQuotaResponse, IfDefinite;
    /// Lists all quotas.
    list_quotas(ListQuotasRequest) -> ListQuotasResponse, Always;
    /// Lists all API tokens, without their secrets. A user who may not describe the cluster gets only their own.
    list_keys(ListKeysRequest) -> ListKeysResponse, Always;
    /// Returns the users with their hashed credentials, the ACLs and the quotas, for a backup or a mirror.
    export_users(ExportUsersRequest) -> ExportUsersResponse, Always, as backup.export_users;
    /// Reports which kinds of resources the ACLs hide from the caller, so that a copy would lack them.
    find_hidden_resources(FindHiddenResourcesRequest) -> FindHiddenResourcesResponse, Always, as backup.find_hidden_resources;
    /// Adds the entries of an export that the cluster lacks.
    import_users(ImportUsersRequest) -> ImportUsersResponse, Idempotent, as backup.import_users;
}
