//! `altair dev`: runs a local cluster without Docker and provides a prompt to control it. The same commands
//! work at the prompt and as one-shot commands from another terminal, which connect through a Unix socket in
//! the cluster's directory.

mod command_parser;
mod control_socket;
mod discovery_file;
mod running_cluster;
mod sample_traffic;
mod security_setup;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead, IsTerminal, Read};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use crate::supervise::{
    LocalCluster, LocalClusterSpec, PortAllocationMode, allow_local_webhooks, broker_data_dir,
};
use anyhow::{Context, Result};
use clap::Args;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::print::{print_stderr, print_stdout};
use control_socket::CommandRequest;
use discovery_file::DiscoveryFile;
use running_cluster::{LoopControl, RunningDevCluster};
use security_setup::DevCertsAndCredentials;
pub use security_setup::{CreateCertificatesFn, write_secret};
use wire::collect_map::CollectMap;

/// Maximum number of commands that can wait while another one runs. A user normally types one at a time.
const COMMAND_QUEUE_CAPACITY: usize = 16;
/// Interval between checks for brokers that exited unexpectedly.
const EXIT_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Run a local development cluster with an interactive prompt.
///
/// Without COMMAND, starts the brokers and reads commands from standard input. With COMMAND, sends that
/// command to the cluster that is already running in the same directory, for example
/// `altair dev broker kill 2`.
#[derive(Debug, Clone, Args)]
#[command(after_help = format!(
    "Examples:\n  altair dev --brokers 3\n  altair dev --apply shop.yaml\n  altair dev broker kill 2\n\n\
     Commands (at the prompt, or as COMMAND):\n{}",
    command_parser::HELP
))]
pub struct DevArgs {
    /// Number of brokers.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=9))]
    brokers: u32,
    /// Directory for each broker's configuration, log and data. It is kept between runs.
    #[arg(long, value_name = "DIR", default_value = ".altair-dev", env = "ALTAIR_DEV_DIR")]
    dir: PathBuf,
    /// Set a configuration key on all brokers; can be repeated.
    #[arg(long = "set", value_name = "SECTION.KEY=VALUE")]
    settings: Vec<String>,
    /// Use arbitrary free ports instead of the ranges that start at 7400, 7500, 8080 and 9092.
    #[arg(long)]
    free_ports: bool,
    /// Enable TLS and authentication. The initial admin user is ALTAIR_SECURITY__ADMIN__NAME (default:
    /// admin), and the password is ALTAIR_SECURITY__ADMIN__PASSWORD (default: randomly generated).
    #[arg(long)]
    tls: bool,
    /// Create or update the resources in this file or directory; can be repeated. A change that would lose records
    /// is rejected.
    #[arg(long, value_name = "FILE", conflicts_with = "words")]
    apply: Vec<PathBuf>,
    /// Send this command to the cluster that is already running in DIR, for example: broker kill 2.
    #[arg(value_name = "COMMAND")]
    words: Vec<String>,
}

/// Runs the development cluster, or sends it a one-shot command. The cluster records its socket path and
/// broker addresses in `discovery_path`.
///
/// # Errors
/// Fails if the brokers do not start, or if no cluster is running for a one-shot command.
pub fn run(
    args: DevArgs,
    discovery_path: Option<PathBuf>,
    create_certs: CreateCertificatesFn,
) -> Result<ExitCode> {
    crate::block_on(run_async(args, discovery_path, create_certs))
}

