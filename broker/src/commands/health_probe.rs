//! `altair health`: exits with code 0 if the broker on this host is ready. It serves as the health check of
//! container images that have no shell or curl.

use std::io::{self, Write as _};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, bail};
use broker::config::BrokerConfig;
use clap::Args;
use engine::runtime::{TlsMode, connect_for_health_probe};
use local_cluster::supervise::{ProbeResponse, http_get, http_get_over};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::config_args::ConfigArgs;

/// Flags of `health`.
#[derive(Debug, Args)]
pub(crate) struct HealthArgs {
    /// HTTP address of the broker [default: http.addr of the configuration].
    #[arg(long, value_name = "HOST:PORT")]
    addr: Option<SocketAddr>,
    /// Check only liveness (the broker responds), not readiness.
    #[arg(long)]
    live: bool,
    /// Timeout of the health request.
    #[arg(long, default_value = "2s", value_parser = parse_timeout)]
    timeout: Duration,
    #[command(flatten)]
    config: ConfigArgs,
}

/// Sends one health request.
///
/// # Errors
/// Fails if the broker is unreachable or not ready.
pub(crate) fn run(args: &HealthArgs) -> anyhow::Result<ExitCode> {
    let address = match args.addr {
        Some(address) => address,
        None => connect_address(args.config.load()?.config.http.addr),
    };
    let path = if args.live { "/health/live" } else { "/health/ready" };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    // With `--addr`, the broker's configuration may not be available here, so a load error just means no TLS.
    let tls = args.config.load().map_or(TlsMode::Off, |loaded| loaded.config.tls.mode);
    let response = runtime.block_on(get(tls, address, path, args.timeout));
    let response = response.with_context(|| format!("requesting {address}{path}"))?;
    if response.status != 200 {
        bail!("{address}{path} returned HTTP {}: {}", response.status, response.body.trim());
    }
    Ok(ExitCode::SUCCESS)
}

/// Returns true if an Altair broker is listening on this HTTP address, with or without TLS.
pub(super) async fn is_alive(address: SocketAddr, probe_timeout: Duration) -> bool {
    let response = http_get(connect_address(address), "/health/live", probe_timeout).await;
    // A broker that requires TLS answers a plaintext request with this text.
    response.is_ok_and(|response| {
        response.body.contains("\"alive\"") || response.body.contains("speaks TLS only")
    })
}

/// Returns the `/health` document of the configured broker, or `None` if it does not respond.
pub(super) async fn health_report(
    config: &BrokerConfig,
    probe_timeout: Duration,
) -> Option<serde_json::Value> {
    let response = get(config.tls.mode, config.http.addr, "/health", probe_timeout).await.ok()?;
    serde_json::from_str(&response.body).ok()
}

/// Sends a GET request to a broker's HTTP listener.
async fn get(
    tls: TlsMode,
    address: SocketAddr,
    path: &str,
    probe_timeout: Duration,
) -> io::Result<ProbeResponse> {
    let address = connect_address(address);
    match tls {
        TlsMode::Both | TlsMode::Required => timeout(probe_timeout, https_get(address, path)).await?,
        TlsMode::Off => http_get(address, path, probe_timeout).await,
    }
}

async fn https_get(address: SocketAddr, path: &str) -> io::Result<ProbeResponse> {
    let stream = connect_for_health_probe(Box::new(TcpStream::connect(address).await?)).await?;
    http_get_over(stream, address, path).await
}

/// Returns the local gRPC address of the configured broker, or `None` if the configuration is invalid or its
/// port is 0.
pub(super) fn local_broker_address() -> Option<SocketAddr> {
    let address = ConfigArgs::default().load().ok()?.config.grpc.addr;
    (address.port() != 0).then(|| connect_address(address))
}

/// Replaces a wildcard listen address with loopback, so that it can be connected to.
fn connect_address(address: SocketAddr) -> SocketAddr {
    if address.ip().is_unspecified() {
        SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), address.port())
    } else {
        address
    }
}

fn parse_timeout(text: &str) -> Result<Duration, &'static str> {
    let timeout = wire::units::parse_duration(text).ok_or("expected a duration such as 2s")?;
    if let Some(warning) = wire::units::duration_warning(text) {
        let _ = writeln!(io::stderr(), "warning: --timeout {text}: {warning}");
    }
    Ok(timeout)
}
