//! Authentication and authorization tests: every operation with every kind of caller, and every protocol
//! frontend with requests that it must reject.

mod acl_changes;
mod audit_log;
mod authentication;
mod authorization_matrix;
mod certificate_renewal;
mod crons;
mod incomplete_copies;
mod job_actions;
mod job_copies;
mod kafka;
mod kafka_source;
mod kafka_versions;
mod mirror_certificates;
mod oidc;
mod owner_warnings;
mod producer_id_authorization;
mod provisioning;
mod quotas;
mod resource_plans;
mod revocation;
mod sample_requests;
mod schema_acls;
mod schema_conversion;
mod set_by;
mod share_groups;
mod stale_metadata;
mod subscription_acls;
mod tls;
mod unauthenticated;
mod unexpected_bodies;
mod user_transfer;

use std::sync::Arc;
use std::time::Duration;

use api::{
    AclOperation, AclRule, Api, AuthMethod, AuthenticatedUser, Principal, PutUserRequest, RequestContext,
    SecretText,
};
use broker::config::BrokerConfig;
use settings::SecretText as SecretSetting;
use tokio::time::Instant;

use crate::support::{self, TEST_TIMEOUT, TestBroker};

/// The password of the initial admin user.
pub const PASSWORD: &str = "correct horse";

/// Returns a broker configuration with authentication enabled.
pub fn secure_config() -> BrokerConfig {
    let mut config = support::config();
    config.security.enabled = true;
    config.admin.password = SecretSetting::new(PASSWORD);
    config
}

/// Starts a broker with authentication enabled and waits for its initial admin user.
pub async fn start() -> TestBroker {
    let broker = support::start_with(secure_config()).await;
    wait_for_admin(&broker).await;
    broker
}

/// Waits until the initial admin user exists.
pub async fn wait_for_admin(broker: &TestBroker) {
    let deadline = Instant::now() + TEST_TIMEOUT;
    while broker.node.api().access.list_users(&broker_context()).is_ok_and(|users| users.is_empty()) {
        assert!(Instant::now() < deadline, "timed out waiting for the initial admin user");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Returns a request context with the broker's own identity.
pub fn broker_context() -> RequestContext {
    RequestContext::internal("test", Instant::now() + TEST_TIMEOUT)
}

/// Returns a request context for `principal`.
pub fn context_for(principal: Principal) -> RequestContext {
    RequestContext { principal, ..RequestContext::anonymous("test", Instant::now() + TEST_TIMEOUT) }
}

/// Returns a principal authenticated by client certificate. The user need not exist: only the ACLs decide its
/// access.
pub fn cert_principal(name: &str) -> Principal {
    let (name, method) = (name.to_owned(), AuthMethod::Certificate);
    Principal::User(Arc::new(AuthenticatedUser {
        name,
        auth_method: method,
        expires_ms: None,
        roles: Vec::new(),
    }))
}

/// Creates a user with a password.
pub async fn create_user(api: &Api, name: &str, password: &str) {
    let password = Some(SecretText(password.to_owned()));
    let request = PutUserRequest { name: name.to_owned(), password, ..PutUserRequest::default() };
    api.access.put_user(&broker_context(), request).await.unwrap();
}

/// Returns an ACL that allows `principal` one operation on one resource.
pub fn allow_acl(principal: &str, operation: AclOperation, kind: api::ResourceKind, name: &str) -> AclRule {
    let (principal, name) = (principal.to_owned(), name.to_owned());
    AclRule { principal, kind, name, prefix: false, permission: operation, allow: true, host: "*".to_owned() }
}