async fn run_async(
    args: DevArgs,
    discovery_path: Option<PathBuf>,
    create_certs: CreateCertificatesFn,
) -> Result<ExitCode> {
    if !args.words.is_empty() {
        return run_one_shot(&args, discovery_path.as_deref()).await;
    }
    let declared = (!args.apply.is_empty()).then(|| resources::file::load(&args.apply)).transpose()?;
    std::fs::create_dir_all(&args.dir).with_context(|| format!("creating {}", args.dir.display()))?;
    let dir = args.dir.canonicalize().with_context(|| format!("resolving {}", args.dir.display()))?;
    let listener = control_socket::bind(&dir).await?;
    warn_about_omitted_brokers(&args);
    let mut settings = parse_settings(&args.settings)?;
    let has_kafka = settings.contains_key("kafka.addr");
    let security =
        args.tls.then(|| DevCertsAndCredentials::prepare(&dir, &mut settings, create_certs)).transpose()?;
    let mut overrides = BTreeMap::new();
    if let Some(security) = &security {
        overrides = (1..=args.brokers).map(|id| (id, security.broker_spec())).collect_map();
    }
    let cluster = LocalCluster::prepare(LocalClusterSpec {
        brokers: args.brokers,
        dir: dir.clone(),
        binary: std::env::current_exe().context("locating the current executable")?,
        ports: if args.free_ports { PortAllocationMode::Free } else { PortAllocationMode::Standard },
        kafka: !has_kafka,
        settings,
        overrides,
    })?;
    if cluster.uses_fallback_ports() {
        print_stderr(
            "some of the default ports (7400.., 8080.., 7500..) are in use; using free ports instead",
        );
    }
    let started = Instant::now();
    let kafka = if has_kafka { None } else { Some(cluster.addresses(1)?.kafka) };
    let console = format!("{}://{}", if args.tls { "https" } else { "http" }, cluster.addresses(1)?.http);
    let session = RunningDevCluster::start(cluster, security.as_ref()).await?;
    // Scripts wait for the banner, so the resources must exist before it is printed.
    if let Some(declared) = &declared
        && let Err(error) = session.apply(declared).await
    {
        session.stop().await;
        return Err(error);
    }
    let _discovery = DiscoveryFile::create(discovery_path.as_deref(), &dir, &session.bootstrap());
    print_stdout(&startup_banner(&args, &session, console, kafka, started));
    security.iter().for_each(|security| print_stdout(&security.example_command(&session.bootstrap())));
    let (sender, requests) = mpsc::channel(COMMAND_QUEUE_CAPACITY);
    let mut tasks = JoinSet::new();
    tasks.spawn(control_socket::serve(listener, sender.clone()));
    let terminate = signal(SignalKind::terminate())?;
    read_stdin(sender)?;
    command_loop(session, requests, terminate).await;
    tasks.abort_all();
    let _ = std::fs::remove_file(control_socket::path(&dir));
    Ok(ExitCode::SUCCESS)
}

/// Without a majority of the brokers of an earlier run, the start times out, and its error does not name the cause.
fn warn_about_omitted_brokers(args: &DevArgs) {
    let has_data = |id: &u32| broker_data_dir(&args.dir, *id).exists();
    if let Some(count) = (args.brokers + 1..).take_while(has_data).last() {
        print_stderr(&format!(
            "warning: {} has the data of {count} brokers, and their cluster needs a majority of them\n  \
             try: --brokers {count}, or --dir with a new directory",
            args.dir.display()
        ));
    }
}

async fn run_one_shot(args: &DevArgs, discovery_path: Option<&Path>) -> Result<ExitCode> {
    let line = args.words.join(" ");
    if let Err(error) = command_parser::parse(&line) {
        print_stderr(&format!("error: {error}"));
        return Ok(ExitCode::from(2));
    }
    let running_dir = discovery_path.and_then(discovery_file::running_cluster_dir);
    Ok(match control_socket::send_command(&args.dir, &line, running_dir.as_deref()).await? {
        Ok(text) => {
            print_stdout(&text);
            ExitCode::SUCCESS
        }
        Err(text) => {
            print_stderr(&format!("error: {text}"));
            ExitCode::FAILURE
        }
    })
}

fn parse_settings(args: &[String]) -> Result<BTreeMap<String, String>> {
    let mut settings = BTreeMap::from([allow_local_webhooks()]);
    for setting in args {
        let (key, value) = setting
            .split_once('=')
            .filter(|(key, _)| key.contains('.'))
            .with_context(|| format!("\"{setting}\" is not of the form SECTION.KEY=VALUE"))?;
        settings.insert(key.to_owned(), value.to_owned());
    }
    Ok(settings)
}

