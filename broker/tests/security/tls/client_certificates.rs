//! Tests `tls.clients_ca`, and what the operator learns about the certificates of clients.

use std::sync::Arc;

use api::{DiagnosisSubject, HealthLevel, SubjectKind};
use client::{ClientConfig, RetryConfig, Tls};
use engine::runtime::TlsMode;
use tokio::net::TcpStream;

use super::super::{broker_context, secure_config, wait_for_admin};
use super::{TestCa, authenticated_user, client_config, valid_between};
use crate::support::{poll_until, start_on};

#[tokio::test(flavor = "multi_thread")]
async fn explain_names_rejected_certificates_and_those_that_could_join() {
    let ([cluster, clients, unknown], dir) = ([(); 3].map(|()| TestCa::new()), tempfile::tempdir().unwrap());
    let write = |name: &str, text: &str| {
        std::fs::write(dir.path().join(name), text).unwrap();
        dir.path().join(name).display().to_string()
    };
    let (mut config, own) = (secure_config(), cluster.sign("broker", true));
    config.tls.mode = TlsMode::Required;
    (config.tls.cert, config.tls.key) = (write("crt", &own.0), write("key", &own.1));
    config.tls.ca = write("ca", &format!("{}{}", cluster.1, clients.1));
    config.tls.clients_ca = write("clients", &clients.1);
    let broker = start_on(config, Arc::new(disk::faulty::FaultyDisk::without_crashes())).await.unwrap();
    wait_for_admin(&broker).await;
    let api = broker.node.api();
    let log_in = async |(certificate, key): (String, String)| {
        let tls = Tls::from_ca_pem(cluster.1.clone()).with_client_cert(certificate, key);
        let retry = RetryConfig { retries: 1, ..RetryConfig::default() };
        authenticated_user(ClientConfig { retry, ..client_config(&broker).tls(tls) }).await
    };
    let causes = async || {
        let subject = DiagnosisSubject { kind: SubjectKind::Cluster, name: String::new() };
        let mut causes = api.explain(&broker_context(), subject).await.unwrap().diagnosis.causes;
        causes.retain(|cause| cause.kind.starts_with("certificate-"));
        Vec::from_iter(causes.into_iter().map(|cause| cause.text))
    };

    drop(TcpStream::connect(broker.node.addresses().grpc).await.unwrap());
    for identity in [own, cluster.sign("carol", false), clients.sign("shop", true)] {
        log_in(identity).await.unwrap();
    }
    let found = poll_until(&causes, |found| !found.is_empty()).await;
    assert!(found.len() == 1 && found[0].contains("CN=shop") && found[0].contains("join"), "{found:?}");
    let overprivileged =
        async || api.health().await.components()["certificate"].details["overprivileged_clients"].clone();
    assert_eq!(overprivileged().await, 1);
    write("ca", &cluster.1);
    poll_until(&overprivileged, |count| *count == 0).await;
    poll_until(&causes, Vec::is_empty).await;
    assert_eq!(log_in(clients.sign("shop", true)).await.unwrap(), "shop");
    assert_eq!(overprivileged().await, 0);

    let no_rejections = "altair_tls_rejected_certificates_total 0\n";
    assert!(api.metrics_text().await.contains(no_rejections));
    for (identity, subject, reason) in [
        (clients.sign_with(valid_between(2000, 2001), "late", false), "CN=late", "expired at 2001-01-01"),
        (clients.sign_server_only(), "127.0.0.1", "does not allow client authentication"),
        (unknown.sign(&"a\n\x1b".repeat(500), false), "CN=a??a??", "not issued by a trusted CA"),
    ] {
        log_in(identity).await.unwrap_err();
        let is_expected = |text: &String| text.contains(subject) && text.contains(reason) && text.len() < 500;
        poll_until(&causes, |found| found.iter().any(is_expected)).await;
    }
    assert!(!api.metrics_text().await.contains(no_rejections));
    assert_eq!(api.health().await.components()["certificate"].health, HealthLevel::Healthy);
    broker.stop().await;
}
