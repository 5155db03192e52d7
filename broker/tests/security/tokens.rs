//! Tests OpenID Connect (OIDC) token authentication against a mock issuer.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use engine::runtime::{Clock, Fatal, Tasks};
use jsonwebtoken::jwk::Jwk;
use jsonwebtoken::{Algorithm, EncodingKey, Header, encode};
use rcgen::KeyPair;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio::sync::watch;

use super::support::rest::{call, http};
use super::support::{PATIENCE, TestBroker, start_with};
use super::{await_users, secured};

/// A mock OIDC issuer with two signing keys. It publishes the second key only once `publishes_both_keys` is
/// set, and does not respond until `responding` is set.
struct Issuer {
    address: String,
    keys: [EncodingKey; 2],
    shows_both: Arc<AtomicBool>,
    answers: watch::Sender<bool>,
}

impl Issuer {
    async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = format!("http://{}", listener.local_addr().unwrap());
        let keys = [(); 2].map(|()| {
            let pair = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
            EncodingKey::from_ec_der(&pair.serialize_der())
        });
        let shown: Vec<Value> = (0..)
            .zip(&keys)
            .map(|(number, key)| {
                let key = Jwk::from_encoding_key(key, Algorithm::ES256).unwrap();
                let mut key = serde_json::to_value(key).unwrap();
                key["kid"] = json!(number.to_string());
                key
            })
            .collect();
        let shows_both = Arc::new(AtomicBool::new(false));
        let (own, both) = (address.clone(), shows_both.clone());
        let (answers, mut may_answer) = watch::channel(false);
        let serve = async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let mut heard = vec![0; 4_096];
                let count = stream.read(&mut heard).await.unwrap_or(0);
                let _ = may_answer.wait_for(|answers| *answers).await;
                let asked = String::from_utf8_lossy(&heard[..count]).into_owned();
                let body = if asked.starts_with("GET /.well-known/openid-configuration ") {
                    json!({ "issuer": own, "jwks_uri": format!("{own}/keys") })
                } else {
                    let count = if both.load(Ordering::Relaxed) { 2 } else { 1 };
                    json!({ "keys": shown[..count] })
                };
                let body = body.to_string();
                let head = format!("HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: {}", body.len());
                drop(stream.write_all(format!("{head}\r\n\r\n{body}").as_bytes()).await);
            }
        };
        Tasks::root(Fatal::new()).spawn("issuer", 0, serve);
        Self { address, keys, shows_both, answers }
    }

    /// Returns a token for `user`, signed with the key at `key_index`.
    fn token(&self, key: usize, user: &str, lasts_s: i64) -> String {
        let until = Clock::system().now_ms() / 1_000 + lasts_s;
        let claims = json!({
            "iss": self.address, "aud": "altair", "sub": user, "exp": until, "groups": ["admin"],
        });
        let header = Header { kid: Some(key.to_string()), ..Header::new(Algorithm::ES256) };
        encode(&header, &claims, &self.keys[key]).unwrap()
    }
}

async fn status(broker: &TestBroker, token: &str) -> u16 {
    let header = format!("authorization: Bearer {token}\r\n");
    call(http(broker), "GET /api/v1/cluster", &header, "").await.0
}

async fn awaited(broker: &TestBroker, token: &str) {
    let taken = tokio::time::timeout(PATIENCE, async {
        while status(broker, token).await != 200 {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    });
    taken.await.expect("token should be accepted");
}

#[tokio::test(flavor = "multi_thread")]
async fn tokens_of_the_issuer_are_logins_and_its_new_keys_are_found() {
    let issuer = Issuer::start().await;
    let mut config = secured();
    config.oidc.issuer.clone_from(&issuer.address);
    (config.oidc.roles_claim, config.oidc.admin_role) = ("groups".into(), "admin".into());
    let broker = start_with(config).await;
    await_users(&broker).await;
    let token = issuer.token(0, "erin", 300);
    assert_eq!(status(&broker, &token).await, 503, "the JWKS has not been fetched yet");
    issuer.answers.send_replace(true);
    awaited(&broker, &token).await;
    assert_eq!(status(&broker, &issuer.token(0, "erin", -300)).await, 401, "expired token");
    issuer.shows_both.store(true, Ordering::Relaxed);
    assert_eq!(
        status(&broker, &issuer.token(1, "erin", 300)).await,
        200,
        "the request should wait for the JWKS refresh"
    );
}