fn startup_banner(
    args: &DevArgs,
    session: &RunningDevCluster,
    console: String,
    kafka: Option<SocketAddr>,
    started: Instant,
) -> String {
    let bootstrap = session.bootstrap();
    // `altair-cli` connects to this address by default, so it needs no `--addr`.
    let is_standard = bootstrap.starts_with("127.0.0.1:7400");
    let addr = if is_standard { String::new() } else { format!("--addr {bootstrap} ") };
    // With TLS, an example command that includes credentials is printed after the banner.
    let next = if args.tls {
        String::new()
    } else if args.apply.is_empty() {
        format!("altair-cli {addr}topic create orders --rf {}   |   ", args.brokers.min(3))
    } else {
        format!("altair-cli {addr}topic list   |   ")
    };
    let kafka = kafka.map(|address| format!("Kafka clients: {address}\n")).unwrap_or_default();
    format!(
        "{} brokers ready in {} ms: {bootstrap}\nconsole: {console}\n{kafka}data, configs and logs: {}\nnext: {next}help   |   quit",
        args.brokers,
        started.elapsed().as_millis(),
        args.dir.display(),
    )
}

/// Maximum length of a command line.
const LINE_BYTES_MAX: usize = 64 << 10;

/// Reads commands from standard input on a dedicated thread. End of input does not stop the cluster, so a
/// script can run `altair dev` in the background.
fn read_stdin(requests: mpsc::Sender<CommandRequest>) -> Result<()> {
    let interactive = std::io::stdin().is_terminal();
    std::thread::Builder::new().name("console".to_owned()).spawn(move || {
        let mut input = std::io::stdin().lock();
        loop {
            let mut line = String::new();
            // Stop reading at end of input, or at an overlong line, which cannot be a command.
            match (&mut input).take(LINE_BYTES_MAX as u64).read_line(&mut line) {
                Ok(1..) if line.len() < LINE_BYTES_MAX => {}
                _ => return,
            }
            if line.trim().is_empty() {
                continue;
            }
            let (sender, response) = oneshot::channel();
            if requests.blocking_send(CommandRequest { line, reply: sender }).is_err() {
                return;
            }
            match response.blocking_recv() {
                Ok(Ok(text)) => print_stdout(&text),
                Ok(Err(text)) => print_stderr(&format!("error: {text}")),
                Err(_) => return,
            }
            if interactive {
                print_stdout("");
            }
        }
    })?;
    Ok(())
}

/// Executes commands until `quit` is received or SIGINT or SIGTERM arrives.
async fn command_loop(
    mut session: RunningDevCluster,
    mut requests: mpsc::Receiver<CommandRequest>,
    mut terminate: Signal,
) {
    let mut reported_exits = BTreeSet::new();
    loop {
        tokio::select! {
            request = requests.recv() => {
                let Some(request) = request else { break };
                let outcome = match command_parser::parse(&request.line) {
                    Ok(command) => session.execute(command).await.map_err(|error| format!("{error:#}")),
                    Err(error) => Err(error),
                };
                let next = outcome.as_ref().map_or(LoopControl::Continue, |(_, next)| *next);
                let _ = request.reply.send(outcome.map(|(text, _)| text));
                if next == LoopControl::Stop {
                    break;
                }
            }
            _ = tokio::signal::ctrl_c() => break,
            _ = terminate.recv() => break,
            () = tokio::time::sleep(EXIT_CHECK_INTERVAL) => {}
        }
        for message in session.report_new_exits(&mut reported_exits) {
            print_stderr(&message);
        }
    }
    print_stderr("stopping the brokers");
    session.stop().await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn set_flag_requires_section_key_and_value() {
        let parsed = parse_settings(&["storage.segment_bytes=1MiB".to_owned()]).unwrap();
        assert_eq!(parsed.get("storage.segment_bytes").map(String::as_str), Some("1MiB"));
        assert!(parsed.contains_key("push.allow"), "local webhook endpoints are allowed by default");
        let overridden = parse_settings(&["push.allow=[]".to_owned()]).unwrap();
        assert_eq!(overridden.get("push.allow").map(String::as_str), Some("[]"));
        assert!(parse_settings(&["segment_bytes=1".to_owned()]).is_err());
        assert!(parse_settings(&["storage.segment_bytes".to_owned()]).is_err());
    }
}
