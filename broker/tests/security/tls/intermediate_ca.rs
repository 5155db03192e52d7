//! Tests brokers whose issuer is an intermediate CA. As with cert-manager, `tls.crt` holds the certificate and the
//! intermediate, and `ca.crt` holds the root.

use std::io::BufRead as _;
use std::process::{Command, Stdio};
use std::sync::Arc;

use api::{DiagnosisSubject, HealthLevel, PlannedStop, SubjectKind};
use client::{ClientConfig, RetryConfig, Tls};
use engine::runtime::{
    BrokerTlsContext, CertUserNameField, Net as _, TcpNet, TlsMode, TlsPeerNetwork, TlsPemContents,
};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use wire::ids::BrokerId;

use super::super::{broker_context, secure_config, wait_for_admin};
use super::{TestCa, authenticated_user, client_config, valid_between};
use crate::support::process::serve_command;
use crate::support::rest::cluster_with;
use crate::support::{TEST_TIMEOUT, TestBroker, poll_until};

const KIND: &str = "certificate-trust-too-wide";
const ADVICE: &str = "put that intermediate into tls.ca";

fn named(name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params
}

fn intermediate(parent: &TestCa, name: &str) -> TestCa {
    let (mut params, key) = (named(name), KeyPair::generate().unwrap());
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let pem = params.signed_by(&key, &parent.0).unwrap().pem();
    TestCa(Issuer::new(params, key), pem)
}

/// Returns a certificate for servers and clients that is followed by its issuer, and its key.
fn chain(issuer: &TestCa, name: &str) -> (String, String) {
    let (certificate, key) = issuer.sign(name, true);
    (certificate + &issuer.1, key)
}

/// A root CA with one issuer for the brokers and one for another team, and the brokers' files.
struct Company {
    root: TestCa,
    issuer: TestCa,
    other_team: TestCa,
    dir: tempfile::TempDir,
}

impl Company {
    fn new() -> Self {
        let root = TestCa::with_params(named("company"));
        let [issuer, other_team] = ["only-altair", "other-team"].map(|name| intermediate(&root, name));
        let company = Self { root, issuer, other_team, dir: tempfile::tempdir().unwrap() };
        company.install(&chain(&company.issuer, "broker"));
        company.trust(&[&company.root]);
        company
    }

    fn path(&self, name: &str) -> String {
        self.dir.path().join(name).display().to_string()
    }

    fn install(&self, (certificate, key): &(String, String)) {
        std::fs::write(self.path("tls.crt"), certificate).unwrap();
        std::fs::write(self.path("tls.key"), key).unwrap();
    }

    fn trust(&self, authorities: &[&TestCa]) {
        std::fs::write(self.path("ca.crt"), authorities.iter().map(|ca| ca.1.as_str()).collect::<String>())
            .unwrap();
    }

    fn flags(&self) -> Vec<String> {
        let files = [("cert", "tls.crt"), ("key", "tls.key"), ("ca", "ca.crt")];
        let files = files.map(|(setting, name)| format!("--set=tls.{setting}={}", self.path(name)));
        [&["--set=tls.mode=required".to_owned()][..], &files].concat()
    }

    /// Returns the findings about certificates.
    fn doctor(&self, settings: &[String]) -> Vec<serde_json::Value> {
        let mut command = Command::new(env!("CARGO_BIN_EXE_altair"));
        command.args(["doctor", "-o", "json", "--set=storage.mode=memory", "--set=kafka.addr=127.0.0.1:0"]);
        command.args(["grpc", "http", "peer"].map(|listener| format!("--{listener}-addr=127.0.0.1:0")));
        command.args(["--data-dir", &self.path("data")]).args(self.flags()).args(settings);
        let output = command.env_remove("ALTAIR_CONFIG").output().unwrap();
        let report: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
        let checks = report["checks"].as_array().unwrap().iter();
        checks.filter(|finding| finding["check"] == "certificates").cloned().collect()
    }

