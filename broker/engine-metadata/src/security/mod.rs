//! Authentication, authorization and quota logic, as pure functions of the state in the metadata group. The
//! `api` crate uses it for every request.

mod acl;
mod jws;
mod oidc_token_validation;
mod quota;
mod stored_state;

pub use acl::{
    ADMIN_ROLE, AclIndex, AclOperation, AclRule, AuthorizationDecision, AuthorizationRequest,
    CLUSTER_RESOURCE, HostPattern, InvalidHostPattern, ROLE_PREFIX, ResourceKind, UNKNOWN_ROLES, WILDCARD,
    is_valid_role_name, is_valid_user_name, subject_principals,
};
pub use oidc_token_validation::{OidcIssuer, OidcIssuerConfig, TokenError, TokenIdentity, looks_like_jwt};
pub use quota::{
    Quota, QuotaKind, QuotaMetric, Quotas, TokenBucket, USER_CLIENT_SEPARATOR, user_client_name,
};
pub use stored_state::{
    API_KEY_PREFIX, ApiKey, PER_USER_KEYS_PATH, RevokedSession, SESSION_PREFIX, SESSION_TTL_MS,
    SIGNING_KEY_PATH, SecurityEntry, SecurityState, SessionSigningKey, User, acl_id, acl_path, api_key_path,
    diff_entries, key_digest, quota_path, revocation_cutoff_id, revoked_session_path, session_id, user_path,
};
