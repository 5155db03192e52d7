//! `altair serve`: sets up the process and runs one broker until it is stopped.

use std::io::{self, Write as _};
use std::os::unix::process::CommandExt as _;
use std::process::{Command, ExitCode};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use api::{KnownSetting, Process};
use broker::config::{Loaded, Setting, StorageMode};
use broker::node::Node;
use broker::telemetry;
use clap::Args;
use disk::Disk;
use disk::faulty::FaultyDisk;
use engine::runtime::{Clock, Fatal, Probe, Random, Seams, Tasks, TcpNet, WalDriver, disk_io};
use rustix::process::{Resource, Rlimit, getrlimit, set_parent_process_death_signal, setrlimit};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::timeout;

use super::coded::report;
use super::config_args::ConfigArgs;

/// Timeout for a graceful shutdown. It is shorter than the 30 s grace period that containers get.
const SHUTDOWN_WITHIN: Duration = Duration::from_secs(20);
/// Maximum number of threads for blocking disk I/O. Each Raft group's flush and each uncached read occupies
/// one briefly.
const BLOCKING_THREADS_MAX: usize = 16;
/// Idle blocking threads exit after this time.
const BLOCKING_KEPT: Duration = Duration::from_secs(5);
/// Target for the open file limit. Each connection needs one file descriptor, and each open segment two.
const FILES_WANTED: u64 = 1 << 20;

/// Environment variable and value that set how long the allocator keeps freed memory before returning it to
/// the OS, in milliseconds. With the default of one second, a loaded broker keeps releasing and reacquiring
/// the same memory, which costs an eighth of its throughput.
const MEMORY_KEPT: (&str, &str) = ("MIMALLOC_PURGE_DELAY", "10000");

/// Environment variable that makes the broker exit when its parent process does. Set by local supervisors
/// (`altair dev`, `altair demo` and tests).
const DIE_WITH_PARENT: &str = "ALTAIR_DIE_WITH_PARENT";

/// Flags of `serve`.
#[derive(Debug, Args)]
pub(crate) struct ServeArgs {
    #[command(flatten)]
    config: ConfigArgs,
}

/// Runs a broker until it receives a stop signal.
///
/// # Errors
/// Fails if the configuration is invalid, or if the broker cannot start or hits a fatal error.
pub(crate) fn run(args: &ServeArgs) -> anyhow::Result<ExitCode> {
    let loaded = args.config.load()?;
    let config = &loaded.config;
    if std::env::var_os(DIE_WITH_PARENT).is_some() {
        set_parent_process_death_signal(Some(rustix::process::Signal::KILL))
            .context("setting the parent death signal")?;
    }
    telemetry::init(config.telemetry.log_format, &config.telemetry.log_level)?;
    small_pages();
    keep_memory();
    loaded.warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
    if config.storage.mode == StorageMode::Memory {
        tracing::warn!("storage.mode is memory: all data will be lost when this process exits");
    }
    raise_file_limit();
    let threads = usize::try_from(config.node.worker_threads).context("node.worker_threads")?;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(threads)
        .max_blocking_threads(BLOCKING_THREADS_MAX)
        .thread_keep_alive(BLOCKING_KEPT)
        .thread_name("altair")
        .enable_all()
        .build()
        .context("starting the runtime")?;
    let outcome = runtime.block_on(live(loaded));
    // Do not wait for disk I/O that is still blocked after the shutdown deadline. It ends with the process.
    runtime.shutdown_background();
    outcome.map(|()| ExitCode::SUCCESS)
}

