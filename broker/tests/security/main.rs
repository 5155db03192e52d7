//! Authentication and authorization tests: every operation with every kind of caller, and every protocol
//! frontend with requests that it must reject.

#![expect(
    clippy::unwrap_used,
    clippy::expect_used,
    unreachable_pub,
    reason = "test helpers panic on unexpected results"
)]

#[path = "../support/mod.rs"]
mod support;

mod ask;
mod doors;
mod groups;
mod kafka;
mod matrix;
mod operations;
mod quotas;
mod tls;
mod tokens;
mod trail;
mod transactions;

use std::sync::Arc;
use std::time::Duration;

use api::{Api, Login, Principal, Proof, PutUserRequest, RequestContext, Right, Rule, SecretText};
use broker::config::BrokerConfig;
use settings::SecretText as SecretSetting;
use tokio::time::Instant;

use support::{PATIENCE, TestBroker};

/// The password of the initial admin user.
pub const PASSWORD: &str = "correct horse";

/// Returns a broker configuration with authentication enabled.
pub fn secured() -> BrokerConfig {
    let mut config = support::config();
    config.security.enabled = true;
    config.admin.password = SecretSetting::new(PASSWORD);
    config
}

/// Starts a broker with authentication enabled and waits for its initial admin user.
pub async fn start() -> TestBroker {
    let broker = support::start_with(secured()).await;
    await_users(&broker).await;
    broker
}

/// Waits until the initial admin user exists.
pub async fn await_users(broker: &TestBroker) {
    let until = Instant::now() + PATIENCE;
    while broker.node.api().list_users(&by_broker()).is_ok_and(|users| users.is_empty()) {
        assert!(Instant::now() < until, "timed out waiting for the initial admin user");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Returns a request context with the broker's own identity.
pub fn by_broker() -> RequestContext {
    RequestContext::of_broker("test", Instant::now() + PATIENCE)
}

/// Returns a request context for `principal`.
pub fn by(principal: Principal) -> RequestContext {
    RequestContext { principal, ..RequestContext::anonymous("test", Instant::now() + PATIENCE) }
}

/// Returns a principal authenticated by client certificate. The user need not exist: only the ACLs decide its
/// access.
pub fn named(name: &str) -> Principal {
    let (name, proof) = (name.to_owned(), Proof::Certificate);
    Principal::User(Arc::new(Login { name, proof, until_ms: None, roles: Vec::new() }))
}

/// Creates a user with a password.
pub async fn user(api: &Api, name: &str, password: &str) {
    let password = Some(SecretText(password.to_owned()));
    let request = PutUserRequest { name: name.to_owned(), password, ..PutUserRequest::default() };
    api.put_user(&by_broker(), request).await.unwrap();
}

/// Returns an ACL that allows `principal` one operation on one resource.
pub fn rule(who: &str, right: Right, kind: api::ResourceKind, name: &str) -> Rule {
    let (who, name) = (who.to_owned(), name.to_owned());
    Rule { who, kind, name, prefix: false, right, allow: true, host: "*".to_owned() }
}
