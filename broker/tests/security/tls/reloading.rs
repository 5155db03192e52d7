//! Tests which changes of the TLS files a broker loads, and what ends a refusal.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use api::{HealthLevel, PlannedStop};
use engine::runtime::{
    BrokerTlsContext, CertUserNameField, CertificateReport, Net as _, TcpNet, TlsMode, TlsPeerNetwork,
    TlsPeers, TlsPemContents, TlsProblem, TlsReloader,
};
use futures::future::BoxFuture;
use tokio::io::AsyncReadExt as _;
use wire::ids::BrokerId;

use super::super::broker_context;
use super::{TestCa, start_tls_cluster, valid_between};
use crate::support::{poll_until, start_on};

fn files_with((certificate, key): (String, String), trusted: &[&TestCa]) -> TlsPemContents {
    TlsPemContents {
        certificate: certificate.into(),
        key: key.into(),
        authorities: trusted.iter().flat_map(|ca| ca.1.bytes()).collect(),
        client_authorities: None,
        for_clients: None,
    }
}

fn files(issuer: &TestCa, trusted: &[&TestCa]) -> TlsPemContents {
    files_with(issuer.sign("broker", true), trusted)
}

/// The TLS state of a broker whose files are in memory.
struct Member {
    files: Arc<Mutex<TlsPemContents>>,
    tls: Arc<BrokerTlsContext>,
    reloader: TlsReloader,
    is_silent: bool,
    address: String,
    hosts: Vec<String>,
}

/// Peers with IDs from 1.
struct Peers<'a>(&'a [&'a Member]);

impl TlsPeers for Peers<'_> {
    fn peer_addresses(&self) -> BTreeMap<BrokerId, String> {
        (1..).zip(self.0).map(|(id, peer)| (BrokerId(id), peer.address.clone())).collect()
    }

    fn request_certificates(&self, broker: BrokerId) -> BoxFuture<'_, Option<CertificateReport>> {
        let peer = self.0[broker.0 as usize - 1];
        Box::pin(async { (!peer.is_silent).then(|| peer.tls.report()) })
    }
}

impl Member {
    fn new(files: TlsPemContents) -> Self {
        let files = Arc::new(Mutex::new(files));
        let source = files.clone();
        let read = move || Ok(source.lock().unwrap().clone());
        let tls =
            Arc::new(BrokerTlsContext::new(TlsMode::Required, CertUserNameField::CommonName, read).unwrap());
        let reloader = TlsReloader::new(tls.clone(), Arc::new(TcpNet), false);
        Self { files, tls, reloader, is_silent: false, address: "127.0.0.1:0".to_owned(), hosts: Vec::new() }
    }

    /// Returns the problem after one pass, or an empty string.
    async fn retry(&mut self, peers: &[&Self]) -> String {
        self.reloader.run_pass(&Peers(peers), &self.hosts).await;
        match self.tls.check_files() {
            Some(TlsProblem::NotLoaded(reason)) => reason,
            Some(TlsProblem::Untrusted(reason)) => format!("in use: {reason}"),
            None => String::new(),
        }
    }

    async fn replace(&mut self, files: TlsPemContents, peers: &[&Self]) -> String {
        *self.files.lock().unwrap() = files;
        assert_eq!(self.retry(peers).await, "the new ones are being checked");
        self.retry(peers).await
    }
}

#[tokio::test]
async fn broker_keeps_its_files_instead_of_unusable_ones() {
    let (old, new, expired) = (TestCa::new(), TestCa::new(), TestCa::with_params(valid_between(2000, 2001)));
    let [mut a, b] = [(); 2].map(|()| Member::new(files(&old, &[&old])));
    let dated = |start, end| files_with(old.sign_with(valid_between(start, end), "broker", true), &[&old]);
    for (files, expected) in [
        (files(&new, &[&old]), "reject tls.cert: it was not issued by a trusted CA"),
        (files(&new, &[&old, &new]), "broker 1 would reject tls.cert"),
        (files(&expired, &[&old, &expired]), "tls.ca has expired"),
        (dated(2000, 2001), "tls.cert has expired"),
        (dated(3000, 3001), "tls.cert is not valid yet"),
        (files_with(old.sign("user", false), &[&old]), "does not allow server authentication"),
        (files_with(old.sign_server_only(), &[&old]), "does not allow client authentication"),
        (files_with((old.sign("a", true).0, old.sign("b", true).1), &[&old]), "invalid TLS certificate"),
        (files(&old, &[]), "tls.ca does not contain"),
    ] {
        let problem = a.replace(files, &[&b]).await;
        assert!(problem.contains(expected), "{problem:?} should contain {expected:?}");
    }
    assert_eq!(a.replace(files(&old, &[&old, &expired]), &[&b]).await, "");
    assert_eq!(a.replace(files(&new, &[&old]), &[]).await, "", "a single broker need not trust itself");
    assert!(a.retry(&[&b]).await.starts_with("in use: "));
    assert_eq!(a.retry(&[&Member::new(files(&old, &[&new]))]).await, "", "the peer trusts it");
    let mut outdated = Member::new(dated(2000, 2001));
    assert_eq!(outdated.replace(files(&new, &[&new]), &[&b]).await, "", "there is nothing to keep");
}

