//! `altair serve`: sets up the process and runs one broker until it is stopped.

use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use api::{BrokerSetting, HostProcessInfo};
use broker::config::{BrokerConfig, LoadedConfig, SettingWithOrigin, StorageMode};
use broker::logging;
use broker::node::Node;
use clap::Args;
use disk::Disk;
use disk::faulty::FaultyDisk;
use engine::runtime::{
    BrokerEventReporter, Clock, DiskScheduler, Env, FatalShutdown, MemoryBudget, Random, TaskScope, TcpNet,
    WalDriver, WorkerStandbys, disk_io, memory_limit,
};
use rustix::process::{Resource, Rlimit, getrlimit, set_parent_process_death_signal, setrlimit};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::timeout;

use super::allocator;
use super::config_args::ConfigArgs;
use super::error_report::print_error;
use super::reexec::reexec;
use super::spare_workers::SpareWorkers;

/// Timeout for a graceful shutdown. It is shorter than the 30 s grace period that containers get.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(20);
/// Apart from the disk scheduler's threads, the blocking pool can grow to this many threads per worker thread, and to at
/// least `BLOCKING_POOL_MIN`. Password hashes and schema conversions can together take two per worker, and checkpoints
/// and lookups must not wait behind them.
const BLOCKING_THREADS_PER_WORKER: usize = 4;
const BLOCKING_POOL_MIN: usize = 16;
/// Idle blocking threads exit after this time.
const BLOCKING_THREAD_KEEP_ALIVE: Duration = Duration::from_secs(5);
/// The same with little memory. A mostly idle thread keeps the blocks that other threads have freed until it exits,
/// and the pool wakes its threads in turn, so a few jobs per second would keep all of them alive.
const LOW_MEMORY_THREAD_KEEP_ALIVE: Duration = Duration::from_millis(20);
/// Target for the open file limit. Each connection needs one file descriptor, and each open segment two.
const TARGET_FILE_LIMIT: u64 = 1 << 20;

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
    logging::init(config.telemetry.log_format, &config.telemetry.log_level)?;
    allocator::disable_huge_pages();
    allocator::set_purge_delay();
    loaded.warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
    if config.storage.mode == StorageMode::Memory {
        tracing::warn!("storage.mode is memory: all data will be lost when this process exits");
    }
    raise_file_limit();
    let threads = usize::try_from(config.node.worker_threads).context("node.worker_threads")?;
    let keep_alive =
        if allocator::has_low_memory() { LOW_MEMORY_THREAD_KEEP_ALIVE } else { BLOCKING_THREAD_KEEP_ALIVE };
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    SpareWorkers::install(&mut builder, threads).context("starting the runtime")?;
    let runtime = builder
        .worker_threads(threads)
        .max_blocking_threads(
            BLOCKING_POOL_MIN.max(threads * BLOCKING_THREADS_PER_WORKER) + DiskScheduler::MAX_THREADS,
        )
        .thread_keep_alive(keep_alive)
        .thread_name("altair")
        .enable_all()
        .build()
        .context("starting the runtime")?;
    let standbys = WorkerStandbys::new(threads);
    disk::wrap_blocking_calls(Box::new(move |call| standbys.run(call)));
    let outcome = runtime.block_on(run_broker(loaded));
    // Do not wait for disk I/O that is still blocked after the shutdown deadline. It ends with the process.
    runtime.shutdown_background();
    outcome?;
    logging::flush();
    Ok(ExitCode::SUCCESS)
}