    async fn start_cluster(&self) -> Vec<TestBroker> {
        let brokers = cluster_with(3, |config| {
            (config.security, config.admin) = (secure_config().security, secure_config().admin);
            config.tls.mode = TlsMode::Required;
            [config.tls.cert, config.tls.key, config.tls.ca] =
                ["tls.crt", "tls.key", "ca.crt"].map(|name| self.path(name));
        })
        .await;
        wait_for_admin(&brokers[0]).await;
        let status = async || brokers[0].node.api().cluster_status(&broker_context()).await.unwrap();
        poll_until(status, |status| status.health == HealthLevel::Healthy && status.brokers.len() == 3).await;
        brokers
    }

    /// The client trusts only the root.
    async fn log_in(&self, broker: &TestBroker, issuer: &TestCa) -> Option<String> {
        let (certificate, key) = chain(issuer, "admin");
        let tls = Tls::from_ca_pem(self.root.1.clone()).with_client_cert(certificate, key);
        let retry = RetryConfig { retries: 1, ..RetryConfig::default() };
        authenticated_user(ClientConfig { retry, ..client_config(broker).tls(tls) }).await.ok()
    }
}

async fn causes(broker: &TestBroker, kind: &str) -> Vec<String> {
    let subject = DiagnosisSubject { kind: SubjectKind::Cluster, name: String::new() };
    let causes = broker.node.api().explain(&broker_context(), subject).await.unwrap().diagnosis.causes;
    causes.into_iter().filter(|cause| cause.kind == kind).map(|cause| cause.text).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn trusted_root_is_reported_without_degrading_the_cluster_until_it_is_replaced() {
    let company = Company::new();
    let brokers = company.start_cluster().await;
    let api = brokers[0].node.api();
    let health = async || api.health().await.components()["certificate"].clone();
    let component = health().await;
    assert!(component.conditions.iter().any(|condition| condition.kind == KIND), "{component:?}");
    assert!(component.health == HealthLevel::Healthy && component.message.contains(ADVICE), "{component:?}");
    let found = poll_until(async || causes(&brokers[1], KIND).await, |found| found.len() == 3).await;
    assert!(found.iter().all(|text| text.contains("CN=only-altair") && text.contains(ADVICE)), "{found:?}");
    let stop = PlannedStop { broker: BrokerId(2), erases: false, allows_downtime: false };
    poll_until(async || api.check_broker_stop(&broker_context(), stop).await.unwrap(), Vec::is_empty).await;
    assert!(company.log_in(&brokers[0], &company.other_team).await.is_some(), "the trust is unchanged");

    company.trust(&[&company.issuer]);
    poll_until(&health, |component| component.conditions.is_empty()).await;
    poll_until(async || causes(&brokers[1], KIND).await, Vec::is_empty).await;
    assert_eq!(company.log_in(&brokers[0], &company.other_team).await, None);
}

#[tokio::test(flavor = "multi_thread")]
async fn trusted_intermediate_forms_a_cluster_that_rejects_other_issuers_of_its_root() {
    let company = Company::new();
    company.trust(&[&company.issuer]);
    let brokers = company.start_cluster().await;
    assert_eq!(causes(&brokers[0], KIND).await, [""; 0]);
    assert_eq!(company.log_in(&brokers[0], &company.issuer).await.as_deref(), Some("admin"));
    assert_eq!(company.log_in(&brokers[0], &company.other_team).await, None);

    let (certificate, key) = chain(&company.other_team, "wiki");
    let files = TlsPemContents {
        certificate: certificate.into(),
        key: key.into(),
        authorities: company.root.1.clone().into(),
        client_authorities: None,
        for_clients: None,
    };
    let tls =
        BrokerTlsContext::new(TlsMode::Required, CertUserNameField::CommonName, move || Ok(files.clone()));
    let net = TlsPeerNetwork::new(Arc::new(TcpNet), Arc::new(tls.unwrap()));
    // In TLS 1.3, the client learns that its certificate was rejected only after its handshake completes.
    if let Ok(mut stream) = net.connect(&brokers[0].node.addresses().peer.to_string(), TEST_TIMEOUT).await {
        drop(stream.write_all(b"ALTPEER").await);
        drop(stream.flush().await);
        assert_eq!(stream.read(&mut [0]).await.unwrap_or(0), 0);
    }
    let is_wiki = |text: &String| text.contains("CN=wiki") && text.contains("cannot identify a broker");
    poll_until(async || causes(&brokers[0], "certificate-rejected").await, |found| found.iter().any(is_wiki))
        .await;
}

#[test]
fn doctor_warns_only_if_tls_ca_holds_a_ca_above_the_issuer() {
    let company = Company::new();
    let Company { root, issuer, other_team, .. } = &company;
    let (previous, team) = (TestCa::with_params(named("previous")), intermediate(issuer, "team"));
    let (direct, key) = root.sign("broker", true);
    let (nested, nested_key) = chain(&team, "broker");
    let (public, public_key) = issuer.sign_server_only();
    let check = |case: &str, settings: &[String], is_expected: bool| {
        let findings = company.doctor(settings);
        let warning = findings.iter().find(|finding| finding.to_string().contains(ADVICE));
        assert_eq!(warning.is_some(), is_expected, "{case}: {findings:?}");
        assert!(warning.is_none_or(|finding| finding["state"] == "warning"), "{case}: {findings:?}");
    };
    for (case, identity, trusted, is_expected) in [
        ("root", chain(issuer, "broker"), vec![root], true),
        ("issuer", chain(issuer, "broker"), vec![issuer], false),
        ("both", chain(issuer, "broker"), vec![issuer, root], true),
        ("both, without a chain", issuer.sign("broker", true), vec![issuer, root], true),
        ("two levels", (nested + &issuer.1, nested_key), vec![issuer], true),
        ("issued by the root", (direct + &root.1, key), vec![root], false),
        ("change to another intermediate", chain(issuer, "broker"), vec![other_team, issuer], false),
        ("change from another root", chain(issuer, "broker"), vec![&previous, issuer], false),
        ("public CA", (public + &issuer.1, public_key), vec![root], true),
    ] {
        company.install(&identity);
        company.trust(&trusted);
        check(case, &[], is_expected);
    }

    let settings = [("cert", "tls.crt"), ("key", "tls.key")].map(|(setting, name)| {
        let copy = company.path(&format!("public-{name}"));
        std::fs::copy(company.path(name), &copy).unwrap();
        format!("--set=tls.clients_{setting}={copy}")
    });
    company.install(&previous.sign("broker", true));
    company.trust(&[&previous]);
    check("public CA only for clients", &settings, false);
}

#[test]
fn doctor_says_that_an_expired_ca_of_clients_is_still_trusted() {
    let company = Company::new();
    std::fs::write(company.path("clients.crt"), TestCa::with_params(valid_between(2000, 2001)).1).unwrap();
    let findings = company.doctor(&[format!("--set=tls.clients_ca={}", company.path("clients.crt"))]);
    let text = serde_json::to_string(&findings).unwrap();
    assert!(text.contains("accepted until they expire") && !text.contains("will fail"), "{text}");
}

#[test]
fn trusted_root_is_logged_at_the_start() {
    let company = Company::new();
    let mut command = serve_command(&company.dir.path().join("data"));
    command.args(company.flags()).arg("--set=storage.mode=memory");
    let mut child = command.stderr(Stdio::piped()).spawn().unwrap();
    let lines = std::io::BufReader::new(child.stderr.take().unwrap()).lines().map(Result::unwrap);
    let log: String = lines.take_while(|line| !line.contains("the broker has started")).collect();
    child.kill().unwrap();
    child.wait().unwrap();
    assert!(log.contains(ADVICE) && log.contains("CN=only-altair"), "{log}");
}