#[tokio::test]
async fn each_step_of_a_ca_change_waits_for_the_previous_one() {
    let (old, new) = (TestCa::new(), TestCa::new());
    let [mut a, mut b, mut down] = [(); 3].map(|()| Member::new(files(&old, &[&old])));
    down.is_silent = true;
    assert_eq!(a.replace(files(&old, &[&old, &new]), &[&b, &down]).await, "");
    assert_ne!(a.replace(files(&new, &[&old, &new]), &[&b, &down]).await, "");
    assert_eq!(b.replace(files(&old, &[&old, &new]), &[&a, &down]).await, "");
    assert_eq!(a.retry(&[&b, &down]).await, "");
    let problem = a.replace(files(&new, &[&new]), &[&b, &down]).await;
    assert!(problem.starts_with("tls.ca would reject the certificate of broker 1"), "{problem}");
    b.is_silent = true;
    assert!(a.retry(&[&b, &down]).await.starts_with(&problem), "an outage should not end the refusal");
    b.is_silent = false;
    assert_eq!(b.replace(files(&new, &[&old, &new]), &[&a, &down]).await, "");
    assert_eq!(a.retry(&[&b, &down]).await, "");
}

#[tokio::test]
async fn ca_change_in_one_step_waits_until_every_broker_has_the_files() {
    let (old, new) = (TestCa::new(), TestCa::new());
    let [mut a, mut b, mut c] = [(); 3].map(|()| Member::new(files(&old, &[&old])));
    assert_ne!(a.replace(files(&new, &[&new]), &[&b, &c]).await, "");
    assert!(b.replace(files(&new, &[&new]), &[&a, &c]).await.starts_with("broker 2 would reject"));
    assert_eq!(c.replace(files(&new, &[&new]), &[&a, &b]).await, "");
    assert_eq!(a.retry(&[&b, &c]).await, "");
    assert_eq!(b.retry(&[&a, &c]).await, "");
}

#[tokio::test]
async fn broker_follows_a_peer_that_restarted_with_the_new_ca() {
    let (old, new) = (TestCa::new(), TestCa::new());
    let [mut a, mut b] = [&old, &new].map(|ca| Member::new(files(ca, &[ca])));
    b.is_silent = true;
    assert!(a.replace(files(&new, &[&new]), &[&b]).await.contains("does not report its certificates"));
    let net = TlsPeerNetwork::new(Arc::new(TcpNet), b.tls.clone());
    let listener = net.listen(b.address.parse().unwrap()).await.unwrap();
    b.address = listener.local_addr().unwrap().to_string();
    let serve = async {
        while let Ok((mut stream, _)) = listener.accept().await {
            drop(stream.read_u8().await);
        }
    };
    tokio::select! {
        () = serve => panic!("the listener failed"),
        _ = poll_until(async || a.retry(&[&b]).await, String::is_empty) => {}
    }
}

#[tokio::test]
async fn missing_host_holds_up_a_renewal_only_while_clients_accept_the_certificate_in_use() {
    let ca = TestCa::new();
    let issue = |host: &str, end| {
        let mut params = valid_between(2000, end);
        params.subject_alt_names = vec![rcgen::SanType::DnsName(host.try_into().unwrap())];
        files_with(ca.sign_with(params, "broker", true), &[&ca])
    };
    for (in_use, expected) in [
        (issue("a.test", 3000), "tls.cert is not valid for a.test"),
        (issue("a.test", 2001), ""),
        (issue("b.test", 3000), ""),
    ] {
        let mut member = Member { hosts: vec!["a.test".to_owned()], ..Member::new(in_use) };
        assert_eq!(member.replace(issue("c.test", 3000), &[]).await, expected);
    }
}

