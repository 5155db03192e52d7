//! A mirror logs in to its source with a client certificate.

use std::time::{Duration, UNIX_EPOCH};

use api::{AclOperation, ResourceKind};
use engine::runtime::{Clock, TlsMode};
use rcgen::{BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::user_transfer::{CliSession, start_with_admin};
use super::{PASSWORD, allow_acl, broker_context, create_user, secure_config, wait_for_admin};
use crate::support::process::{BrokerProcess, serve_command, spawn_broker};
use crate::support::{self, TestBroker, poll_until, rest};

const DAY_MS: i64 = 86_400_000;

/// A CA that writes its certificates and their keys to a directory.
struct CaDirectory(Issuer<'static, KeyPair>, TempDir);

impl CaDirectory {
    fn new(name: &str) -> Self {
        let (mut params, key) = (CertificateParams::default(), KeyPair::generate().unwrap());
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, name);
        let pem = params.self_signed(&key).unwrap().pem();
        let ca = Self(Issuer::new(params, key), tempfile::tempdir().unwrap());
        ca.write("ca.crt", &pem);
        ca
    }

    fn path(&self, file: &str) -> String {
        self.1.path().join(file).display().to_string()
    }

    fn write(&self, file: &str, text: &str) -> String {
        std::fs::write(self.path(file), text).unwrap();
        self.path(file)
    }

    /// Returns a certificate that expires half a day after `days`, and its key.
    fn issue(&self, name: &str, days: i64, usages: &[ExtendedKeyUsagePurpose]) -> (String, String) {
        let mut params = CertificateParams::new(["localhost".to_owned(), "127.0.0.1".to_owned()]).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        params.extended_key_usages = usages.to_vec();
        let expires_ms = Clock::system().now_ms() + days * DAY_MS + DAY_MS / 2;
        params.not_after = (UNIX_EPOCH + Duration::from_millis(expires_ms.unsigned_abs())).into();
        let key = KeyPair::generate().unwrap();
        (params.signed_by(&key, &self.0).unwrap().pem(), key.serialize_pem())
    }

    fn login_flags(&self, user: &str, days: i64) -> String {
        let (cert, key) = self.issue(user, days, &[ExtendedKeyUsagePurpose::ClientAuth]);
        format!("--source-cert {} --source-key {}", self.write("crt", &cert), self.write("key", &key))
    }
}

/// Starts a source with the topic `t`, which the users `first` and `second` may read.
async fn start_source(ca: &CaDirectory) -> TestBroker {
    let usages = [ExtendedKeyUsagePurpose::ClientAuth, ExtendedKeyUsagePurpose::ServerAuth];
    let (mut config, (cert, key)) = (secure_config(), ca.issue("altair-broker", 400, &usages));
    (config.tls.mode, config.tls.ca) = (TlsMode::Both, ca.path("ca.crt"));
    (config.tls.cert, config.tls.key) = (ca.write("broker.crt", &cert), ca.write("broker.key", &key));
    let source = support::start_with(config).await;
    wait_for_admin(&source).await;
    CliSession::with_password(&source, "admin", PASSWORD).run("topic create t --partitions 1");
    set_access(&source, "first", true).await;
    set_access(&source, "second", true).await;
    source
}

async fn set_access(source: &TestBroker, user: &str, is_allowed: bool) {
    let acls = vec![allow_acl(user, AclOperation::All, ResourceKind::Topic, "t")];
    source.node.api().access.alter_acls(&broker_context(), acls, is_allowed).await.unwrap();
}

async fn copy_and_replace_credentials(address: fn(&TestBroker) -> String) {
    let (ca, other_ca) = (CaDirectory::new("trusted"), CaDirectory::new("other"));
    let (source, (broker, target, _)) = tokio::join!(start_source(&ca), start_with_admin());
    let produce_and_wait = async |value: &str| {
        CliSession::with_password(&source, "admin", PASSWORD).run(&format!("produce t {value}"));
        poll_until(async || target.run("consume t --from earliest"), |text| text.contains(value)).await;
    };
    let stored = || broker.node.api().mirrors.watch().borrow().mirrors.get("m").unwrap().spec.source.clone();
    let health = async || format!("{:?}", broker.node.api().health().await.components()["background_tasks"]);
    let trust = format!("--source-ca {}", ca.path("ca.crt"));
    let create = format!("mirror create m --topic t --from {} {trust}", address(&source));
    target.check(&format!("{create} {}", other_ca.login_flags("first", 400)), 2, "UnknownCA");
    let output = target.check(&format!("{create} {} -v", ca.login_flags("first", 29)), 0, "in 29 days");
    assert!(!format!("{output} {:?}", stored()).contains("PRIVATE KEY"));
    poll_until(health, |text| text.contains("certificate-expired")).await;
    poll_until(async || target.run("mirror status m"), |text| text.contains(" mirroring ")).await;
    produce_and_wait("tea").await;

    let before = stored();
    target.check(&format!("mirror update m {}", other_ca.login_flags("second", 400)), 2, "UnknownCA");
    target.check("mirror update m --source-tls=false", 2, "requires TLS");
    target.run(&format!("mirror update m {trust}"));
    assert_eq!(stored(), before);
    target.run(&format!("mirror update m {}", ca.login_flags("second", 30)));
    poll_until(health, |text| !text.contains("certificate-expired")).await;
    set_access(&source, "first", false).await;
    produce_and_wait("coffee").await;

    create_user(source.node.api(), "second", PASSWORD).await;
    let password = format!("--source-user second --source-password-file {}", ca.write("password", PASSWORD));
    target.run(&format!("mirror update m --clear-credentials {password}"));
    assert!(matches!(stored().credentials, api::SourceCredentials::Password { .. }));
    target.run(&format!("mirror update m --clear-credentials {}", ca.login_flags("second", 400)));
    assert_eq!(*stored().credentials.login(), api::SourceCredentials::None);
    target.run("mirror failover m --yes");
    assert_eq!(stored().credentials, api::SourceCredentials::None, "a promotion should discard the key");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn grpc_mirror_logs_in_with_a_replaceable_certificate() {
    Box::pin(copy_and_replace_credentials(|source| source.node.addresses().grpc.to_string())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kafka_mirror_logs_in_with_a_replaceable_certificate() {
    let address = |source: &TestBroker| format!("kafka://{}", source.node.address_of("kafka").unwrap());
    Box::pin(copy_and_replace_credentials(address)).await;
}

async fn create_over_rest(address: std::net::SocketAddr, cert: &str, key: &str) -> String {
    let security = json!({ "cert": cert, "key": key });
    let body = json!({ "name": "m", "from": [address.to_string()], "topics": ["t"], "security": security });
    rest::send(address, "POST /api/v1/mirrors", body).await.1.to_string()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unusable_certificates_are_rejected_without_quoting_the_key() {
    let (ca, broker) = (CaDirectory::new("trusted"), support::start().await);
    let ((cert, key), expired) = (ca.issue("a", 400, &[]), ca.issue("a", -1, &[]));
    for ((cert, key), expected) in [
        ((cert.clone(), expired.1.clone()), "does not match"),
        ((cert.clone(), key.replace("PRIVATE", "ENCRYPTED PRIVATE")), "is encrypted"),
        ((cert.clone(), key.replace('\n', " ")), "not a private key in PEM"),
        ((key.clone(), key.clone()), "not a certificate in PEM"),
        ((cert.repeat(200), key.clone()), "larger than 64 KiB"),
        ((format!("{cert}{}", expired.0), key), "a CA in the chain"),
        (expired, "expired at"),
        (ca.issue("a", 400, &[ExtendedKeyUsagePurpose::ServerAuth]), "clientAuth"),
    ] {
        let create = async || create_over_rest(rest::http(&broker), &cert, &key).await;
        // A new cluster raises its feature level after it has started.
        let error = poll_until(create, |error| !error.contains("finalized")).await;
        assert!(error.contains(expected) && !error.contains(&key[50..80]), "{expected}: {error}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn certificate_is_rejected_until_the_upgrade_is_finalized() {
    let (data, (cert, key)) =
        (tempfile::tempdir().unwrap(), CaDirectory::new("trusted").issue("a", 400, &[]));
    let (child, _log, started) = spawn_broker(serve_command(data.path()).env("ALTAIR_FEATURE_LEVEL", "15"));
    let (_process, started) = (BrokerProcess(child), serde_json::from_str::<Value>(&started).unwrap());
    let address = started["http"].as_str().unwrap().parse().unwrap();
    let expected = "cannot use a client certificate until the cluster upgrade is finalized";
    poll_until(async || create_over_rest(address, &cert, &key).await, |error| error.contains(expected)).await;
}
