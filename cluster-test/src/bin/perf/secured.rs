//! Measures the overhead of TLS, authentication and quotas for producers, and the login rate while producers
//! are running.

use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Result, ensure};
use client::{Client, ClientConfig, Login, Tls};
use cluster_test::harness::{TestCluster, altair, altair_cli, eventually, run};
use futures::future::try_join_all;

use super::altair::bench_as;
use super::contest::Figures;

const USER: &str = "admin";
const PASSWORD: &str = "not-a-secret-here";
/// Produce rate in records per second, low enough to leave spare capacity on the machine.
const RATE: &str = "20000";
const LOGINS_AT_ONCE: usize = 16;
const READY: Duration = Duration::from_secs(30);

/// A cluster with TLS and authentication enabled, and its certificate files.
pub(super) struct Secured {
    cluster: TestCluster,
    certificates: tempfile::TempDir,
    /// Shared by all logins so that the password is hashed only once. Hashing is client-side work, which in
    /// production runs on other machines.
    user: Login,
}

impl Secured {
    pub(super) async fn start() -> Result<Self> {
        let certificates = tempfile::tempdir()?;
        let folder = certificates.path().display().to_string();
        let made = run(altair(), ["certs", "create", "--out", &folder], None).await?;
        ensure!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
        let file = |name| format!("{folder}/{name}");
        let settings = [
            ("tls.mode", "both"),
            ("tls.cert", &file("broker.crt")),
            ("tls.key", &file("broker.key")),
            ("tls.ca", &file("ca.crt")),
            ("security.enabled", "true"),
            ("security.admin.password", PASSWORD),
        ];
        let cluster = TestCluster::start_with(3, &settings).await?;
        let secured = Self { cluster, certificates, user: Login::password(USER, PASSWORD) };
        eventually("the first successful login", READY, || async { secured.log_in().await.ok() }).await?;
        Ok(secured)
    }

    fn authority(&self) -> std::path::PathBuf {
        self.certificates.path().join("ca.crt")
    }

    /// Returns the arguments and environment variables with which a CLI command authenticates.
    fn login(&self) -> (Vec<String>, Vec<String>) {
        let args = ["--user", USER, "--ca", &self.authority().display().to_string()].map(str::to_owned);
        (args.into(), vec![format!("ALTAIR_PASSWORD={PASSWORD}")])
    }

    async fn log_in(&self) -> Result<Client> {
        let tls = Tls::trusting(std::fs::read(self.authority())?);
        let config = ClientConfig::new(self.cluster.brokers.bootstrap()).tls(tls);
        Ok(Client::connect(config.login(self.user.clone())).await?)
    }

    /// Logs in repeatedly at full speed while `workload` runs. Returns the number of logins and the result of
    /// the workload.
    pub(super) async fn logins_during<T>(&self, beside: impl Future<Output = Result<T>>) -> Result<(f64, T)> {
        let (ends, count) = (AtomicBool::new(false), AtomicU64::new(0));
        let one_after_the_other = (0..LOGINS_AT_ONCE).map(|_| async {
            while !ends.load(Ordering::Relaxed) {
                self.log_in().await?;
                count.fetch_add(1, Ordering::Relaxed);
            }
            anyhow::Ok(())
        });
        let beside = async {
            let beside = beside.await;
            ends.store(true, Ordering::Relaxed);
            beside
        };
        let (beside, _) = tokio::try_join!(beside, try_join_all(one_after_the_other))?;
        Ok((count.load(Ordering::Relaxed) as f64, beside))
    }

    /// Sets a produce quota that is too high to be reached.
    pub(super) async fn set_quota(&self) -> Result<()> {
        let (login, environment) = self.login();
        let address = self.cluster.brokers.bootstrap().join(",");
        let mut quota = environment;
        quota.extend([altair_cli().display().to_string(), "--addr".to_owned(), address]);
        quota.extend(login);
        quota.extend(["quota", "set", "--principal", USER, "--produce", "100GiB"].map(str::to_owned));
        let set = run(Path::new("env").to_owned(), quota, None).await?;
        ensure!(set.status.success(), "{}", String::from_utf8_lossy(&set.stderr));
        Ok(())
    }

    pub(super) async fn topic(&self, name: &str, partitions: u32) -> Result<()> {
        self.cluster.topic(&self.log_in().await?, name, partitions, 3).await
    }

    pub(super) async fn produce(&self, what: &[&str], span: Duration) -> Result<Figures> {
        bench_as(self.login(), &self.cluster.brokers.bootstrap(), what, Some(span.as_secs())).await
    }
}

/// Measures produce throughput with TLS, authentication and a quota that is never reached.
///
/// # Errors
/// Fails if the cluster does not start or the benchmark fails.
pub(super) async fn produce(args: &'static str, span: Duration) -> Result<Figures> {
    let secured = Secured::start().await?;
    secured.set_quota().await?;
    secured.produce(&args.split(' ').collect::<Vec<_>>(), span).await
}

/// Measures the maximum login rate while a producer is running, and the effect of logins on its ack latency.
///
/// # Errors
/// Fails if a login fails.
pub(super) async fn logins(span: Duration) -> Result<Figures> {
    let secured = Secured::start().await?;
    let load = ["produce", "--rate", RATE];
    let alone = secured.produce(&load, span).await?;
    let begun = tokio::time::Instant::now();
    let (count, beside) = secured.logins_during(secured.produce(&load, span)).await?;
    let p99 = |figures: &Figures| figures.get("p99").copied().unwrap_or(f64::NAN);
    Ok(Figures::from([
        ("logins", count / begun.elapsed().as_secs_f64()),
        ("p99_alone", p99(&alone)),
        ("p99_beside", p99(&beside)),
    ]))
}