#[test]
fn expiry_includes_only_the_issuing_ca() {
    let [unused, issuer] = [2001, 3000].map(|end| TestCa::with_params(valid_between(2000, end)));
    let expiry = Member::new(files(&issuer, &[&unused, &issuer])).tls.expiry();
    let expected_ms = rcgen::date_time_ymd(3000, 1, 1).unix_timestamp() * 1_000;
    assert_eq!((expiry.setting, expiry.time_ms), ("tls.ca", expected_ms));
}

#[tokio::test(flavor = "multi_thread")]
async fn certificate_without_an_advertised_host_is_reported_and_does_not_replace_one_that_has_one() {
    let (ca, dir) = (TestCa::new(), tempfile::tempdir().unwrap());
    let write_file = |name: &str, text: &str| {
        std::fs::write(dir.path().join(name), text).unwrap();
        dir.path().join(name).display().to_string()
    };
    let issue = |name: &str, hosts: &[&str]| {
        let params = rcgen::CertificateParams::new(Vec::from_iter(hosts.iter().map(ToString::to_string)));
        let (certificate, key) = ca.sign_with(params.unwrap(), name, true);
        (write_file(&format!("{name}.crt"), &certificate), write_file(&format!("{name}.key"), &key))
    };
    let mut config = crate::support::config();
    (config.tls.mode, config.tls.ca) = (TlsMode::Required, write_file("ca", &ca.1));
    (config.tls.cert, config.tls.key) = issue("broker", &["a.example.test", "2001:db8::1"]);
    (config.tls.clients_cert, config.tls.clients_key) = issue("clients", &["b.example.test"]);
    config.kafka.addr = Some(([127, 0, 0, 1], 0).into());
    (config.kafka.advertise, config.grpc.advertise) = ("a.example.test:1".into(), "[2001:db8::1]:1".into());
    config.http.advertise = "proxy.test:1".into();
    let broker = start_on(config, Arc::new(disk::faulty::FaultyDisk::without_crashes())).await.unwrap();

    let problems = async || {
        let conditions = broker.node.api().health().await.components()["certificate"].conditions.clone();
        Vec::from_iter(conditions.into_iter().map(|found| (found.kind, found.error.unwrap_or_default())))
    };
    let reason = "tls.clients_cert is not valid for 2001:db8::1 or a.example.test";
    let condition = |kind: &str| [(kind.to_owned(), reason.to_owned())];
    assert_eq!(problems().await, condition("certificate-host-missing"));
    let stop = PlannedStop { broker: BrokerId(1), erases: false, allows_downtime: true };
    let obstacles = broker.node.api().check_broker_stop(&broker_context(), stop).await;
    assert_eq!(format!("{obstacles:?}"), "Ok([])");
    for host in ["*.example.test", "2001:db8::1"] {
        issue("clients", &[host]);
        poll_until(&problems, Vec::is_empty).await;
        issue("clients", &["proxy.test"]);
        poll_until(&problems, |found| *found == condition("certificate-unusable")).await;
    }
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn broker_must_not_stop_until_its_files_are_loaded() {
    let (brokers, dir) = start_tls_cluster(&TestCa::new(), TlsMode::Required).await;
    let obstacles = async || {
        let stop = PlannedStop { broker: BrokerId(3), erases: false, allows_downtime: false };
        format!("{:?}", brokers[0].node.api().check_broker_stop(&broker_context(), stop).await)
    };
    poll_until(&obstacles, |found| found == "Ok([])").await;
    let new = TestCa::new();
    let (certificate, key) = new.sign("broker", true);
    std::fs::write(dir.path().join("crt"), certificate).unwrap();
    std::fs::write(dir.path().join("key"), key).unwrap();
    poll_until(&obstacles, |found| found.contains("still in use: brokers with this tls.ca reject")).await;
    std::fs::write(dir.path().join("ca"), &new.1).unwrap();
    for broker in &brokers {
        let health = async || broker.node.api().health().await.components()["certificate"].clone();
        poll_until(health, |component| component.health == HealthLevel::Healthy).await;
    }
    poll_until(&obstacles, |found| found == "Ok([])").await;
}
