//! `altair serve`: one broker, from flags to exit code.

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

/// A stop that takes longer is cut short; containers are given 30 s.
const SHUTDOWN_WITHIN: Duration = Duration::from_secs(20);
/// Threads for blocking disk work; each group's flush and each cold read takes one for a moment.
const BLOCKING_THREADS_MAX: usize = 16;
/// Idle blocking threads go after this long.
const BLOCKING_KEPT: Duration = Duration::from_secs(5);
/// File descriptors wanted: connections, and two files of each open segment.
const FILES_WANTED: u64 = 1 << 20;

/// How long the allocator keeps freed memory before it gives it back, in ms. With its default of one second a loaded broker
/// gives back and asks for the same memory all the time, which costs it an eighth of its speed.
const MEMORY_KEPT: (&str, &str) = ("MIMALLOC_PURGE_DELAY", "10000");

/// Set by a supervisor on the same machine (`altair dev`, `altair demo`, tests): a broker must not outlive it.
const DIE_WITH_PARENT: &str = "ALTAIR_DIE_WITH_PARENT";

/// Flags of `serve`.
#[derive(Debug, Args)]
pub(crate) struct ServeArgs {
    #[command(flatten)]
    config: ConfigArgs,
}

/// Runs a broker until it is told to stop.
///
/// # Errors
/// If the configuration is wrong, or the broker cannot start or go on.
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
    // What is still blocked in the disk after the shutdown's own deadline is left to the end of the process.
    runtime.shutdown_background();
    outcome.map(|()| ExitCode::SUCCESS)
}

/// From start to stop of one broker.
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
            // A broker that must not go on does not hand anything over: what it knows may be wrong. It ends here. The
            // lock stays taken, so that the reason is its last line: other threads may have something to say still.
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

/// What this program knows of itself, for those who support it. Secrets are not shown.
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

/// Waits for a signal, and then until load balancers have had their time to notice.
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

/// Puts a new process in the place of this one, under the same number: it ends as by a crash, its lock and its ports are free,
/// and whoever watches over it notices nothing. Returns only if that could not be done, and why.
fn start_again(environment: Option<(&str, &str)>) -> io::Error {
    match std::env::current_exe() {
        Ok(program) => Command::new(program).args(std::env::args_os().skip(1)).envs(environment).exec(),
        Err(error) => error,
    }
}

/// SIGTERM and SIGINT.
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

/// The allocator reads its settings from the environment before `main`, so the program starts itself once more with them.
/// Whoever has set one of his own keeps it.
fn keep_memory() {
    if std::env::var_os(MEMORY_KEPT.0).is_none() {
        let error = start_again(Some(MEMORY_KEPT));
        tracing::debug!(%error, "failed to set the allocator's purge delay; using its default");
    }
}

/// Huge pages double what an idle broker occupies: a few used bytes hold two MiB each. Reads and writes of records go
/// through the page cache, which does not gain from them. What the program took before this call keeps its huge pages, so
/// it comes before [`keep_memory`], whose new start inherits the setting.
fn small_pages() {
    if let Err(error) = rustix::thread::disable_transparent_huge_pages(true) {
        tracing::debug!(%error, "failed to disable transparent huge pages");
    }
}

/// The soft limit is often 1,024 where the hard one would do.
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
