//! Measures the overhead of TLS, authentication and quotas for producers, and the login rate while producers
//! are running.

use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Result, ensure};
use client::{Client, ClientConfig, Login, Tls};
use cluster_test::harness::{TestCluster, altair, altair_cli, eventually, run};
use futures::future::try_join_all;

use super::altair_bench_runner::bench_with_options;
use super::benchmark_framework::Measurements;

const USER: &str = "admin";
const PASSWORD: &str = "not-a-secret-here";
/// Produce rate in records per second, low enough to leave spare capacity on the machine.
const PRODUCE_RATE: &str = "20000";
const CONCURRENT_LOGINS: usize = 16;
const READY_TIMEOUT: Duration = Duration::from_secs(30);

/// A cluster with TLS and authentication enabled, and its certificate files.
struct SecuredCluster {
    cluster: TestCluster,
    certificates: tempfile::TempDir,
    /// Shared by all logins so that the password is hashed only once. Hashing is client-side work, which in
    /// production runs on other machines.
    credentials: Login,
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
        let secured = Self { cluster, certificates, credentials: Login::password(USER, PASSWORD) };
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
        Ok(Client::connect(config.login(self.credentials.clone())).await?)
    }

    /// Logs in repeatedly at full speed while `workload` runs. Returns the number of logins and the result of
    /// the workload.
    async fn logins_during<T>(&self, workload: impl Future<Output = Result<T>>) -> Result<(f64, T)> {
        let (stop, count) = (AtomicBool::new(false), AtomicU64::new(0));
        let login_loops = (0..CONCURRENT_LOGINS).map(|_| async {
            while !stop.load(Ordering::Relaxed) {
                self.log_in().await?;
                count.fetch_add(1, Ordering::Relaxed);
            }
            anyhow::Ok(())
        });
        let workload = async {
            let result = workload.await;
            stop.store(true, Ordering::Relaxed);
            result
        };
        let (result, _) = tokio::try_join!(workload, try_join_all(login_loops))?;
        Ok((count.load(Ordering::Relaxed) as f64, result))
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

    async fn produce(&self, bench_args: &[&str], duration: Duration) -> Result<Measurements> {
        bench_with_options(
            &cluster_test::harness::altair_cli(),
            self.cli_auth_options(),
            &self.cluster.brokers.bootstrap(),
            bench_args,
            Some(duration.as_secs()),
        )
        .await
    }
}

/// Measures produce throughput with TLS, authentication and a quota that is never reached.
///
/// # Errors
/// Fails if the cluster does not start or the benchmark fails.
pub(super) async fn measure_produce(args: &'static str, duration: Duration) -> Result<Measurements> {
    let secured = SecuredCluster::start().await?;
    secured.set_quota().await?;
    secured.produce(&args.split(' ').collect::<Vec<_>>(), duration).await
}

/// Measures the maximum login rate while a producer is running, and the effect of logins on its ack latency.
///
/// # Errors
/// Fails if a login fails.
pub(super) async fn measure_logins(duration: Duration) -> Result<Measurements> {
    let secured = SecuredCluster::start().await?;
    let load = ["produce", "--rate", PRODUCE_RATE];
    let baseline = secured.produce(&load, duration).await?;
    let started_at = tokio::time::Instant::now();
    let (count, during_logins) = secured.logins_during(secured.produce(&load, duration)).await?;
    let p99 = |measurements: &Measurements| measurements.get("p99").copied().unwrap_or(f64::NAN);
    Ok(Measurements::from([
        ("logins", count / started_at.elapsed().as_secs_f64()),
        ("p99_alone", p99(&baseline)),
        ("p99_beside", p99(&during_logins)),
    ]))
}
