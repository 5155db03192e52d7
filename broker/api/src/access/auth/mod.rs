//! Authentication and authorization: users, credentials, API keys and ACLs.

pub(crate) mod acl_validation;
pub(crate) mod api_keys;
pub(crate) mod authenticate;
pub(crate) mod authorize;
pub(crate) mod credential_cache;
pub(crate) mod initial_admin;
pub(crate) mod login_throttle;
pub(crate) mod oidc_keys;
pub(crate) mod oidc_tokens;
pub(crate) mod scram_credentials;
pub(crate) mod security_cache;
pub(crate) mod users;
