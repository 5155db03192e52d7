//! Measures the overhead of TLS, authentication and quotas for producers.

use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use client::{Client, ClientConfig, Login, Tls};
use cluster_test::harness::{TestCluster, altair, altair_cli, eventually, run};

use super::altair_bench_runner::bench_with_options;
use super::benchmark_framework::Measurements;

const USER: &str = "admin";
const PASSWORD: &str = "not-a-secret-here";
const READY_TIMEOUT: Duration = Duration::from_secs(30);

/// A cluster with TLS and authentication enabled, and its certificate files.
struct SecuredCluster {
    cluster: TestCluster,
    certificates: tempfile::TempDir,
}

impl SecuredCluster {
    async fn start() -> Result<Self> {
        let certificates = tempfile::tempdir()?;
        let cert_dir = certificates.path().display().to_string();
        let output = run(altair(), ["certs", "create", "--out", &cert_dir], None).await?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        let file = |name| format!("{cert_dir}/{name}");
        let settings = [
            ("tls.mode", "both"),
            ("tls.cert", &file("broker.crt")),
            ("tls.key", &file("broker.key")),
            ("tls.ca", &file("ca.crt")),
            ("security.enabled", "true"),
            ("security.admin.password", PASSWORD),
        ];
        let cluster = TestCluster::start_with(3, &settings).await?;
        let secured = Self { cluster, certificates };
        eventually("the first successful login", READY_TIMEOUT, || async { secured.log_in().await.ok() })
            .await?;
        Ok(secured)
    }

    fn ca_path(&self) -> std::path::PathBuf {
        self.certificates.path().join("ca.crt")
    }

    /// Returns the arguments and environment variables with which a CLI command authenticates.
    fn cli_auth_options(&self) -> (Vec<String>, Vec<String>) {
        let args = ["--user", USER, "--ca", &self.ca_path().display().to_string()].map(str::to_owned);
        (args.into(), vec![format!("ALTAIR_PASSWORD={PASSWORD}")])
    }

    async fn log_in(&self) -> Result<Client> {
        let tls = Tls::from_ca_pem(std::fs::read(self.ca_path())?);
        let config = ClientConfig::new(self.cluster.brokers.bootstrap()).tls(tls);
        Ok(Client::connect(config.login(Login::password(USER, PASSWORD))).await?)
    }

    /// Sets a produce quota that is too high to be reached.
    async fn set_quota(&self) -> Result<()> {
        let (auth_args, environment) = self.cli_auth_options();
        let address = self.cluster.brokers.bootstrap().join(",");
        let mut args = environment;
        args.extend([altair_cli().display().to_string(), "--addr".to_owned(), address]);
        args.extend(auth_args);
        args.extend(["quota", "set", "--principal", USER, "--produce", "100GiB"].map(str::to_owned));
        let output = run(Path::new("env").to_owned(), args, None).await?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        Ok(())
    }
}

/// Measures produce throughput with TLS, authentication and a quota that is never reached.
///
/// # Errors
/// Fails if the cluster does not start or the benchmark fails.
pub(super) async fn measure_produce(args: &'static str, duration: Duration) -> Result<Measurements> {
    let secured = SecuredCluster::start().await?;
    secured.set_quota().await?;
    let (bootstrap, args) = (secured.cluster.brokers.bootstrap(), args.split(' ').collect::<Vec<_>>());
    bench_with_options(&altair_cli(), secured.cli_auth_options(), &bootstrap, &args, Some(duration.as_secs()))
        .await
}