/// Starts the broker, waits for a signal or a fatal error, and shuts it down.
async fn run_broker(loaded: LoadedConfig) -> anyhow::Result<()> {
    let process_info = process_info(&loaded);
    let config = loaded.config;
    let mut signals = StopSignals::new()?;
    let stop_delay = Duration::from_millis(config.node.stop_delay_ms);
    let fatal = FatalShutdown::new();
    let tasks = TaskScope::root(fatal.clone());
    logging::spawn_write_monitor(&tasks);
    let disk: Arc<dyn Disk> = match config.storage.mode {
        StorageMode::Disk => Arc::new(disk::OsDisk::new()),
        StorageMode::Memory => Arc::new(FaultyDisk::without_crashes()),
    };
    let env = Env {
        disk,
        io: disk_io(),
        disk_scheduler: DiskScheduler::new(disk_io()),
        memory: MemoryBudget::new(memory_limit().bytes, config.limits.in_flight_bytes),
        net: Arc::new(TcpNet),
        clock: Clock::system(),
        random: Random::from_os().context("seeding the random number generator")?,
        tasks,
        fatal: fatal.clone(),
        wal: WalDriver::Thread,
        probe: BrokerEventReporter::default(),
        remote_store: None,
        remote_tuning: Default::default(),
    };
    allocator::release_free_memory_periodically(&env);
    let node = start_node(config, env, &mut signals).await?;
    node.api().set_process_info(process_info);
    tokio::select! {
        reason = fatal.stopped() => {
            if fatal.should_drain() {
                node.drain_requests().await;
            }
            if fatal.should_restart() {
                let error = reexec(None);
                tracing::error!(%error, "failed to restart the broker process; restart it manually");
            }
            // After a fatal error, exit without transferring leaderships, because the broker's state may be
            // wrong.
            print_error(&anyhow::anyhow!("the broker stopped: {reason}"));
            std::process::exit(1);
        }
        signal_name = wait_for_stop_signal(&node, &mut signals, stop_delay) => {
            tracing::info!(signal = signal_name, "shutting down; send the signal again to stop immediately");
        }
    }
    let mut shutdown = node.shutdown(SHUTDOWN_TIMEOUT);
    tokio::select! {
        clean = &mut shutdown => {
            if let Some(reason) = fatal.reason() {
                anyhow::bail!("the broker stopped: {reason}");
            }
            tracing::info!(clean, "the broker has stopped");
            Ok(())
        }
        signal_name = signals.next() => {
            logging::write_last_line(&format!("received {signal_name} again: stopping immediately"));
            exit_immediately();
        }
    }
}

/// Starts the broker. A stop signal during startup ends the process.
async fn start_node(config: BrokerConfig, env: Env, signals: &mut StopSignals) -> anyhow::Result<Node> {
    let mut startup = Node::start(config, env);
    tokio::select! {
        started = &mut startup => Ok(started?),
        signal_name = signals.next() => {
            tracing::info!(signal = signal_name, "received a stop signal during startup");
            logging::flush();
            exit_immediately();
        }
    }
}

/// Ends the process without dropping the broker. Dropping it would wait for a disk that may hang, and would close the
/// WAL and unlock the data directory while tasks still write.
fn exit_immediately() -> ! {
    std::process::exit(0);
}

/// Collects what diagnostics need from the process. Secrets are redacted.
fn process_info(loaded: &LoadedConfig) -> HostProcessInfo {
    let setting = |SettingWithOrigin { path, value, origin }: &SettingWithOrigin| BrokerSetting {
        key: (*path).to_owned(),
        value: value.clone(),
        origin: origin.to_string(),
    };
    HostProcessInfo {
        settings: loaded.settings.iter().map(setting).collect(),
        log: Some(Arc::new(logging::recent_events)),
        allocator_overhead_bytes: Some(allocator::overhead_bytes),
    }
}

/// Waits for a stop signal. Then reports the broker as not ready for `delay`, so that load balancers can stop
/// routing to it. Returns the signal's name.
async fn wait_for_stop_signal(node: &Node, signals: &mut StopSignals, delay: Duration) -> &'static str {
    let signal_name = signals.next().await;
    if !delay.is_zero() {
        tracing::info!(
            signal = signal_name,
            ?delay,
            "reporting not ready before shutdown; send the signal again to skip the delay"
        );
        node.api().access.mark_not_ready();
        let _ = timeout(delay, signals.next()).await;
    }
    signal_name
}

/// Listens for SIGTERM and SIGINT.
struct StopSignals {
    terminate: Signal,
    interrupt: Signal,
}

impl StopSignals {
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

/// Raises the soft open file limit, which is often only 1,024, towards the hard limit.
fn raise_file_limit() {
    let limit = getrlimit(Resource::Nofile);
    let target = limit.maximum.map_or(TARGET_FILE_LIMIT, |target| target.min(TARGET_FILE_LIMIT));
    if limit.current.is_some_and(|current| current < target) {
        let raised = Rlimit { current: Some(target), maximum: limit.maximum };
        if let Err(error) = setrlimit(Resource::Nofile, raised) {
            tracing::warn!(%error, "failed to raise the open file limit");
        }
    }
}
