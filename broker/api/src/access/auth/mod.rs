//! Authentication and authorization: users, credentials, API keys and ACLs.

pub(crate) mod acl_validation;
pub(crate) mod api_keys;
pub(crate) mod authenticate;
pub(crate) mod authorize;
pub(crate) mod broker_auth_caches;
pub(crate) mod initial_admin_and_expiry_tasks;
pub(crate) mod login_throttle;
pub(crate) mod oidc_login_and_key_refresh;
pub(crate) mod oidc_tokens;
pub(crate) mod parsed_security_cache;
pub(crate) mod scram_credentials;
pub(crate) mod user_and_acl_admin;