/// Starts the broker, waits for a signal or a fatal error, and shuts it down.
async fn live(loaded: Loaded) -> anyhow::Result<()> {
    let process = process(&loaded);
    let config = loaded.config;
    let mut signals = Signals::new()?;
    let stop_delay = Duration::from_millis(config.node.stop_delay_ms);
    let fatal = Fatal::new();
    let disk: Arc<dyn Disk> = match config.storage.mode {
        StorageMode::Disk => Arc::new(disk::OsDisk::new()),
        StorageMode::Memory => Arc::new(FaultyDisk::quiet()),
    };
    let seams = Seams {
        disk,
        io: disk_io(),
        net: Arc::new(TcpNet),
        clock: Clock::system(),
        random: Random::from_os().context("seeding the random number generator")?,
        tasks: Tasks::root(fatal.clone()),
        fatal: fatal.clone(),
        wal: WalDriver::Thread,
        probe: Probe::default(),
    };
    let node = tokio::select! {
        started = Node::start(config, seams) => started?,
        name = signals.next() => {
            tracing::info!(signal = name, "received a stop signal during startup");
            return Ok(());
        }
    };
    node.api().set_process(process);
    tokio::select! {
        reason = fatal.stopped() => {
            if fatal.answers_first() {
                node.answer().await;
            }
            if fatal.starts_again() {
                let error = start_again(None);
                tracing::error!(%error, "failed to restart the broker process; restart it manually");
            }
            // After a fatal error, exit without transferring leaderships, because the broker's state may be
            // wrong. Keep standard error locked so that the reason is the last line of output, even if other
            // threads are still logging.
            let _silence = std::io::stderr().lock();
            report(&anyhow::anyhow!("the broker stopped: {reason}"));
            std::process::exit(1);
        }
        name = told_to_stop(&node, &mut signals, stop_delay) => {
            tracing::info!(signal = name, "shutting down; send the signal again to stop immediately");
        }
    }
    tokio::select! {
        clean = node.shutdown(SHUTDOWN_WITHIN) => {
            if let Some(reason) = fatal.reason() {
                anyhow::bail!("the broker stopped: {reason}");
            }
            tracing::info!(clean, "the broker has stopped");
            Ok(())
        }
        name = signals.next() => {
            let _ = writeln!(std::io::stderr(), "received {name} again: stopping immediately");
            Ok(())
        }
    }
}

/// Collects the effective settings and the source of recent logs for diagnostics. Secrets are redacted.
fn process(loaded: &Loaded) -> Process {
    let setting = |Setting { path, value, origin }: &Setting| KnownSetting {
        key: (*path).to_owned(),
        value: value.clone(),
        origin: origin.to_string(),
    };
    Process {
        settings: loaded.settings.iter().map(setting).collect(),
        log: Some(Arc::new(telemetry::recent)),
    }
}

/// Waits for a stop signal. Then reports the broker as not ready for `delay`, so that load balancers can stop
/// routing to it. Returns the signal's name.
async fn told_to_stop(node: &Node, signals: &mut Signals, delay: Duration) -> &'static str {
    let name = signals.next().await;
    if !delay.is_zero() {
        tracing::info!(
            signal = name,
            ?delay,
            "reporting not ready before shutdown; send the signal again to skip the delay"
        );
        node.api().turn_clients_away();
        let _ = timeout(delay, signals.next()).await;
    }
    name
}

/// Replaces this process with a new instance of the same binary, keeping the PID. The old instance ends as in
/// a crash and releases its lock and ports, and a supervisor does not notice. Returns only if `exec` fails.
fn start_again(environment: Option<(&str, &str)>) -> io::Error {
    match std::env::current_exe() {
        Ok(program) => Command::new(program).args(std::env::args_os().skip(1)).envs(environment).exec(),
        Err(error) => error,
    }
}

/// Listens for SIGTERM and SIGINT.
struct Signals {
    terminate: Signal,
    interrupt: Signal,
}

impl Signals {
    fn new() -> anyhow::Result<Self> {
        Ok(Self {
            terminate: signal(SignalKind::terminate()).context("listening for SIGTERM")?,
            interrupt: signal(SignalKind::interrupt()).context("listening for SIGINT")?,
        })
    }

    async fn next(&mut self) -> &'static str {
        tokio::select! {
            _ = self.terminate.recv() => "SIGTERM",
            _ = self.interrupt.recv() => "SIGINT",
        }
    }
}

/// Sets the allocator's purge delay, unless the user has set one. The allocator reads its settings from the
/// environment before `main`, so the process has to re-execute itself.
fn keep_memory() {
    if std::env::var_os(MEMORY_KEPT.0).is_none() {
        let error = start_again(Some(MEMORY_KEPT));
        tracing::debug!(%error, "failed to set the allocator's purge delay; using its default");
    }
}

/// Disables transparent huge pages, which double an idle broker's memory use because a few live bytes can pin
/// 2 MiB. Record I/O goes through the page cache, which does not benefit from them. Memory allocated before
/// this call keeps its huge pages, so call this before [`set_allocator_purge_delay`], whose re-executed
/// process inherits the setting.
fn small_pages() {
    if let Err(error) = rustix::thread::disable_transparent_huge_pages(true) {
        tracing::debug!(%error, "failed to disable transparent huge pages");
    }
}

/// Raises the soft open file limit, which is often only 1,024, towards the hard limit.
fn raise_file_limit() {
    let limit = getrlimit(Resource::Nofile);
    let most = limit.maximum.map_or(FILES_WANTED, |most| most.min(FILES_WANTED));
    if limit.current.is_some_and(|now| now < most) {
        let raised = Rlimit { current: Some(most), maximum: limit.maximum };
        if let Err(error) = setrlimit(Resource::Nofile, raised) {
            tracing::warn!(%error, "failed to raise the open file limit");
        }
    }
}
