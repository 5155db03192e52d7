//! Authentication and authorization: users, credentials, API keys and ACLs.

pub(crate) mod acl_validation;
pub(crate) mod api_keys;
pub(crate) mod authenticate;
pub(crate) mod authorize;
pub(crate) mod background_tasks;
pub(crate) mod broker_auth_caches;
pub(crate) mod built_in_acls;
pub(crate) mod inherited_denials;
mod lockout;
pub(crate) mod login_throttle;
pub(crate) mod oidc_login;
pub(crate) mod oidc_tokens;
pub(crate) mod parsed_security_cache;
pub(crate) mod remaining_access;
pub(crate) mod scram_credentials;
pub(crate) mod security_admin;
pub(crate) mod sso_login;
pub(crate) mod sso_provider;
pub(crate) mod sso_session;
pub(crate) mod user_import_plan;
pub(crate) mod user_transfer;
