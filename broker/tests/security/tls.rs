//! Tests TLS and mTLS, both from clients to brokers and between brokers.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use api::Health;
use client::{Client, ClientConfig, Login, Tls};
use engine::runtime::{Clock, TlsFiles, TlsMode, UserFrom};
use futures::future::join_all;
use rcgen::{BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use wire::pb;

use super::support::{PATIENCE, TestBroker, start_on};
use super::{PASSWORD, await_users, secured};

/// A self-signed certificate authority (CA): its issuer and its certificate in PEM format.
struct Authority(Issuer<'static, KeyPair>, String);

impl Authority {
    fn new() -> Self {
        let mut params = CertificateParams::new(Vec::new()).unwrap();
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
    fn sign_for_servers(&self) -> (String, String) {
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

/// The health check warns operators about certificate expiry before clients are affected.
#[tokio::test(flavor = "multi_thread")]
async fn a_certificate_that_ends_soon_or_has_ended_is_told() {
    let (authority, dir) = (Authority::new(), tempfile::tempdir().unwrap());
    let day = Duration::from_secs(86_400);
    let now = std::time::UNIX_EPOCH + Duration::from_millis(u64::try_from(Clock::system().now_ms()).unwrap());
    for (end, health, said) in [
        (now + 400 * day, Health::Healthy, ""),
        (now + 10 * day + day / 2, Health::Degraded, "in 10 days"),
        (now - day, Health::Unhealthy, "ended at"),
    ] {
        let mut params = CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
        params.not_after = end.into();
        let (certificate, key) = authority.sign_with(params, "altair-broker", true);
        let mut config = secured();
        config.tls.mode = TlsMode::Required;
        let files = [("crt", &certificate), ("key", &key), ("ca", &authority.1)].map(|(name, text)| {
            let path = dir.path().join(name);
            std::fs::write(&path, text).unwrap();
            path.to_str().unwrap().to_owned()
        });
        [config.tls.cert, config.tls.key, config.tls.ca] = files;
        let broker = start_on(config, Arc::new(disk::faulty::FaultyDisk::quiet())).await.unwrap();
        let report = broker.node.api().health().await;
        let told = &report.components()["certificate"];
        assert_eq!(told.health, health, "{told:?}");
        assert!(told.message.contains(said), "{told:?}");
        broker.stop().await;
    }
}

/// A server-only certificate can be presented to clients but cannot be used between brokers. Configuring it
/// as the broker certificate fails validation.
#[tokio::test(flavor = "multi_thread")]
async fn clients_may_be_shown_a_certificate_that_opens_nothing_between_brokers() {
    let (authority, public) = (Authority::new(), Authority::new());
    let dir = tempfile::tempdir().unwrap();
    let file = |name: &str, text: &str| {
        let path = dir.path().join(name);
        std::fs::write(&path, text).unwrap();
        path.to_str().unwrap().to_owned()
    };
    let (own, shown) = (authority.sign("altair-broker", true), public.sign_for_servers());
    let mut config = secured();
    config.tls.mode = TlsMode::Required;
    (config.tls.cert, config.tls.key) = (file("crt", &own.0), file("key", &own.1));
    (config.tls.clients_cert, config.tls.clients_key) =
        (file("shown", &shown.0), file("shown.key", &shown.1));
    config.tls.ca = file("ca", &authority.1);
    let tls = broker::certificates::load(&config.tls).unwrap().unwrap();
    let set = |key: &str, value: &str| (key.to_owned(), value.to_owned(), "--set".to_owned());
    let checked = |cert: &str| {
        let seeds = "127.0.0.1:7501,127.0.0.1:7502";
        let flags = [("tls.mode", "required"), ("tls.cert", cert), ("cluster.seeds", seeds)];
        let flags = flags.into_iter().chain([("cluster.bootstrap_expect", "2")]);
        let flags = flags.map(|(key, value)| set(key, value)).collect();
        broker::config::load(&broker::config::LoadArgs { flags, ..Default::default() }).map(drop)
    };
    assert!(checked(&config.tls.cert).is_ok());
    let refused = checked(&config.tls.clients_cert).unwrap_err().to_string();
    assert!(refused.contains("tls.clients_cert"), "{refused}");

    let broker = start_on(config, Arc::new(disk::faulty::FaultyDisk::quiet())).await.unwrap();
    await_users(&broker).await;
    let admin = Login::password("admin", PASSWORD);
    assert_eq!(who(sdk(&broker).tls(Tls::trusting(public.1.clone())).login(admin)).await.unwrap(), "admin");
    // Connect the way a health probe does.
    let stream = TcpStream::connect(broker.node.addresses().http).await.unwrap();
    assert!(tls.visit(Box::new(stream), "http/1.1").await.is_ok());
    broker.stop().await;
}

async fn cluster(authority: &Authority, mode: TlsMode) -> (Vec<TestBroker>, tempfile::TempDir) {
    let dir = tempfile::tempdir().unwrap();
    let (certificate, key) = authority.sign("altair-broker", true);
    let file = |name: &str, text: &str| {
        let path = dir.path().join(name);
        std::fs::write(&path, text).unwrap();
        path.to_str().unwrap().to_owned()
    };
    let (cert, key, ca) = (file("crt", &certificate), file("key", &key), file("ca", &authority.1));
    let peers = local_cluster::supervise::free_addresses(3).unwrap();
    let seeds: Vec<String> = peers.iter().map(ToString::to_string).collect();
    let started = (1..).zip(&peers).map(|(id, peer)| {
        let mut config = secured();
        (config.node.id, config.peer.addr) = (id, *peer);
        (config.cluster.seeds, config.cluster.bootstrap_expect) = (seeds.clone(), Some(3));
        (config.tls.mode, config.tls.cert, config.tls.key, config.tls.ca) =
            (mode, cert.clone(), key.clone(), ca.clone());
        start_on(config, Arc::new(disk::faulty::FaultyDisk::quiet()))
    });
    let brokers: Vec<TestBroker> =
        join_all(started).await.into_iter().map(|broker| broker.unwrap()).collect();
    await_users(&brokers[0]).await;
    (brokers, dir)
}

fn sdk(broker: &TestBroker) -> ClientConfig {
    ClientConfig::new([broker.node.addresses().grpc.to_string()])
}

async fn who(config: ClientConfig) -> Result<String, client::ClientError> {
    let client = Client::start(config).unwrap();
    client.security().who_am_i(pb::WhoAmIRequest {}).await.map(|user| user.name)
}

/// Sends a plaintext handshake to the peer port. Returns the number of bytes received, which is 0 if the
/// connection is closed.
async fn told(address: SocketAddr) -> usize {
    let mut stream = TcpStream::connect(address).await.unwrap();
    stream.write_all(b"ALTPEER\x01\x01\0\0\0\0\0\0\0").await.unwrap();
    let mut heard = [0; 64];
    tokio::time::timeout(PATIENCE, stream.read(&mut heard))
        .await
        .expect("connection should close")
        .unwrap_or(0)
}

#[tokio::test(flavor = "multi_thread")]
async fn brokers_and_clients_speak_tls_and_nothing_else() {
    let authority = Authority::new();
    let (brokers, _dir) = cluster(&authority, TlsMode::Required).await;
    let trusting = || Tls::trusting(authority.1.clone());
    let admin = || Login::password("admin", PASSWORD);
    assert_eq!(who(sdk(&brokers[0]).tls(trusting()).login(admin())).await.unwrap(), "admin");
    let (certificate, key) = authority.sign("carol", false);
    assert_eq!(who(sdk(&brokers[1]).tls(trusting().showing(certificate, key))).await.unwrap(), "carol");

    let quick = |config: ClientConfig| {
        let retry = client::RetryConfig { retries: 1, ..client::RetryConfig::default() };
        ClientConfig { retry, ..config }
    };
    assert!(who(quick(sdk(&brokers[0]))).await.is_err(), "plaintext should be rejected");
    let other = Authority::new();
    assert!(
        who(quick(sdk(&brokers[0]).tls(Tls::trusting(other.1.clone())))).await.is_err(),
        "the client should reject an untrusted broker"
    );
    let (certificate, key) = other.sign("admin", false);
    let foreign = quick(sdk(&brokers[0]).tls(trusting().showing(certificate, key)));
    assert!(who(foreign).await.is_err(), "a client certificate from another CA should be rejected");
    assert_eq!(told(brokers[0].node.addresses().peer).await, 0, "the peer port should reject plaintext");
}

#[tokio::test(flavor = "multi_thread")]
async fn while_a_cluster_changes_over_both_kinds_of_connections_work() {
    let authority = Authority::new();
    let (brokers, _dir) = cluster(&authority, TlsMode::Both).await;
    let admin = || Login::password("admin", PASSWORD);
    assert_eq!(who(sdk(&brokers[0]).login(admin())).await.unwrap(), "admin");
    let tls = Tls::trusting(authority.1.clone());
    assert_eq!(who(sdk(&brokers[2]).tls(tls).login(admin())).await.unwrap(), "admin");
}

/// A certificate that is valid only for client authentication does not identify a peer broker.
#[tokio::test(flavor = "multi_thread")]
async fn a_users_certificate_makes_no_broker() {
    use engine::runtime::{Net as _, PeerNet, TcpNet};
    let authority = Authority::new();
    let peers = |certificate: (String, String)| {
        let files = TlsFiles {
            certificate: certificate.0.into(),
            key: certificate.1.into(),
            authorities: authority.1.clone().into(),
            for_clients: None,
        };
        let tls = engine::runtime::Tls::new(TlsMode::Required, UserFrom::CommonName, &files).unwrap();
        PeerNet::new(Arc::new(TcpNet), Arc::new(tls))
    };
    let broker = peers(authority.sign("altair-broker", true));
    let listener = broker.listen("127.0.0.1:0".parse().unwrap()).await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    for (is_broker, gets_in) in [(true, true), (false, false)] {
        let other = peers(authority.sign("somebody", is_broker));
        let (heard, ()) = tokio::join!(
            async {
                let (mut stream, _) = listener.accept().await.unwrap();
                let mut heard = [0; 5];
                stream.read_exact(&mut heard).await.is_ok()
            },
            async {
                // In TLS 1.3, the client learns that its certificate was rejected only after its handshake
                // completes.
                if let Ok(mut stream) = other.connect(&address, Duration::from_secs(10)).await {
                    drop(stream.write_all(b"hello").await);
                    drop(stream.flush().await);
                }
            }
        );
        assert_eq!(heard, gets_in, "broker certificate: {is_broker}");
    }
}
