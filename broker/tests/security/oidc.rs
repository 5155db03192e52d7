//! Tests OpenID Connect (OIDC) token authentication against a mock issuer.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use engine::runtime::{Clock, FatalShutdown, TaskScope};
use engine::security::{AclOperation, AclRule, ResourceKind};
use jsonwebtoken::jwk::Jwk;
use jsonwebtoken::{Algorithm, EncodingKey, Header, encode};
use rcgen::KeyPair;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio::sync::watch;

use super::{allow_acl, broker_context, secure_config, wait_for_admin};
use crate::support::rest::{call, http};
use crate::support::{TEST_TIMEOUT, TestBroker, start_with};

/// A mock OIDC issuer with two signing keys. It publishes the second key only once `publishes_both_keys` is
/// set, and does not respond until `responding` is set.
struct MockIssuer {
    address: String,
    keys: [EncodingKey; 2],
    publishes_both_keys: Arc<AtomicBool>,
    responding: watch::Sender<bool>,
}

impl MockIssuer {
    async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = format!("http://{}", listener.local_addr().unwrap());
        let keys = [(); 2].map(|()| {
            let pair = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
            EncodingKey::from_ec_der(&pair.serialize_der())
        });
        let jwks: Vec<Value> = (0..)
            .zip(&keys)
            .map(|(number, key)| {
                let key = Jwk::from_encoding_key(key, Algorithm::ES256).unwrap();
                let mut key = serde_json::to_value(key).unwrap();
                key["kid"] = json!(number.to_string());
                key
            })
            .collect();
        let publishes_both_keys = Arc::new(AtomicBool::new(false));
        let (issuer_url, publish_both) = (address.clone(), publishes_both_keys.clone());
        let (responding, mut may_respond) = watch::channel(false);
        let serve = async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let mut buffer = vec![0; 4_096];
                let count = stream.read(&mut buffer).await.unwrap_or(0);
                let _ = may_respond.wait_for(|responding| *responding).await;
                let request = String::from_utf8_lossy(&buffer[..count]).into_owned();
                let body = if request.starts_with("GET /.well-known/openid-configuration ") {
                    json!({ "issuer": issuer_url, "jwks_uri": format!("{issuer_url}/keys") })
                } else {
                    let count = if publish_both.load(Ordering::Relaxed) { 2 } else { 1 };
                    json!({ "keys": jwks[..count] })
                };
                let body = body.to_string();
                let head = format!("HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: {}", body.len());
                drop(stream.write_all(format!("{head}\r\n\r\n{body}").as_bytes()).await);
            }
        };
        TaskScope::root(FatalShutdown::new()).spawn("issuer", serve);
        Self { address, keys, publishes_both_keys, responding }
    }

    /// Returns a token for `user`, signed with the key at `key_index`.
    fn token(&self, key_index: usize, user: &str, lifetime_s: i64) -> String {
        self.sign(key_index, lifetime_s, json!({ "sub": user, "groups": ["admin"] }))
    }

    fn sign(&self, key_index: usize, lifetime_s: i64, mut claims: Value) -> String {
        claims["exp"] = json!(Clock::system().now_ms() / 1_000 + lifetime_s);
        (claims["iss"], claims["aud"]) = (json!(self.address), json!("altair"));
        let header = Header { kid: Some(key_index.to_string()), ..Header::new(Algorithm::ES256) };
        encode(&header, &claims, &self.keys[key_index]).unwrap()
    }
}

async fn status_with_token(broker: &TestBroker, token: &str) -> u16 {
    let header = format!("authorization: Bearer {token}\r\n");
    call(http(broker), "GET /api/v1/cluster", &header, "").await.0
}

async fn wait_until_accepted(broker: &TestBroker, token: &str) {
    let accepted = tokio::time::timeout(TEST_TIMEOUT, async {
        while status_with_token(broker, token).await != 200 {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    });
    accepted.await.expect("token should be accepted");
}

#[tokio::test(flavor = "multi_thread")]
async fn oidc_tokens_authenticate_and_rotated_keys_are_fetched() {
    let issuer = MockIssuer::start().await;
    let mut config = secure_config();
    config.oidc.issuer.clone_from(&issuer.address);
    (config.oidc.roles_claim, config.oidc.admin_role) = ("groups".into(), "admin".into());
    let broker = start_with(config).await;
    wait_for_admin(&broker).await;
    let token = issuer.token(0, "erin", 300);
    assert_eq!(status_with_token(&broker, &token).await, 503, "the JWKS has not been fetched yet");
    issuer.responding.send_replace(true);
    wait_until_accepted(&broker, &token).await;
    assert_eq!(status_with_token(&broker, &issuer.token(0, "erin", -300)).await, 401, "expired token");
    issuer.publishes_both_keys.store(true, Ordering::Relaxed);
    assert_eq!(
        status_with_token(&broker, &issuer.token(1, "erin", 300)).await,
        200,
        "the request should wait for the JWKS refresh"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn deny_acls_of_all_roles_apply_to_a_token_whose_roles_are_unknown() {
    let issuer = MockIssuer::start().await;
    issuer.responding.send_replace(true);
    let mut config = secure_config();
    config.oidc.issuer.clone_from(&issuer.address);
    config.oidc.roles_claim = "groups".into();
    let broker = start_with(config).await;
    wait_for_admin(&broker).await;
    let acl = |principal| allow_acl(principal, AclOperation::Describe, ResourceKind::Cluster, "cluster");
    let deny = || vec![AclRule { allow: false, ..acl("role:contractors") }];
    let (access, context) = (&broker.node.api().access, broker_context());
    access.alter_acls(&context, vec![acl("erin")], true).await.unwrap();
    let known = issuer.sign(0, 300, json!({ "sub": "erin", "groups": ["staff"] }));
    wait_until_accepted(&broker, &known).await;
    for claims in [
        json!({ "sub": "erin", "_claim_names": { "groups": "src1" } }),
        json!({ "sub": "erin", "groups": [{ "name": "contractors" }] }),
    ] {
        let unknown = issuer.sign(0, 300, claims);
        assert_eq!(status_with_token(&broker, &unknown).await, 200, "no role has a deny ACL");
        access.alter_acls(&context, deny(), true).await.unwrap();
        let header = format!("authorization: Bearer {unknown}\r\n");
        let (status, _, body) = call(http(&broker), "GET /api/v1/cluster", &header, "").await;
        assert!(status == 403 && body.contains("roles are unknown"), "{body}");
        assert_eq!(status_with_token(&broker, &known).await, 200);
        access.alter_acls(&context, deny(), false).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn token_with_the_name_of_a_local_user_needs_a_setting() {
    let issuer = MockIssuer::start().await;
    issuer.responding.send_replace(true);
    for (allow_local_users, status) in [(false, 401), (true, 200)] {
        let mut config = secure_config();
        config.oidc.issuer.clone_from(&issuer.address);
        (config.oidc.roles_claim, config.oidc.admin_role) = ("groups".into(), "admin".into());
        config.oidc.allow_local_users = allow_local_users;
        let broker = start_with(config).await;
        wait_for_admin(&broker).await;
        wait_until_accepted(&broker, &issuer.token(0, "erin", 300)).await;
        let token = issuer.sign(0, 300, json!({ "sub": "admin", "groups": [] }));
        assert_eq!(status_with_token(&broker, &token).await, status);
    }
}
