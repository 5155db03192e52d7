//! Tests TLS and mTLS, both from clients to brokers and between brokers.

mod client_certificates;
mod intermediate_ca;
mod reloading;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use api::HealthLevel;
use client::{Client, ClientConfig, Login, Tls};
use engine::runtime::{CertUserNameField, Clock, TlsMode, TlsPemContents};
use futures::future::join_all;
use rcgen::{BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use wire::pb;

use super::{PASSWORD, allow_acl, broker_context, secure_config, wait_for_admin};
use crate::support::{TEST_TIMEOUT, TestBroker, start_on};

/// A self-signed certificate authority (CA): its issuer and its certificate in PEM format.
struct TestCa(Issuer<'static, KeyPair>, String);

impl TestCa {
    fn new() -> Self {
        Self::with_params(CertificateParams::default())
    }

    fn with_params(mut params: CertificateParams) -> Self {
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().unwrap();
        let pem = params.self_signed(&key).unwrap().pem();
        Self(Issuer::new(params, key), pem)
    }

    /// Issues a certificate and returns it with its key. A broker certificate is valid for server and client
    /// authentication, a user certificate only for client authentication.
    fn sign(&self, name: &str, is_broker: bool) -> (String, String) {
        let names = vec!["localhost".to_owned(), "127.0.0.1".to_owned()];
        self.sign_with(CertificateParams::new(names).unwrap(), name, is_broker)
    }

    /// Issues a certificate that is valid only for server authentication, as public CAs do.
    fn sign_server_only(&self) -> (String, String) {
        let mut params =
            CertificateParams::new(vec!["localhost".to_owned(), "127.0.0.1".to_owned()]).unwrap();
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        let key = KeyPair::generate().unwrap();
        (params.signed_by(&key, &self.0).unwrap().pem(), key.serialize_pem())
    }

    fn sign_with(&self, mut params: CertificateParams, name: &str, is_broker: bool) -> (String, String) {
        params.distinguished_name.push(DnType::CommonName, name);
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        if is_broker {
            params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
        }
        let key = KeyPair::generate().unwrap();
        (params.signed_by(&key, &self.0).unwrap().pem(), key.serialize_pem())
    }
}

/// Returns the parameters of a certificate that is valid from the start of one year to the start of another.
fn valid_between(start: i32, end: i32) -> CertificateParams {
    let mut params = CertificateParams::default();
    (params.not_before, params.not_after) =
        (rcgen::date_time_ymd(start, 1, 1), rcgen::date_time_ymd(end, 1, 1));
    params
}

/// The health check warns operators about certificate expiry before clients are affected.
#[tokio::test(flavor = "multi_thread")]
async fn health_reports_expiring_and_expired_certificate() {
    let (test_ca, dir) = (TestCa::new(), tempfile::tempdir().unwrap());
    let day = Duration::from_secs(86_400);
    let now = std::time::UNIX_EPOCH + Duration::from_millis(u64::try_from(Clock::system().now_ms()).unwrap());
    for (expires_at, health, expected) in [
        (now + 400 * day, HealthLevel::Healthy, ""),
        (now + 10 * day + day / 2, HealthLevel::Degraded, "in 10 days"),
        (now - day, HealthLevel::Unhealthy, "expired at"),
    ] {
        let mut params = CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
        params.not_after = expires_at.into();
        let (certificate, key) = test_ca.sign_with(params, "altair-broker", true);
        let mut config = secure_config();
        config.tls.mode = TlsMode::Required;
        let files = [("crt", &certificate), ("key", &key), ("ca", &test_ca.1)].map(|(name, text)| {
            let path = dir.path().join(name);
            std::fs::write(&path, text).unwrap();
            path.to_str().unwrap().to_owned()
        });
        [config.tls.cert, config.tls.key, config.tls.ca] = files;
        let broker = start_on(config, Arc::new(disk::faulty::FaultyDisk::without_crashes())).await.unwrap();
        let report = broker.node.api().health().await;
        let component = &report.components()["certificate"];
        assert_eq!(component.health, health, "{component:?}");
        assert!(component.message.contains(expected), "{component:?}");
        broker.stop().await;
    }
}

/// In this mode, the broker reads the first byte of a request separately.
#[tokio::test(flavor = "multi_thread")]
async fn plaintext_health_check_passes_the_connection_limit_if_tls_is_optional() {
    let (test_ca, dir) = (TestCa::new(), tempfile::tempdir().unwrap());
    let (certificate, key) = test_ca.sign("altair-broker", true);
    let mut config = crate::support::config();
    (config.tls.mode, config.limits.connections_per_address) = (TlsMode::Both, Some(2));
    [config.tls.cert, config.tls.key, config.tls.ca] =
        [("crt", &certificate), ("key", &key), ("ca", &test_ca.1)].map(|(name, text)| {
            let path = dir.path().join(name);
            std::fs::write(&path, text).unwrap();
            path.to_str().unwrap().to_owned()
        });
    let broker = start_on(config, Arc::new(disk::faulty::FaultyDisk::without_crashes())).await.unwrap();
    let mut held = Vec::new();
    for (path, status) in [
        ("health/live", 200),
        ("health/live", 200),
        ("api/v1/topics", 429),
        ("metrics", 200),
        ("health/live", 200),
    ] {
        let mut stream = TcpStream::connect(broker.node.addresses().http).await.unwrap();
        stream.write_all(format!("GET /{path} HTTP/1.1\r\nHost: x\r\n\r\n").as_bytes()).await.unwrap();
        let mut line = [0; 12];
        tokio::time::timeout(TEST_TIMEOUT, stream.read_exact(&mut line)).await.unwrap().unwrap();
        assert_eq!(String::from_utf8_lossy(&line), format!("HTTP/1.1 {status}"));
        held.push(stream);
    }
    drop(held);
    broker.stop().await;
}

/// A server-only certificate can be presented to clients but cannot be used between brokers. Configuring it
/// as the broker certificate fails validation.
#[tokio::test(flavor = "multi_thread")]
async fn server_only_certificate_works_for_clients_but_not_between_brokers() {
    let (test_ca, public_ca) = (TestCa::new(), TestCa::new());
    let dir = tempfile::tempdir().unwrap();
    let write_file = |name: &str, text: &str| {
        let path = dir.path().join(name);
        std::fs::write(&path, text).unwrap();
        path.to_str().unwrap().to_owned()
    };
    let (broker_cert, public_cert) = (test_ca.sign("altair-broker", true), public_ca.sign_server_only());
    let mut config = secure_config();
    config.tls.mode = TlsMode::Required;
    (config.tls.cert, config.tls.key) =
        (write_file("crt", &broker_cert.0), write_file("key", &broker_cert.1));
    (config.tls.clients_cert, config.tls.clients_key) =
        (write_file("shown", &public_cert.0), write_file("shown.key", &public_cert.1));
    config.tls.ca = write_file("ca", &test_ca.1);
    let set = |key: &str, value: &str| (key.to_owned(), value.to_owned(), "--set".to_owned());
    let check_config = |cert: &str| {
        let seeds = "127.0.0.1:7501,127.0.0.1:7502";
        let flags = [("tls.mode", "required"), ("tls.cert", cert), ("cluster.seeds", seeds)];
        let flags = flags.into_iter().chain([("cluster.bootstrap_expect", "2")]);
        let flags = flags.map(|(key, value)| set(key, value)).collect();
        broker::config::load(&broker::config::ConfigLoadInputs { flags, ..Default::default() }).map(drop)
    };
    assert!(check_config(&config.tls.cert).is_ok());
    let error = check_config(&config.tls.clients_cert).unwrap_err().to_string();
    assert!(error.contains("tls.clients_cert"), "{error}");

    let broker = start_on(config, Arc::new(disk::faulty::FaultyDisk::without_crashes())).await.unwrap();
    wait_for_admin(&broker).await;
    let admin = Login::password("admin", PASSWORD);
    assert_eq!(
        authenticated_user(client_config(&broker).tls(Tls::from_ca_pem(public_ca.1.clone())).login(admin))
            .await
            .unwrap(),
        "admin"
    );
    // Connect the way a health probe does.
    let stream = TcpStream::connect(broker.node.addresses().http).await.unwrap();
    assert!(engine::runtime::connect_for_health_probe(Box::new(stream)).await.is_ok());
    broker.stop().await;
}

async fn start_tls_cluster(test_ca: &TestCa, mode: TlsMode) -> (Vec<TestBroker>, tempfile::TempDir) {
    let dir = tempfile::tempdir().unwrap();
    let (certificate, key) = test_ca.sign("altair-broker", true);
    let write_file = |name: &str, text: &str| {
        let path = dir.path().join(name);
        std::fs::write(&path, text).unwrap();
        path.to_str().unwrap().to_owned()
    };
    let (cert, key, ca) =
        (write_file("crt", &certificate), write_file("key", &key), write_file("ca", &test_ca.1));
    let peers = local_cluster::supervise::free_addresses(3).unwrap();
    let seeds: Vec<String> = peers.iter().map(ToString::to_string).collect();
    let started = (1..).zip(&peers).map(|(id, peer)| {
        let mut config = secure_config();
        (config.node.id, config.peer.addr) = (id, *peer);
        (config.cluster.seeds, config.cluster.bootstrap_expect) = (seeds.clone(), Some(3));
        (config.tls.mode, config.tls.cert, config.tls.key, config.tls.ca) =
            (mode, cert.clone(), key.clone(), ca.clone());
        start_on(config, Arc::new(disk::faulty::FaultyDisk::without_crashes()))
    });
    let brokers: Vec<TestBroker> =
        join_all(started).await.into_iter().map(|broker| broker.unwrap()).collect();
    wait_for_admin(&brokers[0]).await;
    (brokers, dir)
}

fn client_config(broker: &TestBroker) -> ClientConfig {
    ClientConfig::new([broker.node.addresses().grpc.to_string()])
}

async fn authenticated_user(config: ClientConfig) -> Result<String, client::ClientError> {
    let client = Client::start(config).unwrap();
    client.security().who_am_i(pb::WhoAmIRequest {}).await.map(|user| user.name)
}

/// Sends a plaintext handshake to the peer port. Returns the number of bytes received, which is 0 if the
/// connection is closed.
async fn plaintext_handshake_reply_len(address: SocketAddr) -> usize {
    let mut stream = TcpStream::connect(address).await.unwrap();
    stream.write_all(b"ALTPEER\x01\x01\0\0\0\0\0\0\0").await.unwrap();
    let mut buffer = [0; 64];
    tokio::time::timeout(TEST_TIMEOUT, stream.read(&mut buffer))
        .await
        .expect("connection should close")
        .unwrap_or(0)
}

#[tokio::test(flavor = "multi_thread")]
async fn required_tls_rejects_plaintext_and_untrusted_certificates() {
    let test_ca = TestCa::new();
    let (brokers, _dir) = start_tls_cluster(&test_ca, TlsMode::Required).await;
    let client_tls = || Tls::from_ca_pem(test_ca.1.clone());
    let admin = || Login::password("admin", PASSWORD);
    assert_eq!(
        authenticated_user(client_config(&brokers[0]).tls(client_tls()).login(admin())).await.unwrap(),
        "admin"
    );
    let (certificate, key) = test_ca.sign("carol", false);
    assert_eq!(
        authenticated_user(client_config(&brokers[1]).tls(client_tls().with_client_cert(certificate, key)))
            .await
            .unwrap(),
        "carol"
    );

    let fail_fast = |config: ClientConfig| {
        let retry = client::RetryConfig { retries: 1, ..client::RetryConfig::default() };
        ClientConfig { retry, ..config }
    };
    assert!(
        authenticated_user(fail_fast(client_config(&brokers[0]))).await.is_err(),
        "plaintext should be rejected"
    );
    let other_ca = TestCa::new();
    assert!(
        authenticated_user(fail_fast(client_config(&brokers[0]).tls(Tls::from_ca_pem(other_ca.1.clone()))))
            .await
            .is_err(),
        "the client should reject an untrusted broker"
    );
    let (certificate, key) = other_ca.sign("admin", false);
    let untrusted =
        fail_fast(client_config(&brokers[0]).tls(client_tls().with_client_cert(certificate, key)));
    assert!(
        authenticated_user(untrusted).await.is_err(),
        "a client certificate from another CA should be rejected"
    );
    assert_eq!(
        plaintext_handshake_reply_len(brokers[0].node.addresses().peer).await,
        0,
        "the peer port should reject plaintext"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn tls_mode_both_accepts_plaintext_and_tls() {
    let test_ca = TestCa::new();
    let (brokers, _dir) = start_tls_cluster(&test_ca, TlsMode::Both).await;
    let admin = || Login::password("admin", PASSWORD);
    assert_eq!(authenticated_user(client_config(&brokers[0]).login(admin())).await.unwrap(), "admin");
    let tls = Tls::from_ca_pem(test_ca.1.clone());
    assert_eq!(
        authenticated_user(client_config(&brokers[2]).tls(tls).login(admin())).await.unwrap(),
        "admin"
    );
}

/// A certificate that is valid only for client authentication, or is from `tls.clients_ca`, does not identify a broker.
#[tokio::test(flavor = "multi_thread")]
async fn user_certificate_is_rejected_on_peer_port() {
    use engine::runtime::{Net as _, TcpNet, TlsPeerNetwork};
    let (test_ca, clients_ca) = (TestCa::new(), TestCa::new());
    let peer_net = |certificate: (String, String)| {
        let files = TlsPemContents {
            certificate: certificate.0.into(),
            key: certificate.1.into(),
            authorities: test_ca.1.clone().into(),
            client_authorities: Some(clients_ca.1.clone().into()),
            for_clients: None,
        };
        let tls = engine::runtime::BrokerTlsContext::new(
            TlsMode::Required,
            CertUserNameField::CommonName,
            move || Ok(files.clone()),
        )
        .unwrap();
        TlsPeerNetwork::new(Arc::new(TcpNet), Arc::new(tls))
    };
    let broker = peer_net(test_ca.sign("altair-broker", true));
    let listener = broker.listen("127.0.0.1:0".parse().unwrap()).await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    for (ca, is_broker, is_accepted) in
        [(&test_ca, true, true), (&test_ca, false, false), (&clients_ca, true, false)]
    {
        let dialer = peer_net(ca.sign("dialer", is_broker));
        let (received, ()) = tokio::join!(
            async {
                let (mut stream, _) = listener.accept().await.unwrap();
                let mut buffer = [0; 5];
                stream.read_exact(&mut buffer).await.is_ok()
            },
            async {
                // In TLS 1.3, the client learns that its certificate was rejected only after its handshake
                // completes.
                if let Ok(mut stream) = dialer.connect(&address, Duration::from_secs(10)).await {
                    drop(stream.write_all(b"hello").await);
                    drop(stream.flush().await);
                }
            }
        );
        assert_eq!(received, is_accepted, "broker certificate: {is_broker}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn acls_and_quotas_apply_to_the_distinguished_name_of_a_certificate() {
    /// What Java's `X500Principal` prints for this subject.
    const SUBJECT: &str = r"CN=carol,1.2.840.113549.1.9.1=#1603634078,OU=\ a\+b\=ü\#,O=Shop\, Inc.,C=DE";
    let test_ca = TestCa::new();
    let (brokers, _dir) = start_tls_cluster(&test_ca, TlsMode::Required).await;
    let mut params = CertificateParams::default();
    params.distinguished_name = rcgen::DistinguishedName::new();
    let subject = &mut params.distinguished_name;
    subject.push(DnType::CountryName, "DE");
    subject.push(DnType::OrganizationName, "Shop, Inc.");
    subject.push(DnType::OrganizationalUnitName, " a+b=ü#");
    subject.push(
        DnType::CustomDnType(vec![1, 2, 840, 113_549, 1, 9, 1]),
        rcgen::DnValue::Ia5String("c@x".try_into().unwrap()),
    );
    let (certificate, key) = test_ca.sign_with(params, "carol", false);
    let allow =
        |principal, topic| allow_acl(principal, api::AclOperation::All, api::ResourceKind::Topic, topic);
    let deny = api::AclRule { allow: false, ..allow(SUBJECT, "denied") };
    let acls = vec![allow(SUBJECT, "by-subject"), allow("carol", "by-name"), allow("carol", "denied"), deny];
    let access = &brokers[0].node.api().access;
    access.alter_acls(&broker_context(), acls, true).await.unwrap();
    let tls = Tls::from_ca_pem(test_ca.1.clone()).with_client_cert(certificate, key);
    let client = Client::start(client_config(&brokers[0]).tls(tls)).unwrap();
    for (topic, is_allowed) in [("by-subject", true), ("by-name", true), ("denied", false)] {
        let created = client.admin().create_topic(client::NewTopic::new(topic).partitions(1)).await;
        assert_eq!(created.is_ok(), is_allowed, "{topic}: {created:?}");
        let request = api::CheckPermissionRequest {
            user: SUBJECT.into(),
            permission: api::AclOperation::Create,
            kind: api::ResourceKind::Topic,
            name: topic.into(),
        };
        assert_eq!(
            access.test_permission(&broker_context(), &request).unwrap().0.allowed,
            is_allowed,
            "{topic}"
        );
    }
    let request = pb::ChangePasswordRequest { name: "carol".into(), password: PASSWORD.into() };
    let error = client.security().change_password(request).await.unwrap_err().to_string();
    assert!(error.contains("only an administrator"), "a password would escape the deny ACL: {error}");

    let holder = api::AuthenticatedUser {
        name: "carol".into(),
        auth_method: api::AuthMethod::Certificate,
        expires_ms: None,
        roles: vec![SUBJECT.into()],
    };
    let context = api::RequestContext { principal: api::Principal::User(holder.into()), ..broker_context() };
    assert!(!access.check_request_time(&context));
    let rates = [(api::QuotaMetric::RequestTime, Some(1_000))].into();
    access
        .alter_quota_rates(&broker_context(), (api::QuotaKind::User, SUBJECT.into()), rates, false)
        .await
        .unwrap();
    assert!(access.check_request_time(&context), "the subject's quota should apply");
}

#[tokio::test(flavor = "multi_thread")]
async fn administrators_cannot_delete_each_other_through_different_brokers() {
    let (brokers, _dir) = start_tls_cluster(&TestCa::new(), TlsMode::Required).await;
    let access = |index: usize| &brokers[index].node.api().access;
    let request = api::PutUserRequest {
        name: "root".into(),
        password: Some(api::SecretText(PASSWORD.into())),
        roles: vec!["admin".into()],
        exists: false,
    };
    access(1).put_user(&broker_context(), request).await.unwrap();
    let count_users = async || access(0).list_users(&broker_context()).unwrap().len();
    crate::support::poll_until(count_users, |count| *count == 2).await;
    let delete = |index, caller, other: &str| {
        access(index).delete_user(&super::context_for(super::cert_principal(caller)), other.into())
    };
    let (first, second) = tokio::join!(delete(0, "admin", "root"), delete(1, "root", "admin"));
    assert_ne!(first.is_ok(), second.is_ok(), "{first:?}, {second:?}");
    assert_eq!(first.and(second).unwrap_err().code, wire::error_code::ErrorCode::Conflict);
}
